//! Tracks which attempts of a replica are not in its file `progress` yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{ChannelAttempts, ChapterName, ProgressWrite};

/// The file is written anew when it has this many bytes more than twice its content.
const SLACK_BYTES: u64 = 256 * 1024;

/// The file `progress` of one replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressFile {
    /// `None`: the next write replaces the file, because this process has not written it so far, or
    /// because the last write has failed or is under way.
    length: Option<u64>,
    /// The records whose attempts have changed or gone since the last write began.
    changed: BTreeMap<ChannelName, BTreeSet<u64>>,
    /// Whether the file differs from the table in more than `changed`.
    is_behind: bool,
    is_unsynced: bool,
    /// Whether the caller has been asked for a write that it has not begun.
    is_requested: bool,
    requested_at: Moment,
}

impl ProgressFile {
    /// Notes that the file of the last process has attempts that no longer hold.
    pub(super) const fn note_outdated(&mut self) {
        self.is_behind = true;
    }

    pub(super) fn note_changes(&mut self, channel: &ChannelName, seqs: impl Iterator<Item = u64>) {
        let mut seqs = seqs.peekable();
        if seqs.peek().is_some() {
            self.changed.entry(channel.clone()).or_default().extend(seqs);
        }
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.is_behind || !self.changed.is_empty()
    }

    /// Whether a power failure could take any attempts.
    pub(crate) fn needs_sync(&self) -> bool {
        self.has_changes() || self.is_unsynced
    }

    /// Whether a crash could take the whole table, and not only its last changes.
    pub(crate) fn may_be_missing(&self) -> bool {
        self.length.is_none() && self.needs_sync()
    }

    /// Returns whether to ask the caller for a write now. A slow disk gets no queue of them.
    pub(crate) fn request_write(&mut self, now: Moment, period: Duration) -> bool {
        let is_due =
            self.has_changes() && !self.is_requested && now.since(self.requested_at) >= period;
        if is_due {
            self.is_requested = true;
            self.requested_at = now;
        }
        is_due
    }

    /// Notes that a request is over, whether or not it leads to a write.
    pub(super) const fn end_request(&mut self) {
        self.is_requested = false;
    }

    /// The write that brings the file up to `all`.
    pub(super) fn begin_write(
        &mut self,
        chapter: ChapterName,
        all: &ChannelAttempts,
    ) -> ProgressWrite {
        let changed = std::mem::take(&mut self.changed);
        self.is_behind = false;
        self.is_unsynced = true;
        let content = ProgressWrite::bytes_for(all.values().map(BTreeMap::len).sum());
        let length = self.length.take().filter(|length| *length <= 2 * content + SLACK_BYTES);
        let Some(length) = length else { return ProgressWrite::whole(chapter, all) };

        // A finished record needs a change too. Otherwise a start would give its old attempts to a
        // replay of it.
        let mut write = ProgressWrite::after(chapter, length);
        for (channel, seqs) in changed {
            let known = all.get(&channel);
            let attempt_of = |seq: u64| known.and_then(|it| it.get(&seq)).copied();
            write.add(&channel, seqs.into_iter().map(|seq| (seq, attempt_of(seq))));
        }
        write
    }

    /// Notes the end of a write. `length` is that of the file, or `None` after an error.
    pub(crate) const fn end_write(&mut self, length: Option<u64>, is_synced: bool) {
        self.length = length;
        self.is_behind |= length.is_none();
        self.is_unsynced = !is_synced;
    }
}

#[cfg(test)]
mod tests {
    use grapevine_storage::{Attempt, FoundProgress, MemoryDisk};

    use super::*;

    #[test]
    fn the_file_follows_the_table_through_a_failed_write_and_stays_small() {
        let chapter = ChapterName::default();
        let channel = ChannelName::new("c").unwrap();
        let disk = MemoryDisk::default();
        let mut file = ProgressFile::default();
        for round in 0..100 {
            // The jobs of the last round are finished, and others have failed.
            let seqs = round * 500..(round + 1) * 500;
            let failed = seqs.clone().map(|seq| (seq, Attempt::new(1, 7)));
            let all = ChannelAttempts::from([(channel.clone(), failed.collect())]);
            file.note_changes(&channel, seqs.start.saturating_sub(500)..seqs.end);
            let write = file.begin_write(chapter, &all);
            if round == 50 {
                file.end_write(None, false);
                assert!(file.has_changes());
                continue;
            }
            write.write_to(&disk, false).unwrap();
            file.end_write(Some(write.end()), false);

            assert!(write.end() < 2 * SLACK_BYTES);
            assert_eq!(FoundProgress::read(&disk, chapter).unwrap().into_attempts(), all);
            assert!(!file.has_changes() && file.needs_sync());
        }
    }
}
