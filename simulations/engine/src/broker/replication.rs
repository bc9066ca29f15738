//! The messages of brokers with replicas, and checks of the rules R1 to R14.
//!
//! The rules M1 to M7 check each broker alone. With replicas, any node may deliver a message, so
//! these rules check all brokers together. A message that was compacted has several places.

mod chapters;
mod delivery;
mod order;
mod records;
mod removals;
mod replays;

use std::collections::{BTreeMap, BTreeSet};

use grapevine_replication::Chapter;

pub(crate) use self::chapters::{are_in_order, are_whole, is_one_message_each};
pub(crate) use self::delivery::Delivery;
pub(crate) use self::records::{
    Readable, Records, id_in, numbers_of, places_in, readable, readable_in, records,
};
use super::homes::HomeLedger;
use super::ledger::Deliveries;
use super::store::Store;
use super::streams::FinishedRanges;
use super::{LocalTopic, names};
use crate::oracle::violation;
use crate::outcome::Violation;

type Result<T = ()> = std::result::Result<T, Violation>;

/// A moment by a node's wall clock and by the time of the run, both in ns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timestamp {
    pub(crate) wall: i64,
    pub(crate) run: u64,
}

#[derive(Debug)]
struct Message {
    /// Chapter and record of its publication, then those of each compaction.
    places: Vec<(Chapter, u64)>,
    /// The end of a deferred publish.
    due: Option<Timestamp>,
    /// The time of the run up to which it is retained, even if all channels have finished it.
    retained_until: u64,
    /// Number of nodes that had the message when it was acknowledged; 0 if it was not.
    promised: usize,
    /// Number of replicas that faults have destroyed.
    lost: usize,
    /// Whether a fault has destroyed the last readable one.
    was_unreadable: bool,
    /// Whether it was seen to have replicas, even if it was published without.
    is_in_chapters: bool,
    /// The node that got the message from its publisher, and the topic.
    local: LocalTopic,
    /// Whether an operator has deleted that topic there since.
    outlived_its_topic: bool,
    /// Whether an operator has deleted it from any channel.
    was_deleted: bool,
    /// Channels that must get the message; empty if the topic had none.
    channels: BTreeSet<u32>,
    got: BTreeSet<u32>,
    /// The time of the run at which any channel has first got it.
    first_got_at: Option<u64>,
    finished: BTreeSet<u32>,
    /// The nodes that have begun to compact the message, each with the channels that have finished
    /// it there since.
    compactions: BTreeMap<usize, BTreeSet<u32>>,
}

impl Message {
    /// Whether it was published without replicas. Its place is then [`own_logs`] for good.
    fn is_unreplicated(&self) -> bool {
        is_own_logs(&self.places[0].0)
    }
}

/// Stands for the own logs of a topic on all nodes, and for the chapters that drains make of them.
/// No real chapter has the number 0.
pub(crate) fn own_logs(topic: u32) -> Chapter {
    Chapter { topic: names::topic(topic), writer: grapevine_gossip::NodeId(0), epoch: 0, number: 0 }
}

pub(crate) const fn is_own_logs(chapter: &Chapter) -> bool {
    chapter.number == 0
}

/// The messages of all brokers with replicas.
#[derive(Debug, Default)]
pub(crate) struct ReplicaLedger {
    messages: BTreeMap<u64, Message>,
    /// Finished messages that a new primary learned from answers, by node and chapter.
    known: BTreeMap<(usize, Chapter), FinishedRanges>,
    /// What each process has delivered.
    pub(crate) deliveries: Deliveries,
    order: order::KeyOrder,
    /// The channels that operators have deleted, with the chapters that each deletion covers.
    deletions: BTreeSet<(Chapter, u32)>,
    /// The finished chapters whose primary has left while one of their replicas was away.
    unreported: BTreeSet<Chapter>,
    /// Messages acknowledged with fewer replicas than wanted.
    pub(crate) degraded: u64,
    /// Messages delivered again after a FIN.
    pub(crate) redelivered: u64,
    /// Messages lost with all their replicas.
    pub(crate) lost_allowed: u64,
}

