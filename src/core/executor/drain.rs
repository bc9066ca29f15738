//! Begins and ends drains, and decides when a draining node is not needed any more.
//!
//! [`Drain::check`] does that both for an operator's drain and for the one before a stop. [`Need`]
//! lists what it waits for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::{AbsentNode, Input, Leaving};

use crate::{Executor, Host, HostedTopic as _};

/// Time between two [checks](Drain::check) of a drain.
pub const DRAIN_PERIOD: Duration = Duration::from_millis(500);

/// Number of checks in a row that must find nothing left. One check visits topic after topic, and
/// the node that has taken the messages may have begun to leave too.
const EMPTY_CHECKS: u32 = 2;

/// Unfinished messages of a channel, or of a topic if no channel here has them.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Unfinished {
    /// The topic.
    pub topic: TopicName,
    /// `None`: the messages wait for a channel, for the topic to be resumed, for a failover, or for
    /// replicas on other nodes.
    pub channel: Option<ChannelName>,
    /// Number of messages that are queued, deferred or in flight.
    pub messages: u64,
}

/// Why other nodes cannot do without this one yet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Need {
    /// So many messages have no replicas, and are in no chapter that could get some.
    Export(u64),
    /// So many messages are on too few of the nodes that stay.
    Replicas(u64),
    /// A node that stays must get such messages, and is away.
    Node(AbsentNode),
    /// A node that stays has no disk space for them.
    DiskSpace,
    /// So many retained messages have not moved to the nodes that stay.
    Retained(u64),
    /// So many messages are in old replicas, which no other node knows.
    OldReplicas(u64),
    /// No node that stays knows that an absent one has finished messages.
    Finished,
    /// The home of a topic, or something for a home, is still here.
    Homes,
    /// The same, and the nodes that could take it are out of reach.
    AbsentHome,
    /// No node that stays has confirmed that this one is drained.
    Confirmation,
}

/// A drain that is under way. The default is that of an operator, which has no deadline.
#[derive(Clone, Copy, Debug, Default)]
pub struct Drain {
    /// The end of `-drain-on-stop`.
    deadline: Option<Moment>,
    /// Whether other nodes may come within reach before that.
    awaits_nodes: bool,
    /// Number of checks in a row that have found nothing to wait for.
    empty_checks: u32,
}

impl Drain {
    /// The drain before a stop.
    pub(crate) const fn until(deadline: Moment) -> Self {
        Self { deadline: Some(deadline), awaits_nodes: false, empty_checks: 0 }
    }

    /// Lets it wait with its messages even while no other node is known to stay.
    pub(crate) const fn await_nodes(&mut self) {
        self.awaits_nodes = true;
    }

    /// Decides whether the drain is over. Call this every [`DRAIN_PERIOD`] while the node drains.
    ///
    /// An operator's drain is over when the node may be removed: it delivers nothing, and no other
    /// node [needs](Need) it. The drain before a stop waits only for what can happen in time.
    pub fn check<H: Host>(&mut self, executor: Executor<'_, H>) -> bool {
        let host = executor.host();
        let needs = executor.needs();
        // A node that no other one needs is not expected back after its stop.
        // But the last node still has the dedup ids of its homes.
        let is_needless = needs.iter().all(|need| *need == Need::Confirmation)
            && host.replicator().has_nothing_for_homes();
        let stays_expected =
            self.deadline.is_some() && host.replicator().is_needed_for_safety(host.now().mono);
        host.replicator().set_drained(host.now().mono, is_needless && !stays_expected);
        host.wake_driver();
        let must_wait = match self.deadline {
            None => !needs.is_empty() || !executor.unfinished().is_empty(),
            Some(deadline) => {
                let has_messages =
                    |need: &Need| matches!(need, Need::Export(_) | Need::Replicas(_));
                needs.iter().any(|need| executor.can_meet(need))
                    || self.awaits_nodes && needs.iter().any(has_messages)
                    || host.topics().iter().any(|it| it.stored().lock().has_work_until(deadline))
            }
        };
        self.empty_checks = if must_wait { 0 } else { self.empty_checks.saturating_add(1) };
        self.empty_checks >= EMPTY_CHECKS
            || self.deadline.is_some_and(|deadline| host.now().mono >= deadline)
    }
}

