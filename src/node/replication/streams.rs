//! One TCP stream for each pair of nodes, at the gossip address.
//!
//! Either node may open one. Of two, the one that the smaller node id opened stays. If the same
//! node opened both, the newer one stays. A stream ends when either node gets another address,
//! because TCP would take minutes to notice that.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::identity::ProcessId;
use grapevine_gossip::side::{self, Reader, Stream, Writer};
use grapevine_gossip::{NodeId, agent};
use grapevine_net::sockets;
use grapevine_replication::Input;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tracing::{debug, info};

use crate::registry::Registry;
use crate::replicas::Replication;

/// Longest time for connecting and greeting.
const GREET_MAX: Duration = Duration::from_secs(3);

/// Most frames in one write.
const FRAMES_TOGETHER_MAX: usize = 64;

/// The open streams, and the nodes to which one is being opened.
#[derive(Default)]
pub(crate) struct Streams {
    open: BTreeMap<NodeId, Open>,
    opening: BTreeMap<NodeId, tokio::time::Instant>,
    count: u64,
    /// Members whose gossip has taken a new epoch since their start.
    starts: BTreeMap<NodeId, Start>,
}

/// The epoch in which a process has started. Its terms and greetings carry this one.
#[derive(Clone, Copy)]
struct Start {
    epoch: u64,
    /// The epoch that gossip had for the same process.
    gossip_epoch: u64,
}

/// The two ends of a stream, as gossip knows them.
#[derive(Clone, Copy)]
pub(super) struct Ends {
    own_address: SocketAddr,
    /// `None`: the other node was no member yet.
    address: Option<SocketAddr>,
    epoch: u64,
}

impl Ends {
    pub(super) const fn of(own_address: SocketAddr, member: &agent::Member) -> Self {
        Self { own_address, address: Some(member.address), epoch: member.epoch }
    }

    /// Whether a stream that was opened between these ends is useless, now that gossip has the
    /// `present` ones.
    fn are_outdated(&self, present: &Self) -> bool {
        self.own_address != present.own_address
            || self.address.is_some() && self.address != present.address
            || self.epoch < present.epoch
    }
}

struct Open {
    number: u64,
    opener: NodeId,
    ends: Ends,
    frames: mpsc::UnboundedSender<Vec<u8>>,
}

impl Streams {
    /// Sends a frame, if there is a stream.
    pub(super) fn send(&self, to: NodeId, frame: Vec<u8>) {
        if let Some(open) = self.open.get(&to) {
            // This fails if the stream has just ended, which its task reports.
            let _ = open.frames.send(frame);
        }
    }

    /// Ends the stream to `node`.
    pub(super) fn close(&mut self, node: NodeId) {
        self.open.remove(&node);
    }

    /// Ends the stream to `node` if it is not between the `present` ends. Returns whether it did.
    pub(super) fn close_if_outdated(&mut self, node: NodeId, present: &Ends) -> bool {
        let is_outdated = self.open.get(&node).is_some_and(|open| open.ends.are_outdated(present));
        if is_outdated {
            self.close(node);
        }
        is_outdated
    }

    /// The epoch in which the process of `member` has started. A new address gives a process a new
    /// epoch in gossip, and that must not look like a restart.
    pub(super) fn start_epoch(&self, member: &agent::Member) -> u64 {
        let start = self.starts.get(&member.node).filter(|it| it.gossip_epoch == member.epoch);
        start.map_or(member.epoch, |start| start.epoch)
    }

    /// Notes that a process has greeted with `epoch`, while gossip had `gossip_epoch` for it.
    fn note_start(&mut self, node: NodeId, epoch: u64, gossip_epoch: u64) {
        if epoch < gossip_epoch {
            self.starts.insert(node, Start { epoch, gossip_epoch });
        } else {
            self.starts.remove(&node);
        }
    }

    /// Returns whether to open a stream to `node` now, and notes the attempt.
    pub(super) fn begin_opening(&mut self, node: NodeId) -> bool {
        let now = tokio::time::Instant::now();
        let is_recent = |at: &tokio::time::Instant| now.duration_since(*at) < GREET_MAX;
        if self.open.contains_key(&node) || self.opening.get(&node).is_some_and(is_recent) {
            return false;
        }
        self.opening.insert(node, now);
        true
    }
}

/// Opens a stream and runs it until it ends.
pub(super) async fn open(registry: Arc<Registry>, node: NodeId, to: SocketAddr) {
    let greeted = tokio::time::timeout(GREET_MAX, async {
        greet(&registry, TcpStream::connect(to).await?, true).await
    });
    let outcome = greeted.await.unwrap_or_else(|late| Err(late.into()));
    registry.replication.state.lock().streams.opening.remove(&node);
    match outcome {
        Ok(stream) if stream.peer().node == node => run_stream(registry, stream, true).await,
        Ok(_) => {}
        Err(error) => debug!(%node, address = %to, %error, "cannot open a replication stream"),
    }
}

