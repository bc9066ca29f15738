//! The messages of topics with a home, and checks of the rules H1 to H6.
//!
//! A *message* is what a publisher wants to have stored. A publisher may send it several times, and
//! each time it has another number. A *record* is one of these that a home has stored.
//!
//! H1 to H3 may fail only for what was out of the home's reach, and only after a WARNING. So the
//! ledger follows each record and each dedup id from node to node.

mod flights;
mod holders;
mod progress;
mod reach;
mod replays;
mod retries;

use std::collections::{BTreeMap, BTreeSet};

use grapevine_replication::Chapter;

pub(crate) use self::flights::Flights;
pub(crate) use self::progress::{HANGING_TOPIC, Progress};
pub(crate) use self::reach::{HomeViews, Observed, Reach};
use self::retries::Retry;
use super::replication::is_own_logs;
use super::{LocalTopic, Subscription};
use crate::oracle::Rule;
use crate::outcome::Violation;

const IN_ORDER: Rule = Rule::new("H1", "in-order");
const ONE_AT_A_TIME: Rule = Rule::new("H2", "one-at-a-time");
const ONCE: Rule = Rule::new("H3", "once");
const KEPT: Rule = Rule::new("H4", "kept");
const REFUSAL: Rule = Rule::new("H5", "refusal");
pub(crate) const TOLD: Rule = Rule::new("H6", "told");
pub(crate) const SETTLES: Rule = Rule::new("H7", "settles");

/// A channel that has delivered nothing for this long is not working off a backlog, in ns.
const DELIVERY_GAP_NS_MAX: u64 = 10_000_000_000;

type Result<T = ()> = std::result::Result<T, Violation>;

/// What a publisher is told about a batch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Outcome {
    Ok,
    /// An error that says that nothing was stored.
    Refused,
    /// "It may be stored or not", or no answer at all.
    Unclear,
}

/// One message of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    /// The message, and its dedup id.
    pub(crate) id: usize,
    pub(crate) number: u64,
}

/// Where and how a home has stored a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredRecord<'a> {
    pub(crate) batch: u32,
    pub(crate) chapter: &'a Chapter,
    /// The place of the record in that chapter.
    pub(crate) seq: u64,
    /// The channels that the home has.
    pub(crate) channels: &'a [u32],
    pub(crate) has_once: bool,
    /// The home's wall time, in ns.
    pub(crate) wall: i64,
}

#[derive(Debug, Default)]
struct Message {
    topic: u32,
    key: u32,
    /// The message before it, of the same key.
    before: Option<usize>,
    records: Vec<u64>,
    is_acknowledged: bool,
    delivered: BTreeSet<u32>,
    finished: BTreeSet<u32>,
    /// Channels that it was not stored for, and that have delivered the message after it.
    passed: BTreeSet<u32>,
    /// The nodes that must know its dedup id.
    id_holders: BTreeMap<usize, IdHolder>,
    /// Whether a fault has destroyed one of its records.
    was_damaged: bool,
}

#[derive(Clone, Copy, Debug)]
struct IdHolder {
    /// Since when (ns of the run); 0 for the node that has stored the message.
    since: u64,
    /// A home has the id on its disk, a replica only in memory.
    is_saved: bool,
}

#[derive(Debug)]
struct Record {
    id: usize,
    batch: u32,
    writer: usize,
    /// Where its writer has stored it.
    chapter: Chapter,
    seq: u64,
    wall: i64,
    channels: BTreeSet<u32>,
    holders: Vec<Holder>,
    /// Most nodes that have had it at once.
    replicas_max: usize,
    /// Whether the message before it was out of reach when it was stored. It may then have the
    /// lower message id of the two.
    is_blind: bool,
    /// The channels that have delivered it while the message before it was out of reach. It keeps
    /// its turn there when that one arrives.
    has_overtaken: BTreeSet<u32>,
    /// Whether an export has put it into several chapters, each for other channels. It is lost to a
    /// channel with any one of them.
    is_divided: bool,
    /// Whether a compaction has copied it. The copy has no dedup id.
    is_compacted: bool,
    /// How many records were stored before it.
    rank: usize,
}

/// A log with a record, at one node.
#[derive(Debug)]
struct Holder {
    node: usize,
    chapter: Chapter,
    /// Since when (ns of the run); 0 for the node that has stored the record.
    since: u64,
}

/// A delivery by a channel.
#[derive(Clone, Copy, Debug)]
struct Delivered {
    /// See [`Record::rank`].
    rank: usize,
    /// In ns of the run.
    at: u64,
}

