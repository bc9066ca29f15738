//! Saves all that the executor keeps in the node's small files, and reads it at a start: the
//! cluster's settings, the claims of homes and the expected nodes.

use std::io;
use std::time::Duration;

use grapevine_replication::{Entry, Subject};
use grapevine_storage::{SharedText, SmallFile};

use super::Merged;
use super::dropped::DroppedRecords;
use crate::{Executor, Host};

impl<H: Host> Executor<'_, H> {
    /// Writes the files that lack new settings, claims or expected nodes. Settings that another
    /// thread is applying are left to that thread.
    pub fn save_settings(self) {
        self.save_homes();
        self.save_nodes();
        self.save_absences();
        if let Some(_changing) = self.state().settings().changing.try_lock_for(Duration::ZERO) {
            self.write_settings();
        }
    }

    /// Writes the files that lack new settings, and waits for that.
    pub fn save_cluster_settings(self) {
        if self.state().settings().unsaved.lock().has_changes() {
            let _changing = self.state().settings().changing.lock();
            self.write_settings();
        }
    }

    /// Waits for the entries that are being applied. The node has begun to stop, and takes no more.
    pub(crate) fn close_settings(self) {
        drop(self.state().settings().changing.lock());
        self.host().replicator().save_absences_soon();
        self.save_settings();
    }

    fn save_nodes(self) {
        let host = self.host();
        let mut replicator = host.replicator();
        let Some(text) = replicator.take_unsaved_nodes() else { return };
        host.small_files().stage(SmallFile::ExpectedNodes, text, host.is_fsync());
        drop(replicator);
        host.small_files().flush(SmallFile::ExpectedNodes);
    }

    fn save_absences(self) {
        let host = self.host();
        let mut replicator = host.replicator();
        let Some(text) = replicator.take_unsaved_absences() else { return };
        host.small_files().stage(SmallFile::Absences, text, host.is_fsync());
        drop(replicator);
        host.small_files().flush(SmallFile::Absences);
    }

    /// Notes that this node compares its settings with another one. Call it before it takes any.
    pub fn note_membership(self) {
        let now = self.wall_ms();
        let mut member_since = self.state().settings().member_since.lock();
        if member_since.is_none() {
            *member_since = Some(now);
            drop(member_since);
            self.host().small_files().save(SmallFile::MemberSince, now.to_string(), true);
        }
    }

    /// Takes the number of times that this process has given up its cluster id for another one.
    /// Call it before each comparison, and compare only with nodes that have the same id.
    ///
    /// The deletions of each group were not about the other one's queues. So this node ends its
    /// own ones, and applies none from before now.
    pub fn note_merges(self, merges: u64) {
        let state = self.state().settings();
        let _changing = state.changing.lock();
        let mut merged = state.merged.lock();
        if merged.is_some_and(|it| it.count >= merges) || merges == 0 {
            return;
        }
        let now = self.wall_ms();
        *merged = Some(Merged { count: merges, at: now });
        drop(merged);

        *state.member_since.lock() = Some(now);
        self.host().small_files().save(SmallFile::MemberSince, now.to_string(), true);
        let ends = self.host().replicator().settings().ends_of_requests();
        for (subject, entry) in &ends {
            self.insert(subject, entry);
        }
        self.write_settings();
    }

    /// When this process has last merged with another group, in Unix milliseconds.
    pub fn merged_at(self) -> Option<u64> {
        self.state().settings().merged.lock().map(|it| it.at)
    }

    /// Reads the settings, claims and expected nodes from before this start, except for the
    /// policies. Returns whether damage has destroyed claims or expected nodes, which the other
    /// nodes then send on their streams.
    ///
    /// `addresses` are those by which operators know this node, its HTTP address first. A node that
    /// starts on an empty disk replaces the one that had them.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub fn load_settings(self, addresses: Vec<String>) -> io::Result<bool> {
        let are_nodes_lost = self.load_nodes(addresses)?;
        let are_homes_lost = self.load_homes()?;
        let since = self.host().small_files().read(SmallFile::MemberSince)?;
        let since = since.and_then(|bytes| String::from_utf8(bytes).ok()?.parse().ok());
        *self.state().settings().member_since.lock() = since;
        self.load_table()?;
        let dropped = match self.host().small_files().read_shared(SmallFile::DroppedRecords)? {
            SharedText::Intact(text) => DroppedRecords::parse(&text),
            SharedText::Lost => DroppedRecords::lost(),
        };
        *self.state().settings().dropped.lock() = dropped;
        Ok(are_nodes_lost || are_homes_lost)
    }

    /// Takes an entry from this node's own files, which it has applied before this start.
    pub fn restore_setting(self, subject: &Subject, entry: &Entry) {
        let now = self.host().now().mono;
        self.host().replicator().merge_setting(now, subject, entry);
    }

    /// Reads which nodes are expected. Returns whether damage has destroyed that.
    fn load_nodes(self, addresses: Vec<String>) -> io::Result<bool> {
        let saved = self.host().small_files().read_shared(SmallFile::ExpectedNodes)?;
        let text = match &saved {
            SharedText::Intact(text) => text.as_str(),
            SharedText::Lost => "",
        };
        self.host().replicator().restore_nodes(text, addresses);
        // If these are lost, absent nodes are only remembered for longer.
        if let SharedText::Intact(text) =
            self.host().small_files().read_shared(SmallFile::Absences)?
        {
            self.host().replicator().restore_absences(&text);
        }
        Ok(saved == SharedText::Lost)
    }
}
