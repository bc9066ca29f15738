//! The way from a node of `grapevine cluster` to the other nodes of that cluster.
//!
//! Such a node sends all that is meant for them to a proxy in its parent process, which can then
//! cut links without privileges. The node itself knows nothing of faults, and other nodes have no
//! proxy.
//!
//! | Protocol | To the proxy | From the proxy |
//! |---|---|---|
//! | TCP | a [`Request`], and later the stream | [`CONNECTED`] or [`REFUSED`], and the stream |
//! | UDP | the datagram, and the receiver's port | the datagram, and the sender's port |

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The proxy's answer if the other node has accepted the connection.
pub const CONNECTED: u8 = 0;

/// The proxy's answer if the other node's port is closed.
pub const REFUSED: u8 = 1;

static PROXY: OnceLock<Proxy> = OnceLock::new();

#[derive(Debug)]
struct Proxy {
    address: SocketAddr,
    ports_of_others: Vec<u16>,
}

/// From now on, this process reaches `ports_of_others` through the proxy at `port`. All ports are
/// those of 127.0.0.1.
pub fn install(port: u16, ports_of_others: Vec<u16>) {
    PROXY.get_or_init(|| Proxy { address: (Ipv4Addr::LOCALHOST, port).into(), ports_of_others });
}

/// The address of the proxy, if the way to `to` leads through one.
pub(crate) fn on_the_way_to(to: SocketAddr) -> Option<SocketAddr> {
    let proxy = PROXY.get()?;
    let is_other_node = to.ip() == proxy.address.ip() && proxy.ports_of_others.contains(&to.port());
    is_other_node.then_some(proxy.address)
}

/// The length and the real sender of a datagram, if `from` is the proxy.
pub(crate) fn unwrap(datagram: &[u8], from: SocketAddr) -> Option<(usize, SocketAddr)> {
    let proxy = PROXY.get().filter(|proxy| proxy.address == from)?;
    let (payload, port) = split_port(datagram)?;
    Some((payload.len(), SocketAddr::new(proxy.address.ip(), port)))
}

/// A datagram as it travels between a node and the proxy.
pub fn append_port(payload: &[u8], port: u16) -> Vec<u8> {
    [payload, &port.to_be_bytes()].concat()
}

/// The reverse of [`append_port`].
pub fn split_port(datagram: &[u8]) -> Option<(&[u8], u16)> {
    let (payload, port) = datagram.split_last_chunk()?;
    Some((payload, u16::from_be_bytes(*port)))
}

/// Asks the proxy for a connection to another node.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    port: u16,
    silence_max: Duration,
}

impl Request {
    pub(crate) const fn new(port: u16, silence_max: Duration) -> Self {
        Self { port, silence_max }
    }

    /// The port of the other node.
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// How long the connection survives a cut. On a real network the kernel's keepalive probes
    /// would end it, but here they only go as far as the proxy.
    pub const fn silence_max(&self) -> Duration {
        self.silence_max
    }

    /// Reads the request at the beginning of a connection to the proxy.
    ///
    /// # Errors
    ///
    /// The connection has ended.
    pub async fn read(stream: &mut TcpStream) -> io::Result<Self> {
        let port = stream.read_u16().await?;
        let seconds = stream.read_u64().await?;
        Ok(Self::new(port, Duration::from_secs(seconds)))
    }

    /// Returns once the other node has accepted the connection. During a cut there is no answer.
    pub(crate) async fn send(self, proxy: SocketAddr) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect(proxy).await?;
        let seconds = self.silence_max.as_secs().to_be_bytes();
        stream.write_all(&[&self.port.to_be_bytes()[..], &seconds].concat()).await?;
        match stream.read_u8().await? {
            CONNECTED => Ok(stream),
            _ => Err(io::Error::new(io::ErrorKind::ConnectionRefused, "Connection refused")),
        }
    }
}
