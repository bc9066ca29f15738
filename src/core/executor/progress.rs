//! Reads and writes the file `progress` of a chapter, which has the attempts of its messages.

use std::io;

use grapevine_hooks::mutant;
use grapevine_replication::{Chapter, Output};
use grapevine_storage::FoundProgress;
use tracing::warn;

use crate::{Executor, Host};

impl<H: Host> Executor<'_, H> {
    /// Gives the replicator the attempts that the last process has saved.
    pub(crate) fn load_progress(self, chapter: &Chapter) -> io::Result<()> {
        mutant!(StartForgetsReplicatedAttempts, return Ok(()));
        let found = FoundProgress::read(&self.host().chapter_disk(chapter)?, chapter.name())?;
        if found.is_damaged() {
            warn!(%chapter, "a replica has lost some attempts; their jobs may be retried early");
        }
        self.host().replicator().restore_attempts(chapter, found.into_attempts());
        Ok(())
    }

    /// Writes what has changed by now. This is bookkeeping, so a chapter has one write at a time.
    pub(crate) fn save_progress(self, chapter: &Chapter, is_durable: bool) {
        let host = self.host();
        let Some(write) = host.replicator().begin_progress_write(chapter) else { return };
        let written = host.chapter_disk(chapter).and_then(|it| write.write_to(&it, is_durable));
        host.report_write(&chapter.topic, written.as_ref().err());
        let length = written.ok().map(|()| write.end());
        host.replicator().end_progress_write(chapter, length, is_durable);
    }

    /// Queues the last saves of a process that ends. Call this when its consumers are gone, and
    /// then [finish](Self::finish_bookkeeping) all bookkeeping.
    pub fn queue_last_progress(self) {
        // The deliveries that the stop has taken back must not count as attempts.
        for topic in self.places().topics() {
            self.change(&topic, |_, _, _| ());
        }
        let saves = self.host().replicator().last_saves();
        for save in saves {
            self.queue_bookkeeping(save);
        }
        let chapters = self.host().replicator().chapters_with_unsynced_progress();
        for chapter in chapters {
            self.queue_bookkeeping(Output::SaveProgress { chapter, is_durable: true });
        }
    }
}
