//! The ports of one node of a temporary cluster, all on 127.0.0.1.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::time::Duration;

/// Ports below those that systems give to outgoing connections. Otherwise a connection could take
/// the port of a node that is not running.
const PORTS: Range<u16> = 20_000..30_000;

/// Each node takes a block of so many ports.
const BLOCK_LEN: u16 = 10;

/// Time for a listener on this machine to take a connection.
const PROBE: Duration = Duration::from_millis(100);

/// What a node serves at a port.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Service {
    Tcp,
    Http,
    Https,
    LookupHttp,
    LookupTcp,
    Gossip,
    GatewayTcp,
    GatewayHttp,
}

impl Service {
    pub(super) const ALL: [Self; 8] = [
        Self::Tcp,
        Self::Http,
        Self::Https,
        Self::LookupHttp,
        Self::LookupTcp,
        Self::Gossip,
        Self::GatewayTcp,
        Self::GatewayHttp,
    ];

    /// The flag of a node that sets this address.
    pub(super) const fn flag(self) -> &'static str {
        self.flag_and_default().0
    }

    const fn flag_and_default(self) -> (&'static str, u16) {
        match self {
            Self::Tcp => ("tcp-address", 4150),
            Self::Http => ("http-address", 4151),
            Self::Https => ("https-address", 4152),
            Self::LookupHttp => ("lookup-http-address", 4161),
            Self::LookupTcp => ("lookup-tcp-address", 4160),
            Self::Gossip => ("gossip-address", 4162),
            Self::GatewayTcp => ("gateway-tcp-address", 4155),
            Self::GatewayHttp => ("gateway-http-address", 4156),
        }
    }
}

/// Ports that no other temporary cluster takes, also while their node is not running.
#[derive(Debug)]
pub(super) struct Ports {
    /// In the order of [`Service::ALL`].
    numbers: [u16; Service::ALL.len()],
    /// A node uses only TCP at its first port, so UDP there can stand for the whole block.
    _lock: UdpSocket,
}

impl Ports {
    /// The default ports of a node, if all of them are free.
    pub(super) fn usual() -> Option<Self> {
        Self::reserve(Service::ALL.map(|service| service.flag_and_default().1))
    }

    /// Any free ports.
    pub(super) fn free() -> io::Result<Self> {
        // Clients of an earlier cluster may still retry, so the next one seldom gets its ports.
        let start = rand::random_range(PORTS);
        let firsts = (start..PORTS.end).chain(PORTS.start..start);
        firsts
            .filter(|first| first % BLOCK_LEN == 0)
            .find_map(|first| Self::reserve(Service::ALL.map(|service| first + service as u16)))
            .ok_or_else(|| io::Error::other(format!("too few ports in {PORTS:?} are free")))
    }

    fn reserve(numbers: [u16; Service::ALL.len()]) -> Option<Self> {
        // The lock comes first, because a probe could take a port from a node that is starting.
        let ports = Self { numbers, _lock: UdpSocket::bind(loopback(numbers[0])).ok()? };
        UdpSocket::bind(ports.address(Service::Gossip)).ok()?;
        numbers.into_iter().all(is_free).then_some(ports)
    }

    pub(super) fn address(&self, service: Service) -> SocketAddr {
        loopback(self.numbers[service as usize])
    }

    pub(super) const fn numbers(&self) -> &[u16] {
        &self.numbers
    }
}

pub(super) fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn is_free(port: u16) -> bool {
    let address = loopback(port);
    let can_bind = TcpListener::bind(address).is_ok();
    // macOS and FreeBSD let a node bind 127.0.0.1 while another program listens on all addresses.
    // The node would then take that program's local clients.
    can_bind && (cfg!(target_os = "linux") || TcpStream::connect_timeout(&address, PROBE).is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_ports_are_free_for_their_node_but_not_for_another_cluster() {
        let ports = Ports::free().unwrap();
        assert!(Ports::reserve(ports.numbers).is_none());
        TcpListener::bind(ports.address(Service::Tcp)).expect("the port is free");
    }

    #[test]
    fn a_port_is_not_free_while_a_program_listens_on_all_addresses() {
        let other = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        assert!(!is_free(other.local_addr().unwrap().port()));
    }
}
