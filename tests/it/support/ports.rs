//! Loopback ports that stay reserved while no process listens on them.
//!
//! A reservation is a UDP socket on a companion port. So it holds among all users of a network
//! namespace, needs no file, and ends with its process.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::system::raise_file_limit;
use super::wait::eventually_ok;

/// The ports lie below the ephemeral range (32768 on Linux), so that no outgoing connection takes
/// one. They also lie below those of `grapevine cluster`, which begin at 20000.
const FIRST: u16 = 15_000;
const COUNT: u16 = 5_000;

/// The companion port of [`FixedPorts`], just below the other companions.
const COMPANION_OF_FIXED: u16 = FIRST - COUNT - 1;

/// Ports are tried in turn, so that a released one rests while its node's peers may still call it.
/// Test runs begin at different places.
static NEXT: LazyLock<AtomicUsize> =
    LazyLock::new(|| AtomicUsize::new(rand::random_range(0..usize::from(COUNT))));

/// A port that no other test uses until this is dropped. So a node can restart on its own port.
pub(crate) struct Port {
    number: u16,
    _reservation: UdpSocket,
}

impl Port {
    /// Reserves a port that is free for TCP and UDP.
    #[track_caller]
    pub(crate) fn reserve() -> Self {
        raise_file_limit();
        for _ in 0..COUNT {
            let step = NEXT.fetch_add(1, Ordering::Relaxed) % usize::from(COUNT);
            let number = FIRST + step as u16;
            match Self::try_reserve(number) {
                Ok(port) => return port,
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) => panic!("cannot reserve port {number}: {error}"),
            }
        }
        panic!("all ports in {FIRST}..{} are in use", FIRST + COUNT);
    }

    fn try_reserve(number: u16) -> io::Result<Self> {
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, number - COUNT))?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, number))?;
        UdpSocket::bind((Ipv4Addr::LOCALHOST, number))?;
        Ok(Self { number, _reservation: reservation })
    }

    pub(crate) const fn number(&self) -> u16 {
        self.number
    }

    /// `127.0.0.1:port`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }
}

impl fmt::Display for Port {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number.fmt(formatter)
    }
}

/// The right to use a node's default ports. One test of all runs has it at a time.
pub(crate) struct FixedPorts {
    _reservation: UdpSocket,
}

impl FixedPorts {
    #[track_caller]
    pub(crate) fn wait_for_turn() -> Self {
        let reservation = eventually_ok("no other test uses the fixed ports", || {
            let bound = UdpSocket::bind((Ipv4Addr::LOCALHOST, COMPANION_OF_FIXED));
            bound.map_err(|error| format!("UDP port {COMPANION_OF_FIXED}: {error}"))
        });
        Self { _reservation: reservation }
    }
}

#[test]
fn a_port_is_reserved_while_nothing_listens_on_it() {
    let port = Port::reserve();
    let error = Port::try_reserve(port.number()).err().expect("it is taken");
    assert_eq!(error.kind(), ErrorKind::AddrInUse);
}