impl ReplicaLedger {
    /// Notes a batch that was stored in a chapter, from record `first` on. `due`: see
    /// [`Message::due`].
    pub(crate) fn stored(
        &mut self,
        numbers: &[u64],
        local: LocalTopic,
        chapter: &Chapter,
        first: u64,
        channels: &[u32],
        due: Option<Timestamp>,
    ) {
        for (seq, &number) in (first..).zip(numbers) {
            let message = Message {
                places: vec![(chapter.clone(), seq)],
                due,
                retained_until: 0,
                promised: 0,
                lost: 0,
                was_unreadable: false,
                is_in_chapters: false,
                outlived_its_topic: false,
                was_deleted: false,
                local,
                channels: channels.iter().copied().collect(),
                got: BTreeSet::new(),
                first_got_at: None,
                finished: BTreeSet::new(),
                compactions: BTreeMap::new(),
            };
            self.order.stored(number, &message);
            self.messages.insert(number, message);
        }
    }

    /// Notes that messages are retained up to this time of the run.
    pub(crate) fn retain(&mut self, numbers: &[u64], until: u64) {
        for number in numbers {
            self.messages.entry(*number).and_modify(|message| message.retained_until = until);
        }
    }

    /// Notes the records that a node has written in a compaction.
    pub(crate) fn compacted(&mut self, node: usize, places: Vec<((Chapter, u64), u64)>) {
        for (_, number) in &places {
            if let Some(message) = self.messages.get_mut(number) {
                message.compactions.entry(node).or_default();
            }
        }
        self.moved(places);
    }

    /// Notes records as new places of their messages.
    pub(crate) fn moved(&mut self, places: Vec<((Chapter, u64), u64)>) {
        for (place, number) in places {
            if let Some(message) = self.messages.get_mut(&number)
                && !message.places.contains(&place)
            {
                message.places.push(place);
            }
        }
    }

    /// Whether a fault may have left a message in two places at once.
    pub(crate) fn was_compacted(&self, number: u64) -> bool {
        self.messages.get(&number).is_none_or(|message| message.places.len() > 1)
    }

    /// Whether a fault of a disk during an export may have left a message in two places at once.
    pub(crate) fn may_be_exported(&self, number: u64) -> bool {
        self.messages.get(&number).is_some_and(Message::is_unreplicated)
    }

    /// Notes that a node becomes the primary of a chapter, or stops being it.
    pub(crate) fn primary_changed(&mut self, node: usize, chapter: &Chapter, is_planned: bool) {
        let is_there = |message: &Message| {
            message.is_unreplicated() || message.places.iter().any(|(of, _)| of == chapter)
        };
        self.deliveries.forget(node, |number| self.messages.get(&number).is_none_or(is_there));
        if !is_planned {
            self.order.forget_in_flight(|flight| flight.is_at(node));
        }
    }

    /// Notes that a primary has left before it could tell all replicas that a chapter is finished.
    /// One that comes back brings the messages again.
    pub(crate) fn left_unreported(&mut self, chapter: &Chapter) {
        self.unreported.insert(chapter.clone());
    }

    /// Notes that a former home may have taken its messages back from their consumers.
    pub(crate) fn may_be_taken_back(&mut self, at: LocalTopic) {
        self.deliveries.forget(at.node, |number| {
            self.messages.get(&number).is_none_or(|it| it.local.topic == at.topic)
        });
    }

    /// Notes that publishers got an OK.
    pub(crate) fn acknowledged(&mut self, numbers: &[u64], replica_count: usize, replicas: usize) {
        self.degraded += if replica_count < replicas { numbers.len() as u64 } else { 0 };
        for number in numbers {
            if let Some(message) = self.messages.get_mut(number) {
                // What was destroyed before its answer was never promised.
                message.promised =
                    if message.was_unreadable { 0 } else { replica_count.min(replicas) };
            }
        }
    }

    /// Notes the finished messages in an answer to a node that asks for a new term of a chapter.
    pub(crate) fn answered(&mut self, node: usize, chapter: Chapter, done: FinishedRanges) {
        let known = self.known.entry((node, chapter)).or_default();
        for (channel, ranges) in done {
            known.entry(channel).or_default().union(&ranges);
        }
    }

    /// Notes that a node keeps nothing of a chapter. An old disk may bring the chapter back.
    pub(crate) fn forgotten(&mut self, node: usize, chapter: &Chapter) {
        self.known.remove(&(node, chapter.clone()));
    }

