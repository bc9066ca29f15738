//! Finds the channels that were created while no consumer could find this node.
//!
//! A consumer subscribes at the nodes that its lookup lists, and asks again only after a minute. So
//! a node that was down, cut off or new would lack the channel for that long, and its other
//! channels would finish the messages. A channel that a subscription creates therefore has its time
//! of creation in gossip. Each node judges each such time once, when it first hears of it:
//!
//! | The node hears of it | The channel is |
//! |---|---|
//! | at once, while lookups have listed it for the topic for some seconds | left alone |
//! | late, or with or just after the first state of its owner's process | missed |
//! | before, or just after, lookups list it for the topic | missed |
//! | just before or after a member returns, or any node was taken for dead | missed |
//! | just before a member counts as down, or in the half minute after that | missed |
//!
//! In the first row the consumer has chosen its nodes, as the consumer of a shard does. The times
//! that were judged are stored, so a restart brings neither such a channel nor one that was deleted
//! at this node. Any other channel that a topic lacks at the start is judged again, because a power
//! failure may have taken it.
//!
//! A channel that was left alone is missed after all if it soon comes here too. Its consumer was
//! only slow to arrive, as go-nsq is if it first dials a frozen node.
//!
//! A topic that this node has created before it met its cluster has missed all of its channels.

mod times;

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

pub(super) use self::times::CreationTimes;
use self::times::TimeRange;
use super::Catalogue;
use super::names::name_of;
use crate::NodeId;
use crate::cluster::ClusterTime;
use crate::node_state::{Key, Name, NodeState, ProducerId, Value};

/// A channel is late if this node hears of it so long after its creation. That finds the network
/// partitions that end before any member counts as down.
const LATE_AFTER_NS: i64 = 1_000_000_000;

/// Two times of creation that are closer than this are those of one consumer at two nodes. The
/// broker fills any longer gap, so that must be stored, or a restart would fill it again.
const SAME_SUBSCRIPTION_NS: i64 = 200_000_000;

/// How long a change of this node may take to reach a lookup, and a subscription to come back.
const FOUND_AFTER: Duration = Duration::from_secs(3);

/// How long a subscription may follow a lookup that a new member has answered with itself alone.
const NEWCOMER_FOR: Duration = Duration::from_secs(1);

/// How long a consumer may take from its first node to another one. go-nsq waits a minute for a
/// frozen node, and may then need its next poll.
const ARRIVES_WITHIN_NS: i64 = 150 * 1_000_000_000;

/// How long after its first contact this node may still get the channels of the cluster.
const FIRST_CONTACT_TAKES: Duration = Duration::from_secs(10);

/// Time between two searches for the entries of channels that are gone.
const SWEEP_PERIOD: Duration = Duration::from_secs(3600);

/// Stands for the time of a channel that has none, and is older than any message.
const LONG_AGO: i64 = 1;

/// A channel that this node must have, with the messages since its creation.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MissedChannel {
    name: Key,
    created: TimeRange,
    lacks_before: Option<i64>,
}

impl MissedChannel {
    /// Its topic, which this node may not have.
    pub fn topic(&self) -> &str {
        &self.name.topic
    }

    /// Its name.
    pub fn channel(&self) -> &str {
        &self.name.channel
    }

    /// When another node has created it, in Unix nanoseconds.
    pub const fn created_at(&self) -> i64 {
        self.created.first()
    }

    /// The time before which the channel lacks the messages here, if a later subscription has
    /// created it at this node.
    pub fn lacks_before(&self) -> Option<i64> {
        self.lacks_before.filter(|it| it.saturating_sub(self.created_at()) > SAME_SUBSCRIPTION_NS)
    }
}

/// A time of creation that is new to this node.
#[derive(Debug)]
struct Arrival {
    owner: NodeId,
    name: Key,
    created_at: i64,
    /// Whether it came with the first state of a process, which may have been out of reach.
    is_in_first_state: bool,
}

/// Whether this node's nsqd takes subscriptions.
#[derive(Clone, Copy, Debug, Default)]
enum Service {
    #[default]
    Starting,
    Since(Moment),
    Ended,
}

/// What this node knows of the creation of channels. All keys have the producer
/// [`ProducerId::NAMES`].
#[derive(Debug, Default)]
pub(super) struct Creations {
    times: CreationTimes,
    arrivals: Vec<Arrival>,
    /// These are not stored as judged until the node has acted, so a crash finds them again.
    missed: BTreeMap<Key, TimeRange>,
    /// The channels that were left alone in the last seconds, each with the moment of that.
    left_alone: BTreeMap<Key, (TimeRange, Moment)>,
    service: Service,
    /// When this node has registered each of its newest topics.
    new_topics: BTreeMap<Name, Moment>,
    /// Whether contact has been restored since the last review, and when it last was.
    has_returned: bool,
    returned_at: Option<Moment>,
    /// The members that have come up since the last review, with their epochs.
    unreviewed_newcomers: BTreeMap<NodeId, u64>,
    /// When each of the newest members has come up.
    newcomers: BTreeMap<NodeId, Moment>,
    /// When this process first had its cluster. `None` while it looks for that.
    joined_at: Option<Moment>,
    swept_at: Option<Moment>,
}

