//! The steps of an [`Export`], which moves unreplicated messages into a chapter.
//!
//! The owner suspends the topic's deliveries, plans an export, and reads its messages in batches.
//! Once the new chapter is durable, it ends the export and adds the chapter as after a failover.
//!
//! The chapter and the journal are two files, so a crash can leave a message in both. The journal
//! decides which one counts: it first names the chapter as a copy, and one later checkpoint drops
//! both that mark and the originals. A start discards a chapter that is still marked.

use std::io;
use std::ops::Range;
use std::time::Duration;

use grapevine_storage::{Batch, ChapterName, Disk, LogId, Position, Ranges, Reader, SavedChapter};

use crate::chapters::Purpose;
use crate::export::{Export, ExportSize, LargeFile, Messages, PendingCopy, RangeCopy, Share};
use crate::in_flight::PendingMessage;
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

    /// The number of unfinished messages that an export would move, in the backlog and in the
    /// channel that has the most. So each message counts about once.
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

    /// Makes the export void that is under way, so that the next one is planned anew.
    pub(super) fn restart_export(&mut self, now: Now) {
        if let Some(at) = &mut self.suspended_at {
            *at = now.mono.max(*at + Duration::from_nanos(1));
        }
    }

    /// Whether a consumer of a channel with `in_order` holds an unreplicated message. If that comes
    /// back, it is older than all others of its key.
    fn export_waits_for_answers(&self) -> bool {
        mutant!(ExportPassesInFlight, return false);
        let mut ordered = self.durable_channels().filter(|channel| channel.is_ordered());
        ordered.any(|it| it.has_in_flight(LogId::OWN) || it.has_in_flight(LogId::COMPACTED))
    }

    /// Plans the next chapter. Unless deliveries are suspended, it has only finished messages.
    /// Returns `None` if nothing is left, or if consumers must answer first.
    pub fn plan_export(&mut self, size: ExportSize, now: Now) -> Option<Export> {
        let ExportSize { bytes_max, file_bytes_max, large_file } = size;
        let whole = self.next_retained_file(file_bytes_max, now);
        let divides = large_file == LargeFile::Divide
            && whole.is_none()
            && !(self.is_exporting() && self.is_ordered());
        let file = if divides { self.next_retained_file(u64::MAX, now) } else { whole };
        let part_bytes_max = if divides { bytes_max } else { u64::MAX };
        let gives_up_originals =
            large_file == LargeFile::GiveUp && file.is_none() && self.retained_range(now).is_some();
        let messages = if self.is_exiting {
            return None;
        } else if !self.is_exporting() {
            retained(file.filter(|file| file.end <= self.durable_floor())?, part_bytes_max)
        } else if self.export_waits_for_answers() {
            return None;
        } else if let Some(file) = file {
            self.plan_retained(file, part_bytes_max)
        } else {
            self.plan_unfinished(bytes_max)?
        };
        Some(Export::new(self.suspended_at, messages, gives_up_originals))
    }

    fn waiting_unreplicated(&self) -> impl Iterator<Item = &PendingMessage> {
        self.durable_channels().flat_map(Channel::waiting_unreplicated)
    }

    fn plan_unfinished(&self, bytes_max: u64) -> Option<Messages> {
        let own = &self.logs.own;
        if let Some(copy) = PendingCopy::of(
            self.waiting_unreplicated(),
            self.is_ordered(),
            self.settings.order.moved_max,
        ) {
            Some(Messages::Pending(copy))
        } else if let Some(copy) = RangeCopy::of_unread(self.durable_channels(), bytes_max) {
            Some(Messages::Unread(copy))
        } else if own.backlog() > 0 {
            let backlog = own.high_watermark..own.records.end();
            Some(Messages::Backlog(RangeCopy::new(backlog, bytes_max, u64::MAX)))
        } else {
            None
        }
    }

    /// Plans the copy of a file of the own log, or of its first `bytes_max`, unless older messages
    /// must go first.
    fn plan_retained(&self, file: Range<Position>, bytes_max: u64) -> Messages {
        let is_ordered = self.is_ordered();
        let is_older = |it: &PendingMessage| it.log_id != LogId::OWN || it.position < file.start;
        if self.waiting_unreplicated().any(is_older) {
            let waiting = self.waiting_unreplicated().filter(|it| is_ordered || is_older(it));
            if let Some(copy) = PendingCopy::of(waiting, is_ordered, self.settings.order.moved_max)
            {
                return Messages::Pending(copy);
            }
        }
        // With `in_order` all that wait go together, or the rest could pass them.
        let has_any = self.durable_floor() < file.end;
        let last = self.waiting_unreplicated().map(|it| it.position).max();
        let end = last.filter(|_| is_ordered && has_any).map(|last| self.end_of_own_file(last));
        retained(file.start..end.unwrap_or_default().max(file.end), bytes_max)
    }

    /// The released records of the own log that a retention keeps, and that no chapter has yet.
    fn retained_range(&mut self, now: Now) -> Option<Range<Position>> {
        if !self.retains_in_chapters() {
            return None;
        }
        let first = self.retained_from(LogId::OWN, self.durable_floor(), now);
        let own = &self.logs.own;
        let range = first.max(own.replay_start())..own.high_watermark;
        (own.retention.from.is_some() && !range.is_empty()).then_some(range)
    }

    /// Whether the topic has a retention, and any of its messages have yet to be exported.
    pub fn has_unexported_retained(&mut self, now: Now) -> bool {
        self.retains_in_chapters() && self.unexported() > 0 || self.retained_range(now).is_some()
    }

    /// The retained records in the oldest file, unless they have more than `bytes_max`.
    fn next_retained_file(&mut self, bytes_max: u64, now: Now) -> Option<Range<Position>> {
        let first = self.retained_range(now)?.start;
        let end = self.end_of_own_file(first);
        (end.offset - first.offset <= bytes_max).then_some(first..end)
    }

    /// The size of the retained messages that the next export would copy.
    pub fn retained_file_bytes(&mut self, now: Now) -> u64 {
        self.next_retained_file(u64::MAX, now).map_or(0, |file| file.end.offset - file.start.offset)
    }

    /// The position in the own log below which the durable channels have finished every message.
    fn durable_floor(&self) -> Position {
        self.durable_channels().fold(self.logs.own.high_watermark, |floor, channel| {
            let next = channel.cursors().get(LogId::OWN).map_or(floor, |it| it.next.min(floor));
            channel.floor(LogId::OWN, next)
        })
    }

    /// Where the released records end in the file of the own log that has `position`.
    fn end_of_own_file(&self, position: Position) -> Position {
        let own = &self.logs.own;
        let end = own.records.segments().into_iter().map(|file| file.end).find(|it| *it > position);
        end.unwrap_or(own.high_watermark).min(own.high_watermark)
    }

    /// The number of finished messages that an export would move, because the topic retains them.
    pub fn retained_to_export(&mut self, file_bytes_max: u64, now: Now) -> u64 {
        let Some(file) = self.next_retained_file(file_bytes_max, now) else { return 0 };
        self.durable_floor().seq.saturating_sub(file.start.seq)
    }

    /// Whether those fill the oldest file, so that deliveries may go on during its export.
    pub fn has_finished_file(&mut self, file_bytes_max: u64, now: Now) -> bool {
        let file = self.next_retained_file(file_bytes_max, now);
        file.is_some_and(|file| file.end <= self.durable_floor())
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
        // A list without channels would mean that any channel may get the chapter.
        let has_channels = self.durable_channels().next().is_some();
        let is_suspended = self.is_exporting() && self.suspended_at == export.suspended_at();
        let is_valid = match export.messages() {
            Messages::Pending(_) | Messages::Unread(_) => is_suspended && has_channels,
            Messages::Backlog(copy) => {
                is_suspended && self.logs.own.high_watermark == copy.range().start
            }
            Messages::Retained(copy) => {
                let Range { start, end } = *copy.range();
                let floor = self.durable_floor();
                let is_kept = self.logs.own.retention.from.is_some_and(|it| it.min(floor) <= start);
                let is_behind = |channel: &Channel| {
                    let cursor = channel.cursors().get(LogId::OWN);
                    cursor.is_some_and(|it| it.has_unread() && it.next < start)
                };
                (is_suspended || end <= floor)
                    && (has_channels || self.retains_in_chapters())
                    && is_kept
                    && !self.durable_channels().any(is_behind)
            }
        };
        if !is_valid || self.is_exiting {
            return None;
        }
        let began_as_backlog = matches!(export.messages(), Messages::Backlog(_));
        let mut known = KnownChapter { began_as_backlog, ..KnownChapter::default() };
        for (name, channel) in self.channels.iter().filter(|(name, _)| !name.is_ephemeral()) {
            let Share { finished, prior_attempts } = match export.messages() {
                Messages::Pending(copy) => copy.share_of(channel),
                Messages::Unread(copy) => copy.share_of(channel),
                Messages::Backlog(_) => Share::default(),
                Messages::Retained(copy) => copy.whole_share_of(channel),
            };
            known.channels.insert(Reader::of(name), finished);
            if !prior_attempts.is_empty() {
                known.prior_attempts.insert(name.clone(), prior_attempts);
            }
        }
        let is_retained = match export.messages() {
            Messages::Pending(_) | Messages::Unread(_) => false,
            Messages::Backlog(_) => has_channels,
            Messages::Retained(_) => true,
        };
        if is_retained && self.retains_in_chapters() {
            known.channels.insert(Reader::Retention, Ranges::new());
        }
        if matches!(export.messages(), Messages::Pending(copy) if copy.is_compacted()) {
            known.channels.insert(Reader::Compacted, Ranges::all());
        }
        // A list without readers must stay empty.
        if self.retains_in_chapters() && !known.channels.is_empty() {
            let has_finished = matches!(export.messages(), Messages::Retained(_));
            known.channels.extend(self.replays.earlier(has_finished));
        }
        Some(known)
    }

    /// Drops the originals of an export. `chapter` has the copies, unless the export is empty. It
    /// is inactive until it is added, so that it notices a channel that is emptied or deleted.
    pub fn end_export(&mut self, export: &Export, chapter: Option<ChapterName>) {
        if let Some(chapter) = chapter {
            topic_decision!(self.name, "exports chapter {chapter}, so that messages can move");
        }
        self.take_copy();
        let mut backlog_from = None;
        match export.messages() {
            Messages::Backlog(copy) => {
                // A late channel gets the copies, so it must not get the originals as well.
                self.empty_backlog_until(LogId::OWN, copy.range().end);
                backlog_from = Some(Position::default());
                let own = &mut self.logs.own;
                if own.retention.from.is_some_and(|from| from >= copy.range().start) {
                    own.end_retention_of_exported(copy.range().end);
                }
            }
            Messages::Retained(copy) => self.logs.own.end_retention_of_exported(copy.range().end),
            Messages::Pending(_) | Messages::Unread(_) => {}
        }
        for (_, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            match export.messages() {
                Messages::Pending(copy) => copy.drop_from(channel),
                Messages::Unread(copy) => copy.drop_from(channel),
                Messages::Backlog(_) => {}
                Messages::Retained(copy) => {
                    copy.drop_from(channel);
                    channel.drop_waiting(|pending| copy.covers(pending));
                }
            }
        }
        if !self.retains_in_chapters() || self.is_disk_full || export.gives_up_originals() {
            // A retention that applies later must not keep the originals besides their copies.
            let waiting = self.waiting_unreplicated().filter(|it| it.log_id == LogId::OWN);
            let cursors = self.durable_channels().filter_map(|it| it.cursors().get(LogId::OWN));
            let left = waiting.map(|it| it.position).chain(cursors.map(|it| it.next));
            let end = left.fold(self.logs.own.high_watermark, Position::min);
            self.logs.own.end_retention_of_exported(end);
        }
        self.unsaved.chapters_changed();
        if let Some(name) = chapter {
            let id = self.next_log_id(Purpose::Publishes);
            self.chapters
                .add_inactive(id, SavedChapter { name, backlog_from, ..Default::default() });
            self.await_chapter(name);
        }
    }
}

fn retained(range: Range<Position>, bytes_max: u64) -> Messages {
    Messages::Retained(RangeCopy::new(range, bytes_max, u64::MAX))
}
