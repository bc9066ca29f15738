//! A short stream at the gossip address, on which two nodes send each other one frame. It is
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
const TIME_MAX: Duration = Duration::from_secs(5);

/// The other node, and its frame.
type Exchanged = io::Result<(NodeId, Vec<u8>)>;

/// Opens a stream of one `kind`, and sends what `frame` makes for the node that answers.
pub(super) async fn call(
    gossip: &Handle,
    kind: [u8; 4],
    to: SocketAddr,
    frame: impl FnOnce(NodeId) -> Vec<u8>,
) -> Exchanged {
    let exchanged =
        async { exchange(gossip, kind, TcpStream::connect(to).await?, true, frame).await };
    timeout(TIME_MAX, exchanged).await?
}

/// Answers a stream that another node has opened.
pub(super) async fn accept(
    gossip: &Handle,
    kind: [u8; 4],
    stream: TcpStream,
    frame: impl FnOnce(NodeId) -> Vec<u8>,
) -> Exchanged {
    timeout(TIME_MAX, exchange(gossip, kind, stream, false, frame)).await?
}

async fn exchange(
    gossip: &Handle,
    kind: [u8; 4],
    mut stream: TcpStream,
    is_opener: bool,
    frame: impl FnOnce(NodeId) -> Vec<u8>,
) -> Exchanged {
    let Side { node, mut inbound, mut outbound, .. } =
        gossip.greet(&mut stream, kind, gossip.process(), is_opener).await?;
    let own = outbound.wrap(&frame(node));
    let (mut reader, mut writer) = stream.split();
    let write = async {
        writer.write_u32(own.len() as u32).await?;
        writer.write_all(&own).await
    };
    let read = async {
        let length = reader.read_u32().await? as usize;
        if length > side::FRAME_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "too long"));
        }
        let mut frame = vec![0; length];
        reader.read_exact(&mut frame).await?;
        Ok(frame)
    };
    let ((), frame) = tokio::try_join!(write, read)?;
    Ok((node, inbound.open(&frame)?))
}
