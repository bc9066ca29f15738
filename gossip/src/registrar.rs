//! Turns events into writes of this node's own state. They come from its nsqd, from nsqds that
//! use nsqlookupd's TCP protocol, and from the lookup HTTP API.
//!
//! ```text
//! a client makes a topic on node A (PUB, SUB, /topic/create)
//!   Registry::topic            waits for the cluster's first answer, --init-grace at most
//!   Handle::topic_created
//!   Registrar::register -> Catalogue::write -> NodeState::write      own state, version + 1
//!   BroadcastQueue::add
//!   Catalogue::publish -> LookupView                                 A answers /lookup
//!   Cluster::broadcast_round   sends a delta by UDP, within a budget
//! on each other node
//!   Cluster::handle_datagram -> Catalogue::apply_delta -> NodeState::apply_delta
//!   Catalogue::publish -> LookupView                                 it answers /lookup
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, is_ephemeral};

use crate::NodeId;
use crate::catalogue::{Catalogue, MissedChannel};
use crate::change_request::{Audience, ChangeKind, ChangeRequest};
use crate::cluster::ClusterTime;
use crate::envelope::ANNOUNCEMENTS_VERSION;
use crate::node_state::{Key, ProducerId, Quota, Value};
use crate::producer::{KeyIds, Producer, ProducerRecord};

/// An nsqd whose registrations were refused registers anew when there is capacity for as many as it
/// lacks, but for at most this many. Its count also has those that it no longer needs.
const CAPACITY_TO_RETRY_MAX: usize = 1_000;

/// Nsqds that registered at this node by nsqlookupd's TCP protocol.
#[derive(Debug)]
pub(crate) struct Producers {
    next: u32,
    /// When each was last heard of, and whether it is listed as active.
    seen: BTreeMap<ProducerId, (Moment, bool)>,
    /// The number of refused registrations, for each nsqd that has any.
    refused: BTreeMap<ProducerId, usize>,
    /// The registrations of these nsqds for topics and channels that the cluster has deleted.
    deleted: BTreeSet<Key>,
    /// Silence after which one is hidden (`--inactive-producer-timeout`).
    inactive_after: Duration,
    /// The keys of this node.
    keys: KeyIds,
    /// The newest wire version that this node speaks.
    pub(crate) wire: u8,
}

impl Producers {
    pub(crate) fn new(inactive_after: Duration) -> Self {
        let seen = BTreeMap::new();
        let keys = KeyIds::default();
        Self {
            next: 1,
            seen,
            refused: BTreeMap::new(),
            deleted: BTreeSet::new(),
            inactive_after,
            keys,
            wire: ANNOUNCEMENTS_VERSION,
        }
    }

    /// The number of nsqds that are connected, and have had a registration refused.
    pub(crate) fn refused_count(&self) -> usize {
        self.refused.len()
    }
}

/// Writes facts into this node's own state, by the rules of nsqlookupd's registration table.
#[derive(Debug)]
pub struct Registrar<'a> {
    pub(crate) producers: &'a mut Producers,
    pub(crate) catalogue: &'a mut Catalogue,
    pub(crate) now: ClusterTime,
}

