//! A short stream at the gossip address, on which two nodes send each other frames in pairs. It is
//! encrypted with gossip's key, if there is one.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::side::{self, Side};
use grapevine_gossip::{Handle, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Longest time for one exchange.
pub(super) const TIME_MAX: Duration = Duration::from_secs(5);

/// Size of the pieces of a long text. It leaves space for the envelope.
const PIECE_BYTES: usize = side::FRAME_BYTES_MAX / 2;

/// The other node, and its frame.
type Exchanged = io::Result<(NodeId, Vec<u8>)>;

/// Opens a stream of one `kind`, and sends what `frame` makes for the node that answers.
pub(super) async fn call(
    gossip: &Handle,
    kind: [u8; 4],
    to: SocketAddr,
    frame: impl FnOnce(NodeId) -> Vec<u8>,
) -> Exchanged {
    timeout(TIME_MAX, async { Exchange::open(gossip, kind, to).await?.once(frame).await }).await?
}

/// Answers a stream that another node has opened.
pub(super) async fn accept(
    gossip: &Handle,
    kind: [u8; 4],
    stream: TcpStream,
    frame: impl FnOnce(NodeId) -> Vec<u8>,
) -> Exchanged {
    let exchanged = async { Exchange::answer(gossip, kind, stream).await?.once(frame).await };
    timeout(TIME_MAX, exchanged).await?
}

/// A stream after the greetings. Its owner limits the time.
pub(super) struct Exchange {
    stream: TcpStream,
    side: Side,
}

impl Exchange {
    pub(super) async fn open(gossip: &Handle, kind: [u8; 4], to: SocketAddr) -> io::Result<Self> {
        let mut stream = TcpStream::connect(to).await?;
        let side = gossip.greet(&mut stream, kind, gossip.process(), true).await?;
        Ok(Self { stream, side })
    }

    pub(super) async fn answer(
        gossip: &Handle,
        kind: [u8; 4],
        mut stream: TcpStream,
    ) -> io::Result<Self> {
        let side = gossip.greet(&mut stream, kind, gossip.process(), false).await?;
        Ok(Self { stream, side })
    }

    /// The other node.
    const fn node(&self) -> NodeId {
        self.side.node
    }

    async fn once(mut self, frame: impl FnOnce(NodeId) -> Vec<u8>) -> Exchanged {
        let node = self.node();
        Ok((node, self.swap(&frame(node)).await?))
    }

    /// Sends a frame, and returns the other node's.
    pub(super) async fn swap(&mut self, frame: &[u8]) -> io::Result<Vec<u8>> {
        let own = self.side.outbound.wrap(frame);
        let (mut reader, mut writer) = self.stream.split();
        let write = async {
            writer.write_u32(own.len() as u32).await?;
            writer.write_all(&own).await
        };
        let read = async {
            let length = reader.read_u32().await? as usize;
            if length > side::FRAME_BYTES_MAX {
                return Err(too_long());
            }
            let mut frame = vec![0; length];
            reader.read_exact(&mut frame).await?;
            Ok(frame)
        };
        let ((), frame) = tokio::try_join!(write, read)?;
        self.side.inbound.open(&frame)
    }

    /// The same for texts of up to `bytes_max`. They go in pieces, until both sides send an empty
    /// one.
    pub(super) async fn swap_text(&mut self, text: &str, bytes_max: usize) -> io::Result<String> {
        let mut pieces = text.as_bytes().chunks(PIECE_BYTES);
        let mut theirs = Vec::new();
        loop {
            let own = pieces.next().unwrap_or_default();
            let piece = self.swap(own).await?;
            if own.is_empty() && piece.is_empty() {
                return String::from_utf8(theirs).map_err(io::Error::other);
            }
            if theirs.len() + piece.len() > bytes_max {
                return Err(too_long());
            }
            theirs.extend(piece);
        }
    }
}

fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "too long")
}
