//! Options with a closed set of values.

use std::str::FromStr;

/// How much is logged: `-log-level`.
///
/// The numbers are those of `GET /config/log_level`.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
#[repr(u8)]
pub enum LogLevel {
    /// Details, such as a line for each batch of commands.
    Debug = 1,
    /// Events such as a start or a stop.
    #[default]
    Info = 2,
    /// A problem from which the program recovers by itself.
    Warn = 3,
    /// A problem that a person must solve.
    Error = 4,
    /// Errors that end the program.
    Fatal = 5,
}

impl FromStr for LogLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_ascii_lowercase().as_str() {
            "debug" => Ok(Self::Debug),
            "info" => Ok(Self::Info),
            "warn" => Ok(Self::Warn),
            "error" => Ok(Self::Error),
            "fatal" => Ok(Self::Fatal),
            _ => Err(format!("invalid log level '{text}' (debug, info, warn, error, fatal)")),
        }
    }
}

/// How a line of the log is written: `-log-format`.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum LogFormat {
    /// As nsqd writes it.
    #[default]
    Text,
    /// One JSON object.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(format!("'{text}' is none of text, json")),
        }
    }
}

/// The format of all lines of a program's log.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LogStyle {
    /// `-log-prefix`: the beginning of each line of text.
    pub prefix: String,
    /// `-log-format`.
    pub format: LogFormat,
}

impl From<&str> for LogStyle {
    /// Lines of text.
    fn from(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), format: LogFormat::Text }
    }
}

/// Clients that must use TLS: `-tls-required`. Numbers are as in `GET /config/tls_required`.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[repr(u8)]
pub enum TlsRequired {
    /// None.
    #[default]
    No = 0,
    /// TCP clients; plain HTTP stays open.
    TcpHttps = 1,
    /// All.
    Yes = 2,
}

impl FromStr for TlsRequired {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.eq_ignore_ascii_case("tcp-https") {
            return Ok(Self::TcpHttps);
        }
        match super::values::boolean(text) {
            Ok(true) => Ok(Self::Yes),
            Ok(false) => Ok(Self::No),
            Err(_) => Err(format!("'{text}' is none of true, false, tcp-https")),
        }
    }
}

/// The oldest TLS version accepted: `-tls-min-version`. The numbers are those of the TLS protocol.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
#[repr(u16)]
pub enum TlsVersion {
    /// TLS 1.0.
    #[default]
    Tls10 = 769,
    /// TLS 1.1.
    Tls11 = 770,
    /// TLS 1.2.
    Tls12 = 771,
    /// TLS 1.3.
    Tls13 = 772,
}

impl FromStr for TlsVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_ascii_lowercase().as_str() {
            "" | "tls1.0" => Ok(Self::Tls10),
            "tls1.1" => Ok(Self::Tls11),
            "tls1.2" => Ok(Self::Tls12),
            "tls1.3" => Ok(Self::Tls13),
            _ => Err(format!("'{text}' is none of tls1.0, tls1.1, tls1.2, tls1.3")),
        }
    }
}

/// Where a message is stored before its publisher gets `OK`: `-durability`.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Durability {
    /// In the operating system. The message survives a crash of the process.
    #[default]
    Os,
    /// In memory, as in nsqd, up to `-mem-queue-size` messages. A clean stop writes them to disk.
    Memory,
    /// On the device. The message survives a loss of power.
    Fsync,
}

impl FromStr for Durability {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "os" => Ok(Self::Os),
            "memory" => Ok(Self::Memory),
            "fsync" => Ok(Self::Fsync),
            _ => Err(format!("'{text}' is none of os, memory, fsync")),
        }
    }
}
