//! The network between the nodes of a temporary cluster: proxies that can cut links.
//!
//! A cut is silent. Datagrams are lost, a new connection gets no answer, and an open one stands
//! still until the link is back. [`test_proxy`] is the nodes' side.
//!
//! This differs from a real network in two ways. A connection goes on at once when the link is
//! back, where TCP would wait for its next retransmission. And a cut in one direction stops both
//! directions of a connection at once.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::sockets::{self, Accepting};
use grapevine_net::task::{self, Tasks};
use grapevine_net::test_proxy::{self, Request};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::time::timeout;

use super::cuts::Cuts;
use super::ports::{Ports, loopback};

/// Environment variable of a node: the port of its proxy, and then the ports of the other nodes.
pub(super) const PROXY_VARIABLE: &str = "GRAPEVINE_CLUSTER_PROXY";

/// Attempts to find a port that is free for both TCP and UDP.
const BIND_ATTEMPTS_MAX: usize = 100;

/// The largest datagram of UDP.
const DATAGRAM_BYTES_MAX: usize = 65_535;

/// Makes this process, a node, use the proxy that its environment names.
pub(super) fn use_proxy() {
    let ports = std::env::var(PROXY_VARIABLE).unwrap_or_default();
    let mut ports = ports.split(',').filter_map(|port| port.parse().ok());
    if let Some(proxy) = ports.next() {
        test_proxy::install(proxy, ports.collect());
    }
}

pub(super) struct Network {
    proxies: Arc<Proxies>,
    _tasks: Tasks<()>,
}

struct Proxies {
    node_of_port: BTreeMap<u16, usize>,
    /// The proxy of each node. Its TCP listener has the same port.
    sockets: Vec<UdpSocket>,
    cuts: watch::Sender<Cuts>,
}

impl Network {
    pub(super) async fn start(nodes: &[Ports]) -> io::Result<Self> {
        let mut node_of_port = BTreeMap::new();
        let mut listeners = Vec::new();
        let mut sockets = Vec::new();
        for (node, ports) in nodes.iter().enumerate() {
            node_of_port.extend(ports.numbers().iter().map(|port| (*port, node)));
            let (listener, socket) = bind().await?;
            listeners.push(listener);
            sockets.push(socket);
        }

        let proxies = Arc::new(Proxies { node_of_port, sockets, cuts: watch::Sender::default() });
        let mut tasks = Tasks::default();
        for (node, listener) in listeners.into_iter().enumerate() {
            tasks.spawn(Arc::clone(&proxies).forward_datagrams(node));
            tasks.spawn(Arc::clone(&proxies).accept(node, listener));
        }
        Ok(Self { proxies, _tasks: tasks })
    }

    /// The value of [`PROXY_VARIABLE`] for a node.
    pub(super) fn proxy_of(&self, node: usize) -> io::Result<String> {
        let mut ports = vec![self.proxies.sockets[node].local_addr()?.port().to_string()];
        let of_others = self.proxies.node_of_port.iter().filter(|(_, owner)| **owner != node);
        ports.extend(of_others.map(|(port, _)| port.to_string()));
        Ok(ports.join(","))
    }

    pub(super) fn cuts(&self) -> Cuts {
        self.proxies.cuts.borrow().clone()
    }

    pub(super) fn set_cuts(&self, cuts: Cuts) {
        self.proxies.cuts.send_replace(cuts);
    }
}

async fn bind() -> io::Result<(TcpListener, UdpSocket)> {
    for _ in 0..BIND_ATTEMPTS_MAX {
        let listener = sockets::listen(loopback(0))?;
        if let Ok(socket) = UdpSocket::bind(listener.local_addr()?).await {
            return Ok((listener, socket));
        }
    }
    Err(io::Error::other("no port is free for both TCP and UDP"))
}

impl Proxies {
    async fn forward_datagrams(self: Arc<Self>, from: usize) {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok((len, sender)) = self.sockets[from].recv_from(&mut buffer).await {
            let Some((payload, port)) = test_proxy::split_port(&buffer[..len]) else { continue };
            let Some(&to) = self.node_of_port.get(&port) else { continue };
            if self.cuts.borrow().drops(from, to) {
                continue;
            }
            let datagram = test_proxy::append_port(payload, sender.port());
            // Gossip copes with a lost datagram.
            let _ = self.sockets[to].send_to(&datagram, loopback(port)).await;
        }
    }

