//! Advances a channel to where a chapter's last primary had got, so that a failover has the same
//! effect as a restart.
//!
//! A journal stores a channel's position and the unfinished messages before it. Other nodes know
//! only which messages are finished or have been attempted. So the position is set after the last
//! of these, and all unfinished messages before it become pending. Depth, delays and policies then
//! treat them as they do after a restart.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use grapevine_protocol::ChannelName;
use grapevine_storage::PriorAttempts;
use grapevine_storage::{Disk, Log, LogId, Position, Ranges, Record, SavedCursor, SavedMessage};

use crate::KnownChapter;
use crate::topic::failover::InactiveCursor;

/// The most messages without attempts that become pending this way, such as those behind busy keys.
/// Later ones stay unread, and get their attempts when they are read.
const PENDING_MAX: usize = 200_000;

/// How far each channel had got in one chapter.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    positions: BTreeMap<ChannelName, Position>,
    /// The records that may become pending in any channel, in log order.
    unfinished: Vec<SavedMessage>,
}

/// The search for the position of one channel.
struct Search<'a> {
    name: &'a ChannelName,
    finished: &'a Ranges,
    prior_attempts: Option<&'a PriorAttempts>,
    /// The records from `from` up to `until` may move the position.
    from: u64,
    until: u64,
    /// The first unfinished record that the search has not passed.
    next_unfinished: u64,
    /// The number of unfinished records without attempts that it has passed.
    unfinished: usize,
    position: Option<Position>,
}

impl Search<'_> {
    fn has_attempted(&self, seq: u64) -> bool {
        self.prior_attempts.is_some_and(|prior_attempts| prior_attempts.contains_key(&seq))
    }

    /// Returns whether the channel has not finished the record.
    fn visit(&mut self, record: &Record<'_>) -> bool {
        let seq = record.position.seq;
        if seq < self.from || seq >= self.until {
            return false;
        }
        if seq > self.next_unfinished {
            self.next_unfinished = self.finished.first_missing(seq);
        }
        let is_unfinished = seq == self.next_unfinished;
        if !is_unfinished || self.has_attempted(seq) {
            self.position = Some(record.next);
        }
        self.unfinished += usize::from(is_unfinished && !self.has_attempted(seq));
        if self.unfinished >= PENDING_MAX {
            self.until = seq;
        }
        is_unfinished
    }
}

fn not_attempted(record: &Record<'_>) -> SavedMessage {
    let Record { position, id, timestamp, deliver_at, .. } = *record;
    SavedMessage { log_id: LogId::OWN, position, id, attempts: 0, timestamp, deliver_at }
}

impl Progress {
    /// Reads the range of `log` in which channels have made progress. `start_of` returns where a
    /// channel would begin without that progress. `is_unread`: nobody has searched the log for
    /// deferred publishes, so those that a channel passes must become pending too.
    pub(crate) fn find<D: Disk>(
        log: &mut Log<D>,
        known: &KnownChapter,
        is_unread: bool,
        start_of: impl Fn(&ChannelName, &Ranges) -> Position,
    ) -> io::Result<Self> {
        mutant!(FailoverForgetsAttempts, return Ok(Self::default()));
        let mut searches = Vec::new();
        let mut first = log.end();
        for (name, finished) in known.listed() {
            let prior_attempts = known.prior_attempts.get(name);
            let start = start_of(name, finished);
            let last_attempt = prior_attempts
                .and_then(|prior_attempts| prior_attempts.keys().next_back())
                .map(|seq| seq + 1);
            let last_finished = finished.iter().last().map(|(_, until)| until);
            let until = last_attempt.max(last_finished).unwrap_or(0).min(log.end().seq);
            let from = start.seq;
            let next_unfinished = finished.first_missing(start.seq);
            if from < until && next_unfinished < log.end().seq {
                first = first.min(start);
                let unfinished = 0;
                let position = None;
                searches.push(Search {
                    name,
                    finished,
                    prior_attempts,
                    from,
                    until,
                    next_unfinished,
                    unfinished,
                    position,
                });
            }
        }
        let mut unfinished = Vec::new();
        let end = searches.iter().map(|search| search.until).max().unwrap_or(0);
        // A position must not pass a damaged message, even if readers skip that for now.
        let end = log.skipped().iter().map(|(from, _)| from).fold(end, u64::min);
        log.read_gapless(first, end, &mut |record| {
            // A deferred publish is delivered at its time, wherever the position is. In an unread
            // log, it keeps its attempts and its delay by becoming pending.
            let seq = record.position.seq;
            let is_in_line =
                |it: &&mut Search<'_>| record.deliver_at == 0 || is_unread && it.has_attempted(seq);
            let in_line = searches.iter_mut().filter(is_in_line);
            let is_unfinished = in_line.fold(false, |is, it| it.visit(&record) | is);
            let is_deferred = is_unread && record.deliver_at != 0;
            if is_unfinished || is_deferred && searches.iter().any(|it| !it.finished.contains(seq))
            {
                unfinished.push(not_attempted(&record));
            }
            if searches.iter().any(|search| record.next.seq < search.until) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        let positions = searches.iter().filter_map(|it| Some((it.name.clone(), it.position?)));
        Ok(Self { positions: positions.collect(), unfinished })
    }

    /// Advances the saved state of a channel in the log `id`, but not beyond `end`. Without one,
    /// the channel begins at `first`. The messages that become pending may include some that this
    /// channel has finished.
    pub(crate) fn advance(
        &self,
        channel: &ChannelName,
        id: LogId,
        saved: Option<&InactiveCursor>,
        first: Position,
        end: Position,
    ) -> InactiveCursor {
        let cursor = SavedCursor { next: first, known_end: first, ..Default::default() };
        let mut saved = saved.cloned().unwrap_or(InactiveCursor { cursor, pending: Vec::new() });
        let from = saved.cursor.next;
        let position = self.positions.get(channel).filter(|to| from < **to && **to <= end);
        // Jumps come from a replay or from an operator's request, and the journal knows more about
        // those than other nodes do.
        let Some(&to) = position.filter(|_| saved.cursor.jumps.is_empty()) else { return saved };
        let first = self.unfinished.partition_point(|it| it.position < from);
        let passed = self.unfinished[first..].iter().take_while(|it| it.position < to);
        saved.pending.extend(passed.map(|message| SavedMessage { log_id: id, ..*message }));
        saved.cursor.next = to;
        let ahead = saved.pending.iter().filter(|it| it.position >= to);
        saved.cursor.deferred_ahead = ahead.count() as u64;
        saved
    }
}