    /// Forgets the answers to a process that ended. The next process asks again before it becomes a
    /// primary.
    pub(crate) fn ended(&mut self, node: usize) {
        self.known.retain(|(of, _), _| *of != node);
        self.deliveries.forget(node, |_| true);
        self.order.forget_in_flight(|flight| flight.is_at(node));
    }

    /// Whether a message is no longer owed to a channel, because that was emptied or deleted.
    /// `None`: the topic had no channel.
    pub(crate) fn is_deleted(&self, number: u64, channel: Option<u32>) -> bool {
        self.messages.get(&number).is_some_and(|message| match channel {
            Some(channel) => !message.channels.contains(&channel) && message.was_deleted,
            None => message.was_deleted || message.outlived_its_topic,
        })
    }

    /// Notes a FIN that a broker has accepted.
    pub(crate) fn finished(&mut self, node: usize, number: u64, channel: u32) {
        if let Some(message) = self.messages.get_mut(&number) {
            message.finished.insert(channel);
            if let Some(finished) = message.compactions.get_mut(&node) {
                finished.insert(channel);
            }
        }
    }

    /// Notes the messages that a policy has dropped from a channel. `left` has the messages that
    /// remain. `chapters` has those that the node delivers, each with the first record it lacks.
    pub(crate) fn dropped(
        &mut self,
        channel: u32,
        left: &BTreeSet<u64>,
        chapters: &BTreeMap<Chapter, u64>,
    ) {
        let all = self.messages.iter_mut().filter(|(number, message)| {
            let is_here =
                |(of, seq): &(Chapter, u64)| chapters.get(of).is_some_and(|end| seq < end);
            message.places.iter().all(is_here) && !left.contains(number)
        });
        for (_, message) in all.filter(|(_, message)| message.channels.contains(&channel)) {
            message.got.insert(channel);
            message.finished.insert(channel);
        }
        // An unreplicated message that is not here may have been dropped, or be at another node.
        for (number, message) in &mut self.messages {
            if message.is_unreplicated() && !left.contains(number) {
                message.channels.remove(&channel);
            }
        }
    }

    /// The same for the backlog of a topic. A message that is not in the backlog may have been
    /// dropped from it, so no channel is owed it any more.
    pub(crate) fn backlog_dropped(
        &mut self,
        at: LocalTopic,
        left: &BTreeSet<u64>,
        chapters: &BTreeMap<Chapter, u64>,
    ) {
        for (number, message) in &mut self.messages {
            let is_here = message.is_unreplicated() && message.local.topic == at.topic
                || message.places.iter().any(|(chapter, _)| chapters.contains_key(chapter));
            if is_here && !left.contains(number) {
                message.channels.retain(|channel| message.got.contains(channel));
            }
        }
    }

    /// Notes that the unreplicated messages that a node has stored may be gone.
    pub(crate) fn may_lose_unreplicated(&mut self, node: usize) {
        let of_node = self.messages.values_mut().filter(|message| message.local.node == node);
        for message in
            of_node.filter(|message| message.is_unreplicated() && !message.is_in_chapters)
        {
            message.lost = message.lost.max(message.promised).max(1);
            message.was_unreadable = true;
        }
    }

    /// Notes that an operator has deleted channels at a node, with their messages in `chapters`.
    pub(crate) fn deleted(
        &mut self,
        node: usize,
        chapters: &[Chapter],
        is_deleted: impl Fn(u32) -> bool,
    ) {
        for message in self.messages.values_mut() {
            if message.places.iter().any(|(chapter, _)| chapters.contains(chapter)) {
                message.channels.retain(|channel| !is_deleted(*channel));
                message.was_deleted = true;
            }
        }
        self.deliveries.forget(node, |_| true);
        self.order.forget_in_flight(|flight| flight.is_at(node));
    }

    /// Notes the channels from which a request to the cluster may have dropped a message. `None`
    /// stands for the backlog.
    pub(crate) fn excuse(&mut self, number: u64, may_be_dropped: impl Fn(Option<u32>) -> bool) {
        let Some(message) = self.messages.get_mut(&number) else { return };
        let owed = message.channels.len();
        message.channels.retain(|channel| !may_be_dropped(Some(*channel)));
        message.was_deleted |= message.channels.len() < owed || may_be_dropped(None);
    }

    /// Notes that a channel's deletion covers `chapters`.
    pub(crate) fn deleted_in(&mut self, chapters: &[Chapter], channel: u32) {
        self.deletions.extend(chapters.iter().map(|chapter| (chapter.clone(), channel)));
    }