/// All messages of topics with a home.
#[derive(Debug, Default)]
pub(crate) struct HomeLedger {
    /// By id.
    messages: Vec<Message>,
    /// By number.
    records: BTreeMap<u64, Record>,
    /// The last message of each topic and key.
    last: BTreeMap<(u32, u32), usize>,
    /// By topic, channel and key.
    last_deliveries: BTreeMap<(u32, u32, u32), Delivered>,
    ids_by_hash: BTreeMap<u128, usize>,
    /// The last compaction that each node has begun: its chapter, and the records in that.
    compactions: BTreeMap<LocalTopic, (Chapter, Vec<u64>)>,
    /// The records whose retries a home has stored.
    retried: BTreeMap<u64, Retry>,
    stored_batches: BTreeSet<u32>,
    refused_batches: BTreeSet<u32>,
    pub(crate) views: HomeViews,
    pub(crate) flights: Flights,
    /// How often H1 to H3 have failed as the promise allows.
    pub(crate) excused: u64,
}

impl HomeLedger {
    /// Adds the next message of a key. Returns its id.
    pub(crate) fn add_message(&mut self, topic: u32, key: u32) -> usize {
        let id = self.messages.len();
        let before = self.last.insert((topic, key), id);
        self.messages.push(Message { topic, key, before, ..Message::default() });
        id
    }

    pub(crate) fn key_of(&self, id: usize) -> u32 {
        self.messages[id].key
    }

    /// The messages of a topic that have got an `OK`, the newest first.
    pub(crate) fn acknowledged(&self, topic: u32) -> impl Iterator<Item = usize> {
        let all = self.messages.iter().enumerate().rev();
        all.filter(move |(_, it)| it.topic == topic && it.is_acknowledged).map(|(id, _)| id)
    }

    /// H5: notes that a home has accepted a batch, for the first and only time.
    pub(crate) fn batch_accepted(&mut self, node: usize, batch: u32) -> Result {
        if self.refused_batches.contains(&batch) {
            return Err(REFUSAL.broken(node, format!("batch={batch} stored-after-its-refusal")));
        }
        if !self.stored_batches.insert(batch) {
            return Err(REFUSAL.broken(node, format!("batch={batch} stored-twice")));
        }
        Ok(())
    }

    /// H5: checks and notes what a publisher is told.
    pub(crate) fn answered(
        &mut self,
        node: usize,
        batch: u32,
        messages: &[Sent],
        outcome: Outcome,
    ) -> Result {
        let is_stored = self.stored_batches.contains(&batch);
        match outcome {
            Outcome::Ok if is_stored => {
                for sent in messages {
                    self.messages[sent.id].is_acknowledged = true;
                }
            }
            Outcome::Refused if !is_stored => drop(self.refused_batches.insert(batch)),
            Outcome::Unclear => {}
            Outcome::Ok | Outcome::Refused => {
                let what = format!("batch={batch} answer={outcome:?} stored={is_stored}");
                return Err(REFUSAL.broken(node, what));
            }
        }
        Ok(())
    }

    /// H3: checks and notes a new record.
    pub(crate) fn stored(&mut self, reach: &Reach, sent: Sent, at: StoredRecord<'_>) -> Result {
        let Sent { id, number } = sent;
        let node = reach.home();
        let message = &self.messages[id];
        if let Some(first) = message.records.first().filter(|_| at.has_once) {
            let what = format!("message={number} again-after={first}");
            let mut holders = message.id_holders.iter();
            if let Some((holder, _)) = holders.find(|(node, it)| reach.covers(**node, it.since)) {
                return Err(ONCE.broken(node, format!("{what} known-at={holder}")));
            }
            if message.is_acknowledged {
                self.excuse(reach, ONCE, &what)?;
            }
        }
        let before = self.messages[id].before;
        let record = Record {
            id,
            batch: at.batch,
            writer: node,
            chapter: at.chapter.clone(),
            seq: at.seq,
            wall: at.wall,
            channels: at.channels.iter().copied().collect(),
            holders: vec![Holder { node, chapter: at.chapter.clone(), since: 0 }],
            replicas_max: 1,
            is_blind: before.is_some_and(|before| self.is_out_of_reach(reach, before)),
            has_overtaken: BTreeSet::new(),
            is_divided: false,
            is_compacted: false,
            rank: self.records.len(),
        };
        self.records.insert(number, record);
        let message = &mut self.messages[id];
        message.records.push(number);
        message.id_holders.insert(node, IdHolder { since: 0, is_saved: true });
        Ok(())
    }

    /// H4: checks that a repeat that gets its `OK` from `node` has an original that is as safe as
    /// any acknowledged message.
    pub(crate) fn repeat_is_safe(&self, node: usize, id: usize) -> Result {
        let message = &self.messages[id];
        if message.is_acknowledged || self.is_safe(node, id) {
            return Ok(());
        }
        Err(KEPT.broken(node, format!("repeat-of={:?} is-elsewhere", message.records)))
    }

