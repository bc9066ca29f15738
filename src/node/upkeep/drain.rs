//! Drains a node: it refuses publishes while consumers and other nodes take its messages.
//!
//! A drain lasts until an operator ends it. On request, the node exits when it is empty. A drain
//! survives restarts: a supervisor that restarts a crashed node must not end it. The drain of
//! `-drain-on-stop` is not saved, because it belongs to one stop.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_executor::HostedTopic as _;
use grapevine_protocol::ChannelName;
use grapevine_replication::TooFewNodes;
use grapevine_storage::{DataPath, Lock};
use serde::Serialize;
use tokio::sync::Notify;
use tracing::{info, warn};

use crate::node::registry::Registry;

/// Why a publish is refused, after `E_PUB_FAILED PUB failed`.
pub(crate) const REFUSAL: &str = "draining: this node accepts no new messages";

/// Time between two checks for unfinished messages.
const ROUND: Duration = Duration::from_millis(500);

/// Number of checks in a row that must find nothing. One check visits topic after topic. If the
/// drain ends and begins again meanwhile, messages may arrive in a topic already visited.
const EMPTY_ROUNDS: u32 = 2;

/// File that marks a draining node. The end of the drain empties it.
const FILE: &str = "drain";

/// Content of the file if the node exits when it is empty.
const EXIT_WHEN_EMPTY: &str = "exit-when-empty";

/// Content of the file otherwise.
const STAY: &str = "stay";

/// State of the drain.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    is_on: AtomicBool,
    exits_when_empty: AtomicBool,
    /// Held while the drain begins or ends, so that the file matches the state.
    changing: Lock<()>,
    changed: Notify,
    /// Wakes the task that exports messages.
    has_begun: Notify,
}

impl Drain {
    /// Whether publishes are refused.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Returns after a drain has begun. It may have ended again.
    pub(crate) async fn begun(&self) {
        self.has_begun.notified().await;
    }

    /// Whether the node ends when it is empty.
    pub(crate) fn exits_when_empty(&self) -> bool {
        self.exits_when_empty.load(Ordering::Acquire)
    }
}

/// Unfinished messages of a channel, or of a topic if no channel has received them yet.
#[derive(Debug, Serialize)]
pub(crate) struct Unfinished {
    pub(crate) topic: String,
    /// `None`: the messages wait for a channel, for the topic to be resumed, for a failover, or for
    /// replicas on other nodes.
    pub(crate) channel: Option<String>,
    /// Number of messages that are queued, deferred or in flight.
    pub(crate) messages: u64,
}

impl Registry {
    /// Refuses publishes from now on, and tells the cluster. `None` keeps the current choice of
    /// whether the node exits when it is empty.
    pub(crate) fn begin_drain(&self, exits_when_empty: Option<bool>) {
        let changing = self.drain.changing.lock();
        let exits_when_empty = exits_when_empty.unwrap_or(self.drain.exits_when_empty());
        let content = if exits_when_empty { EXIT_WHEN_EMPTY } else { STAY };
        self.remember_drain(content);
        self.set_drain(true, exits_when_empty);
        drop(changing);
        info!(exit_when_empty = exits_when_empty, "draining; publishes are refused");
        if let Some(warning) = self.drain_warning() {
            warn!("after this drain, {warning}");
        }
    }

    /// Accepts publishes again.
    pub(crate) fn end_drain(&self) {
        let _changing = self.drain.changing.lock();
        self.remember_drain("");
        if self.drain.is_on() {
            self.set_drain(false, false);
            info!("no longer draining");
        }
    }