    /// Whether a channel was deleted in a chapter. A writer that has gone back to a snapshot may
    /// still add messages, and other nodes know that the channel needs none of them.
    pub(crate) fn is_deleted_in(&self, chapter: &Chapter, channel: u32) -> bool {
        self.deletions.contains(&(chapter.clone(), channel))
    }

    /// Counts the replicas that a disk had before a fault and lacks afterwards. `stores`: all
    /// disks.
    pub(crate) fn disk_changed(&mut self, before: &Readable, after: &Readable, stores: &[&Store]) {
        let mut anywhere: BTreeMap<Chapter, Readable> = BTreeMap::new();
        for (_, number) in before.difference(after) {
            let Some(message) = self.messages.get_mut(number) else { continue };
            message.lost += 1;
            let mut is_readable_in = |chapter: &Chapter| {
                let read = || stores.iter().flat_map(|it| readable_in(it, [chapter.clone()]));
                let all = anywhere.entry(chapter.clone()).or_insert_with(|| read().collect());
                all.contains(&(chapter.clone(), *number))
            };
            // A message that was compacted is finished in some of its places, so each one counts.
            let is_gone = match message.is_unreplicated() && message.is_in_chapters {
                true => !stores.iter().flat_map(|it| it.chapters()).any(|it| is_readable_in(&it)),
                false => !message.places.iter().all(|(chapter, _)| is_readable_in(chapter)),
            };
            if is_gone && !std::mem::replace(&mut message.was_unreadable, true) {
                let is_owed =
                    message.promised > 0 && !message.channels.is_subset(&message.finished);
                self.lost_allowed += u64::from(is_owed);
            }
        }
    }

    /// R12: each acknowledged message that a channel needs, or that is retained `now`, is on
    /// `wanted` disks, by the counts in `replicas`. With `concerned`, only those messages are
    /// checked. What was lost before excuses no later loss of them.
    pub(crate) fn are_replicated(
        &mut self,
        replicas: &BTreeMap<u64, usize>,
        wanted: usize,
        concerned: Option<&BTreeSet<u64>>,
        now: u64,
    ) -> Result {
        for (number, message) in &mut self.messages {
            let is_retained = now < message.retained_until && !message.channels.is_empty();
            let is_owed = message.promised > 0
                && !message.was_unreadable
                && (is_retained || !message.channels.is_subset(&message.finished));
            if !is_owed || concerned.is_some_and(|all| !all.contains(number)) {
                continue;
            }
            let found = replicas.get(number).copied().unwrap_or(0);
            if found < wanted {
                let (chapter, seq) = &message.places[0];
                let what = format!(
                    "message={number} chapter={chapter} record={seq} replicas={found} of={wanted}"
                );
                return Err(violation("R12", "safe-after-procedure", 0, what));
            }
            // A drained node's disk is wiped next.
            (message.promised, message.lost) = (wanted + usize::from(concerned.is_some()), 0);
            message.is_in_chapters = true;
        }
        Ok(())
    }

    /// R2: every message has reached all channels, unless faults have destroyed as many replicas as
    /// it was promised, and have left no readable one. A slow key may still be on its way at `now`.
    /// `waits_at_primary`: whether a message, in this place, awaits its turn in a channel.
    pub(crate) fn all_delivered(
        &self,
        homes: &HomeLedger,
        now: u64,
        waits_at_primary: impl Fn(u64, &(Chapter, u64), u32) -> bool,
    ) -> Result {
        for (number, message) in &self.messages {
            let is_owed =
                message.promised > message.lost || message.promised > 0 && !message.was_unreadable;
            if !is_owed {
                continue;
            }
            let missing = message.channels.iter().find(|&&channel| {
                !message.got.contains(&channel)
                    && !self.order.is_behind(message.local, channel, *number, now)
                    && !homes.is_on_its_way(*number, channel, now)
                    && !message.places.iter().any(|it| waits_at_primary(*number, it, channel))
            });
            if let Some(channel) = missing {
                let Message { promised, lost, .. } = message;
                let (chapter, seq) = &message.places[0];
                let what = format!(
                    "message={number} chapter={chapter} record={seq} channel=c{channel} \
                     never-came copies={promised} lost={lost}"
                );
                return Err(violation("R2", "kept", 0, what));
            }
        }
        Ok(())
    }
}
