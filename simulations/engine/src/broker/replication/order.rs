//! The rules Q5 to Q8 for messages with replicas.
//!
//! Order is promised among the messages that one node has got from publishers, and an id is stored
//! once at the node that gets it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_replication::Chapter;

use super::{Message, ReplicaLedger, Result};
use crate::broker::order::{WINDOW, key_of};
use crate::broker::process::{Answer, Delivered};
use crate::broker::{LocalTopic, Subscription};
use crate::oracle::violation;
use crate::world::nanos;

/// Longest time between two deliveries of a key that is making progress.
const DELIVERY_GAP_MAX: Duration = Duration::from_secs(10);

/// What the rules remember beside the messages.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    /// The messages of each key that are not deferred, as they were stored.
    key_queues: BTreeMap<(LocalTopic, u32), Vec<u64>>,
    /// The message in flight of each key and channel.
    in_flight: BTreeMap<(LocalTopic, u32, u32), InFlight>,
    /// The last message that each key and channel has delivered, and when (ns of the run).
    last_deliveries: BTreeMap<(LocalTopic, u32, u32), (u64, u64)>,
    /// The same by the node that delivers, whichever node got the message, and with its message id.
    last_delivered_ids: BTreeMap<(LocalTopic, u32, u32), (u64, u64)>,
    /// The last message that was stored with each id.
    firsts: BTreeMap<(LocalTopic, u64), First>,
}

/// A message that a consumer has.
#[derive(Clone, Copy, Debug)]
pub(super) struct InFlight {
    node: usize,
    conn: u64,
    number: u64,
    /// It surely has not timed out before this (ns of the run).
    until: u64,
}

#[derive(Debug)]
struct First {
    number: u64,
    wall: i64,
    may_be_forgotten: bool,
}

impl InFlight {
    pub(super) const fn is_at(&self, node: usize) -> bool {
        self.node == node
    }
}

impl KeyOrder {
    pub(super) fn stored(&mut self, number: u64, message: &Message) {
        if message.due.is_none() {
            self.key_queues.entry((message.local, key_of(number))).or_default().push(number);
        }
    }

    /// Whether a channel is still delivering messages that are older than `number`. One slow key
    /// holds up all others once its key queue has reached the limit.
    pub(super) fn is_behind(&self, local: LocalTopic, channel: u32, number: u64, now: u64) -> bool {
        let mut keys = self.last_deliveries.range((local, channel, 0)..=(local, channel, u32::MAX));
        keys.any(|(_, &(older, at))| older < number && now - at < nanos(DELIVERY_GAP_MAX))
    }

    pub(super) fn forget_in_flight(&mut self, is_over: impl Fn(&InFlight) -> bool) {
        self.in_flight.retain(|_, flight| !is_over(flight));
    }
}

/// The least time that a message stays in flight. Clocks drift by up to a tenth.
fn sure(timeout: Duration) -> u64 {
    nanos(timeout) / 10 * 9
}

impl ReplicaLedger {
    /// Notes how far a node has got with a key.
    pub(crate) fn key_advanced(&mut self, to: Subscription, message: Delivered, now: u64) {
        let Subscription { node, topic, channel, .. } = to;
        let key = (LocalTopic { node, topic }, channel, key_of(message.number));
        self.order.last_delivered_ids.insert(key, (message.id, now));
    }

    /// Whether a channel at `primary` is still delivering messages with ids below `id`. It reads
    /// the chapters of all writers merged by id, and ids of different writers need not be in the
    /// order of their publishes.
    pub(crate) fn is_behind_at(
        &self,
        primary: LocalTopic,
        channel: u32,
        id: u64,
        now: u64,
    ) -> bool {
        let of_channel = (primary, channel, 0)..=(primary, channel, u32::MAX);
        let mut keys = self.order.last_delivered_ids.range(of_channel);
        keys.any(|(_, &(lower, at))| lower < id && now - at < nanos(DELIVERY_GAP_MAX))
    }