impl Registrar<'_> {
    /// This node's catalogue.
    pub fn catalogue(&self) -> &Catalogue {
        self.catalogue
    }

    /// Describes this node's own nsqd.
    pub fn set_producer_info(&mut self, producer: Producer) {
        self.write_record(ProducerId::NSQD, producer);
    }

    /// Sets whether this node's nsqd drains, that is takes no new messages. `/nodes`, which
    /// publishers read, leaves out a draining nsqd. `/lookup`, which consumers read, does not.
    pub fn set_draining(&mut self, draining: bool) {
        if draining {
            sometimes!("draining");
        }
        self.change_record(ProducerId::NSQD, |record| record.draining = draining);
    }

    /// Tells the other nodes which keys this one has.
    pub(crate) fn set_keys(&mut self, keys: KeyIds) {
        self.producers.keys = keys.clone();
        self.change_record(ProducerId::NSQD, |record| record.keys = keys);
    }

    /// Registers a topic of `producer`, or a channel and its topic, within the limit.
    pub fn register(&mut self, producer: ProducerId, topic: &str, channel: Option<&str>) {
        let is_known = [ProducerId::NSQD, ProducerId::NAMES].contains(&producer)
            || self.producers.seen.contains_key(&producer);
        if is_known {
            self.register_key(Key::new(producer, topic, ""));
            if let Some(channel) = channel {
                self.register_key(Key::new(producer, topic, channel));
            }
        }
    }

    /// Registers a topic that this node's nsqd has just created, and not loaded from its disk.
    pub fn register_new_topic(&mut self, topic: &str) {
        self.register(ProducerId::NSQD, topic, None);
        self.catalogue.note_created_topic(&Key::new(ProducerId::NSQD, topic, ""));
    }

    /// Registers a channel that this node's nsqd has just created. It lacks the messages from
    /// before the wall time `lacks_before`.
    pub fn register_new_channel(&mut self, topic: &str, channel: &str, lacks_before: Option<i64>) {
        // The registration would hide that the channel was left alone.
        let name = Key::new(ProducerId::NAMES, topic, channel);
        self.catalogue.note_created_channel(&name, lacks_before);
        self.register(ProducerId::NSQD, topic, Some(channel));
    }

    /// Registers a topic that this node's nsqd has loaded from its disk, with all its channels.
    pub fn register_loaded_topic(&mut self, topic: &str, channels: &[ChannelName]) {
        self.register(ProducerId::NSQD, topic, None);
        for channel in channels {
            self.register(ProducerId::NSQD, topic, Some(channel));
        }
        self.catalogue.note_loaded_topic(topic);
    }

    /// Notes that a subscription creates a channel at this node's nsqd, before that is registered.
    /// The channel then comes to the nodes that are away, too.
    pub fn expect_subscribed_channel(&mut self, topic: &str, channel: &str) {
        let name = Key::new(ProducerId::NAMES, topic, channel);
        self.catalogue.note_first_subscription(&name, self.now.wall_ns);
    }

    /// Notes that this node's nsqd has emptied a channel, which then wants no earlier message.
    pub fn note_emptied(&mut self, topic: &str, channel: &str) {
        self.catalogue.note_cleared(&Key::new(ProducerId::NSQD, topic, channel), self.now.wall_ns);
    }

    /// Notes that this node's nsqd has saved a channel that it had missed, or does not need it.
    pub fn settle_missed(&mut self, channel: &MissedChannel) {
        self.catalogue.settle_missed(channel);
    }

    /// Notes that this node's nsqd has closed its ports. It misses the channels from now on.
    pub const fn end_service(&mut self) {
        self.catalogue.note_end_of_service();
    }

    /// As [`register`](Self::register). Returns false if that is over the limit.
    pub fn try_register(
        &mut self,
        producer: ProducerId,
        topic: &str,
        channel: Option<&str>,
    ) -> bool {
        self.register(producer, topic, channel);
        let key = Key::new(producer, topic, channel.unwrap_or_default());
        let is_registered = self.catalogue.own().get(&key).is_some();
        if !is_registered && self.producers.seen.contains_key(&producer) {
            *self.producers.refused.entry(producer).or_default() += 1;
        }
        is_registered
    }

    /// Whether registrations of `producer` were refused, and there is capacity for them now.
    pub fn should_register_again(&self, producer: ProducerId) -> bool {
        self.producers.refused.get(&producer).is_some_and(|&refused| {
            self.catalogue.has_capacity_for(Quota::Registered, refused.min(CAPACITY_TO_RETRY_MAX))
        })
    }

    /// Registers again what a lookup port has deleted of `topic`, as far as this node's nsqd still
    /// has it. Call this when the nsqd gets messages of the topic.
    pub fn announce_again(&mut self, topic: &str) {
        self.catalogue.relist(topic, self.now.at);
    }

    /// Removes a channel of this node's nsqd. With `None`, removes the topic and all its channels.
    pub fn delete(&mut self, topic: &str, channel: Option<&str>) {
        self.catalogue.take_unlisted(topic, channel);
        for key in self.keys_of(ProducerId::NSQD, topic, channel) {
            self.catalogue.note_cleared(&key, self.now.wall_ns);
            self.write(key, None);
        }
    }

    /// Adds an nsqd that identified itself by nsqlookupd's TCP protocol.
    pub fn producer_connected(&mut self, producer: Producer) -> ProducerId {
        let id = ProducerId(self.producers.next);
        self.producers.next += 1;
        self.producers.seen.insert(id, (clock(self.now), true));
        self.write_record(id, producer);
        id
    }

    /// As [`producer_connected`](Self::producer_connected). `None` at the limit.
    pub fn try_connect(&mut self, producer: Producer) -> Option<ProducerId> {
        let id = self.producer_connected(producer);
        if self.catalogue.own().record(id).is_none() {
            self.producers.seen.remove(&id);
            return None;
        }
        Some(id)
    }

    /// `UNREGISTER`: names stay, except ephemeral ones and those that the cluster has deleted.
    ///
    /// Source: nsqlookupd/lookup_protocol_v1.go:146-187 (nsq 3103474b).
    pub fn unregister(&mut self, producer: ProducerId, topic: &str, channel: Option<&str>) {
        for key in self.keys_of(producer, topic, channel) {
            // A deletion reaches such an nsqd last. If its name came back now, each node that gets
            // the topic later would create the channel again.
            if self.producers.deleted.remove(&key) {
                self.write(key, None);
            } else {
                self.unregister_keeping_name(key);
            }
        }
    }

    /// `PING`: the producer is alive.
    pub fn producer_seen(&mut self, producer: ProducerId) {
        let Some((seen, active)) = self.producers.seen.get_mut(&producer) else { return };
        *seen = clock(self.now);
        if !std::mem::replace(active, true) {
            let wall_ns = self.now.wall_ns;
            self.change_record(producer, |record| {
                record.active = true;
                record.last_update_ns = wall_ns;
            });
        }
    }

    /// Removes a producer whose connection ended. Its names stay, except ephemeral ones.
    pub fn producer_gone(&mut self, producer: ProducerId) {
        if self.producers.seen.remove(&producer).is_none() {
            return;
        }
        self.producers.refused.remove(&producer);
        self.producers.deleted.retain(|key| key.producer != producer);
        let keys = self.catalogue.own().keys_of_registered_nsqd(producer);
        for key in Vec::from_iter(keys.filter(|key| !key.topic.is_empty()).cloned()) {
            self.unregister_keeping_name(key);
        }
        self.write(Key::record(producer), None);
    }

    /// Hides the producers that have been silent for too long.
    pub(crate) fn hide_silent(&mut self) {
        let now = clock(self.now);
        let timeout = self.producers.inactive_after;
        let mut silent = Vec::new();
        for (&producer, (seen, active)) in &mut self.producers.seen {
            if *active && now.since(*seen) > timeout {
                *active = false;
                silent.push(producer);
            }
        }
        for producer in silent {
            self.change_record(producer, |record| record.active = false);
        }
    }

    /// `/topic/delete`, or `/channel/delete` with a channel: the name and every registration of
    /// it, in all node states.
    pub fn delete_registrations(&mut self, topic: &str, channel: Option<&str>) {
        self.catalogue.drop_names(topic, channel, self.now.at);
        self.request_everywhere(topic, |_| Some(ChangeKind::delete(channel)));
    }

    /// Drops the name of a topic or channel, if this node keeps it for the cluster.
    pub fn forget_name(&mut self, topic: &str, channel: Option<&str>) {
        self.drop_kept_name(topic, channel);
        // The node that got the deletion may have joined after an owner's death. It then cannot
        // name that owner, so each node hides the name in the states of dead owners itself.
        for owner in self.catalogue.other_owners(topic) {
            if self.catalogue.running_node_state(owner).is_none() {
                self.request_deletion(owner, topic, channel, Audience::Nobody);
            }
        }
    }

    fn drop_kept_name(&mut self, topic: &str, channel: Option<&str>) {
        self.catalogue.drop_names(topic, channel, self.now.at);
        for key in self.keys_of(ProducerId::NAMES, topic, channel) {
            self.write(key, None);
        }
        for producer in Vec::from_iter(self.producers.seen.keys().copied()) {
            let keys = self.keys_of(producer, topic, channel);
            self.producers.deleted.extend(keys);
        }
    }

    /// Deletes the name of a topic or channel wherever it is kept without an nsqd that runs. An
    /// nsqd that has the topic or channel stays listed, so that consumers find its messages.
    pub fn delete_name(&mut self, topic: &str, channel: Option<&str>) {
        self.drop_kept_name(topic, channel);
        let name = Key::new(ProducerId::NAMES, topic, channel.unwrap_or_default());
        for owner in self.catalogue.other_owners(topic) {
            let Some(node_state) = self.catalogue.node_state(owner) else { continue };
            let audience = match self.catalogue.running_node_state(owner) {
                _ if !node_state.hosts(&name) => Audience::Owner,
                None => Audience::Members,
                Some(_) => continue,
            };
            self.request_deletion(owner, topic, channel, audience);
        }
    }

    /// Requests that `owner` deletes a topic or channel, if its state has it.
    fn request_deletion(
        &mut self,
        owner: NodeId,
        topic: &str,
        channel: Option<&str>,
        audience: Audience,
    ) {
        let Some(node_state) = self.catalogue.node_state(owner) else { return };
        let change_request = ChangeRequest {
            owner,
            epoch: node_state.epoch,
            as_of: node_state.ver,
            topic: topic.into(),
            what: ChangeKind::delete(channel),
        };
        if change_request.applies_to(node_state) {
            self.catalogue.change_request(change_request, audience, self.now.at);
        }
    }

    /// `/topic/tombstone`: hides the producer at `node` (`broadcast_address:http_port`).
    pub fn tombstone(&mut self, topic: &str, node: &str) {
        let wall_ns = self.now.wall_ns;
        self.request_everywhere(topic, |producer| {
            let (id, record) = producer?;
            (record.producer.node() == node).then_some(ChangeKind::Tombstone(id, wall_ns))
        });
    }

    /// Carries out a change request on this node's state, and queues one for each other owner of
    /// the topic.
    ///
    /// `what` is called once without a producer, and once for each producer of the owner.
    fn request_everywhere(
        &mut self,
        topic: &str,
        what: impl Fn(Option<(ProducerId, &ProducerRecord)>) -> Option<ChangeKind>,
    ) {
        let me = self.catalogue.me();
        for owner in std::iter::once(me).chain(self.catalogue.other_owners(topic)) {
            let Some(node_state) = self.catalogue.node_state(owner) else { continue };
            let records = node_state.topic("").filter_map(|(key, entry)| match &entry.value {
                Some(Value::Producer(record)) => Some((key.producer, &**record)),
                Some(Value::Registered { .. }) | None => None,
            });
            let mut wanted = Vec::from_iter(what(None));
            wanted.extend(records.filter_map(|(id, record)| what(Some((id, record)))));
            wanted.dedup();
            let epoch = node_state.epoch;
            let as_of = node_state.ver;
            for what in wanted {
                let change_request =
                    ChangeRequest { owner, epoch, as_of, topic: topic.into(), what };
                if owner == me {
                    self.catalogue.fulfil(&change_request, self.now.at);
                } else {
                    self.catalogue.change_request(change_request, Audience::Owner, self.now.at);
                }
            }
        }
    }

    fn write(&mut self, key: Key, value: Option<Value>) {
        self.catalogue.write(key, value, self.now.at);
    }

    fn write_record(&mut self, id: ProducerId, mut producer: Producer) {
        producer.bound();
        let draining = self.catalogue.own().record(id).is_some_and(|record| record.draining);
        let producer = Arc::new(producer);
        let last_update_ns = self.now.wall_ns;
        let is_own = id == ProducerId::NSQD;
        let keys = if is_own { self.producers.keys.clone() } else { KeyIds::default() };
        let wire = if is_own { self.producers.wire } else { 0 };
        let active = true;
        let record = ProducerRecord { producer, active, draining, last_update_ns, keys, wire };
        self.write(Key::record(id), Some(Value::Producer(Arc::new(record))));
    }

    fn change_record(&mut self, id: ProducerId, change: impl FnOnce(&mut ProducerRecord)) {
        let Some(record) = self.catalogue.own().record(id) else { return };
        let mut record = ProducerRecord::clone(record);
        change(&mut record);
        self.write(Key::record(id), Some(Value::Producer(Arc::new(record))));
    }

    /// Registers `key` unless it is registered already, tombstoned or not.
    fn register_key(&mut self, key: Key) {
        if key.producer == ProducerId::NAMES {
            self.catalogue.create_name(key, self.now.at);
        } else if self.catalogue.own().get(&key).is_none() {
            let value = match key.producer {
                ProducerId::NSQD => self.catalogue.own_registration(&key),
                _ => Value::REGISTERED,
            };
            self.write(key, Some(value));
        }
    }

    /// Ends a registration and keeps its name, unless that is ephemeral.
    fn unregister_keeping_name(&mut self, key: Key) {
        if !is_ephemeral(&key.topic) && !is_ephemeral(&key.channel) {
            self.register_key(Key { producer: ProducerId::NAMES, ..key.clone() });
        }
        self.write(key, None);
    }

    /// The keys that `producer` registered for `topic`: all of them, or those of one channel.
    fn keys_of(&self, producer: ProducerId, topic: &str, channel: Option<&str>) -> Vec<Key> {
        let own = self.catalogue.own();
        let Some(channel) = channel else {
            return own.topic_of(producer, topic).cloned().collect();
        };
        let key = Key::new(producer, topic, channel);
        Vec::from_iter(own.get(&key).is_some().then_some(key))
    }
}

/// The clock that measures silence.
fn clock(now: ClusterTime) -> Moment {
    mutant!(MeasuresSilenceByWallClock, return Moment(now.wall_ns.unsigned_abs()));
    now.at
}
