//! A seek in compacted chapters, whose messages are not sorted by time.
//!
//! At the writer, all their unfinished messages are pending, and a seek looks at each of these. At
//! a later primary, channels read such a chapter like any other.

use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{Disk, LogId, Ranges, Record, ReplayMark};

use super::{STEP_BYTES_MAX, Search, Seek, Target};
use crate::ClockSteps;
use crate::chapter::Role;
use crate::clock::{Now, Stamp};
use crate::in_flight::PendingMessage;
use crate::topic::Topic;
use crate::topic_log::TopicLog;

impl Seek {
    /// Runs one step of the search in a compacted chapter of another node.
    pub(super) fn search_compacted<D: Disk>(
        &mut self,
        id: LogId,
        log: &mut TopicLog<D>,
        clock_steps: &ClockSteps,
        now: Now,
    ) -> io::Result<()> {
        let end = log.high_watermark;
        // A replay gets the originals of these messages, so only a drop must tell them apart.
        if !self.drops || self.target == Target::Newest {
            self.set_found(id, end);
            return Ok(());
        }

        let search = self.searches.entry(id).or_insert(Search::new(log.replay_start()));
        let older = self.older.entry(id).or_default();
        let from = search.read_until.max(log.replay_start()).min(end);
        log.records.read(from, end.seq, &mut |record: Record<'_>| {
            let timestamp = clock_steps.published(Stamp::of(&record), now);
            if self.target.is_after(Stamp { id: record.id, timestamp }) {
                if search.from == record.position {
                    search.from = record.next;
                } else {
                    older.insert(record.position.seq, record.next.seq);
                }
            }
            search.read_until = record.next;
            if record.next.offset - from.offset < STEP_BYTES_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        search.is_over = search.read_until <= from;
        Ok(())
    }

    /// The records of a log that are dropped although they lie behind the position of the target.
    pub(super) fn older_in(&self, id: LogId) -> Ranges {
        self.older.get(&id).cloned().unwrap_or_default()
    }

    /// Whether a message is among those.
    pub(super) fn is_older(&self, pending: &PendingMessage) -> bool {
        self.older.get(&pending.log_id).is_some_and(|older| older.contains(pending.position.seq))
    }
}

impl<D: Disk> Topic<D> {
    /// Notes that this node's compacted chapters have had a seek. Their next primary would
    /// otherwise apply it again, and drop the dead letters that were returned since.
    pub(super) fn mark_own_compacted(&mut self, mark: ReplayMark) {
        for (_, log) in self.logs.iter_mut().filter(|(id, _)| id.is_compacted()) {
            if let Some(chapter) = log.chapter.as_mut().filter(|it| it.role == Role::Primary) {
                chapter.replays.skip(mark);
            }
        }
    }
}
