//! What a node that stops tells the others, which keep it in their [`Stops`](super::stops::Stops).
//!
//! Gossip drops a node that stops cleanly. So the node announces each stage of its stop, on the
//! same streams as its backlog.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_admin::health::StopStage;
use grapevine_clock::unix_seconds;
use grapevine_gossip::peer_stream;
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::TopicName;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use tracing::{debug, error, warn};

use super::PeerReports;
use crate::exchange;
use crate::peer_reports::backlogs::{Frame, recipients};
use crate::registry::Registry;

/// Most channels that a stop notice names. So many of the longest names fit into a frame.
pub(super) const CONSUMED_MAX: usize = 300;

/// Most nodes that get a stop notice.
const RECIPIENTS_MAX: usize = 32;

/// How long a stop waits for each of its stop notices to be taken.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// The same for the last stop notice of a node with messages, until one node has taken it.
const UNHEARD_WAIT_MAX: Duration = Duration::from_secs(3);

/// The state of a stop.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct StopNotice {
    /// The HTTP address of the node.
    pub(super) name: String,
    pub(super) epoch: u64,
    pub(super) stage: StopStage,
    /// The unfinished messages that no other node has.
    pub(super) only_here: u64,
    /// The channels that had consumers when the stop began, as `topic/channel`.
    pub(super) consumed: Vec<String>,
    /// The node's `forget_after`, in seconds. A notice that release 0.5.0 has stored has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) forget_after: Option<u64>,
    /// Whether the node has sent no notice, and another one has written this for its death.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_died: bool,
}

/// Tells the other nodes of each stage of this node's stop.
pub(crate) struct Announcer {
    reports: Arc<PeerReports>,
    notice: StopNotice,
    /// Gossip has no members any more at the last stage.
    recipients: Vec<SocketAddr>,
    /// The messages in chapters that no other node has, since the handover.
    unreplicated_in_chapters: u64,
}

impl Announcer {
    /// Call it when the stop begins, while the consumers are still there. `at_gateway`: the topics
    /// that have consumers at the node's gateway.
    pub(crate) fn new(reports: &Arc<PeerReports>, name: String, at_gateway: &[TopicName]) -> Self {
        let registry = &reports.registry;
        let topics = registry.all_topics();
        let consumed = topics.iter().flat_map(|topic| {
            let channels = topic.gauges().consumed_channels().into_iter();
            channels.map(move |channel| format!("{}/{channel}", topic.name()))
        });
        // The consumers of a topic with a home count only at that node.
        let elsewhere = at_gateway.iter().flat_map(|topic| {
            let channels = registry.cluster().view().channels(topic).into_iter();
            channels.map(move |channel| format!("{topic}/{channel}"))
        });
        let consumed = BTreeSet::from_iter(consumed.chain(elsewhere)).into_iter();
        let notice = StopNotice {
            name,
            epoch: registry.cluster().handle().identity().1,
            stage: StopStage::Draining,
            only_here: 0,
            consumed: consumed.take(CONSUMED_MAX).collect(),
            forget_after: Some(registry.replication().forget_after().as_secs()),
            has_died: false,
        };
        let mut announcer = Self {
            reports: Arc::clone(reports),
            notice,
            recipients: Vec::new(),
            unreplicated_in_chapters: 0,
        };
        announcer.choose_recipients();
        announcer
    }

    /// Says that the ports are about to close. The node may be killed before it can say more.
    pub(crate) async fn closing(&mut self) {
        self.choose_recipients();
        self.note_handover();
        self.notice.stage = StopStage::Closing;
        self.notice.only_here =
            self.unreplicated_in_chapters + without_replicas(&self.reports.registry);
        self.announce().await;
    }

    /// Counts the chapters that have stayed here. Later the streams to their replicas are closed.
    pub(crate) fn note_handover(&mut self) {
        self.unreplicated_in_chapters = self.reports.registry.replication().messages_only_here();
    }

    /// Says what is left on the disk. Call it when all topics are saved.
    pub(crate) async fn ended(mut self) {
        self.notice.stage = StopStage::Ended;
        let is_alone_and_idle = self.recipients.is_empty() && self.notice.consumed.is_empty();
        let reports = Arc::clone(&self.reports);
        let own = self.notice.clone();
        let counted = task::blocking(move || {
            let registry = &reports.registry;
            // The next start of this node must know whose return to expect.
            let (me, _) = registry.replication().identity();
            if !is_alone_and_idle {
                reports.stops.note(me, StopNotice { only_here: 0, ..own }, unix_seconds());
            }
            reports.save_stops();
            for topic in registry.active_topics() {
                topic.measure(true);
            }
            without_replicas(registry)
        });
        match counted.await {
            Ok(count) => self.notice.only_here = count + self.unreplicated_in_chapters,
            Err(error) => error!(%error, "cannot count the messages that stay on this node"),
        }
        self.announce().await;
    }

    fn choose_recipients(&mut self) {
        let members =
            recipients(self.reports.registry.cluster().handle().members(), RECIPIENTS_MAX);
        self.recipients = members.into_iter().map(|member| member.address).collect();
    }

    /// Sends the present stage.
    pub(crate) async fn announce(&self) {
        let stops = &self.reports.stops;
        let frame =
            Frame::of_stop(self.reports.registry.backlog(), self.notice.clone(), stops).encode();
        let mut calls = Tasks::default();
        for &address in &self.recipients {
            let gossip = self.reports.registry.cluster().handle().clone();
            let frame = frame.clone();
            calls.spawn(async move {
                let called =
                    exchange::call(&gossip, peer_stream::BACKLOG, address, |_| frame).await;
                called
                    .inspect_err(
                        |error| debug!(%address, %error, "cannot tell a member of the stop"),
                    )
                    .is_ok()
            });
        }
        let began = Instant::now();
        let must_be_heard = self.notice.stage == StopStage::Ended && self.notice.only_here > 0;
        let mut is_heard = false;
        loop {
            let wait = if must_be_heard && !is_heard { UNHEARD_WAIT_MAX } else { WAIT_MAX };
            let Ok(Some(called)) = timeout_at(began + wait, calls.join_next()).await else { break };
            is_heard |= called.unwrap_or(false);
        }
        if must_be_heard && !is_heard && !self.recipients.is_empty() {
            warn!(
                messages = self.notice.only_here,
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
