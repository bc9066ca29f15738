//! Repairing damaged records in a topic's chapters.
//!
//! A channel waits at a damaged record. If no reachable node has the record, the channel skips it
//! but does not report it as finished. A later repair can then still give it to the channel.

use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{ChapterName, Disk, Finished, Log, LogId, Reader, Span};

use crate::id_index::IdIndex;
use crate::in_flight::PendingMessage;
use crate::topic_log::DeferredPublish;
use crate::{Now, Topic, Wakes};

impl<D: Disk> Topic<D> {
    /// The log of a chapter, for work that changes none of its records.
    ///
    /// # Errors
    ///
    /// `NotFound` if there is no such chapter.
    pub fn log_of(&mut self, name: ChapterName) -> io::Result<&mut Log<D>> {
        let log = self.logs.id_of(name).and_then(|id| self.logs.get_mut(id));
        Ok(&mut log.ok_or(io::ErrorKind::NotFound)?.records)
    }

    /// See [`Log::repair`]. `finished` is what the listed channels have finished, including all
    /// [updates](Self::updates) so far.
    ///
    /// # Errors
    ///
    /// As [`Log::repair`], or the chapter is gone.
    pub fn repair_chapter(
        &mut self,
        name: ChapterName,
        span: Span,
        bytes: &[u8],
        finished: &Finished,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<Vec<Span>> {
        let id = self.logs.id_of(name).ok_or(io::ErrorKind::NotFound)?;
        let log = self.logs.get_mut(id).ok_or(io::ErrorKind::NotFound)?;
        let repaired = log.records.repair(span, bytes)?;
        log.index = IdIndex::default(); // it has left the damaged records out
        // Decode `bytes` instead of reading the disk, because a read error at this point would
        // leave skipped messages undelivered.
        let mut messages = Vec::new();
        span.visit(bytes, &mut |record| {
            if repaired.iter().any(|it| (it.first..it.end).contains(&record.position)) {
                let due = now.due(record.deliver_at, record.timestamp);
                let pending = PendingMessage::new(id, &record);
                messages.push((DeferredPublish { pending, due }, record.deliver_at != 0));
            }
            ControlFlow::Continue(())
        });
        // Channels find the deferred publishes before `unread_end` themselves, as they read.
        let listed_from = log.high_watermark.max(log.unread_end);
        let unreleased = messages.iter().filter(|(it, _)| it.pending.position >= listed_from);
        for (publish, _) in unreleased.filter(|(_, is_deferred)| *is_deferred) {
            let found = log
                .deferred
                .binary_search_by_key(&publish.pending.position, |it| it.pending.position);
            if let Err(at) = found {
                log.deferred.insert(at, publish.clone());
            }
        }
        for (name, channel) in &mut self.channels {
            if let Some(finished) = finished.get(&Reader::Channel(name.clone())) {
                channel.take_repaired(id, &messages, finished, now, wakes);
                self.next_due = self.next_due.min(channel.next_due());
            }
        }
        let records = messages.iter().map(|(it, is_deferred)| (&it.pending, *is_deferred));
        self.attach_late_jobs(id, records, now);
        self.end_wait_for_repair(id, wakes);
        Ok(repaired)
    }

    /// Lets the channels continue after a damaged span. `may_return` says that an absent node may
    /// still repair unfinished messages in it.
    pub fn skip_damage(
        &mut self,
        name: ChapterName,
        span: Span,
        may_return: bool,
        wakes: &mut Wakes,
    ) {
        let Some(id) = self.logs.id_of(name) else { return };
        if let Some(log) = self.logs.get_mut(id) {
            log.records.skip_damage(span.first);
            if let Some(chapter) = log.chapter.as_mut().filter(|_| !may_return) {
                chapter.given_up.insert(span.first.seq, span.end.seq);
            }
        }
        self.end_wait_for_repair(id, wakes);
    }

    pub(crate) fn end_wait_for_repair(&mut self, id: LogId, wakes: &mut Wakes) {
        for channel in self.channels.values_mut() {
            channel.end_wait_for_repair(id, wakes);
        }
    }
}
