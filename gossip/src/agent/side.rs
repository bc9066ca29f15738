//! Streams at the gossip address for replication, policies, backlogs, forwarding or legs.
//!
//! ```text
//! opener    "gvcp", "plcy", "bklg", "frwd" or "legs" | greeting | frame, ...
//! acceptor  greeting | frame, ...
//! ```
//! Gossip's streams begin with the length of a frame, so their first byte is 0. The greeting is
//! that of gossip's encrypted streams, or an empty envelope if there is no key. Each frame is in an
//! envelope, after its length. So damaged frames, nodes of other clusters and nodes without a key
//! are refused.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::sockets;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::Handle;
use crate::NodeId;
use crate::cluster::SideKeys;
use crate::envelope::stream::{EncryptedStream, Greeting};
use crate::envelope::{EnvelopeCodec, OpenError, Sender, claimed_sender, is_encrypted};
use crate::identity::ProcessId;
use crate::message;

/// First bytes of a stream for replication, and content of the first frame of both ends.
pub const REPLICATION: [u8; 4] = *b"gvcp";

/// First bytes of a stream for policies. The first byte differs for each kind of stream.
pub const POLICIES: [u8; 4] = *b"plcy";

/// First bytes of a stream that tells how many messages a node has.
pub const BACKLOG: [u8; 4] = *b"bklg";

/// First bytes of a stream that forwards publishes to the homes of their topics.
pub const FORWARDING: [u8; 4] = *b"frwd";

/// First bytes of a stream that carries one consumer's connection to the home of its topic.
pub const LEG: [u8; 4] = *b"legs";

/// Largest frame, with its envelope.
pub const FRAME_BYTES_MAX: usize = message::FRAME_BYTES_MAX;

/// Maximum time until the first byte of a stream.
const FIRST_BYTE_MAX: Duration = Duration::from_secs(10);

/// Maximum number of accepted streams in the queue. Further ones are closed.
const WAITING_MAX: usize = 1_024;

/// Maximum bytes of a greeting.
const GREETING_BYTES_MAX: usize = 256;

/// The queue for streams that are not gossip.
#[derive(Debug, Default)]
pub(super) struct Sides(Mutex<BTreeMap<u8, mpsc::Sender<TcpStream>>>);

impl Sides {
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

/// A stream after the greetings: the other node, and the envelopes of both directions.
#[derive(Debug)]
pub struct Side {
    /// The other node.
    pub node: NodeId,
    /// Its epoch.
    pub epoch: u64,
    /// For its frames.
    pub inbound: Inbound,
    /// For the frames of this node.
    pub outbound: Outbound,
}

/// Opens the frames of the other node.
#[derive(Debug)]
pub struct Inbound(Envelopes, u64);

/// Puts frames into envelopes.
#[derive(Debug)]
pub struct Outbound(Envelopes, u64);

#[derive(Clone, Debug)]
struct Envelopes {
    codec: EnvelopeCodec,
    me: ProcessId,
    encrypted: Option<Arc<Mutex<EncryptedStream>>>,
}

impl Inbound {
    /// Opens the next frame.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the frame is damaged, not encrypted as required, or out of order.
    pub fn open(&mut self, frame: &[u8]) -> io::Result<Vec<u8>> {
        let Self(Envelopes { codec, encrypted, .. }, received) = self;
        if let Some(encrypted) = encrypted {
            return encrypted.lock().open(codec.format(), frame).map_err(invalid);
        }
        let (sender, body) = codec.open(frame).map_err(invalid)?;
        *received += 1;
        if sender.counter == *received {
            Ok(body.to_vec())
        } else {
            Err(invalid(OpenError::Replayed))
        }
    }
}

impl Outbound {
    /// Puts the next frame into its envelope.
    pub fn wrap(&mut self, frame: &[u8]) -> Vec<u8> {
        let Self(Envelopes { codec, me, encrypted }, sent) = self;
        if let Some(encrypted) = encrypted {
            return encrypted.lock().encrypt(codec.format(), *me, frame);
        }
        *sent += 1;
        codec.wrap(Sender::new(*me, *sent), frame)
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
    pub fn take_streams(&self, kind: [u8; 4]) -> mpsc::Receiver<TcpStream> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.shared.sides.0.lock().insert(kind[0], sender);
        receiver
    }

