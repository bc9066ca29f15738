//! Finds the files of a log whose retention is over.
//!
//! The age of a file is that of its newest record. Records carry their time of publish, so every
//! process and every replica comes to the same result.

use std::ops::ControlFlow;
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_storage::{Disk, Log, Position};

use crate::clock::{ClockSteps, Now, Stamp};
use crate::limits::Head;
use crate::topic::gauge::first_at;

/// A file takes messages for this fraction of the retention. Its oldest one goes that much late.
const FILES_PER_RETENTION: u32 = 8;

/// Shortest time for which a file takes messages, because each new file costs a sync.
const FILE_TIME_MIN: Duration = Duration::from_millis(500);

/// Longest time after a start in which nothing expires.
const START_WAIT_MAX: Duration = Duration::from_secs(300);

/// Most bytes that one search reads. It holds the topic's lock meanwhile.
const SEARCH_BYTES_MAX: u64 = 4 << 20;

/// A retention, as it applies at one moment.
#[derive(Clone, Copy)]
pub(crate) struct AgeLimit<'a> {
    retention: Duration,
    now: Now,
    steps: &'a ClockSteps,
}

impl<'a> AgeLimit<'a> {
    pub(crate) const fn new(retention: Duration, now: Now, steps: &'a ClockSteps) -> Self {
        Self { retention, now, steps }
    }

    fn is_over(self, stamp: Stamp) -> bool {
        let age = self.now.wall.saturating_sub(self.steps.published_at_any_node(stamp, self.now));
        u64::try_from(age).is_ok_and(|age| Duration::from_nanos(age) >= self.retention)
    }

    /// A machine may boot with a wrong clock, so NTP gets some time to correct it.
    fn trusts_clock(self) -> bool {
        let wait = (file_time(self.retention) / 2).min(START_WAIT_MAX);
        self.now.mono.since(Moment::default()) >= wait
    }
}

fn file_time(retention: Duration) -> Duration {
    (retention / FILES_PER_RETENTION).max(FILE_TIME_MIN)
}

/// What is known about the ages of the records in one log.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// When this process has last begun a file because of the retention.
    file_began: Option<Moment>,
    /// The end of the log at the last search, and since when it has been there.
    end_since: Option<(Position, Moment)>,
    /// The records before this position have expired, because none is newer than this one.
    expired: Option<(Position, Stamp)>,
    /// The record at that position, and the first one of the next file. They save reads.
    oldest: Option<Head>,
    next_file: Option<Head>,
    /// Whether the last search has stopped at [`SEARCH_BYTES_MAX`].
    is_behind: bool,
}

impl Expiry {
    /// Makes the next append begin a file, if the present one has had its share of the retention.
    pub(crate) fn roll_if_due<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        retention: Duration,
        now: Moment,
    ) {
        mutant!(EndsFilesOnlyBySize, return);
        if self.file_began.is_some_and(|began| now.since(began) < file_time(retention)) {
            return;
        }
        self.file_began = Some(now);
        // With `-durability=memory`, a slow topic would have no file that could expire. After an
        // error the records stay in memory, and the next flush writes them.
        drop(log.flush());
        log.roll();
    }

    /// Whether another search would get further at once.
    pub(crate) const fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// The start of the first file that must be retained, or the end of the log if none must.
    pub(crate) fn first_retained<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        limit: AgeLimit<'_>,
    ) -> Position {
        self.is_behind = false;
        let end = log.end();
        match self.end_since {
            // This holds whatever the records say, whose writer's clock may have been far ahead.
            Some((known, since)) if known == end => {
                if limit.now.mono.since(since) >= limit.retention {
                    return end;
                }
            }
            Some(_) | None => self.end_since = Some((end, limit.now.mono)),
        }
        // The retention has become longer, or the clock was corrected.
        if self.expired.is_some_and(|(_, newest)| !limit.is_over(newest)) {
            self.expired = None;
        }

        let segments = log.segments();
        let mut first = segments.first().map_or_else(|| log.start(), |segment| segment.first);
        if !limit.trusts_clock() {
            return first;
        }
        // Records that are only in memory count as one more file.
        let written_end = segments.last().map(|segment| segment.end);
        let later_files = segments.iter().skip(1).map(|segment| segment.first);
        for file_end in later_files.chain(written_end).chain([end]) {
            if !self.has_expired(log, first, file_end, limit) {
                break;
            }
            first = file_end;
        }
        // A log keeps its last file until there is another one.
        if Some(first) == written_end && first < end {
            drop(log.flush());
        }
        first
    }

    /// Whether all records of the file from `first` up to `end` have expired.
    fn has_expired<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        first: Position,
        end: Position,
        limit: AgeLimit<'_>,
    ) -> bool {
        mutant!(CountsRetentionFromStart && end == log.end(), return false);
        let from = self.expired.map_or(first, |(position, _)| position.max(first));
        if from >= end {
            return true;
        }
        if let Some(oldest) = first_at(log, from, &mut self.oldest) {
            if !limit.is_over(oldest) {
                return false;
            }
            mutant!(ExpiresFileWithOldestMessage, return true);
            if let Some(next) = first_at(log, end, &mut self.next_file) {
                if limit.is_over(next) {
                    self.expired = Some((end, next));
                    return true;
                }
                // A busy topic waits for that record, so that its files need not be read again.
                let gap = Duration::from_nanos(next.timestamp.abs_diff(oldest.timestamp));
                if from == first && gap < file_time(limit.retention) {
                    return false;
                }
            }
        }
        self.read_expired(log, from, end, limit)
    }

    /// Reads on while the records have expired. Returns whether it has got to `end`.
    fn read_expired<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        from: Position,
        end: Position,
        limit: AgeLimit<'_>,
    ) -> bool {
        let mut has_retained = false;
        let reached = log.read_gapless(from, end.seq, &mut |record| {
            let stamp = Stamp::of(&record);
            if !limit.is_over(stamp) {
                has_retained = true;
                return ControlFlow::Break(());
            }
            self.expired = Some((record.next, stamp));
            self.is_behind = record.next.offset - from.offset >= SEARCH_BYTES_MAX;
            if self.is_behind { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        // Records that cannot be read now may be new ones.
        !has_retained && reached.is_ok_and(|position| position.seq >= end.seq)
    }
}
