//! What the rules about syncs (R17 and R18) remember of one node.

use std::collections::{BTreeMap, BTreeSet};

/// Most syncs of one folder within `-sync-timeout`. A chapter in steady use needs five: for its
/// log, a new segment, its progress and a removal. The rest is for its first and its final save,
/// and for new channels.
const SYNCS_PER_PERIOD_MAX: u64 = 16;

/// The syncs of a node's folders, and the publishes that may wait for one.
#[derive(Debug, Default)]
pub(crate) struct SyncLedger {
    /// The number of syncs that each folder had at the last check.
    counted: BTreeMap<String, u64>,
    /// The topics with a new channel, which the next publish adds to an open chapter.
    new_channels: BTreeSet<u32>,
    /// When each topic has last had such a publish (ns of the run).
    channel_added_at: BTreeMap<u32, u64>,
}

impl SyncLedger {
    /// Takes the number of syncs that each folder has had by now. Returns a folder with too many
    /// since the last call, and their number.
    pub(crate) fn count(&mut self, folders: BTreeMap<String, u64>) -> Option<(String, u64)> {
        let before = std::mem::replace(&mut self.counted, folders);
        self.counted.iter().find_map(|(folder, syncs)| {
            let new = syncs.saturating_sub(before.get(folder).copied().unwrap_or(0));
            (new > SYNCS_PER_PERIOD_MAX).then(|| (folder.clone(), new))
        })
    }

    /// Notes a new channel of a topic that has chapters.
    pub(crate) fn channel_created(&mut self, topic: u32) {
        self.new_channels.insert(topic);
    }

    pub(crate) fn published(&mut self, topic: u32, now: u64) {
        if self.new_channels.remove(&topic) {
            self.channel_added_at.insert(topic, now);
        }
    }

    /// Whether a chapter of the topic has had to save a new channel since `then`.
    pub(crate) fn has_added_channel_since(&self, topic: u32, then: u64) -> bool {
        self.new_channels.contains(&topic)
            || self.channel_added_at.get(&topic).is_some_and(|at| *at >= then)
    }
}
