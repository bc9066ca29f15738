//! One TCP stream for each pair of nodes, at the gossip address.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_gossip::NodeId;
use grapevine_gossip::identity::ProcessId;
use grapevine_gossip::peer_stream::{self, Reader, Stream, Writer};
use grapevine_net::{sockets, task};
use grapevine_replication::Input;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tracing::{debug, info};

use crate::registry::Registry;
use crate::replicas::{Ends, GREET_MAX};

/// Most frames in one write.
const FRAMES_TOGETHER_MAX: usize = 64;

/// Opens a stream and runs it until it ends.
pub(super) async fn open(registry: Arc<Registry>, node: NodeId, to: SocketAddr) {
    let greeted = tokio::time::timeout(GREET_MAX, async {
        greet(&registry, sockets::connect_with_silence_limit(to).await?, true).await
    });
    let outcome = greeted.await.unwrap_or_else(|late| Err(late.into()));
    registry.replication().lock().streams.end_opening(node);
    match outcome {
        Ok(stream) if stream.peer().node == node => run_stream(registry, stream, true).await,
        Ok(_) => {}
        Err(error) => debug!(%node, address = %to, %error, "cannot open a replication stream"),
    }
}

/// Tells the core whether a connection to a node opens, as forwarded publishes need it.
pub(super) async fn check_connection(registry: Arc<Registry>, node: NodeId, to: SocketAddr) {
    let opening = Stream::open(registry.cluster().handle(), peer_stream::FORWARDING, to);
    let opened = tokio::time::timeout(GREET_MAX, opening).await;
    let has_opened = matches!(opened, Ok(Ok(stream)) if stream.peer().node == node);
    let mut state = registry.replication().lock();
    state.core.note_connection(node, has_opened);
    if !has_opened {
        state.streams.check_again(node);
    }
    drop(state);
    registry.replication().wake_driver();
}

/// Runs the streams that other nodes open, for ever. The driver cannot, because it waits for disks.
pub(crate) async fn accept(registry: Arc<Registry>, mut accepted: mpsc::Receiver<TcpStream>) {
    while let Some(stream) = accepted.recv().await {
        task::spawn(run_accepted(Arc::clone(&registry), stream));
    }
}

async fn run_accepted(registry: Arc<Registry>, stream: TcpStream) {
    let greeted = tokio::time::timeout(GREET_MAX, greet(&registry, stream, false));
    match greeted.await.unwrap_or_else(|late| Err(late.into())) {
        Ok(stream) => run_stream(registry, stream, false).await,
        Err(error) => debug!(%error, "replication stream refused"),
    }
}

async fn greet(registry: &Registry, socket: TcpStream, is_opener: bool) -> io::Result<Stream> {
    sockets::ready(&socket);
    // Gossip may still reach the other node, and no new stream opens while this one seems to work.
    sockets::limit_silence(&socket);
    let (node, epoch) = registry.replication().identity();
    let me = ProcessId { node, epoch };
    Stream::greet(registry.cluster().handle(), peer_stream::REPLICATION, socket, me, is_opener)
        .await
}

async fn run_stream(registry: Arc<Registry>, mut stream: Stream, is_opener: bool) {
    let node = stream.peer().node;
    let (sender, frames) = mpsc::unbounded_channel();
    let opener = if is_opener { registry.replication().identity().0 } else { node };
    let Some(number) = stream_opened(&registry, stream.peer(), opener, sender) else { return };
    info!(%node, "replication stream open");
    let ended = stream.run(|reader, writer| async {
        tokio::select! {
            ended = read(&registry, number, node, reader) => ended,
            ended = write(writer, frames) => ended,
        }
    });
    if let Err(error) = ended.await {
        debug!(%node, %error, "replication stream ended");
        // A write fails with `BrokenPipe` after a close, and with `ConnectionReset` after a reset.
        if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) {
            let mut state = registry.replication().lock();
            if state.streams.is_current(node, number) {
                state.core.note_closed_by(node);
            }
        }
    }
    stream_closed(&registry, node, number);
}

/// Notes a new stream. Returns its number, or `None` if the existing one stays.
fn stream_opened(
    registry: &Registry,
    peer: ProcessId,
    opener: NodeId,
    frames: mpsc::UnboundedSender<Vec<u8>>,
) -> Option<u64> {
    let ProcessId { node, epoch } = peer;
    let replication = registry.replication();
    let gossip = registry.cluster().handle();
    let members = gossip.members();
    let member = members.iter().filter(|it| it.node == node).max_by_key(|it| it.epoch);
    let ends = Ends::of_greeting(gossip.local_address(), member, epoch);
    let mut state = replication.lock();
    let number = state.streams.insert(peer, opener, ends, frames)?;
    if let Some(notice) = state.core.hanging_notice() {
        state.streams.send(node, notice);
        return Some(number);
    }
    state.core.handle(registry.clock().moment(), Input::StreamOpened { node, epoch });
    drop(state);
    registry.executor().review_dropped();
    registry.activate_replication();
    replication.wake_driver();
    Some(number)
}

/// Passes a frame to the core. Returns `false` if another stream has replaced this one.
fn receive_frame(registry: &Registry, node: NodeId, number: u64, frame: &[u8]) -> bool {
    let mut state = registry.replication().lock();
    let is_used = state.streams.is_current(node, number);
    if is_used {
        state.core.handle(registry.clock().moment(), Input::Frame { from: node, bytes: frame });
    }
    drop(state);
    registry.replication().wake_driver();
    is_used
}

fn stream_closed(registry: &Registry, node: NodeId, number: u64) {
    let mut state = registry.replication().lock();
    if state.streams.is_current(node, number) {
        state.streams.close(node);
        state.core.handle(registry.clock().moment(), Input::StreamLost(node));
        info!(%node, "replication stream lost");
    }
    drop(state);
    registry.replication().wake_driver();
}

async fn read(
    registry: &Registry,
    number: u64,
    node: NodeId,
    reader: &mut Reader,
) -> io::Result<()> {
    while receive_frame(registry, node, number, reader.read().await?) {}
    Ok(())
}

async fn write(
    writer: &mut Writer,
    mut frames: mpsc::UnboundedReceiver<Vec<u8>>,
) -> io::Result<()> {
    let mut together = Vec::new();
    while writer.wait_for(frames.recv_many(&mut together, FRAMES_TOGETHER_MAX)).await? > 0 {
        for frame in together.drain(..) {
            writer.push(&frame);
        }
        writer.flush().await?;
    }
    writer.shutdown().await
}
