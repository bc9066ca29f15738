//! A short stream at the gossip address, on which two nodes send each other frames in pairs. It is
//! encrypted with gossip's key, if there is one.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::peer_stream::{Kind, PIECE_BYTES, Stream};
use grapevine_gossip::{Handle, NodeId};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Longest time for one exchange.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(5);

/// The other node, and its frame.
type Exchanged = io::Result<(NodeId, Vec<u8>)>;

/// Opens a stream of one `kind`, and sends what `frame` makes for the node that answers.
pub(crate) async fn call(
    gossip: &Handle,
    kind: Kind,
    to: SocketAddr,
    frame: impl FnOnce(NodeId) -> Vec<u8>,
) -> Exchanged {
    timeout(TIME_MAX, async { Exchange::open(gossip, kind, to).await?.once(frame).await }).await?
}

/// Answers a stream that another node has opened.
pub(crate) async fn accept(
    gossip: &Handle,
    kind: Kind,
    stream: TcpStream,
    frame: impl FnOnce(NodeId) -> Vec<u8>,
) -> Exchanged {
    let exchanged = async { Exchange::answer(gossip, kind, stream).await?.once(frame).await };
    timeout(TIME_MAX, exchanged).await?
}

/// A stream after the greetings. Its owner limits the time.
pub(crate) struct Exchange(Stream);

impl Exchange {
    pub(crate) async fn open(gossip: &Handle, kind: Kind, to: SocketAddr) -> io::Result<Self> {
        Stream::open(gossip, kind, to).await.map(Self)
    }

    pub(crate) async fn answer(gossip: &Handle, kind: Kind, socket: TcpStream) -> io::Result<Self> {
        Stream::accept(gossip, kind, socket).await.map(Self)
    }

    async fn once(mut self, frame: impl FnOnce(NodeId) -> Vec<u8>) -> Exchanged {
        let node = self.0.peer().node;
        Ok((node, self.swap(&frame(node)).await?))
    }

    /// Sends a frame, and returns the other node's.
    pub(crate) async fn swap(&mut self, frame: &[u8]) -> io::Result<Vec<u8>> {
        let swapped = self.0.run(|reader, writer| async {
            // The frame is at hand, but this node may use another key by now.
            writer.wait_for(std::future::ready(())).await?;
            writer.push(frame);
            let ((), theirs) = tokio::try_join!(writer.flush(), reader.read())?;
            Ok(theirs.to_vec())
        });
        swapped.await
    }

    /// The same for anything of up to `bytes_max`. It goes in pieces, until both sides send an
    /// empty one.
    pub(crate) async fn swap_long(
        &mut self,
        bytes: &[u8],
        bytes_max: usize,
    ) -> io::Result<Vec<u8>> {
        let mut pieces = bytes.chunks(PIECE_BYTES);
        let mut theirs = Vec::new();
        loop {
            let own = pieces.next().unwrap_or_default();
            let piece = self.swap(own).await?;
            if own.is_empty() && piece.is_empty() {
                return Ok(theirs);
            }
            if theirs.len() + piece.len() > bytes_max {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "too long"));
            }
            theirs.extend(piece);
        }
    }
}
