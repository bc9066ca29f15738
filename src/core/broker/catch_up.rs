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
use crate::topic_log::DeferredPublish;

/// How far each channel had got in one chapter.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    positions: BTreeMap<ChannelName, Position>,
    /// The records that may become pending in any channel, in log order.
    unfinished: Vec<SavedMessage>,
    has_left_attempts_out: bool,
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
    /// How many more records without attempts may become pending, such as those behind busy keys.
    /// Later ones stay unread.
    room: usize,
    /// The search goes on up to here even without room. The journal keeps the attempts of pending
    /// messages only.
    attempts_end: u64,
    position: Option<Position>,
}

impl Search<'_> {
    fn has_attempted(&self, seq: u64) -> bool {
        self.prior_attempts.is_some_and(|prior_attempts| prior_attempts.contains_key(&seq))
    }

    fn has_left_attempts_out(&self) -> bool {
        self.room == 0 && self.prior_attempts.is_some_and(|it| it.range(self.until..).count() > 0)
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
        if is_unfinished && !self.has_attempted(seq) {
            self.room = self.room.saturating_sub(1);
        }
        if self.room == 0 {
            self.until = self.until.min(seq.max(self.attempts_end));
        }
        is_unfinished
    }
}

fn not_attempted(record: &Record<'_>) -> SavedMessage {
    let Record { position, id, timestamp, deliver_at, .. } = *record;
    SavedMessage { log_id: LogId::OWN, position, id, attempts: 0, timestamp, deliver_at }
}

/// The seq after the last attempted record that is none of the `deferred` publishes.
fn attempts_end(prior_attempts: &PriorAttempts, deferred: &[DeferredPublish]) -> u64 {
    let is_deferred =
        |seq| deferred.binary_search_by_key(seq, |it| it.pending.position.seq).is_ok();
    prior_attempts.keys().rfind(|seq| !is_deferred(seq)).map_or(0, |seq| seq + 1)
}

impl Progress {
    /// Reads the range of `log` in which channels have made progress. `start_of` returns where a
    /// channel would begin without that progress. `deferred` is `None` if nobody has searched the
    /// log for deferred publishes. Those that a channel passes must then become pending too.
    pub(crate) fn find<D: Disk>(
        log: &mut Log<D>,
        known: &KnownChapter,
        deferred: Option<&[DeferredPublish]>,
        moved_max: usize,
        start_of: impl Fn(&ChannelName, &Ranges) -> Position,
    ) -> io::Result<Self> {
        mutant!(FailoverForgetsAttempts, return Ok(Self::default()));
        let mut searches = Vec::new();
        let mut first = log.end();
        for (name, finished) in known.listed() {
            let prior_attempts = known.prior_attempts.get(name);
            let start = start_of(name, finished);
            let last_attempt = prior_attempts.map(|all| attempts_end(all, &[]));
            let last_finished = finished.iter().last().map(|(_, until)| until);
            let until = last_attempt.max(last_finished).unwrap_or(0).min(log.end().seq);
            let from = start.seq;
            let next_unfinished = finished.first_missing(start.seq);
            if from < until && next_unfinished < log.end().seq {
                first = first.min(start);
                searches.push(Search {
                    name,
                    finished,
                    prior_attempts,
                    from,
                    until,
                    next_unfinished,
                    room: moved_max,
                    attempts_end: prior_attempts
                        .zip(deferred)
                        .map_or(0, |(all, deferred)| attempts_end(all, deferred)),
                    position: None,
                });
            }
        }
        Self::search(log, first, searches, deferred.is_none())
    }

    /// Whether an attempted message lies too far ahead of its channel to become pending.
    pub(crate) const fn has_left_attempts_out(&self) -> bool {
        self.has_left_attempts_out
    }

    fn search<D: Disk>(
        log: &mut Log<D>,
        first: Position,
        mut searches: Vec<Search<'_>>,
        is_unread: bool,
    ) -> io::Result<Self> {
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
        let has_left_attempts_out = searches.iter().any(Search::has_left_attempts_out);
        Ok(Self { positions: positions.collect(), unfinished, has_left_attempts_out })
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