    /// Continues a drain that an earlier process began.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub(crate) fn resume_drain(&self) -> io::Result<()> {
        let content = self.data_path().read_file(FILE)?.unwrap_or_default();
        if !content.is_empty() {
            let exits_when_empty = content.trim_ascii() == EXIT_WHEN_EMPTY.as_bytes();
            self.set_drain(true, exits_when_empty);
            info!(exit_when_empty = exits_when_empty, "still draining; publishes are refused");
        }
        Ok(())
    }

    /// All unfinished messages by topic and channel. The node is empty if there are none.
    pub(crate) fn unfinished(&self) -> Vec<Unfinished> {
        let mut unfinished = Vec::new();
        for topic in self.all_topics() {
            // Under one lock, or messages on their way into a chapter could be missed.
            let mut core = topic.stored().lock();
            let stats = core.stats(topic.now(), &|_| true);
            let unattached = self.executor().unattached_messages(&topic, &core);
            drop(core);
            let left = |channel: Option<&ChannelName>, messages| Unfinished {
                topic: stats.name.to_string(),
                channel: channel.map(ToString::to_string),
                messages,
            };
            unfinished.push(left(None, stats.depth + unattached));
            for channel in &stats.channels {
                unfinished.push(left(Some(&channel.name), channel.unfinished()));
            }
        }
        for (topic, messages) in self.replication.undelivered_messages() {
            unfinished.push(Unfinished { topic: topic.to_string(), channel: None, messages });
        }
        unfinished.retain(|left| left.messages > 0);
        unfinished
    }

    /// The warning that the nodes which remain after a drain cannot hold all replicas.
    pub(crate) fn drain_warning(&self) -> Option<String> {
        let TooFewNodes { factor, remaining } = self.replication.too_few_nodes()?;
        let nodes = if remaining == 1 { "node remains" } else { "nodes remain" };
        Some(format!("{remaining} {nodes} for a replication factor of {factor}"))
    }

    fn set_drain(&self, is_on: bool, exits_when_empty: bool) {
        // Publishes are refused for as long as chapters may be handed over.
        self.drain.is_on.fetch_or(is_on, Ordering::AcqRel);
        if self.replication.is_active() {
            self.executor().set_draining(is_on);
        }
        self.drain.is_on.store(is_on, Ordering::Release);
        self.drain.exits_when_empty.store(exits_when_empty, Ordering::Release);
        self.cluster().handle().write(|own| own.set_draining(is_on));
        self.drain.changed.notify_one();
        if is_on {
            self.drain.has_begun.notify_one();
        }
    }

    /// Saves the state of the drain. Errors are only logged: a failing disk is a reason to drain.
    fn remember_drain(&self, content: &str) {
        let data_path: &DataPath = self.data_path();
        let is_known = content.is_empty() && matches!(data_path.read_file(FILE), Ok(None));
        if !is_known && let Err(error) = data_path.replace_file(FILE, content.as_bytes(), true) {
            warn!(%error, "cannot store the drain state; a restart will not restore it");
        }
    }
}

/// Returns when the node is empty, if it was asked to exit then.
pub(crate) async fn emptied(registry: Arc<Registry>) {
    let mut empty_rounds = 0;
    while empty_rounds < EMPTY_ROUNDS {
        if !registry.drain.exits_when_empty() {
            empty_rounds = 0;
            registry.drain.changed.notified().await;
            continue;
        }
        let is_empty = registry.unfinished().is_empty();
        empty_rounds = if is_empty { empty_rounds + 1 } else { 0 };
        tokio::time::sleep(ROUND).await;
    }
    // The drain is complete, so the next start is a normal one.
    registry.remember_drain("");
}

/// Before the node stops, waits until consumers have taken the remaining messages, and until nodes
/// that stay have the others. Takes `time_max` at most. If no node stays, messages without
/// consumers and those that are due later are not waited for.
pub(crate) async fn before_stop(registry: &Registry, time_max: Duration) {
    registry.set_drain(true, false);
    info!(?time_max, "draining before shutdown; another signal stops the node at once");
    let end = registry.clock.moment() + time_max;
    let is_left = || {
        // In this order, because an export turns the first kind of messages into the second.
        registry.messages_to_export() > 0
            || registry.is_handing_over()
            || !registry.executor().has_left_homes()
            || registry.all_topics().iter().any(|topic| topic.channels().has_work_until(end))
    };
    let drained = async {
        let mut empty_rounds = 0;
        // The last check follows the last pause, in which another node may begin to leave.
        while empty_rounds < EMPTY_ROUNDS {
            tokio::time::sleep(ROUND).await;
            empty_rounds = if is_left() { 0 } else { empty_rounds + 1 };
        }
    };
    // Either way the node stops.
    let _ = tokio::time::timeout(time_max, drained).await;
    let messages = registry.messages_to_export();
    if messages > 0 {
        warn!(messages, "messages could not be handed over to a remaining node; keep this disk");
    }
    let left: u64 = registry.unfinished().iter().map(|left| left.messages).sum();
    info!(left, "drained before shutdown");
}