impl Creations {
    pub(super) const fn times(&self) -> &CreationTimes {
        &self.times
    }

    pub(super) fn restore(&mut self, times: CreationTimes) {
        self.times = times;
    }

    /// Notes that a member which was out of reach is back, or that this node is.
    pub(super) const fn note_return(&mut self) {
        self.has_returned = true;
    }

    /// Notes a member that has come up in `epoch`.
    pub(super) fn note_newcomer(&mut self, member: NodeId, epoch: u64) {
        self.unreviewed_newcomers.insert(member, epoch);
    }

    /// Returns whether a new member has run for a while, as one does that has started beyond a
    /// partition.
    fn review_newcomers(&mut self, now: ClusterTime) -> bool {
        let unreviewed = std::mem::take(&mut self.unreviewed_newcomers);
        self.newcomers.extend(unreviewed.keys().map(|member| (*member, now.at)));
        // An epoch is at least the time of its start, in milliseconds.
        let now_ms = u64::try_from(now.wall_ns / 1_000_000).unwrap_or(0);
        let age = |epoch: &u64| Duration::from_millis(now_ms.saturating_sub(*epoch));
        unreviewed.values().any(|epoch| age(epoch) > FOUND_AFTER)
    }

    /// Counts the channels of the last seconds as missed, because contact has just been restored. A
    /// third node may have passed one on before this node saw the other side of a partition.
    fn judge_again(&mut self, now: Moment) {
        mutant!(IgnoresMissedChannels, return);
        for (name, (time, at)) in std::mem::take(&mut self.left_alone) {
            if now.since(at) < FOUND_AFTER {
                self.note_missed(name, time);
            }
        }
    }

    fn note_missed(&mut self, name: Key, time: TimeRange) {
        self.missed.entry(name).and_modify(|it| *it = it.joined(time)).or_insert(time);
    }

    /// Whether each lookup has listed this node for one of its topics for long enough.
    fn is_found(&self, topic: &str, now: Moment) -> bool {
        let Service::Since(listed_at) = self.service else { return false };
        let changes = [Some(listed_at), self.returned_at, self.new_topics.get(topic).copied()];
        changes.into_iter().flatten().all(|at| now.since(at) >= FOUND_AFTER)
    }
}

impl Catalogue {
    /// Whether [`missed_channels`](Self::missed_channels) may have any.
    pub fn has_missed_channels(&self) -> bool {
        !self.creations.missed.is_empty()
    }

    /// The channels that this node has missed, sorted by topic. Each is listed until it is
    /// [settled](crate::registrar::Registrar::settle_missed).
    pub fn missed_channels(&self) -> Vec<MissedChannel> {
        let missed = self.creations.missed.iter().map(|(name, created)| MissedChannel {
            name: name.clone(),
            created: *created,
            lacks_before: self.creations.times.lacks_before(name),
        });
        missed.collect()
    }

    pub(crate) fn settle_missed(&mut self, channel: &MissedChannel) {
        // Another time may have come meanwhile.
        if self.creations.missed.get(&channel.name) == Some(&channel.created) {
            self.creations.missed.remove(&channel.name);
            self.creations.times.note_judged(&channel.name, channel.created);
        }
        // A deletion or an emptying may have ended the gap meanwhile.
        let times = &mut self.creations.times;
        if channel.lacks_before().is_some_and(|it| Some(it) == times.lacks_before(&channel.name)) {
            times.set_lacks_before(&channel.name, Some(channel.created_at()));
        }
    }

    /// Notes the time before which a new channel of this node's nsqd lacks the messages.
    pub(crate) fn note_created_channel(&mut self, name: &Key, lacks_before: Option<i64>) {
        if !name.is_durable() {
            return;
        }
        self.creations.times.set_lacks_before(name, lacks_before);
        if let Some(created) = self.creations.times.left_alone_for(name)
            && let Some(gap) = lacks_before.map(|end| end.saturating_sub(created.first()))
            && (SAME_SUBSCRIPTION_NS + 1..ARRIVES_WITHIN_NS).contains(&gap)
            && !mutant!(IgnoresMissedChannels)
        {
            // A crash before the gap is filled must find the channel again.
            self.creations.times.forget_judged_of(name);
            self.creations.note_missed(name.clone(), created);
        }
    }

