//! The values of `GET` and `PUT /config/<option>`, and the few that change while the node runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use clap::{Arg, Command, CommandFactory as _};
use grapevine_protocol::read_go_json;
use parking_lot::Mutex;

use super::go_flags::{default_text, is_list, kind};
use super::{GivenFlags, LogLevel, Options, file, values};

/// Maximum number of nsqlookupds that a node registers with. Each costs a connection, and every new
/// topic asks all of them. Clusters have two to five.
pub(super) const NSQLOOKUPDS_MAX: usize = 64;

/// An option's value as `GET /config/<option>` shows it.
#[derive(Clone, Debug, PartialEq)]
pub enum ConfigValue {
    /// Sent raw, as text/plain; an empty one is an empty body without content type.
    Text(String),
    /// Sent as JSON.
    Number(i64),
    /// Sent as JSON.
    Bool(bool),
    /// Sent as a JSON array, `[]` when empty.
    Texts(Vec<String>),
    /// Sent as a JSON array.
    Floats(Vec<f64>),
}

impl ConfigValue {
    /// The given or default value of the flag with this `key` in the config file.
    pub fn of_flag(command: &Command, given: &GivenFlags, key: &str) -> Option<Self> {
        let has_key = |arg: &&Arg| arg.get_long().and_then(file::key).is_some_and(|it| it == key);
        let arg = command.get_arguments().find(has_key)?;
        let default = || Vec::from_iter(Some(default_text(arg)).filter(|text| !text.is_empty()));
        let texts = given.get(arg.get_long()?).cloned().unwrap_or_else(default);
        let last = texts.last().cloned().unwrap_or_default();
        Some(match kind(arg) {
            _ if is_list(arg) => Self::Texts(texts),
            "bool" => Self::Bool(values::boolean(&last).ok()?),
            // A size is a whole number too, which may have a unit.
            "int" => Self::Number(values::signed_size(&last).ok()?),
            "duration" => nanos(values::duration(&last).ok()?),
            _ => Self::Text(last),
        })
    }
}

/// Why `PUT /config/<option>` changed nothing.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SetError {
    /// The option is unknown or cannot change while the node runs. Clients get the error's text.
    #[error("INVALID_OPTION")]
    InvalidOption,
    /// The option cannot have this value. Clients get the error's text.
    #[error("INVALID_VALUE")]
    InvalidValue,
}

/// Options that change while the node runs, and ports that are known only once it listens.
///
/// Shared by every clone of the [`Options`] it belongs to.
#[derive(Debug, Default)]
pub struct Live {
    log_level: Mutex<LogLevel>,
    nsqlookupd_tcp_addresses: Mutex<Arc<Vec<String>>>,
    /// The task that follows them. The simulator reads options too, and is built without tokio.
    follower: Mutex<Option<Waker>>,
    tcp_port: AtomicU16,
    http_port: AtomicU16,
}

impl Live {
    /// Sets the bound ports. 0 stands for a listener that is off or a unix socket.
    pub fn set_ports(&self, tcp: u16, http: u16) {
        self.tcp_port.store(tcp, Ordering::Relaxed);
        self.http_port.store(http, Ordering::Relaxed);
    }

    /// Changes how much is logged, in every thread.
    pub fn set_log_level(&self, level: LogLevel) {
        *self.log_level.lock() = level;
        // `tracing` caches for each call site whether its level is enabled.
        tracing::callsite::rebuild_interest_cache();
    }

    /// How much is logged.
    pub fn log_level(&self) -> LogLevel {
        *self.log_level.lock()
    }

    /// The nsqlookupds to register with.
    pub fn nsqlookupd_tcp_addresses(&self) -> Arc<Vec<String>> {
        Arc::clone(&self.nsqlookupd_tcp_addresses.lock())
    }