/// Runs a stream that another node has opened, until it ends.
pub(super) async fn accept(registry: Arc<Registry>, stream: TcpStream) {
    let greeted = tokio::time::timeout(GREET_MAX, greet(&registry, stream, false));
    match greeted.await.unwrap_or_else(|late| Err(late.into())) {
        Ok(stream) => run_stream(registry, stream, false).await,
        Err(error) => debug!(%error, "replication stream refused"),
    }
}

async fn greet(registry: &Registry, socket: TcpStream, is_opener: bool) -> io::Result<Stream> {
    sockets::limit_unread(&socket);
    let (node, epoch) = registry.replication.identity();
    let me = ProcessId { node, epoch };
    Stream::greet(registry.cluster.handle(), side::REPLICATION, socket, me, is_opener).await
}

async fn run_stream(registry: Arc<Registry>, mut stream: Stream, is_opener: bool) {
    let ProcessId { node, epoch } = stream.peer();
    let (sender, frames) = mpsc::unbounded_channel();
    let opener = if is_opener { registry.replication.me } else { node };
    let Some(number) = registry.stream_opened(node, epoch, opener, sender) else { return };
    info!(%node, "replication stream open");
    let ended = stream.run(|reader, writer| async {
        tokio::select! {
            ended = read(&registry, number, node, reader) => ended,
            ended = write(writer, frames) => ended,
        }
    });
    if let Err(error) = ended.await {
        debug!(%node, %error, "replication stream ended");
    }
    registry.stream_closed(node, number);
}

impl Registry {
    /// Notes a new stream. Returns its number, or `None` if the existing one stays.
    fn stream_opened(
        &self,
        node: NodeId,
        epoch: u64,
        opener: NodeId,
        frames: mpsc::UnboundedSender<Vec<u8>>,
    ) -> Option<u64> {
        let replication: &Replication = &self.replication;
        let gossip = self.cluster.handle();
        let members = gossip.members();
        let member = members.iter().filter(|it| it.node == node).max_by_key(|it| it.epoch);
        let ends = Ends {
            own_address: gossip.local_address(),
            address: member.filter(|it| it.epoch >= epoch).map(|it| it.address),
            epoch: member.map_or(epoch, |it| it.epoch.max(epoch)),
        };
        let mut state = replication.state.lock();
        let stays = |open: &Open| open.opener < opener && !open.ends.are_outdated(&ends);
        if state.streams.open.get(&node).is_some_and(stays) {
            return None;
        }
        state.streams.note_start(node, epoch, ends.epoch);
        state.streams.count += 1;
        let number = state.streams.count;
        state.streams.open.insert(node, Open { number, opener, ends, frames });
        state.core.handle(self.clock.moment(), Input::StreamOpened { node, epoch });
        drop(state);
        self.activate_replication();
        replication.has_work.notify_one();
        Some(number)
    }

    /// Passes a frame to the core. Returns `false` if another stream has replaced this one.
    fn receive_frame(&self, node: NodeId, number: u64, frame: &[u8]) -> bool {
        let mut state = self.replication.state.lock();
        let is_used = state.streams.open.get(&node).is_some_and(|open| open.number == number);
        if is_used {
            state.core.handle(self.clock.moment(), Input::Frame { from: node, bytes: frame });
        }
        drop(state);
        self.replication.has_work.notify_one();
        is_used
    }

    fn stream_closed(&self, node: NodeId, number: u64) {
        let mut state = self.replication.state.lock();
        if state.streams.open.get(&node).is_some_and(|open| open.number == number) {
            state.streams.open.remove(&node);
            state.core.handle(self.clock.moment(), Input::StreamLost(node));
            info!(%node, "replication stream lost");
        }
        drop(state);
        self.replication.has_work.notify_one();
    }
}

async fn read(
    registry: &Registry,
    number: u64,
    node: NodeId,
    reader: &mut Reader,
) -> io::Result<()> {
    while registry.receive_frame(node, number, reader.read().await?) {}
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

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::MemberState;

    use super::*;

    const NODE: NodeId = NodeId(2);

    fn address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 4162))
    }

    fn member(host: u8, epoch: u64) -> agent::Member {
        let address = address(host);
        let state = MemberState::Alive;
        agent::Member { node: NODE, address, state, epoch, version: 1, record: None }
    }

    #[test]
    fn a_stream_ends_when_either_node_has_another_address() {
        for (own, other, is_closed) in
            [(1, member(2, 5), false), (9, member(2, 5), true), (1, member(9, 6), true)]
        {
            let mut streams = Streams::default();
            let ends = Ends::of(address(1), &member(2, 5));
            let frames = mpsc::unbounded_channel().0;
            streams.open.insert(NODE, Open { number: 1, opener: NODE, ends, frames });
            assert_eq!(streams.close_if_outdated(NODE, &Ends::of(address(own), &other)), is_closed);
            assert_eq!(streams.begin_opening(NODE), is_closed);
        }
    }

    #[test]
    fn a_new_epoch_of_gossip_is_a_restart_unless_the_same_process_greets() {
        let mut streams = Streams::default();
        assert_eq!(streams.start_epoch(&member(9, 6)), 6);
        streams.note_start(NODE, 5, 6);
        assert_eq!(streams.start_epoch(&member(9, 6)), 5);
        assert_eq!(streams.start_epoch(&member(9, 7)), 7);
    }
}