    /// The topics that must keep their finished messages for a channel. It was missed, or it was
    /// just left alone, and its consumer may still be on its way here.
    pub fn topics_awaiting_channels(&self) -> Vec<Name> {
        let lacking = self.creations.left_alone.keys().filter(|name| !nsqd_has(&self.own, name));
        lacking.chain(self.creations.missed.keys()).map(|name| name.topic.clone()).collect()
    }

    /// The time of creation of a channel of this node, also from before its start.
    pub(super) fn own_creation_time(&self, name: &Key) -> Option<i64> {
        self.creations.times.own(name)
    }

    /// The earliest time of creation that any node has for a channel.
    fn earliest_creation_time(&self, name: &Key) -> Option<i64> {
        let node_states = self.owners(&name.topic).filter_map(|owner| self.node_state(owner));
        let entries = node_states.flat_map(|node_state| node_state.registrations(name));
        let times = entries.filter_map(|(_, entry)| entry.value.as_ref()?.time());
        times.chain(self.creation_time_of_orphan(name)).min()
    }

    /// The value with which this node's nsqd registers a topic or channel.
    pub(crate) fn own_registration(&self, key: &Key) -> Value {
        if key.channel.is_empty() || !key.is_durable() {
            return Value::REGISTERED;
        }
        // A time of its own would make the channel new to all nodes again.
        let name = name_of(key);
        let time = self.own_creation_time(&name).or_else(|| self.earliest_creation_time(&name));
        Value::Registered { tombstoned_at_ns: time }
    }

    /// Gives a time of creation to a channel that a subscription creates here.
    pub(crate) fn note_first_subscription(&mut self, name: &Key, now_ns: i64) {
        if name.is_durable() {
            let time = self.earliest_creation_time(name).unwrap_or(now_ns);
            self.creations.times.note_subscription(name, time);
        }
    }

    /// Notes that this node has deleted or emptied a channel. No earlier creation counts any more.
    pub(crate) fn note_cleared(&mut self, key: &Key, now_ns: i64) {
        if !key.channel.is_empty() && key.is_durable() {
            let name = name_of(key);
            self.creations.missed.remove(&name);
            self.creations.left_alone.remove(&name);
            self.creations.times.note_cleared(&name, now_ns);
        }
    }

    /// Notes that this node has created a topic. Unlike one from the disk, it must have all
    /// channels of the cluster.
    pub(crate) fn note_created_topic(&mut self, topic: &Key) {
        if self.creations.joined_at.is_none() && topic.is_durable() {
            self.creations.times.note_created_alone(&topic.topic);
        }
        // A power failure may have taken the whole topic.
        self.forget_judged(&topic.topic);
    }

    /// Notes that this node has loaded a topic, and has registered its channels.
    pub(crate) fn note_loaded_topic(&mut self, topic: &str) {
        if !self.forget_judged(topic) {
            return;
        }
        // These states have come while the topics were loading.
        for owner in self.other_owners(topic) {
            let entries = self.node_state(owner).into_iter().flat_map(|it| it.topic(topic));
            let keys = Vec::from_iter(entries.map(|(key, _)| key.clone()));
            self.note_arrivals(owner, &keys, None);
        }
    }

    fn forget_judged(&mut self, topic: &str) -> bool {
        self.creations.times.forget_judged(topic, |name| !nsqd_has(&self.own, name))
    }

    /// Notes that this node's nsqd takes no more subscriptions, although lookups still list it.
    pub(crate) const fn note_end_of_service(&mut self) {
        self.creations.service = Service::Ended;
    }

    /// Notes that some member's lookup may leave this node out, although it lists others.
    pub(crate) const fn doubt_lookups(&mut self) {
        self.creations.note_return();
    }

    /// Whether such a doubt could make a channel count as missed.
    pub(crate) fn is_judging_channels(&self) -> bool {
        !self.creations.arrivals.is_empty() || !self.creations.left_alone.is_empty()
    }

    /// Notes that this node has met its cluster, or is the first node of it.
    pub(crate) fn note_joined(&mut self, now: Moment) {
        self.creations.joined_at.get_or_insert(now);
    }

    /// Whether that has happened.
    pub(crate) const fn has_joined(&self) -> bool {
        self.creations.joined_at.is_some()
    }

    /// Follows a write of this node's own state.
    pub(super) fn note_own_registration(&mut self, key: &Key, now: Moment) {
        let value = self.own.get(key);
        if let Some(Value::Producer(record)) = value {
            let serves = key.producer == ProducerId::NSQD && record.producer.stores_messages();
            if serves && matches!(self.creations.service, Service::Starting) {
                self.creations.service = Service::Since(now);
            }
        } else if key.is_durable() && !key.channel.is_empty() {
            // The node may have a channel twice: at its nsqd, and as an heir.
            let name = name_of(key);
            let own = self.own.registrations(&name);
            let time = own.filter_map(|(_, entry)| entry.value.as_ref()?.time()).min();
            self.creations.times.set_own(&name, time);
            if nsqd_has(&self.own, &name) {
                self.creations.times.set_left_alone(&name, false);
            }
        } else if key.is_durable() && key.producer == ProducerId::NSQD && value.is_some() {
            self.creations.new_topics.insert(key.topic.clone(), now);
        }
    }

