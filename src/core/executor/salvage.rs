//! Runs the jobs that move the records of a replica: back into its log, or into a new chapter.

use std::io;

use grapevine_replication::{Chapter, Input, SalvageFiles, SalvageJob, SalvageRest, Salvaged};
use grapevine_storage::{Log, Position, Span};
use tracing::{error, info, warn};

use crate::host::DiskOf;
use crate::{Executor, Host};

impl<H: Host> Executor<'_, H> {
    pub(crate) fn salvage(mut self, job: &SalvageJob) {
        let chapter = job.chapter();
        let was_diverged = job.is_diverged();
        let closed = if was_diverged { self.close(chapter) } else { Ok(()) };
        let salvaged = match closed {
            Ok(()) => job.run(&mut self),
            Err(error) => Salvaged { end: Position::default(), rest: Err(error), was_diverged },
        };
        match &salvaged.rest {
            Ok(SalvageRest::Moved { chapter: new, end, .. }) if was_diverged => warn!(
                %chapter, %new, messages = end.seq,
                "two replicas differ, as after a node was restored from a snapshot; the messages \
                 of both are delivered"
            ),
            Ok(SalvageRest::Nothing) if !was_diverged => {
                info!(%chapter, "a replica with a gap is repaired")
            }
            Ok(SalvageRest::Nothing | SalvageRest::Waiting) => {}
            Ok(SalvageRest::Moved { chapter: new, end, .. }) => warn!(
                %chapter, first_missing = salvaged.end.seq, %new, messages = end.seq,
                "no reachable node can fill the gap in a replica; the messages after it are \
                 salvaged"
            ),
            Err(error) => error!(%chapter, %error, "cannot repair a replica; trying again later"),
        }
        if let Ok(SalvageRest::Moved { chapter: new, state, .. }) = &salvaged.rest {
            // Open the log now. If it were opened later and were damaged by then, it would seem
            // shorter.
            drop(self.place(new));
            self.drop_in_salvaged(new, state);
        }
        self.answer(Input::Salvaged { chapter, salvaged });
    }
}

impl<H: Host> SalvageFiles for Executor<'_, H> {
    type Disk = DiskOf<H>;

    fn disk(&mut self, chapter: &Chapter) -> io::Result<Self::Disk> {
        self.host().chapter_disk(chapter)
    }

    fn append(
        &mut self,
        to: &Chapter,
        end: Position,
        at: Span,
        bytes: &[u8],
    ) -> io::Result<Position> {
        self.write(to, end, at, bytes)
    }

    fn sync(&mut self, chapter: &Chapter) -> io::Result<()> {
        Executor::sync(*self, chapter, &self.place(chapter)?)
    }

    fn create(&mut self, chapter: &Chapter) -> io::Result<Log<Self::Disk>> {
        let host = self.host();
        host.create_chapter(chapter)?;
        Ok(Log::open(host.chapter_disk(chapter)?, host.replica_options())?.0)
    }

    fn discard(&mut self, chapter: &Chapter) {
        self.remove(chapter);
    }
}