    /// Resolves when the nsqlookupds are no longer the `known` ones. Only one task may wait so.
    pub async fn nsqlookupds_changed(&self, known: &[String]) {
        std::future::poll_fn(|context| {
            *self.follower.lock() = Some(context.waker().clone());
            if *self.nsqlookupd_tcp_addresses() == known { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    pub(super) fn set_nsqlookupd_tcp_addresses(&self, addresses: Vec<String>) {
        *self.nsqlookupd_tcp_addresses.lock() = Arc::new(addresses);
        if let Some(follower) = self.follower.lock().take() {
            follower.wake();
        }
    }
}

impl Options {
    /// The TCP port told to others: `-broadcast-tcp-port`, or the one this node listens on.
    pub fn advertised_tcp_port(&self) -> u16 {
        match self.broadcast_tcp_port {
            0 => self.live.tcp_port.load(Ordering::Relaxed),
            port => port,
        }
    }

    /// The HTTP port told to others: `-broadcast-http-port`, or the one this node listens on.
    pub fn advertised_http_port(&self) -> u16 {
        match self.broadcast_http_port {
            0 => self.live.http_port.load(Ordering::Relaxed),
            port => port,
        }
    }

    /// `-statsd-prefix` with the host filled in and a dot at the end. Empty if the flag is empty.
    ///
    /// Source: `nsqd.New`, nsqd/nsqd.go, and `statsd.HostKey`.
    pub fn statsd_prefix_with_host(&self) -> String {
        if self.statsd_prefix.is_empty() {
            return String::new();
        }
        let address = &self.broadcast_address;
        let port = self.advertised_http_port();
        // As Go's `net.JoinHostPort`.
        let host = match address.contains([':', '%']) {
            true => format!("[{address}]:{port}"),
            false => format!("{address}:{port}"),
        };
        let mut prefix = self.statsd_prefix.replace("%s", &host.replace(['.', ':'], "_"));
        if !prefix.ends_with('.') {
            prefix.push('.');
        }
        prefix
    }

    /// The value of an option for `GET /config/<name>`. `None` is answered with `INVALID_OPTION`.
    ///
    /// `name` is the option's key in the config file, not the name of its flag.
    pub fn config_value(&self, name: &str) -> Option<ConfigValue> {
        use ConfigValue::{Floats, Number, Text, Texts};
        // These differ from the texts of their flags.
        Some(match name {
            "log_level" => Number(self.live.log_level() as i64),
            "tls_required" => Number(self.tls_required as i64),
            "tls_min_version" => Number(self.tls_min_version as i64),
            "broadcast_tcp_port" => Number(self.advertised_tcp_port().into()),
            "broadcast_http_port" => Number(self.advertised_http_port().into()),
            "broadcast_address" => Text(self.broadcast_address.clone()),
            "gateway_tcp_address" => Text(self.gateway_tcp_address.to_string()),
            "gateway_http_address" => Text(self.gateway_http_address.to_string()),
            "data_path" => Text(self.data_path.display().to_string()),
            "statsd_prefix" => Text(self.statsd_prefix_with_host()),
            "max_defer_timeout" => nanos(self.max_defer_timeout),
            "nsqlookupd_tcp_addresses" => Texts(self.live.nsqlookupd_tcp_addresses().to_vec()),
            "e2e_processing_latency_percentiles" => {
                Floats(self.e2e_processing_latency_percentiles.clone())
            }
            _ => return ConfigValue::of_flag(&Self::command(), &self.basics.given, name),
        })
    }

    /// Changes an option while the node runs, for `PUT /config/<name>`.
    ///
    /// The caller has already answered 413 for an empty or oversized body.
    ///
    /// # Errors
    ///
    /// Nothing changes; the HTTP answer is 400 with the error's text.
    pub fn set(&self, name: &str, body: &[u8]) -> Result<(), SetError> {
        let invalid = |_| SetError::InvalidValue;
        match name {
            "log_level" => {
                let text = std::str::from_utf8(body).map_err(|_| SetError::InvalidValue)?;
                self.live.set_log_level(text.parse().map_err(|_: String| SetError::InvalidValue)?);
            }
            "nsqlookupd_tcp_addresses" => {
                let list: Option<Vec<String>> = read_go_json(body).map_err(invalid)?;
                let list = list.unwrap_or_default();
                if list.len() > NSQLOOKUPDS_MAX {
                    return Err(SetError::InvalidValue);
                }
                self.live.set_nsqlookupd_tcp_addresses(list);
            }
            _ => return Err(SetError::InvalidOption),
        }
        Ok(())
    }
}

fn nanos(duration: Duration) -> ConfigValue {
    ConfigValue::Number(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}
