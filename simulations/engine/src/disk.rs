//! A node's state directory, and what faults leave of it.
//!
//! A write takes a while. A crash before its end may leave the old or the new content. Finished
//! writes survive lost power, unless fsync lied.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_gossip::identity::{ClusterId, Identity};
use grapevine_hooks::mutant;

use crate::plan::{DiskFate, DiskTrouble};
use crate::rng::Draw;
use crate::world::nanos;

/// Usual time for a write and its fsync.
const LATENCY: Duration = Duration::from_millis(1);

/// Pause before a failed write is retried, as in the agent.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

/// The files of the state directory; see `gossip/src/agent/state.rs`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Files {
    /// `node.id`. `None`: missing or unreadable.
    pub(crate) node: Option<NodeId>,
    /// `gossip.epoch`.
    pub(crate) epoch: Option<u64>,
    /// `gossip.peers`.
    pub(crate) peers: Vec<Identity>,
    /// `cluster.id`.
    pub(crate) cluster: ClusterId,
    /// `gossip.names`.
    pub(crate) names: String,
}

/// One file's new content.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Write {
    Node(NodeId),
    Epoch(u64),
    Peers(Vec<Identity>),
    Cluster(ClusterId),
    Names(String),
}

impl Files {
    fn put(&mut self, write: &Write) {
        match write {
            Write::Node(node) => self.node = Some(*node),
            Write::Epoch(epoch) => self.epoch = Some(*epoch),
            Write::Peers(peers) => self.peers.clone_from(peers),
            Write::Cluster(id) => self.cluster = *id,
            Write::Names(text) => self.names.clone_from(text),
        }
    }

    /// Leaves half of a file.
    fn tear(&mut self, write: &Write) {
        match write {
            // The rest is too short for an id, so the node draws a new one.
            Write::Node(_) => self.node = None,
            // The first digits form a smaller number.
            Write::Epoch(epoch) => {
                let digits = epoch.to_string();
                self.epoch = digits[..digits.len() / 2].parse().ok();
            }
            Write::Peers(peers) => self.peers = peers[..peers.len() / 2].to_vec(),
            // What is left is the id of no cluster. The node does without until it meets a member.
            Write::Cluster(_) => self.cluster = ClusterId::NONE,
            // The file is replaced whole, or is empty.
            Write::Names(_) => self.names.clear(),
        }
    }
}

/// One node's disk.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// Files as a process reads them.
    seen: Files,
    /// Files that survive lost power.
    durable: Files,
    /// Writes under way.
    pending: Vec<Write>,
    /// Finished writes that lying fsyncs did not make durable.
    unsynced: Vec<Write>,
    /// Older contents for backups, each with its first moment (ns).
    history: Vec<(u64, Files)>,
    /// Troubles of the disk at present.
    troubles: Vec<DiskTrouble>,
    /// Whether the last fsync failed.
    has_failed: bool,
}

impl Disk {
    /// Files that a new process finds.
    pub(crate) fn files(&self) -> &Files {
        &self.seen
    }

    /// Sets the troubles of the disk.
    pub(crate) fn set_troubles(&mut self, troubles: Vec<DiskTrouble>) {
        self.troubles = troubles;
    }

    /// Time that a write takes at present.
    pub(crate) fn latency(&self) -> Duration {
        let slow = self.troubles.iter().filter_map(|trouble| match trouble {
            DiskTrouble::Slow(latency) => Some(*latency),
            _ => None,
        });
        slow.max().unwrap_or(LATENCY)
    }

    /// How likely lost power cuts unsynced data at present, if a trouble says so.
    pub(crate) fn torn(&self) -> Option<f64> {
        self.troubles.iter().find_map(|trouble| match trouble {
            DiskTrouble::Torn(p) => Some(*p),
            _ => None,
        })
    }

    /// Whether writes fail at present.
    pub(crate) fn fails(&self) -> bool {
        self.troubles.contains(&DiskTrouble::Full)
    }

    /// Whether fsync lies, so that lost power also takes synced data.
    fn lies(&self) -> bool {
        mutant!(SkipsEpochSync, return true);
        self.troubles.contains(&DiskTrouble::FsyncLies)
    }

    /// Begins a write.
    pub(crate) fn begin(&mut self, write: Write) {
        self.pending.push(write);
    }

    /// Ends a write. Returns false if it failed and changed nothing.
    pub(crate) fn finish(&mut self, now: u64, write: &Write) -> bool {
        self.pending.retain(|pending| pending != write);
        self.has_failed = self.troubles.contains(&DiskTrouble::FsyncFails) && !self.has_failed;
        // A file is written under another name and renamed after the sync. So a retry starts afresh
        // and does not rely on lost pages.
        if self.fails() || self.has_failed {
            return false;
        }
        self.seen.put(write);
        if self.lies() {
            self.unsynced.push(write.clone());
        } else {
            // An honest fsync also makes earlier writes durable.
            self.unsynced.clear();
            self.durable.clone_from(&self.seen);
        }
        self.remember(now);
        true
    }

