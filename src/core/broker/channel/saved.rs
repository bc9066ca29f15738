//! A channel in the journal: what is written, and how the channel comes back from it.

use std::collections::BTreeSet;

use grapevine_storage::{
    ChannelEntry, Disk, LogId, Position, PriorAttempts, SavedChannel, SavedCursor, SavedMessage,
};

use super::{Channel, RestoredLog};
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::in_flight::{PendingMessage, Turn};
use crate::job::Job;
use crate::pending_messages::Slot;
use crate::progress::Progress;
use crate::topic::failover::InactiveCursor;
use crate::topic::recovery::is_in;
use crate::topic_log::{Age, DeferredPublish, TopicLogs};
use crate::{Settings, Wakes};

/// A debug build checks a channel at each checkpoint if it has at most this many pending messages.
pub(super) const CHECKED_MAX: usize = 1_000;

impl Channel {
    /// The entry for the next checkpoint, if the channel has changed.
    ///
    /// It leaves out the chapters in `with_skips`, in which readers skip damage, because a position
    /// beyond the damage would say that the damaged messages are finished. For these, a start
    /// relies on the chapter's replicated state.
    pub(crate) fn checkpoint(
        &mut self,
        now: Now,
        whole_bytes_max: u64,
        with_skips: &[LogId],
    ) -> Option<ChannelEntry> {
        if cfg!(debug_assertions) && self.is_dirty && self.pending.len() <= CHECKED_MAX {
            self.assert_one_place();
        }
        if !std::mem::take(&mut self.is_dirty) {
            return None;
        }
        let mut entry =
            self.save(now, if with_skips.is_empty() { whole_bytes_max } else { u64::MAX });
        let with_new_jumps = self.cursors.iter().filter(|(_, it)| it.jumps.has_unsaved());
        for log_id in Vec::from_iter(with_new_jumps.map(|(log_id, _)| log_id)) {
            self.cursors.change(log_id, |cursor| cursor.jumps.note_saved());
        }
        if !with_skips.is_empty() {
            entry.state.cursors.retain(|log_id, _| !with_skips.contains(log_id));
            entry.state.pending.retain(|pending| !with_skips.contains(&pending.log_id));
        }
        Some(entry)
    }

    /// Makes the next checkpoint write the channel, if it has received messages.
    pub(crate) const fn touch_grown(&mut self) {
        self.is_dirty |= self.has_grown;
    }

    /// For a planted bug.
    pub(crate) fn forget_attempts(&mut self) {
        for slot in Vec::from_iter(self.pending.iter().map(|(slot, _)| slot)) {
            if let Some(pending) = self.pending.get_mut(slot) {
                pending.job = None;
            }
        }
        self.write_whole();
    }

    /// Makes the next checkpoint of this channel a whole one.
    pub(crate) fn write_whole(&mut self) {
        self.pending.changes.write_all();
        self.is_dirty = true;
    }

    pub(crate) fn saved_bytes(&self) -> u64 {
        let cursors = self.cursors.iter().map(|(_, it)| ChannelEntry::bytes(1, it.jumps.len(), 0));
        let inactive = self.inactive.values().map(|it| ChannelEntry::bytes(1, 0, it.pending.len()));
        cursors.chain(inactive).sum::<u64>() + ChannelEntry::bytes(0, 0, self.pending.len())
    }

    /// Returns what to write: only the changes, if the channel is large and few have changed.
    fn save(&mut self, now: Now, whole_bytes_max: u64) -> ChannelEntry {
        self.has_grown = false;
        let jumps = self.cursors.iter().map(|(_, cursor)| cursor.jumps.len()).sum();
        self.pending.changes.set_jumps(jumps);
        if self.pending.changes.is_noting() {
            self.pending.sweep_changes();
        }
        let is_behind = self.cursors.iter().any(|(_, cursor)| cursor.is_behind_deferred());
        let is_large = self.saved_bytes() > whole_bytes_max && !is_behind;
        if is_large && self.pending.changes.is_noting() {
            return self.changes(now);
        }
        let state = self.saved(now);
        if is_large {
            self.pending.all_saved()
        } else {
            self.pending.changes.write_all()
        }
        ChannelEntry { state, left: None }
    }

    /// The channel's whole state, as the journal has it.
    pub(crate) fn saved(&self, now: Now) -> SavedChannel {
        // A start searches the log for deferred publishes from `known_end` on.
        let is_searched = |pending: &PendingMessage| {
            let cursor = self.cursors.get(pending.log_id);
            cursor.is_some_and(|it| {
                it.is_behind_deferred()
                    && pending.position >= it.known_end()
                    && !it.kept.contains(pending.position.seq)
            })
        };
        let pending = self.pending.iter().filter(|(_, pending)| !is_searched(pending));
        let pending = pending.map(|(slot, pending)| self.saved_message(slot, pending, now));
        let inactive = self.inactive.values().flat_map(|inactive| inactive.pending.iter().copied());
        // A list that grows step by step would need up to three times its size for a moment.
        let mut all = Vec::with_capacity(self.pending.len() + inactive.clone().count());
        all.extend(pending.chain(inactive));
        self.saved_with(all, true)
    }

    fn saved_with(&self, pending: Vec<SavedMessage>, is_whole: bool) -> SavedChannel {
        let cursors = self.cursors.iter().map(|(id, cursor)| (id, cursor.saved(is_whole)));
        let inactive = self.inactive.iter().map(|(&id, inactive)| (id, inactive.cursor.clone()));
        SavedChannel {
            is_paused: self.is_paused,
            began_at: self.began_at,
            cursors: cursors.chain(inactive).collect(),
            pending,
        }
    }