    /// Begins a stream of one `kind`, and exchanges greetings. `me` is this process.
    ///
    /// # Errors
    ///
    /// The stream's error, or `InvalidData` if the other end is not a node of this cluster.
    pub async fn greet(
        &self,
        stream: &mut TcpStream,
        kind: [u8; 4],
        me: ProcessId,
        is_opener: bool,
    ) -> io::Result<Side> {
        sockets::ready(stream);
        if is_opener {
            stream.write_all(&kind).await?;
        } else if stream.read_u32().await?.to_be_bytes() != kind {
            return Err(invalid("unknown kind of stream"));
        }
        let keys = self.shared.cluster.lock().side_keys();
        let (theirs, encrypted) = match is_opener {
            true => call(stream, &keys, me).await?,
            false => answer(stream, &keys, me).await?,
        };
        let encrypted = encrypted.map(|encrypted| Arc::new(Mutex::new(encrypted)));
        let envelopes = Envelopes { codec: keys.codec, me, encrypted };
        let mut inbound = Inbound(envelopes.clone(), 0);
        let mut outbound = Outbound(envelopes, 0);
        // The first frame of each end proves that it has the key.
        write(stream, &outbound.wrap(&REPLICATION)).await?;
        if inbound.open(&read(stream).await?)? != REPLICATION {
            return Err(invalid("another version"));
        }
        Ok(Side { node: theirs.node, epoch: theirs.epoch, inbound, outbound })
    }
}

type Greeted = (Sender, Option<EncryptedStream>);

async fn call(stream: &mut TcpStream, keys: &SideKeys, me: ProcessId) -> io::Result<Greeted> {
    let Some(ring) = keys.ring.as_ref().filter(|_| keys.encrypts) else {
        write(stream, &greeting(keys, me)).await?;
        let theirs = read(stream).await?;
        return Ok((keys.codec.open(&theirs).map_err(invalid)?.0, None));
    };
    let (greeting, bytes) = Greeting::new(ring, keys.codec.format(), me, keys.nonce);
    write(stream, &bytes).await?;
    let theirs = read(stream).await?;
    let encrypted = greeting.finish(ring, keys.codec.format(), &theirs).map_err(invalid)?;
    Ok((sender_of(&theirs)?, Some(encrypted)))
}

async fn answer(stream: &mut TcpStream, keys: &SideKeys, me: ProcessId) -> io::Result<Greeted> {
    let theirs = read(stream).await?;
    if !is_encrypted(&theirs) {
        if !keys.is_open {
            return Err(invalid(OpenError::Unencrypted));
        }
        let sender = keys.codec.open(&theirs).map_err(invalid)?.0;
        write(stream, &greeting(keys, me)).await?;
        return Ok((sender, None));
    }
    let ring = keys.ring.as_ref().ok_or_else(|| invalid(OpenError::Key))?;
    let (encrypted, answer) =
        EncryptedStream::answer(ring, keys.codec.format(), me, keys.nonce, &theirs)
            .map_err(invalid)?;
    write(stream, &answer).await?;
    Ok((sender_of(&theirs)?, Some(encrypted)))
}

/// A greeting without a key.
fn greeting(keys: &SideKeys, me: ProcessId) -> Vec<u8> {
    keys.codec.wrap(Sender::new(me, 0), &[])
}

fn sender_of(greeting: &[u8]) -> io::Result<Sender> {
    claimed_sender(greeting).ok_or_else(|| invalid(OpenError::Truncated))
}

async fn write(stream: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(invalid)?;
    stream.write_all(&[&length.to_be_bytes(), frame].concat()).await
}

async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await? as usize;
    if length > GREETING_BYTES_MAX {
        return Err(invalid("a greeting is too long"));
    }
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