    /// Handles a process that ended during writes.
    pub(crate) fn crash(&mut self, now: u64, draw: Draw) {
        let pending = std::mem::take(&mut self.pending);
        if self.fails() {
            return;
        }
        for (field, write) in (0..).zip(&pending) {
            if draw.chance(field, 0.5) {
                self.seen.put(write);
                self.durable.put(write);
            }
        }
        self.remember(now);
    }

    /// Handles lost power during writes.
    pub(crate) fn lose_power(&mut self, now: u64, draw: Draw) {
        let mut not_durable = std::mem::take(&mut self.unsynced);
        not_durable.append(&mut self.pending);
        for (field, write) in (0..).zip(&not_durable) {
            if self.torn().is_some_and(|p| draw.chance(1000 + field, p)) {
                self.durable.tear(write);
            } else if draw.chance(field, 0.5) {
                self.durable.put(write);
            }
        }
        self.seen = self.durable.clone();
        self.remember(now);
    }

    /// Replaces the files before a restart. `other`: the disk of the node that
    /// [`DiskFate::CloneOf`] names.
    pub(crate) fn apply_fate(&mut self, now: u64, fate: DiskFate, other: Option<Files>) {
        let files = match fate {
            DiskFate::Keep | DiskFate::PowerLoss => return,
            DiskFate::Lose | DiskFate::Destroyed => Files::default(),
            DiskFate::Old(age) => self.at(now.saturating_sub(nanos(age))),
            DiskFate::CloneOf(_) => other.unwrap_or_default(),
        };
        self.seen = files.clone();
        self.durable = files;
        self.pending.clear();
        self.unsynced.clear();
        self.remember(now);
    }

    fn at(&self, then: u64) -> Files {
        let before = self.history.iter().take_while(|(since, _)| *since <= then);
        before.last().map(|(_, files)| files.clone()).unwrap_or_default()
    }

    fn remember(&mut self, now: u64) {
        if self.history.last().is_none_or(|(_, files)| *files != self.seen) {
            self.history.push((now, self.seen.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(disk: &mut Disk, now: u64, epoch: u64) -> bool {
        disk.begin(Write::Epoch(epoch));
        disk.finish(now, &Write::Epoch(epoch))
    }

    #[test]
    fn what_is_written_survives_lost_power_unless_fsync_lies() {
        let mut disk = Disk::default();
        assert!(write(&mut disk, 0, 1));
        disk.lose_power(1, Draw(0));
        assert_eq!(disk.files().epoch, Some(1));
        disk.set_troubles(vec![DiskTrouble::FsyncLies]);
        let lost = (0..100).filter(|&rng| {
            assert!(write(&mut disk, 2, 2));
            disk.lose_power(3, Draw(rng));
            let epoch = disk.files().epoch;
            disk.set_troubles(vec![]);
            write(&mut disk, 4, 1);
            disk.set_troubles(vec![DiskTrouble::FsyncLies]);
            epoch == Some(1)
        });
        assert!((30..70).contains(&lost.count()));
    }

    #[test]
    fn a_write_on_a_full_disk_fails_and_changes_nothing() {
        let mut disk = Disk::default();
        disk.set_troubles(vec![DiskTrouble::Full]);
        assert!(!write(&mut disk, 0, 1));
        disk.crash(1, Draw(0));
        assert_eq!(disk.files().epoch, None);
    }

    #[test]
    fn a_write_whose_fsync_failed_changes_nothing_and_the_next_one_works() {
        let mut disk = Disk::default();
        disk.set_troubles(vec![DiskTrouble::FsyncFails]);
        assert!(!write(&mut disk, 0, 1));
        assert_eq!(disk.files().epoch, None);
        assert!(write(&mut disk, 1, 1));
        disk.lose_power(2, Draw(0));
        assert_eq!(disk.files().epoch, Some(1));
    }

    #[test]
    fn a_disk_from_a_backup_holds_what_it_held_then() {
        let mut disk = Disk::default();
        for second in 1..=5 {
            write(&mut disk, second * 1_000_000_000, second);
        }
        disk.apply_fate(6_000_000_000, DiskFate::Old(Duration::from_secs(3)), None);
        assert_eq!(disk.files().epoch, Some(3));
        disk.apply_fate(6_000_000_000, DiskFate::Lose, None);
        assert_eq!(*disk.files(), Files::default());
    }

    #[test]
    fn a_torn_epoch_is_a_smaller_number() {
        let mut disk = Disk::default();
        disk.set_troubles(vec![DiskTrouble::Torn(1.0)]);
        disk.begin(Write::Epoch(1234));
        disk.lose_power(0, Draw(0));
        assert_eq!(disk.files().epoch, Some(12));
    }
}
