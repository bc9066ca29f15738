//! Lets gossip give up its default port to a program that is configured to use that port.
//!
//! The default port must stay 4162, because seeds name it. But NSQ's users often give a second
//! nsqlookupd the next ports after 4160 and 4161. So a starting program asks the holder of the port
//! to move, by a datagram from loopback. The holder does so only while no other node can know its
//! address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use grapevine_net::sockets;

/// The port of gossip unless another one is named.
pub const DEFAULT_PORT: u16 = 4162;

const REQUEST: &[u8] = b"grapevine: another program needs this port";

/// Most requests, and the pause after each.
const REQUESTS_MAX: u32 = 40;
const PAUSE: Duration = Duration::from_millis(25);

/// Asks the gossip of another process to leave `address`, if that is in use. Returns when the
/// address is free, or after a second.
pub async fn ask_for_port(address: SocketAddr) {
    let is_in_use = |error: io::Error| error.kind() == io::ErrorKind::AddrInUse;
    for _ in 0..REQUESTS_MAX {
        if !sockets::listen(address).is_err_and(is_in_use) {
            return;
        }
        if let Err(error) = send_request(address) {
            tracing::debug!(%address, %error, "cannot ask for a port");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether a datagram asks for this node's port. Only programs of this machine may ask.
pub(super) fn is_request(from: SocketAddr, bytes: &[u8]) -> bool {
    bytes == REQUEST && from.ip().to_canonical().is_loopback()
}

fn send_request(address: SocketAddr) -> io::Result<()> {
    let loopback: IpAddr = match address.ip() {
        IpAddr::V6(ip) if !ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V4(_) | IpAddr::V6(_) => Ipv4Addr::LOCALHOST.into(),
    };
    let holder = if address.ip().is_unspecified() { loopback } else { address.ip() };
    UdpSocket::bind((loopback, 0))?.send_to(REQUEST, (holder, address.port())).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_may_ask_for_the_port() {
        let asks = |from: &str| is_request(from.parse().unwrap(), REQUEST);
        assert!(asks("127.0.0.1:9") && asks("[::1]:9") && asks("[::ffff:127.0.0.1]:9"));
        assert!(!asks("192.0.2.1:9"));
    }
}