    /// Q5: checks that no other message of the key is in flight, and notes this one. `counts`:
    /// whether one that is in flight at another node counts.
    pub(crate) fn takes_key(
        &mut self,
        subscription: Subscription,
        number: u64,
        now: u64,
        timeout: Duration,
        counts: impl Fn(usize) -> bool,
    ) -> Result {
        let Subscription { node, channel, conn, .. } = subscription;
        let Some(message) = self.messages.get(&number).filter(|it| !it.outlived_its_topic) else {
            return Ok(());
        };
        let flight = InFlight { node, conn, number, until: now + sure(timeout) };
        let key = (message.local, channel, key_of(number));
        self.order.last_deliveries.insert(key, (number, now));
        let before = self.order.in_flight.insert(key, flight);
        // A compaction gives a message another writer. And chapters of one writer that have no
        // replica in common go to different nodes when it leaves.
        let stays =
            |other: &InFlight| match self.messages.get(&other.number).map(|it| &it.places[..]) {
                Some([(chapter, _)]) if message.places.len() == 1 => {
                    *chapter == message.places[0].0
                        || [node, other.node].contains(&message.local.node)
                }
                _ => false,
            };
        match before
            .filter(|it| it.until > now && (it.node == node || counts(it.node) && stays(it)))
        {
            Some(InFlight { node: at, number: other, .. }) => {
                let what = format!("channel=c{channel} message={number} other={other} at={at}");
                Err(violation("Q5", "one-at-a-time", node, what))
            }
            None => Ok(()),
        }
    }

    /// Notes an answer that a broker has accepted.
    pub(crate) fn frees_key(&mut self, node: usize, channel: u32, number: u64, answer: Answer) {
        let Some(message) = self.messages.get(&number) else { return };
        let key = (message.local, channel, key_of(number));
        let is_this = |flight: &InFlight| (flight.node, flight.number) == (node, number);
        if !matches!(answer, Answer::Touch) && self.order.in_flight.get(&key).is_some_and(is_this) {
            self.order.in_flight.remove(&key);
        }
    }

    /// Notes the end of a connection.
    pub(crate) fn hung_up(&mut self, node: usize, conn: u64, attempts_max: Option<u16>) {
        self.deliveries.hung_up(node, conn, attempts_max);
        self.order.forget_in_flight(|flight| (flight.node, flight.conn) == (node, conn));
    }

    /// Q6: checks that a first delivery passes no unfinished message of its key. `must_wait_for`:
    /// whether the node must know of a record, given the node that wrote it.
    pub(crate) fn passes_none(
        &self,
        node: usize,
        channel: u32,
        number: u64,
        must_wait_for: impl Fn(&(Chapter, u64), usize) -> bool,
    ) -> Result {
        let message = self.messages.get(&number).filter(|it| !it.got.contains(&channel));
        let Some(message) = message.filter(|it| it.places.len() == 1) else { return Ok(()) };
        let queue = self.order.key_queues.get(&(message.local, key_of(number)));
        let Some(queue) = queue.filter(|queue| queue.contains(&number)) else { return Ok(()) };
        for earlier in queue.iter().take_while(|it| **it != number) {
            let Some(Message { places, lost: 0, channels, finished, .. }) =
                self.messages.get(earlier)
            else {
                continue;
            };
            if let [place] = &places[..]
                && channels.contains(&channel)
                && !finished.contains(&channel)
                && place.0.writer == message.places[0].0.writer
                && must_wait_for(place, message.local.node)
            {
                let (chapter, seq) = place;
                let what = format!(
                    "channel=c{channel} message={number} other={earlier} chapter={chapter} \
                     record={seq}"
                );
                return Err(violation("Q6", "in-order", node, what));
            }
        }
        Ok(())
    }

