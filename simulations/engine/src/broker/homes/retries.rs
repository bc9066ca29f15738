//! The rule H9: a message that comes late gives way to its retry.

use std::collections::{BTreeMap, BTreeSet};

use super::{HomeLedger, Reach, Record, Result};
use crate::broker::replication::is_own_logs;
use crate::broker::{LocalTopic, Subscription};
use crate::oracle::Rule;

const RETRY_WINS: Rule = Rule::new("H9", "retry-wins");

/// A home has saved a retry, and sent it to its replicas, this long after it has got it, in ns.
const SAVE_NS_MAX: u64 = 2_000_000_000;

/// The retry of a record that only missing nodes had.
#[derive(Debug)]
pub(super) struct Retry {
    number: u64,
    /// The replicas that have yet to hear of it, and since when they could (ns of the run).
    replicas: BTreeMap<usize, u64>,
    known_at: BTreeMap<usize, Knower>,
}

/// A node that must know of a retry.
#[derive(Clone, Copy, Debug)]
struct Knower {
    /// In ns of the run.
    since: u64,
    /// A home writes it to its disk, a replica has it only in memory.
    saves: bool,
}

impl HomeLedger {
    /// Notes a new record at a home with `once`, if only a missing node has an earlier one of the
    /// same message.
    pub(crate) fn note_retry(&mut self, home: LocalTopic, number: u64, now: u64) {
        let Some(retry) = self.records.get(&number) else { return };
        let missing = Vec::from_iter(self.views.missing(home));
        for &earlier in self.messages[retry.id].records.iter().filter(|it| **it != number) {
            let record = &self.records[&earlier];
            // By clocks that differ, the retry may seem to be the older one.
            if record.wall < retry.wall
                && record.holders.iter().all(|holder| missing.contains(&holder.node))
            {
                let known_at = [(home.node, Knower { since: now, saves: true })].into();
                self.retried.insert(earlier, Retry { number, replicas: BTreeMap::new(), known_at });
            }
        }
    }

    /// Notes that a node has got a record from the home that has stored it.
    pub(super) fn retry_replicated(&mut self, number: u64, to: usize, now: u64) {
        for retry in self.retried.values_mut().filter(|retry| retry.number == number) {
            retry.replicas.insert(to, now);
        }
    }

    /// Lets replicas know the retries of a home that has reached them for long enough. `reaches`
    /// says whether it serves, misses a node, and reaches a replica now.
    pub(crate) fn retries_told(
        &mut self,
        home: LocalTopic,
        reaches: impl Fn(usize) -> bool,
        now: u64,
    ) {
        for Retry { number, replicas, known_at } in self.retried.values_mut() {
            let record = &self.records[number];
            if (record.writer, self.messages[record.id].topic) != (home.node, home.topic) {
                continue;
            }
            replicas.retain(|node, _| reaches(*node));
            for (node, _) in replicas.extract_if(.., |_, since| *since + SAVE_NS_MAX <= now) {
                known_at.entry(node).or_insert(Knower { since: now, saves: false });
            }
        }
    }

    /// Notes that a home has the answers of all nodes in its reach.
    pub(super) fn retries_gathered(&mut self, reach: &Reach, topic: u32, now: u64) {
        for Retry { number, known_at, .. } in self.retried.values_mut() {
            if self.messages[self.records[number].id].topic == topic
                && known_at.get(&reach.home()).is_none_or(|it| !it.saves)
                && known_at.iter().any(|(node, it)| reach.covers(*node, it.since))
            {
                known_at.insert(reach.home(), Knower { since: now, saves: true });
            }
        }
    }

    /// Notes that a node has lost all retries, except those that it has saved by `now`, if any.
    pub(super) fn retries_lost(&mut self, node: usize, now: Option<u64>) {
        let is_saved = |it: &Knower| it.saves && now >= Some(it.since + SAVE_NS_MAX);
        for retry in self.retried.values_mut() {
            retry.replicas.remove(&node);
            retry.known_at.retain(|at, it| *at != node || is_saved(it));
        }
    }

    /// Whether another node than `home` has stored a later record of the same key that is delivered
    /// anyway.
    fn has_later_without_retry(&self, number: u64, home: usize) -> bool {
        let record = &self.records[&number];
        let key_of = |it: &Record| (self.messages[it.id].topic, self.messages[it.id].key);
        self.records.iter().any(|(other, it)| {
            it.rank > record.rank
                && it.writer != home
                && key_of(it) == key_of(record)
                && !self.retried.contains_key(other)
        })
    }

    /// The records that a home may have finished because of a retry, each with the channels that
    /// have got its message all the same.
    pub(crate) fn superseded(&self) -> impl Iterator<Item = (u64, &BTreeSet<u32>)> {
        let repeated = self.messages.iter().filter(|message| message.records.len() > 1);
        repeated
            .flat_map(|message| message.records.iter().map(|number| (*number, &message.delivered)))
    }

    /// Checks a delivery.
    pub(crate) fn is_not_superseded(&self, to: Subscription, number: u64) -> Result {
        let Some(Retry { number: retry, known_at, .. }) = self.retried.get(&number) else {
            return Ok(());
        };
        let has_both = |it: &u64| self.records[it].channels.contains(&to.channel);
        // Compactions and exports copy messages that were in flight without their ids.
        let late = &self.records[&number];
        let may_lack_id = late.is_compacted || is_own_logs(&late.chapter);
        // After a partition, a third node may pass the record on before its writer has answered.
        let is_writer_missing =
            self.views.missing(to.local_topic()).any(|node| node == late.writer);
        // If the writer's side wins after a partition, nothing of it comes late.
        if !known_at.contains_key(&to.node)
            || late.writer == to.node
            || may_lack_id
            || is_writer_missing
            || self.has_later_without_retry(number, self.records[retry].writer)
            || ![number, *retry].iter().all(has_both)
        {
            return Ok(());
        }
        let what = format!("channel=c{} message={number} retry={retry}", to.channel);
        Err(RETRY_WINS.broken(to.node, what))
    }
}