    /// Collects the new times among the changed `keys` of another node. Its state had the version
    /// `before`.
    pub(super) fn note_arrivals(&mut self, owner: NodeId, keys: &[Key], before: Option<u64>) {
        let Some(remote) = self.remote_states.get(&owner) else { return };
        let Creations { times, arrivals, left_alone, .. } = &mut self.creations;
        let is_in_first_state = before.is_none_or(|version| version == 0);
        for key in keys.iter().filter(|key| !key.channel.is_empty() && key.is_durable()) {
            let Some(value) = remote.node_state.get(key) else { continue };
            let untimed = || times.was_created_alone(&key.topic).then_some(LONG_AGO);
            let Some(created_at) = value.time().or_else(untimed) else { continue };
            let name = name_of(key);
            let is_in_doubt = if is_in_first_state {
                // A third node may have passed it on just before its owner's first state.
                left_alone.contains_key(&name)
            } else {
                times.may_hide(&name, created_at)
            };
            if is_in_doubt
                || times.may_hide_gap(&name, created_at)
                || times.is_new(&name, created_at)
            {
                arrivals.push(Arrival { owner, name, created_at, is_in_first_state });
            }
        }
    }

    /// Judges the times that have arrived.
    pub(crate) fn review_arrivals(&mut self, now: ClusterTime) {
        let has_returned = std::mem::take(&mut self.creations.has_returned);
        if self.creations.review_newcomers(now) || has_returned {
            self.creations.returned_at = Some(now.at);
            self.creations.judge_again(now.at);
        }
        for arrival in std::mem::take(&mut self.creations.arrivals) {
            let time = TimeRange::at(arrival.created_at);
            if let Some(missed) = self.creations.missed.get_mut(&arrival.name) {
                *missed = missed.joined(time);
            } else if self.is_missed(&arrival, now) {
                self.creations.missed.insert(arrival.name, time);
            } else {
                let lacks_channel = !nsqd_has(&self.own, &arrival.name);
                self.creations.times.note_judged(&arrival.name, time);
                self.creations.times.set_left_alone(&arrival.name, lacks_channel);
                self.creations.left_alone.entry(arrival.name).or_insert((time, now.at));
            }
        }
    }

    fn is_missed(&self, arrival: &Arrival, now: ClusterTime) -> bool {
        mutant!(IgnoresMissedChannels, return false);
        let topic = &arrival.name.topic;
        let is_listed = self.own.get(&Key::new(ProducerId::NSQD, topic, "")).is_some();
        let is_late = now.wall_ns.saturating_sub(arrival.created_at) > LATE_AFTER_NS;
        let came_up_at = self.creations.newcomers.get(&arrival.owner);
        is_late
            || arrival.is_in_first_state
            || came_up_at.is_some_and(|at| now.at.since(*at) < NEWCOMER_FOR)
            || !is_listed
            || !self.creations.is_found(topic, now.at)
    }

    /// Removes the entries that have expired. Call it periodically.
    pub(crate) fn collect_creations(&mut self, now: ClusterTime) {
        let creations = &mut self.creations;
        creations.left_alone.retain(|_, (_, at)| now.at.since(*at) < FOUND_AFTER);
        creations.newcomers.retain(|_, at| now.at.since(*at) < NEWCOMER_FOR);
        creations.new_topics.retain(|_, at| now.at.since(*at) < FOUND_AFTER);
        if creations.joined_at.is_some_and(|at| now.at.since(at) >= FIRST_CONTACT_TAKES) {
            creations.times.forget_created_alone();
        }

        // The first sweep waits too, because the node may not have loaded its topics yet.
        if now.at.since(*creations.swept_at.get_or_insert(now.at)) < SWEEP_PERIOD {
            return;
        }
        creations.swept_at = Some(now.at);
        let mut creations = std::mem::take(creations);
        creations.times.sweep(now.wall_ns, |name| self.knows_name(name));
        // An nsqlookupd settles none of them.
        creations.missed.retain(|name, _| self.knows_name(name));
        self.creations = creations;
    }
}

fn nsqd_has(own: &NodeState, name: &Key) -> bool {
    own.get(&Key { producer: ProducerId::NSQD, ..name.clone() }).is_some()
}

#[cfg(test)]
mod tests;