    /// H4: checks that no dedup id reaches a node before its message is safe. The node would drop
    /// the publisher's repeat.
    pub(crate) fn ids_are_safe(&self, node: usize, hashes: &[u128]) -> Result {
        let mut ids = hashes.iter().filter_map(|hash| self.ids_by_hash.get(hash));
        // A compaction finishes the record with the id. No retry depends on that after an OK.
        let is_old = |id: usize| {
            self.messages[id].is_acknowledged && self.records_of(id).any(|it| it.is_compacted)
        };
        ids.find(|id| !self.is_safe(node, **id) && !is_old(**id)).map_or(Ok(()), |id| {
            let what = format!("message={:?} id-comes-first", self.messages[*id].records);
            Err(KEPT.broken(node, what))
        })
    }

    /// Whether a message is at a node, has had a second replica, or is finished.
    fn is_safe(&self, node: usize, id: usize) -> bool {
        let message = &self.messages[id];
        message.was_damaged
            || self.records_of(id).any(|record| {
                record.is_at(node) || record.replicas_max > 1 || record.is_among(&message.finished)
            })
    }

    /// H4: checks that a former home counts the replicas of the records before `end` only if the
    /// new one has them. That may already have the answers of those replicas.
    pub(crate) fn is_at_new_home(
        &self,
        node: usize,
        home: usize,
        chapter: &Chapter,
        end: u64,
    ) -> Result {
        let is_last = |it: &Record| it.chapter == *chapter && it.seq + 1 == end;
        let is_lacking =
            |it: &Record| !it.is_at(home) && !it.is_among(&self.messages[it.id].finished);
        match self.records.iter().rev().find(|(_, it)| is_last(it)) {
            Some((number, record))
                if is_lacking(record) && !self.messages[record.id].was_damaged =>
            {
                Err(KEPT.broken(node, format!("message={number} acknowledged-without-home={home}")))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Notes the hash by which brokers know the dedup id of a message.
    pub(crate) fn note_hash(&mut self, id: usize, hash: u128) {
        self.ids_by_hash.insert(hash, id);
    }

    /// H1: checks that the message before this one is finished, and notes the delivery.
    /// `may_be_stray`: a fault may have left it to a channel that it was not stored for.
    pub(crate) fn delivered(
        &mut self,
        reach: &Reach,
        to: Subscription,
        number: u64,
        may_be_stray: bool,
    ) -> Result {
        let Subscription { node, channel, .. } = to;
        let Some(record) = self.records.get(&number) else {
            return Err(REFUSAL.broken(node, format!("message={number} was-never-stored")));
        };
        let Record { id, batch, is_blind, rank, .. } = *record;
        let has_overtaken = record.has_overtaken.contains(&channel);
        // What arrives late of a backlog goes to all channels that the home has by then.
        let has_come_late =
            |it: &Holder| it.node == node && self.views.has_warned_by(to.topic, it.since);
        let is_late_backlog =
            record.channels.is_empty() && record.holders.iter().any(has_come_late);
        let message = &mut self.messages[id];
        // A message that is stored again comes again, whatever has come meanwhile.
        let is_original = message.records.first() == Some(&number);
        let is_late = message.delivered.insert(channel) && message.passed.contains(&channel);
        if is_late && is_original && !may_be_stray && !is_late_backlog {
            let what = format!("channel=c{channel} message={number} comes-after-a-later-one");
            return Err(IN_ORDER.broken(node, what));
        }
        let before = message.before.filter(|it| !self.messages[*it].finished.contains(&channel));
        let Some(before) = before else { return Ok(()) };
        let others = &self.messages[before].records;
        let what = format!("channel=c{channel} message={number} passes={others:?}");
        // No replica has the second half of a batch without the first. An export may divide one.
        let is_in_batch = |it: &Record| it.batch == batch && !is_own_logs(&it.chapter);
        let came_together = !reach.may_have_damage() && self.records_of(before).any(is_in_batch);
        let is_excused =
            is_blind || has_overtaken || !came_together && self.is_out_of_reach(reach, before);
        // A repeat that is stored again after this record has its place behind it.
        let is_owed = self
            .records_of(before)
            .enumerate()
            .any(|(repeat, it)| (repeat == 0 || it.rank < rank) && it.channels.contains(&channel));
        if is_excused {
            self.records.entry(number).and_modify(|it| it.has_overtaken.extend([channel]));
        }
        match (is_excused, is_owed || others.is_empty()) {
            (true, true) => self.excuse(reach, IN_ORDER, &what),
            (false, true) => Err(IN_ORDER.broken(node, what)),
            (true, false) => Ok(()),
            (false, false) => {
                self.messages[before].passed.insert(channel);
                Ok(())
            }
        }
    }

    /// Notes that a channel makes progress. `now` is in ns of the run.
    pub(crate) fn note_progress(&mut self, to: Subscription, number: u64, now: u64) {
        if let Some(record) = self.records.get(&number) {
            let key = (to.topic, to.channel, self.key_of(record.id));
            self.last_deliveries.insert(key, Delivered { rank: record.rank, at: now });
        }
    }

    /// Notes a delivery by a channel without `in_order`.
    pub(crate) fn delivered_in_any_order(&mut self, number: u64, channel: u32) {
        if let Some(record) = self.records.get(&number) {
            self.messages[record.id].delivered.insert(channel);
        }
    }

    /// H2: checks that no consumer works on another message of the key. `until`: this one surely
    /// does not time out before then (ns of the run).
    pub(crate) fn takes_key(
        &mut self,
        reach: &Reach,
        to: Subscription,
        number: u64,
        now: u64,
        until: u64,
    ) -> Result {
        let Subscription { node, channel, .. } = to;
        for other in self.flights.begin(to, number, now, until) {
            let at = other.to.node;
            let what =
                format!("channel=c{channel} message={number} other={} at={at}", other.number);
            let was_passed_over = self.views.was_passed_over(other.to.local_topic(), other.since);
            let is_from_split = self.views.has_lost_split(other.to.local_topic(), other.since);
            if !is_from_split && (at == node || reach.has_node(at) && !was_passed_over) {
                return Err(ONE_AT_A_TIME.broken(node, what));
            }
            self.excuse(reach, ONE_AT_A_TIME, &what)?;
            if other.number == number {
                // A message has one lease, so the answer of either worker frees its key.
                self.flights.answered(to, number, None);
            }
        }
        Ok(())
    }

    /// Notes that a channel is done with a record.
    pub(crate) fn finished(&mut self, number: u64, channel: u32) {
        if let Some(record) = self.records.get(&number) {
            self.messages[record.id].finished.insert(channel);
        }
    }

    /// H6: a rule has failed for something out of reach, which an operator must have been told.
    fn excuse(&mut self, reach: &Reach, rule: Rule, what: &str) -> Result {
        self.excused += 1;
        if reach.is_told() {
            return Ok(());
        }
        let failure = rule.broken(reach.home(), String::new());
        Err(TOLD.broken(reach.home(), format!("no-warning rule={} {what}", failure.rule)))
    }

    fn records_of(&self, id: usize) -> impl Iterator<Item = &Record> {
        self.messages[id].records.iter().filter_map(|number| self.records.get(number))
    }

    /// Whether a message is unfinished, and has a record that the home cannot get.
    fn is_out_of_reach(&self, reach: &Reach, id: usize) -> bool {
        let Message { finished, was_damaged, .. } = &self.messages[id];
        let is_within = |it: &Record| it.is_within(reach) && !(*was_damaged && it.is_divided);
        self.records_of(id).any(|record| !record.is_among(finished) && !is_within(record))
    }

    /// Whether a channel is still delivering messages that were stored before a record. One slow
    /// key holds up all others once its key queue has reached the limit.
    fn is_behind(&self, record: &Record, channel: u32, now: u64) -> bool {
        let topic = self.messages[record.id].topic;
        let mut keys = self.last_deliveries.range((topic, channel, 0)..=(topic, channel, u32::MAX));
        keys.any(|(_, last)| last.rank < record.rank && now - last.at < DELIVERY_GAP_NS_MAX)
    }

    /// The same for the record with this number.
    pub(crate) fn is_on_its_way(&self, number: u64, channel: u32, now: u64) -> bool {
        self.records.get(&number).is_some_and(|record| self.is_behind(record, channel, now))
    }

    /// H4: each message that has got an `OK` has reached its channels, unless faults have taken all
    /// its records away. `is_there`: whether a node runs. A slow key may still be on its way.
    pub(crate) fn all_delivered(&self, is_there: impl Fn(usize) -> bool, now: u64) -> Result {
        for (id, message) in self.messages.iter().enumerate().filter(|(_, it)| it.is_acknowledged) {
            let is_held = |record: &Record| {
                record.holders.iter().any(|it| is_there(it.node))
                    && !(message.was_damaged && record.is_divided)
            };
            let is_elsewhere = self.records_of(id).any(|it| !it.holders.is_empty());
            let may_be_gone = message.was_damaged || is_elsewhere;
            for record in self.records_of(id).filter(|it| is_held(it) || !may_be_gone) {
                let mut lacking = record.channels.difference(&message.delivered);
                if let Some(channel) =
                    lacking.find(|channel| !self.is_behind(record, **channel, now))
                {
                    let records = &message.records;
                    let what = format!("channel=c{channel} message={records:?} never-came");
                    return Err(KEPT.broken(record.writer, what));
                }
            }
        }
        Ok(())
    }
}