    /// Q7: checks that a channel has no message with a free key. A consumer with credit waits
    /// there. `is_open`: whether the node delivers a record, and does not know it as finished.
    /// `is_replaying`: whether a message is unfinished again, because of a replay.
    pub(crate) fn has_no_free_key(
        &self,
        LocalTopic { node, topic }: LocalTopic,
        channel: u32,
        is_open: impl Fn(&(Chapter, u64)) -> bool,
        is_replaying: impl Fn(u64) -> bool,
    ) -> Result {
        let is_new = |it: &Message| !it.got.contains(&channel) && it.places.len() == 1;
        let is_here = |it: &Message| it.places.iter().any(&is_open);
        let waits = |it: &Message| {
            is_new(it) && it.due.is_none() && it.channels.contains(&channel) && is_here(it)
        };
        // A message from before the replication factor was raised holds its key too, and the ledger
        // does not know which node has it.
        let may_be_here = |it: &Message| {
            it.is_unreplicated() && it.local.topic == topic && !it.finished.contains(&channel)
        };
        let is_busy = |key: u32| {
            let mut of_key =
                self.messages.iter().rev().filter(|(number, _)| key_of(**number) == key);
            of_key.any(|(number, it)| {
                !is_new(it) && (is_here(it) || may_be_here(it) || is_replaying(*number))
            })
        };
        let mut keys = BTreeSet::new();
        let waiting = self.messages.iter().filter(|(_, it)| waits(it)).map(|(number, _)| *number);
        match waiting.filter(|number| keys.insert(key_of(*number))).find(|it| !is_busy(key_of(*it)))
        {
            Some(number) => Err(violation(
                "Q7",
                "others-go-on",
                node,
                format!("channel=c{channel} message={number}"),
            )),
            None => Ok(()),
        }
    }

    /// Q8: checks that a message that was stored has an id that the node need not know.
    pub(crate) fn stored_once(
        &mut self,
        local: LocalTopic,
        number: u64,
        id: u64,
        wall: i64,
        has_jumps: bool,
    ) -> Result {
        let first =
            self.order.firsts.insert((local, id), First { number, wall, may_be_forgotten: false });
        // Clocks drift by up to a tenth.
        let is_young = |first: &First| wall - first.wall < WINDOW.as_nanos() as i64 / 10 * 8;
        match first.filter(|first| is_young(first) && !first.may_be_forgotten && !has_jumps) {
            Some(First { number: first, .. }) => Err(violation(
                "Q8",
                "stored-once",
                local.node,
                format!("message={number} again-after={first}"),
            )),
            None => Ok(()),
        }
    }

    /// Q8: checks that a repeat that gets its OK has an original, which is as safe from now on as
    /// the OK promises.
    pub(crate) fn repeat_acknowledged(
        &mut self,
        local: LocalTopic,
        id: u64,
        replicas_min: usize,
    ) -> Result {
        let Some(first) = self.order.firsts.get(&(local, id)) else {
            return Err(violation(
                "Q8",
                "stored-once",
                local.node,
                format!("id={id} has-no-message"),
            ));
        };
        if let Some(message) = self.messages.get_mut(&first.number).filter(|it| it.lost == 0) {
            message.promised = message.promised.max(replicas_min);
        }
        Ok(())
    }

    /// Notes that an operator has deleted a topic at a node. Later messages belong to a new topic,
    /// so they need not wait for those that other nodes still deliver.
    pub(crate) fn topic_deleted(&mut self, local: LocalTopic) {
        self.order.key_queues.retain(|(of, _), _| *of != local);
        self.order.in_flight.retain(|(of, ..), _| *of != local);
        self.may_forget_ids(local.node, Some(local.topic));
        for message in self.messages.values_mut().filter(|it| it.local == local) {
            message.outlived_its_topic = true;
        }
    }

    /// Notes that a fault may have taken the ids of a node, or an operator those of one topic.
    pub(crate) fn may_forget_ids(&mut self, node: usize, topic: Option<u32>) {
        for ((local, _), first) in &mut self.order.firsts {
            first.may_be_forgotten |=
                local.node == node && topic.is_none_or(|topic| topic == local.topic);
        }
    }
}
