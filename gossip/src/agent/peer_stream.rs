//! Peer streams, at the gossip address: for replication, policies, backlogs, forwarding or legs.
//!
//! ```text
//! opener    "gvcp", "plcy", "bklg", "frwd", "legs" or "iden" | greeting | frame, ...
//! acceptor  greeting | frame, ...
//! ```
//! Gossip's streams begin with the length of a frame, so their first byte is 0. Each frame is in an
//! envelope, after its length. So damaged frames, nodes of other clusters and nodes without a key
//! are refused.
//!
//! As with datagrams, each end sends with the key that its node uses, and takes any key that its
//! node accepts. So a stream lasts through a rotation, and its user notices nothing. It ends as
//! soon as the other end's key, or the lack of one, is no longer accepted.
//!
//! All kinds of streams have one greeting and one limit on frames. Each direction changes its key
//! in the open stream. A reconnect would be simpler, but it fails the forwarded publishes that are
//! under way, and returns the messages of each leg.
//!
//! | file | holds |
//! |---|---|
//! | `greeting` | how the two ends prove that they have a key |
//! | `frames` | reading and writing |
//! | `keys` | what a change of the keys does to open streams |

mod frames;
mod greeting;
mod keys;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_net::sockets;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::Handle;
use crate::NodeId;
use crate::identity::ProcessId;
use crate::message::FRAME_BYTES_MAX;

pub use self::frames::{Reader, Writer};
pub(super) use self::keys::OpenStreams;

/// What a stream is for.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// The first bytes of the stream. The first byte differs for each kind.
    name: [u8; 4],
    /// How much is read from the socket ahead of the next frame, once the stream is busy.
    buffer_bytes: usize,
    /// Longest time for one write; `None` if the other end may hold this one back for ever.
    write_max: Option<Duration>,
}

/// For replication.
pub const REPLICATION: Kind = Kind::new(*b"gvcp", 2 * FRAME_BYTES_MAX, Some(WRITE_MAX));

/// For policies and other settings.
pub const POLICIES: Kind = Kind::new(*b"plcy", 1_024, Some(WRITE_MAX));

/// Tells how many messages a node has.
pub const BACKLOG: Kind = Kind::new(*b"bklg", 1_024, Some(WRITE_MAX));

/// Forwards publishes to the homes of their topics.
pub const FORWARDING: Kind = Kind::new(*b"frwd", 8 * 1_024, Some(WRITE_MAX));

/// Carries one consumer's connection to another node of its topic.
pub const LEG: Kind = Kind::new(*b"legs", 1_024, None);

/// Asks whether another process has the caller's id.
pub(super) const IDENTITY: Kind = Kind::new(*b"iden", 1_024, Some(WRITE_MAX));

impl Kind {
    const fn new(name: [u8; 4], buffer_bytes: usize, write_max: Option<Duration>) -> Self {
        Self { name, buffer_bytes, write_max }
    }
}

/// Size of the pieces into which longer content is cut. It leaves space for the envelope.
pub const PIECE_BYTES: usize = FRAME_BYTES_MAX - 1_024;

/// Longest time for one write.
const WRITE_MAX: Duration = Duration::from_secs(10);

/// Maximum time until the first byte of a stream.
const FIRST_BYTE_MAX: Duration = Duration::from_secs(10);

/// Maximum number of accepted streams in the queue. Further ones are closed.
const WAITING_MAX: usize = 1_024;

/// The queues of accepted peer streams, by the first byte of their kind.
#[derive(Debug, Default)]
pub(super) struct AcceptQueues(Mutex<BTreeMap<u8, mpsc::Sender<TcpStream>>>);

impl AcceptQueues {
    /// Returns the stream if it is gossip. Puts other streams into the queue.
    pub(super) async fn dispatch(&self, stream: TcpStream) -> Option<TcpStream> {
        let queues = self.0.lock().clone();
        if queues.is_empty() {
            return Some(stream);
        }
        let mut first = [0];
        let peeked = tokio::time::timeout(FIRST_BYTE_MAX, stream.peek(&mut first)).await;
        if matches!(peeked, Ok(Ok(1)))
            && let Some(queue) = queues.get(&first[0])
        {
            let _ = queue.try_send(stream); // a full queue closes the stream
            return None;
        }
        Some(stream)
    }
}

