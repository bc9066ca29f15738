//! What a node that stops tells the others, which keep it in their [`Stops`](super::stops::Stops).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_admin::health::StopStage;
use grapevine_gossip::side;
use grapevine_net::task::{self, Tasks};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use tracing::{debug, error, warn};

use super::stops::unix_seconds;
use crate::exchange;
use crate::peer_reports::backlogs::{Frame, witnesses};
use crate::registry::Registry;

/// Most channels that a goodbye names. So many of the longest names fit into a frame.
pub(super) const CONSUMED_MAX: usize = 300;

/// Most nodes that get a goodbye.
const WITNESSES_MAX: usize = 32;

/// How long a stop waits for each of its goodbyes to be taken.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// The same for the last goodbye of a node with messages, until one node has taken it.
const UNHEARD_WAIT_MAX: Duration = Duration::from_secs(3);

/// The state of a stop.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Goodbye {
    /// The HTTP address of the node.
    pub(super) name: String,
    pub(super) epoch: u64,
    pub(super) stage: StopStage,
    /// The unfinished messages that no other node has.
    pub(super) only_here: u64,
    /// The channels that had consumers when the stop began, as `topic/channel`.
    pub(super) consumed: Vec<String>,
}

/// Tells the other nodes of each stage of this node's stop.
pub(crate) struct Announcer {
    registry: Arc<Registry>,
    goodbye: Goodbye,
    /// Gossip has no members any more at the last stage.
    witnesses: Vec<SocketAddr>,
    /// The messages in chapters that no other node has, since the handover.
    unreplicated_in_chapters: u64,
}

impl Announcer {
    /// Call it when the stop begins, while the consumers are still there.
    pub(crate) fn new(registry: &Arc<Registry>, name: String) -> Self {
        let topics = registry.all_topics();
        let consumed = topics.iter().flat_map(|topic| {
            let channels = topic.gauges().consumed_channels().into_iter();
            channels.map(move |channel| format!("{}/{channel}", topic.name()))
        });
        let goodbye = Goodbye {
            name,
            epoch: registry.cluster.handle().identity().1,
            stage: StopStage::Draining,
            only_here: 0,
            consumed: consumed.take(CONSUMED_MAX).collect(),
        };
        let mut announcer = Self {
            registry: Arc::clone(registry),
            goodbye,
            witnesses: Vec::new(),
            unreplicated_in_chapters: 0,
        };
        announcer.choose_witnesses();
        announcer
    }

    /// Says that the ports are about to close. The node may be killed before it can say more.
    pub(crate) async fn closing(&mut self) {
        self.choose_witnesses();
        self.note_handover();
        self.goodbye.stage = StopStage::Closing;
        self.goodbye.only_here = self.unreplicated_in_chapters + without_replicas(&self.registry);
        self.announce().await;
    }

    /// Counts the chapters that have stayed here. Later the streams to their replicas are closed.
    pub(crate) fn note_handover(&mut self) {
        self.unreplicated_in_chapters = self.registry.replication.messages_only_here();
    }

    /// Says what is left on the disk. Call it when all topics are saved.
    pub(crate) async fn ended(mut self) {
        self.goodbye.stage = StopStage::Ended;
        let is_alone_and_idle = self.witnesses.is_empty() && self.goodbye.consumed.is_empty();
        let registry = Arc::clone(&self.registry);
        let own = self.goodbye.clone();
        let counted = task::blocking(move || {
            // The next start of this node must know whose return to expect.
            let (me, _) = registry.replication.identity();
            if !is_alone_and_idle {
                registry.stops.note(me, Goodbye { only_here: 0, ..own }, unix_seconds());
            }
            registry.save_stops();
            for topic in registry.active.list() {
                topic.measure(true);
            }
            without_replicas(&registry)
        });
        match counted.await {
            Ok(count) => self.goodbye.only_here = count + self.unreplicated_in_chapters,
            Err(error) => error!(%error, "cannot count the messages that stay on this node"),
        }
        self.announce().await;
    }

    fn choose_witnesses(&mut self) {
        let members = witnesses(self.registry.cluster.handle().members(), WITNESSES_MAX);
        self.witnesses = members.into_iter().map(|member| member.address).collect();
    }

    /// Sends the present stage.
    pub(crate) async fn announce(&self) {
        let stops = &self.registry.stops;
        let frame = Frame::of_stop(self.registry.backlog(), self.goodbye.clone(), stops).encode();
        let mut calls = Tasks::default();
        for &address in &self.witnesses {
            let gossip = self.registry.cluster.handle().clone();
            let frame = frame.clone();
            calls.spawn(async move {
                let called = exchange::call(&gossip, side::BACKLOG, address, |_| frame).await;
                called
                    .inspect_err(
                        |error| debug!(%address, %error, "cannot tell a member of the stop"),
                    )
                    .is_ok()
            });
        }
        let began = Instant::now();
        let must_be_heard = self.goodbye.stage == StopStage::Ended && self.goodbye.only_here > 0;
        let mut is_heard = false;
        loop {
            let wait = if must_be_heard && !is_heard { UNHEARD_WAIT_MAX } else { WAIT_MAX };
            let Ok(Some(called)) = timeout_at(began + wait, calls.join_next()).await else { break };
            is_heard |= called.unwrap_or(false);
        }
        if must_be_heard && !is_heard && !self.witnesses.is_empty() {
            warn!(
                messages = self.goodbye.only_here,
                "no other node has answered, so grapevine status may not name the messages that \
                 stay on this node"
            );
        }
    }
}

/// The messages outside of chapters that the next start will deliver.
fn without_replicas(registry: &Registry) -> u64 {
    let topics = registry.all_topics();
    let durable = topics.iter().filter(|topic| !topic.name().is_ephemeral());
    durable.map(|topic| topic.gauges().durable_without_replicas()).sum()
}
