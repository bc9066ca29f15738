//! Writes records into replicas. With `-durability=fsync` that has two steps, so that one write to
//! the shared log can serve the syncs of a whole batch.

use std::io;

use grapevine_gossip::NodeId;
use grapevine_replication::{Chapter, Input, Output};
use grapevine_storage::{Position, Span};

use crate::places::Place;
use crate::{Executor, Host};

/// Writes to one replica that are done, and have not been synced or answered yet.
#[derive(Debug)]
#[must_use = "the replicator waits for their answers"]
pub struct PendingWrites {
    chapter: Chapter,
    /// Where the replica ended before the first of them. `None`: they were refused.
    after: Option<Position>,
    /// The sender of each write, and the end of the replica after it.
    written: Vec<(NodeId, io::Result<Position>)>,
    must_sync: bool,
    is_queued: bool,
}

impl PendingWrites {
    /// Whether their end waits for a sync of its own, and not only for the shared log's next write.
    pub const fn needs_own_sync(&self) -> bool {
        self.must_sync && !self.is_queued
    }
}

impl<H: Host> Executor<'_, H> {
    /// Begins a job of writes to one replica. Pass the result to [`end_writes`](Self::end_writes).
    pub fn begin_writes(self, writes: &[Output]) -> PendingWrites {
        let [Output::Write { chapter, after, .. }, ..] = writes else {
            panic!("a job of writes begins with one")
        };
        let mut pending = PendingWrites {
            chapter: chapter.clone(),
            after: (!self.is_beyond_limit(chapter)).then_some(*after),
            written: Vec::new(),
            must_sync: false,
            is_queued: false,
        };
        for output in writes {
            let Output::Write { from, after, span, bytes, .. } = output else { continue };
            let end = match pending.after {
                Some(_) => self.write(chapter, *after, *span, bytes),
                None => Err(io::ErrorKind::QuotaExceeded.into()),
            };
            pending.must_sync |= self.host().is_fsync() && end.is_ok();
            pending.written.push((*from, end));
        }
        pending.is_queued = pending.must_sync && self.queue_sync(chapter);
        pending
    }

    /// Puts the new records of a replica into the shared log's next write, if that takes them.
    fn queue_sync(self, chapter: &Chapter) -> bool {
        match self.places().get(chapter) {
            Some(Place::Replica(replica)) => replica.queue_sync(),
            Some(Place::Topic(_) | Place::Forgotten(_)) | None => false,
        }
    }

    /// Syncs writes, if `-durability` demands that, and answers them.
    pub fn end_writes(self, pending: PendingWrites) {
        let PendingWrites { chapter, after, written, must_sync, .. } = pending;
        let chapter = &chapter;
        let synced = if must_sync {
            self.place(chapter).and_then(|place| {
                if let Place::Replica(replica) = &place {
                    replica.preallocate();
                }
                self.sync(chapter, &place)
            })
        } else {
            Ok(())
        };
        if let Some(after) = after.filter(|_| synced.is_ok()) {
            self.note_replicated_ids(chapter, after);
        }
        for (from, end) in written {
            let end = synced.as_ref().and(end.as_ref().copied());
            // After a refusal the sender looks for another node. Nothing is wrong with this one.
            if after.is_some() {
                self.host().report_write(&chapter.topic, end.err());
            }
            let is_written = end.is_ok();
            let end = end.unwrap_or_default();
            self.answer(Input::Written { chapter, from, end, is_written });
        }
    }

    /// Writes records into a replica. Returns its end.
    pub(crate) fn write(
        self,
        chapter: &Chapter,
        after: Position,
        span: Span,
        bytes: &[u8],
    ) -> io::Result<Position> {
        self.host().check_disk_space()?;
        let place = self.place(chapter)?;
        let end = match &place {
            Place::Replica(replica) => {
                let repaired = if replica.needs_rewrite() { replica.sync() } else { Ok(()) };
                let end = repaired.and_then(|()| replica.write(after, span, bytes));
                self.places().note_unsynced(chapter);
                end?
            }
            Place::Topic(topic) | Place::Forgotten(topic) => {
                self.append_span(chapter, topic, after, span, bytes)?
            }
        };
        if bytes.is_empty() {
            // The records are damaged at their sender, and so they are damaged here too. The
            // replicator must learn that.
            self.with_log(chapter, &place, |_| Ok(()))?;
        }
        Ok(end)
    }
}
