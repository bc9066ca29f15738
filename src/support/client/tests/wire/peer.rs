//! The node's side of a client's connections: a test reads commands, and sends answers.

use std::time::Duration;

use bytes::BytesMut;
use grapevine_client::{Options, Subscription};
use grapevine_protocol::{ChannelName, TopicName, frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

/// How long a step may take on a busy machine.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(120);

/// The listener of a node.
pub(crate) struct Node(TcpListener);

/// An address that is taken, but does not listen.
pub(crate) struct Down(TcpSocket);

impl Down {
    pub(crate) fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(socket)
    }

    pub(crate) fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }
}

/// A connection of the client to a node.
pub(crate) struct Peer {
    stream: TcpStream,
    read: BytesMut,
}

impl Node {
    pub(crate) async fn new() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    pub(crate) fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }

    /// Accepts the next connection. Reads nothing from it.
    pub(crate) async fn accept_raw(&self) -> Peer {
        let (stream, _) =
            timeout(TIME_LIMIT, self.0.accept()).await.expect("a connection").unwrap();
        Peer { stream, read: BytesMut::new() }
    }

    /// Accepts the next connection, and answers its IDENTIFY.
    pub(crate) async fn accept(&self) -> Peer {
        let mut peer = self.accept_raw().await;
        assert_eq!(peer.line().await, "  V2IDENTIFY");
        peer.body().await;
        peer.respond(br#"{"max_rdy_count":2500}"#).await;
        peer
    }

    /// Accepts the next connection, and answers its SUB. Also returns the RDY that follows.
    pub(crate) async fn accept_consumer(&self) -> (Peer, String) {
        let mut peer = self.accept().await;
        assert_eq!(peer.line().await, "SUB t c");
        peer.respond(b"OK").await;
        let ready = peer.line().await;
        (peer, ready)
    }
}

impl Peer {
    async fn read_more(&mut self) -> usize {
        self.read.reserve(1 << 16);
        let reading = self.stream.read_buf(&mut self.read);
        timeout(TIME_LIMIT, reading).await.expect("the client writes").unwrap_or(0)
    }

    /// The next line, without its end; empty when the client has closed the connection.
    pub(crate) async fn line(&mut self) -> String {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                let line = self.read.split_to(end + 1);
                return String::from_utf8_lossy(&line[..end]).into_owned();
            }
            if self.read_more().await == 0 {
                return String::new();
            }
        }
    }

    /// Reads the body of the last command.
    pub(crate) async fn body(&mut self) -> Vec<u8> {
        loop {
            if let Some((size, rest)) = self.read.split_first_chunk::<4>() {
                let size = u32::from_be_bytes(*size) as usize;
                if rest.len() >= size {
                    return self.read.split_to(4 + size)[4..].to_vec();
                }
            }
            assert_ne!(self.read_more().await, 0, "a whole body");
        }
    }

    /// Counts the lines that arrive in one read.
    pub(crate) async fn lines_of_one_read(&mut self) -> usize {
        assert!(self.read.is_empty());
        self.read_more().await;
        self.read.split().iter().filter(|byte| **byte == b'\n').count()
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    pub(crate) async fn respond(&mut self, data: &[u8]) {
        let mut out = BytesMut::new();
        frame::response(&mut out, data);
        self.send(&out).await;
    }

    pub(crate) async fn refuse(&mut self, text: &str) {
        let mut out = (4 + text.len() as u32).to_be_bytes().to_vec();
        out.extend_from_slice(&[0, 0, 0, 1]);
        out.extend_from_slice(text.as_bytes());
        self.send(&out).await;
    }

    /// Sends messages with these ids in one write. Each body is the id as text.
    pub(crate) async fn deliver(&mut self, ids: impl IntoIterator<Item = u64>, attempts: u16) {
        let mut out = BytesMut::new();
        for id in ids {
            frame::message(&mut out, 7, attempts, id, id.to_string().as_bytes());
        }
        self.send(&out).await;
    }
}

/// A subscription to topic `t` and channel `c`.
pub(crate) fn subscription(nodes: &[&Node], max_in_flight: usize) -> Subscription {
    Subscription {
        topic: TopicName::new("t").unwrap(),
        channel: ChannelName::new("c").unwrap(),
        nodes: nodes.iter().map(|node| node.address()).collect(),
        lookups: Vec::new(),
        options: Options { max_in_flight, ..Options::default() },
        must_reach_nodes: false,
    }
}
