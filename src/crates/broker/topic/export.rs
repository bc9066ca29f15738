//! The steps of an [`Export`], which moves unreplicated messages into a chapter.
//!
//! The owner suspends the topic's deliveries, plans an export, and reads its messages in batches.
//! Once the new chapter is durable, it ends the export and adds the chapter as after a failover.
//!
//! The chapter and the journal are two files, so a crash can leave a message in both. The journal
//! decides which one counts: it first names the chapter as a copy, and one later checkpoint drops
//! both that mark and the originals. A start discards a chapter that is still marked.

use std::io;

use grapevine_storage::{Batch, ChapterName, Disk, LogId, Position, SavedChapter};

use crate::chapters::Purpose;
use crate::export::{Export, Messages, PendingCopy, RangeCopy, Share};
use crate::{Channel, KnownChapter, Now, Topic, Wakes};

impl<D: Disk> Topic<D> {
    pub(super) fn durable_channels(&self) -> impl Iterator<Item = &Channel> {
        self.channels.iter().filter(|(name, _)| !name.is_ephemeral()).map(|(_, channel)| channel)
    }

    /// The number of unfinished messages that an export would move, summed over the backlog and the
    /// durable channels.
    pub fn unexported(&self) -> u64 {
        if self.name.is_ephemeral() {
            return 0;
        }
        self.logs.own.backlog() + self.durable_channels().map(Channel::unreplicated).sum::<u64>()
    }

    /// The same for the channel that has the most, so that each message counts about once.
    pub fn unreplicated(&self) -> u64 {
        if self.name.is_ephemeral() {
            return 0;
        }
        self.logs.own.backlog()
            + self.durable_channels().map(Channel::unreplicated).max().unwrap_or(0)
    }

    /// Whether the deliveries are suspended for an export.
    pub const fn is_exporting(&self) -> bool {
        self.suspended_at.is_some()
    }

    /// Suspends the deliveries to durable channels, or resumes them. While they are suspended, no
    /// message passes an older one that is being exported.
    ///
    /// Channels without `in_order` go on while the export waits for the consumers of those with it.
    /// So call this again before each [plan](Self::plan_export).
    pub fn set_exporting(&mut self, is_exporting: bool, now: Now, wakes: &mut Wakes) {
        self.suspended_at = is_exporting.then(|| self.suspended_at.unwrap_or(now.mono));
        let waits = is_exporting && self.export_waits_for_answers();
        for (_, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            channel.set_suspended(is_exporting && (channel.is_ordered() || !waits), wakes);
        }
    }

    /// Whether a consumer of a channel with `in_order` holds an unreplicated message. If that comes
    /// back, it is older than all others of its key.
    fn export_waits_for_answers(&self) -> bool {
        mutant!(ExportPassesInFlight, return false);
        let mut ordered = self.durable_channels().filter(|channel| channel.is_ordered());
        ordered.any(|it| it.has_in_flight(LogId::OWN) || it.has_in_flight(LogId::COMPACTED))
    }

    /// Plans the next chapter. One with unread messages ends after `bytes_max`. Returns `None` if
    /// the deliveries are not suspended, if nothing is left, or if consumers must answer first.
    pub fn plan_export(&self, bytes_max: u64) -> Option<Export> {
        let suspended_at = self.suspended_at.filter(|_| !self.is_exiting)?;
        if self.export_waits_for_answers() {
            return None;
        }
        let own = &self.logs.own;
        let messages =
            if let Some(copy) = PendingCopy::of(self.durable_channels(), self.is_ordered()) {
                Messages::Pending(copy)
            } else if let Some(copy) = RangeCopy::of_unread(self.durable_channels(), bytes_max) {
                Messages::Unread(copy)
            } else if own.backlog() > 0 {
                let backlog = own.high_watermark..own.records.end();
                Messages::Backlog(RangeCopy::new(backlog, bytes_max, u64::MAX))
            } else {
                return None;
            };
        Some(Export::new(suspended_at, messages))
    }

    /// Reads the next messages of an export into `batch`. Returns whether there are more.
    ///
    /// # Errors
    ///
    /// A log cannot be read.
    pub fn read_export(&mut self, export: &mut Export, batch: &mut Batch) -> io::Result<bool> {
        export.read(&mut self.logs, batch)
    }

    /// Marks the chapter of an export as a copy. Save the topic before the chapter gets its state.
    pub fn mark_copy(&mut self, name: ChapterName) {
        let id = self.next_log_id(Purpose::Publishes);
        let originals_end = Some(self.logs.own.records.end().seq);
        self.chapters.set_exporting(id, SavedChapter { name, originals_end, ..Default::default() });
        self.unsaved.chapters_changed();
    }

    /// Removes that mark, and returns the chapter that had it. After a start, the topic has all the
    /// originals of that chapter.
    pub fn take_copy(&mut self) -> Option<ChapterName> {
        let name = self.chapters.take_exporting()?;
        self.unsaved.chapters_changed();
        Some(name)
    }

    /// What the channels need of an export's chapter now. Returns `None` if the topic has changed
    /// so that the export is void. Keep the lock until [`end_export`](Self::end_export).
    pub fn exported_chapter(&self, export: &Export) -> Option<KnownChapter> {
        let is_valid = match export.messages() {
            // A list without channels would mean that any channel may get the chapter.
            Messages::Pending(_) | Messages::Unread(_) => self.durable_channels().next().is_some(),
            Messages::Backlog(copy) => self.logs.own.high_watermark == copy.range().start,
        };
        if !is_valid || self.is_exiting || self.suspended_at != Some(export.suspended_at()) {
            return None;
        }
        let began_as_backlog = matches!(export.messages(), Messages::Backlog(_));
        let mut known = KnownChapter { began_as_backlog, ..KnownChapter::default() };
        for (name, channel) in self.channels.iter().filter(|(name, _)| !name.is_ephemeral()) {
            let Share { finished, prior_attempts } = match export.messages() {
                Messages::Pending(copy) => copy.share_of(channel),
                Messages::Unread(copy) => copy.share_of(channel),
                Messages::Backlog(_) => Share::default(),
            };
            known.channels.insert(name.clone(), finished);
            if !prior_attempts.is_empty() {
                known.prior_attempts.insert(name.clone(), prior_attempts);
            }
        }
        Some(known)
    }

    /// Drops the originals of an export. `chapter` has the copies, unless the export is empty. It
    /// is inactive until it is added, so that it notices a channel that is emptied or deleted.
    pub fn end_export(&mut self, export: &Export, chapter: Option<ChapterName>) {
        self.take_copy();
        let mut backlog_from = None;
        if let Messages::Backlog(copy) = export.messages() {
            self.drop_backlog(LogId::OWN, copy.range().end);
            backlog_from = Some(Position::default());
        }
        for (_, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            match export.messages() {
                Messages::Pending(copy) => copy.drop_from(channel),
                Messages::Unread(copy) => copy.drop_from(channel),
                Messages::Backlog(_) => {}
            }
        }
        if let Some(name) = chapter {
            let id = self.next_log_id(Purpose::Publishes);
            self.chapters
                .add_inactive(id, SavedChapter { name, backlog_from, ..Default::default() });
            self.await_chapter(name);
        }
    }
}