    fn changes(&mut self, now: Now) -> ChannelEntry {
        let mut changed = Vec::new();
        for slot in self.pending.changes.take_slots() {
            if let Some(pending) = self.pending.get_mut(slot)
                && !pending.is_saved
            {
                pending.is_saved = true;
                let pending = pending.clone();
                changed.push(self.saved_message(slot, &pending, now));
            }
        }
        ChannelEntry {
            state: self.saved_with(changed, false),
            left: Some(self.pending.changes.take_left()),
        }
    }

    /// Restores a channel from the journal. `is_inactive` says whether the topic still has a
    /// chapter as an inactive one.
    pub(crate) fn recover<D: Disk>(
        state: Option<SavedChannel>,
        logs: &TopicLogs<D>,
        is_inactive: impl Fn(&LogId) -> bool,
        deferred: &[DeferredPublish],
        settings: &Settings,
        now: Now,
    ) -> Self {
        let mut channel = Self::new(logs.own.high_watermark, settings, now);
        channel.is_dirty = state.is_none();
        let SavedChannel { is_paused, began_at, cursors, mut pending } = state.unwrap_or_default();
        channel.is_paused = is_paused;
        channel.began_at = began_at;
        let to_inactive = |(id, cursor)| (id, InactiveCursor { cursor, pending: Vec::new() });
        channel.inactive = cursors.into_iter().map(to_inactive).collect();
        let mut of_own = channel.inactive.remove(&LogId::OWN).unwrap_or_default();
        channel.inactive.retain(|id, _| is_inactive(id));
        for pending in pending.extract_if(.., |it| it.log_id != LogId::OWN) {
            match (pending.log_id, logs.get(LogId::COMPACTED)) {
                (LogId::COMPACTED, Some(compacted)) if is_in(&compacted.records, &pending) => {
                    channel.take_in_saved(pending, now)
                }
                (LogId::COMPACTED, _) => channel.is_dirty = true,
                (id, _) => {
                    if let Some(it) = channel.inactive.get_mut(&id) {
                        it.pending.push(pending);
                    }
                }
            }
        }
        of_own.pending = pending;
        channel.note_copies();

        let cursor = ChannelCursor::new(Age::default(), logs.own.high_watermark);
        let own = RestoredLog { id: LogId::OWN, records: &logs.own.records, deferred };
        channel.attach(own, cursor, of_own, Progress::default(), now);
        channel
    }

    /// The saved state in a chapter that the topic does not deliver yet.
    pub(crate) fn inactive(&self, log_id: LogId) -> Option<&InactiveCursor> {
        self.inactive.get(&log_id)
    }

    /// Replaces the saved state in an inactive chapter.
    pub(crate) fn set_inactive(&mut self, log_id: LogId, inactive: Option<InactiveCursor>) {
        let is_new = inactive.is_some();
        let before = self.inactive.remove(&log_id);
        self.inactive.extend(inactive.map(|inactive| (log_id, inactive)));
        if is_new || before.is_some() {
            self.write_whole();
        }
    }

    /// Forgets the saved state in all inactive chapters.
    pub(crate) fn forget_inactive(&mut self) {
        self.inactive.clear();
    }

    /// [Attaches](Self::attach) a chapter that the topic delivers from now on. Without a saved
    /// state, the channel begins at `first`. As after a restart, its messages do not count as new.
    pub(crate) fn add_chapter<D: Disk>(
        &mut self,
        log: RestoredLog<'_, D>,
        (first, cursor): (Position, ChannelCursor),
        progress: Progress,
        now: Now,
        wakes: &mut Wakes,
    ) -> PriorAttempts {
        let journal = self.inactive.remove(&log.id).unwrap_or_else(|| {
            let cursor = SavedCursor { next: first, known_end: first, ..SavedCursor::default() };
            InactiveCursor { cursor, pending: Vec::new() }
        });
        let late_jobs = self.attach(log, cursor, journal, progress, now);
        if self.cursors.has_replay() {
            self.note_copies();
        }
        self.write_whole();
        self.wake_for(self.waiting(), wakes);
        late_jobs
    }

    /// Makes the messages of the compacted log pending that the saved state does not have.
    pub(crate) fn take_in_compacted(&mut self, moved: &[SavedMessage], now: Now) {
        if moved.is_empty() {
            return;
        }
        let pending = BTreeSet::from_iter(self.pending.iter().map(|(_, pending)| pending.id));
        for it in moved.iter().filter(|it| !pending.contains(&it.id)) {
            self.take_in_saved(*it, now);
        }
        self.is_dirty = true;
    }

    /// A pending message as the journal has it.
    fn saved_message(&self, slot: Slot, pending: &PendingMessage, now: Now) -> SavedMessage {
        // A message that has its key's turn but no attempts is only waiting for its chapter. If it
        // were saved with a delay, it would come back as a deferred publish, which later messages
        // overtake.
        let due = self.pending.due_at(slot);
        let due = due.filter(|_| pending.turn != Turn::Has || pending.has_run());
        // Ahead of the cursor, a job without attempts would also be taken for a deferred publish.
        // The cursor would then read its record, and deliver it a second time.
        let is_kept = |cursor: &ChannelCursor| cursor.kept.contains(pending.position.seq);
        let has_no_attempts = pending.has_run() && pending.attempts() == 0;
        let is_ambiguous = has_no_attempts && self.cursors.get(pending.log_id).is_some_and(is_kept);
        let due = due.filter(|_| !is_ambiguous);
        let (timestamp, deliver_at) =
            due.map_or((pending.timestamp, 0), |due| due.stored(pending.timestamp, now));
        let PendingMessage { log_id, position, id, job, .. } = *pending;
        let attempts = self.pending.job_to_store(slot, job).map_or(0, Job::attempts);
        SavedMessage { log_id, position, id, attempts, timestamp, deliver_at }
    }
}
