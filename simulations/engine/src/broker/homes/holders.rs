//! Follows records and dedup ids from node to node.

use std::collections::BTreeSet;

use grapevine_replication::Chapter;

use super::{Holder, HomeLedger, IdHolder, Reach, Record};
use crate::broker::LocalTopic;
use crate::broker::replication::is_own_logs;

impl HomeLedger {
    /// Notes that node `to` has got records of a chapter from node `from`.
    pub(crate) fn replicated(
        &mut self,
        from: Option<usize>,
        to: usize,
        chapter: &Chapter,
        numbers: impl Iterator<Item = u64>,
        now: u64,
    ) {
        for number in numbers {
            let Some(record) = self.records.get_mut(&number) else { continue };
            let is_exported = |it: &&mut Holder| Some(it.node) == from && is_own_logs(&it.chapter);
            if let Some(holder) = record.holders.iter_mut().find(is_exported) {
                holder.chapter = chapter.clone();
            }
            for node in from.into_iter().chain([to]) {
                record.hold(node, chapter, now);
            }
            // A compacted record has no id.
            if !record.is_compacted || *chapter == record.chapter {
                let id_holders = &mut self.messages[record.id].id_holders;
                id_holders.entry(to).or_insert(IdHolder { since: now, is_saved: false });
            }
            let home = LocalTopic { node: record.writer, topic: self.messages[record.id].topic };
            if *chapter == record.chapter
                && from == Some(home.node)
                && self.views.role(home).is_home()
            {
                self.retry_replicated(number, to, now);
            }
        }
    }

    /// Notes that a node has removed a chapter.
    pub(crate) fn removed(&mut self, node: usize, chapter: &Chapter) {
        for record in self.records.values_mut() {
            record.holders.retain(|it| it.node != node || it.chapter != *chapter);
        }
    }

    /// Notes that a node has begun to compact records into a chapter.
    pub(crate) fn compaction_begun(&mut self, at: LocalTopic, into: Chapter, numbers: Vec<u64>) {
        for number in &numbers {
            self.records.entry(*number).and_modify(|record| record.is_compacted = true);
        }
        self.compactions.insert(at, (into, numbers));
    }

    /// Notes that this compaction has ended. Old records no longer count at nodes that it has given
    /// up on: a third node may tell them that these are finished, and has no new ones for them.
    pub(crate) fn compaction_ended(&mut self, at: LocalTopic, is_awaited: impl Fn(usize) -> bool) {
        let Some((into, numbers)) = self.compactions.remove(&at) else { return };
        let counts = |it: &Holder| it.node == at.node || is_awaited(it.node) || it.chapter == into;
        for number in numbers {
            self.records.entry(number).and_modify(|record| record.holders.retain(counts));
        }
    }

    /// Notes that a home has the answers of all nodes in its reach, and so their dedup ids.
    pub(crate) fn gathered(&mut self, reach: &Reach, topic: u32, now: u64) {
        self.retries_gathered(reach, topic, now);
        for message in self.messages.iter_mut().filter(|it| it.topic == topic) {
            if message.id_holders.iter().any(|(node, it)| reach.covers(*node, it.since)) {
                message.id_holders.insert(reach.home(), IdHolder { since: 0, is_saved: true });
            }
        }
    }

    /// Notes that a process has ended.
    pub(crate) fn ended(&mut self, node: usize, now: u64) {
        self.retries_lost(node, Some(now));
        for message in &mut self.messages {
            message.id_holders.retain(|of, it| *of != node || it.is_saved);
        }
        self.flights.end_where(|to| to.node == node);
        self.views.ended(node);
    }

    /// Notes that a fault may have destroyed anything on the disk of a node.
    pub(crate) fn disk_changed(&mut self, node: usize) {
        self.retries_lost(node, None);
        for record in self.records.values_mut() {
            self.messages[record.id].was_damaged |= record.is_at(node);
            record.holders.retain(|it| it.node != node);
        }
        for message in &mut self.messages {
            message.id_holders.remove(&node);
        }
    }
}

impl Record {
    pub(super) fn is_at(&self, node: usize) -> bool {
        self.holders.iter().any(|it| it.node == node)
    }

    /// Whether a home can get it for all channels.
    pub(super) fn is_within(&self, reach: &Reach) -> bool {
        let covered = || self.holders.iter().filter(|it| reach.covers(it.node, it.since));
        let mut parts = self.holders.iter().filter(|_| self.is_divided);
        covered().next().is_some()
            && parts.all(|holder| covered().any(|it| it.chapter == holder.chapter))
    }

    /// Whether all its channels are among these.
    pub(super) fn is_among(&self, channels: &BTreeSet<u32>) -> bool {
        !channels.is_empty() && self.channels.is_subset(channels)
    }

    fn hold(&mut self, node: usize, chapter: &Chapter, now: u64) {
        if self.holders.iter().any(|it| it.node == node && it.chapter == *chapter) {
            return;
        }
        let is_other_export = |it: &Holder| !is_own_logs(&it.chapter) && it.chapter != *chapter;
        self.is_divided |= is_own_logs(&self.chapter) && self.holders.iter().any(is_other_export);
        let earlier = self.holders.iter().find(|it| it.node == node);
        let since = earlier.map_or(now, |it| it.since);
        self.holders.push(Holder { node, chapter: chapter.clone(), since });
        let nodes = BTreeSet::from_iter(self.holders.iter().map(|it| it.node));
        self.replicas_max = self.replicas_max.max(nodes.len());
    }
}