/// A stream to another node, after the greetings. Its owner limits the time for those.
#[derive(Debug)]
pub struct Stream {
    peer: ProcessId,
    reader: Reader,
    writer: Writer,
    /// Resolves when the stream must end because of its key. Unlike a `watch` or a `Notify`, it
    /// takes no lock when it is polled, which happens with each read.
    revoked: oneshot::Receiver<()>,
}

impl Stream {
    /// Opens a stream to the node that gossips at `address`.
    ///
    /// # Errors
    ///
    /// As [`greet`](Self::greet).
    pub async fn open(gossip: &Handle, kind: Kind, address: SocketAddr) -> io::Result<Self> {
        let socket = sockets::connect_to(address).await?;
        sockets::ready(&socket);
        Self::greet(gossip, kind, socket, gossip.process(), true).await
    }

    /// Answers a stream from [`Handle::take_streams`].
    ///
    /// # Errors
    ///
    /// As [`greet`](Self::greet).
    pub async fn accept(gossip: &Handle, kind: Kind, socket: TcpStream) -> io::Result<Self> {
        sockets::ready(&socket);
        Self::greet(gossip, kind, socket, gossip.process(), false).await
    }

    /// Exchanges greetings on `socket`, in the name of `me`. The caller has set its options.
    ///
    /// # Errors
    ///
    /// The socket's error, or `InvalidData` if the other end is not a node of this cluster.
    pub async fn greet(
        gossip: &Handle,
        kind: Kind,
        mut socket: TcpStream,
        me: ProcessId,
        is_opener: bool,
    ) -> io::Result<Self> {
        let keys = gossip.shared.cluster.lock().peer_stream_keys();
        let format = keys.codec.format();
        let greeted = greeting::exchange(&mut socket, kind, keys, me, is_opener).await?;
        let (registration, new_keys, revoked) = keys::register(&gossip.shared, &greeted)?;
        let (reader, writer) = socket.into_split();
        Ok(Self {
            peer: greeted.peer,
            reader: Reader::new(reader, kind, format, greeted.takes, registration),
            writer: Writer::new(writer, kind, format, me, greeted.sends, new_keys),
            revoked,
        })
    }

    /// The process at the other end.
    pub const fn peer(&self) -> ProcessId {
        self.peer
    }

    /// Runs `work` on the two directions. It is given up, wherever it waits, if the stream's key is
    /// no longer accepted. Drop the stream after any error.
    ///
    /// # Errors
    ///
    /// Those of `work`, or `ConnectionAborted` if it was given up.
    pub async fn run<'a, T, F: Future<Output = io::Result<T>>>(
        &'a mut self,
        work: impl FnOnce(&'a mut Reader, &'a mut Writer) -> F,
    ) -> io::Result<T> {
        if self.revoked.is_terminated() {
            return Err(keys::revoked());
        }
        tokio::select! {
            biased;
            _ = &mut self.revoked => Err(keys::revoked()),
            ended = work(&mut self.reader, &mut self.writer) => ended,
        }
    }
}

impl Handle {
    /// This node, and its epoch.
    pub fn identity(&self) -> (NodeId, u64) {
        let cluster = self.shared.cluster.lock();
        let me = cluster.membership().me();
        (me.node, me.epoch)
    }

    /// This process.
    pub fn process(&self) -> ProcessId {
        self.shared.cluster.lock().membership().me().process()
    }

    /// Returns a queue of the streams of one `kind` that other nodes open.
    pub fn take_streams(&self, kind: Kind) -> mpsc::Receiver<TcpStream> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.shared.accept_queues.0.lock().insert(kind.name[0], sender);
        receiver
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
