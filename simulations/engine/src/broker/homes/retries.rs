//! The rule H9: a message that comes late gives way to its retry.

use std::collections::BTreeSet;

use super::{HomeLedger, Record, Result};
use crate::broker::replication::is_own_logs;
use crate::broker::{LocalTopic, Subscription};
use crate::oracle::Rule;

const RETRY_WINS: Rule = Rule::new("H9", "retry-wins");

impl HomeLedger {
    /// Notes a new record at a home with `once`, if only a missing node has an earlier one of the
    /// same message.
    pub(crate) fn note_retry(&mut self, home: LocalTopic, number: u64) {
        let Some(retry) = self.records.get(&number) else { return };
        let missing = Vec::from_iter(self.views.missing(home));
        for &earlier in self.messages[retry.id].records.iter().filter(|it| **it != number) {
            let record = &self.records[&earlier];
            // By clocks that differ, the retry may seem to be the older one.
            if record.wall < retry.wall
                && record.holders.iter().all(|holder| missing.contains(&holder.node))
            {
                self.retried.insert(earlier, (home, number));
            }
        }
    }

    /// Notes that a node is not the home of a topic, or has ended.
    pub(crate) fn forget_retries(&mut self, at: LocalTopic) {
        self.retried.retain(|_, (home, _)| *home != at);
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
        let Some((home, retry)) = self.retried.get(&number) else { return Ok(()) };
        let has_both = |it: &u64| self.records[it].channels.contains(&to.channel);
        // Compactions and exports copy messages that were in flight without their ids.
        let late = &self.records[&number];
        let may_lack_id = late.is_compacted || is_own_logs(&late.chapter);
        // After a partition, a third node may pass the record on before its writer has answered.
        let is_writer_missing = self.views.missing(*home).any(|node| node == late.writer);
        if *home != to.local_topic()
            || may_lack_id
            || is_writer_missing
            || self.has_later_without_retry(number, to.node)
            || ![number, *retry].iter().all(has_both)
        {
            return Ok(());
        }
        let what = format!("channel=c{} message={number} retry={retry}", to.channel);
        Err(RETRY_WINS.broken(to.node, what))
    }
}