    async fn accept(self: Arc<Self>, from: usize, listener: TcpListener) {
        let mut accepting = Accepting::at("the proxy of a node".to_owned());
        loop {
            let (stream, _) = accepting.next(|cx| listener.poll_accept(cx)).await;
            let proxies = Arc::clone(&self);
            // An error closes both connections, which tells the nodes.
            task::spawn(async move { drop(proxies.connect(from, stream).await) });
        }
    }

    /// Opens the connection that a node asks for, and forwards it until its end.
    async fn connect(&self, from: usize, mut near: TcpStream) -> io::Result<()> {
        let request = Request::read(&mut near).await?;
        let Some(&to) = self.node_of_port.get(&request.port()) else { return Ok(()) };
        let mut link = Link { from, to, cuts: self.cuts.subscribe() };
        tokio::select! {
            () = link.works() => {}
            // A node sends nothing before the answer, so it has given up.
            _ = near.read_u8() => return Ok(()),
        }

        sockets::ready(&near);
        let far = match TcpStream::connect(loopback(request.port())).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return near.write_u8(test_proxy::REFUSED).await;
            }
            connected => connected?,
        };
        sockets::ready(&far);
        near.write_u8(test_proxy::CONNECTED).await?;
        link.forward(near, far, request.silence_max()).await
    }
}

/// The link that a connection uses.
struct Link {
    from: usize,
    to: usize,
    cuts: watch::Receiver<Cuts>,
}

impl Link {
    async fn works(&mut self) {
        let _ = self.cuts.wait_for(|cuts| cuts.connects(self.from, self.to)).await;
    }

    async fn is_cut(&mut self) {
        let _ = self.cuts.wait_for(|cuts| !cuts.connects(self.from, self.to)).await;
    }

    async fn forward(
        mut self,
        mut near: TcpStream,
        mut far: TcpStream,
        silence_max: Duration,
    ) -> io::Result<()> {
        let mut copying = std::pin::pin!(copy_bidirectional(&mut near, &mut far));
        loop {
            tokio::select! {
                biased;
                // Nothing is copied meanwhile, so not even the end of the connection gets across.
                () = self.is_cut() => timeout(silence_max, self.works()).await?,
                copied = &mut copying => return copied.map(drop),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use grapevine_simulations::plan::Partition;

    use super::*;

    /// A slow machine cannot break the check that nothing happens in this time.
    const A_WHILE: Duration = Duration::from_millis(100);

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = sockets::listen(loopback(0)).unwrap();
        let opened = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (opened, listener.accept().await.unwrap().0)
    }

    /// The two ends of a connection whose link is cut in one direction.
    async fn cut_connection(silence_max: Duration) -> (TcpStream, TcpStream, watch::Sender<Cuts>) {
        let mut cuts = Cuts::default();
        cuts.add(&Partition::Oneway { from: vec![1], to: vec![0] }, 2);
        let cuts = watch::Sender::new(cuts);
        let (one, near) = pair().await;
        let (far, other) = pair().await;
        let link = Link { from: 0, to: 1, cuts: cuts.subscribe() };
        tokio::spawn(link.forward(near, far, silence_max));
        (one, other, cuts)
    }

    #[tokio::test]
    async fn bytes_and_the_end_of_a_connection_wait_until_the_link_is_back() {
        let (mut one, mut other, cuts) = cut_connection(Duration::from_secs(3600)).await;
        one.write_all(b"held").await.unwrap();
        drop(one);
        assert!(timeout(A_WHILE, other.read_u8()).await.is_err());

        cuts.send_replace(Cuts::default());
        let mut arrived = String::new();
        other.read_to_string(&mut arrived).await.unwrap();
        assert_eq!(arrived, "held");
    }

    #[tokio::test]
    async fn a_connection_ends_on_both_sides_after_too_long_a_silence() {
        let (mut one, mut other, _cuts) = cut_connection(A_WHILE).await;
        assert!(one.read_u8().await.is_err());
        assert!(other.read_u8().await.is_err());
    }
}