impl<H: Host> Executor<'_, H> {
    /// Begins or ends a drain. End it before publishers are let in again: their messages must wait
    /// for those that were handed over.
    pub fn set_draining(self, is_draining: bool) {
        let topics = self.host().topics();
        if is_draining {
            for topic in &topics {
                match self.host().try_lock(topic) {
                    Some(core) => self.note_unexported(topic, &core),
                    // A disk that hangs must not hold the drain up. A later round looks again.
                    None => self.host().replicator().set_awaits_export(topic.name(), true),
                }
            }
            return self.submit(Input::Leaving(Leaving::Drains));
        }
        self.submit(Input::Leaving(Leaving::No));
        for topic in &topics {
            if !mutant!(ReclaimsOnlyOnStart) {
                self.fail_back(topic);
            }
            self.host().replicator().set_awaits_export(topic.name(), false);
            if topic.stored().lock().is_exporting() {
                self.end_exports(topic);
            }
        }
    }

    /// All unfinished messages that this node delivers, or is needed for.
    pub fn unfinished(self) -> Vec<Unfinished> {
        let host = self.host();
        let mut all = Vec::new();
        for topic in host.topics() {
            // Under one lock, or messages on their way into a chapter could be missed.
            let mut core = topic.stored().lock();
            let stats = core.stats(host.now(), &|_| true);
            let unattached = self.unattached_messages(&topic, &core);
            let leases = BTreeMap::from_iter(core.leases_of_consumers());
            drop(core);
            let left =
                |channel, messages| Unfinished { topic: stats.name.clone(), channel, messages };
            all.push(left(None, stats.depth + unattached));
            for channel in &stats.channels {
                // A direct consumer answers here, even if its message has moved on.
                let leased = leases.get(&channel.name).copied().unwrap_or(0);
                all.push(left(Some(channel.name.clone()), channel.unfinished().max(leased)));
            }
        }
        for (topic, messages) in host.replicator().undelivered_messages(host.now().mono) {
            all.push(Unfinished { topic, channel: None, messages });
        }
        all.retain(|left| left.messages > 0);
        all
    }

    /// The finished messages of each topic that only this node retains for replays.
    pub fn retained(self) -> Vec<(TopicName, u64)> {
        let mut all = self.host().replicator().retained_only_here();
        for topic in self.host().topics() {
            let messages = topic.stored().lock().retained_messages();
            *all.entry(topic.name().clone()).or_default() += messages;
        }
        all.into_iter().filter(|(_, messages)| *messages > 0).collect()
    }

    /// The number of messages that have no replicas, and are in no chapter that could get some.
    pub(crate) fn unexported(self) -> u64 {
        self.host().topics().iter().map(|it| it.stored().lock().unreplicated()).sum()
    }

    /// Why other nodes cannot do without this one.
    pub fn needs(self) -> Vec<Need> {
        let host = self.host();
        let mut needs = Vec::new();
        // This comes first, because an export turns these messages into the next kind.
        let unexported = self.unexported();
        if unexported > 0 {
            needs.push(Need::Export(unexported));
        }
        let to_export = |topic: &Arc<H::Topic>| self.retained_to_export(&mut topic.stored().lock());
        let retained_to_export: u64 = host.topics().iter().map(to_export).sum();
        let now = host.now().mono;
        let replicator = host.replicator();
        let awaiting_replicas = replicator.messages_awaiting_replicas(now);
        if awaiting_replicas > 0 {
            needs.push(Need::Replicas(awaiting_replicas));
            needs.extend(replicator.nodes_awaited_by_drain(now).into_iter().map(Need::Node));
            if replicator.has_full_node(now) {
                needs.push(Need::DiskSpace);
            }
        }
        let retained = retained_to_export + replicator.retained_to_hand_over(now);
        if retained > 0 {
            needs.push(Need::Retained(retained));
        }
        let stale = replicator.stale_messages();
        if stale > 0 {
            needs.push(Need::OldReplicas(stale));
        }
        if replicator.has_finished_to_hand_over(now) {
            needs.push(Need::Finished);
        }
        if !replicator.has_left_homes() {
            needs.push(Need::Homes);
        } else if replicator.has_something_for_staying_nodes(now) {
            // Its removal would lose dedup ids, and the other nodes would go on expecting it.
            needs.push(Need::AbsentHome);
        }
        if needs.is_empty() && replicator.is_drain_unconfirmed(now) {
            needs.push(Need::Confirmation);
        }
        needs
    }

    /// Whether waiting may end a need. If no node stays, only consumers can take messages.
    fn can_meet(self, need: &Need) -> bool {
        let replicator = self.host().replicator();
        let may_hand_over = replicator.may_hand_over(self.host().now().mono);
        match need {
            Need::Export(_) | Need::Replicas(_) | Need::Node(_) | Need::DiskSpace => may_hand_over,
            Need::Finished | Need::Homes => true,
            // Each restart would take all its time, to copy days of messages that nobody waits for.
            Need::Retained(_) => false,
            // The node returns with its dedup ids, and a stop must not wait for a partition to end.
            Need::AbsentHome => false,
            // Only an operator can end this wait.
            Need::OldReplicas(_) => false,
            // A node that returns after its stop is expected again anyway.
            Need::Confirmation => false,
        }
    }
}
