//! Addresses of listeners.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

/// The address of a listener: the value of `-tcp-address`, `-http-address` and similar flags.
///
/// As in nsqd, a text that is not `host:port` is the path of a unix socket. An empty text turns the
/// listener off.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum Address {
    /// Nothing listens.
    #[default]
    Off,
    /// `host:port`. The host may be a name. An empty host is every interface, port 0 is any free
    /// port.
    Tcp(String),
    /// A unix socket at this path.
    Unix(PathBuf),
}

impl From<&str> for Address {
    /// Reads an address as nsqd's `util.TypeOfAddr` does. Every text is valid.
    fn from(text: &str) -> Self {
        if text.is_empty() {
            Self::Off
        } else if is_host_port(text) {
            Self::Tcp(text.to_owned())
        } else {
            Self::Unix(PathBuf::from(text))
        }
    }
}

impl Address {
    /// Whether nothing listens.
    pub fn is_off(&self) -> bool {
        *self == Self::Off
    }

    /// The port as written; 0 is any free port. `None` if the address has no port.
    pub fn port(&self) -> Option<u16> {
        match self {
            Self::Tcp(text) => text.rsplit_once(':').and_then(|(_, port)| port.parse().ok()),
            Self::Off | Self::Unix(_) => None,
        }
    }

    /// The host, if it is written as a loopback address or as `localhost`.
    pub fn loopback(&self) -> Option<IpAddr> {
        let Self::Tcp(text) = self else { return None };
        if text.starts_with("localhost:") {
            return Some(Ipv4Addr::LOCALHOST.into());
        }
        text.parse().ok().map(|address: SocketAddr| address.ip()).filter(IpAddr::is_loopback)
    }

    /// `port` on the host of this address, or else of `other`. If neither has one, no client comes
    /// from another machine, so the port is on loopback.
    pub(super) fn beside(&self, other: &Self, port: u16) -> Self {
        let host = [self, other].into_iter().find_map(|address| match address {
            Self::Tcp(text) => text.rsplit_once(':').map(|(host, _)| host),
            Self::Off | Self::Unix(_) => None,
        });
        Self::Tcp(format!("{}:{port}", host.unwrap_or("127.0.0.1")))
    }

    /// The same port at `ip`.
    pub fn at(&self, ip: IpAddr) -> Self {
        match self.port() {
            Some(port) => Self::Tcp(SocketAddr::new(ip, port).to_string()),
            None => self.clone(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => Ok(()),
            Self::Tcp(text) => f.write_str(text),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// Whether `text` splits into host and port as Go's `net.SplitHostPort` would, with a port number.
pub fn is_host_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    port.parse::<u16>().is_ok() && !host.contains('/') && (bracketed || !host.contains(':'))
}

/// Whether `text` is a host name or an IP address, with nothing around it.
pub(super) fn is_host(text: &str) -> bool {
    is_name_or_ipv4(text) || is_ipv6(text)
}

/// Whether `text` is an IPv6 address without brackets. It may have a zone, as in `fe80::1%eth0`.
pub(super) fn is_ipv6(text: &str) -> bool {
    let (ip, zone) = text.split_once('%').unwrap_or((text, ""));
    ip.parse::<Ipv6Addr>().is_ok() && zone.chars().all(is_in_names)
}

fn is_name_or_ipv4(text: &str) -> bool {
    let is_port = text.parse::<u16>().is_ok();
    !is_port && !text.is_empty() && !text.starts_with(['-', '.']) && text.chars().all(is_in_names)
}

/// DNS has no underscores in host names, but Docker's names have them.
fn is_in_names(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '-' | '.' | '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_host_and_port_is_a_unix_socket_and_nothing_turns_it_off() {
        assert_eq!(Address::from(""), Address::Off);
        for tcp in ["0.0.0.0:4150", "localhost:0", ":4150", "[::1]:4150"] {
            assert_eq!(Address::from(tcp), Address::Tcp(tcp.to_owned()));
        }
        for unix in ["/run/nsqd.sock", "nsqd.sock", "/run/odd:1", "::1"] {
            assert_eq!(Address::from(unix), Address::Unix(PathBuf::from(unix)));
        }
    }

    #[test]
    fn an_address_is_shown_as_it_was_written() {
        for text in ["", ":4150", "[::1]:4150", "/run/nsqd.sock"] {
            assert_eq!(Address::from(text).to_string(), text);
        }
    }
}
