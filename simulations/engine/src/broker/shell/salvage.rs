//! Runs salvage jobs on the disk of a simulated process. A real node does that in
//! `src/node/copies/salvage.rs`.

use std::io;

use grapevine_broker::Now;
use grapevine_replication::{Chapter, Input, SalvageFiles, SalvageJob, SalvageRest};
use grapevine_storage::{Cursor, Log, LogOptions, MemoryDisk, Mode, Span};

use super::Shell;
use super::files::NoLog;
use crate::broker::store::Store;

struct Files<'a> {
    shell: &'a mut Shell,
    store: &'a mut Store,
    now: Now,
}

impl Shell {
    /// Runs a job. Returns the new chapter, if it has made one.
    pub(crate) fn salvage(
        &mut self,
        store: &mut Store,
        job: &SalvageJob,
        now: Now,
    ) -> Option<Chapter> {
        let salvaged = job.run(&mut Files { shell: self, store, now });
        let new = match &salvaged.rest {
            Ok(SalvageRest::Moved { chapter, .. }) => Some(chapter.clone()),
            Ok(SalvageRest::Nothing | SalvageRest::Waiting) | Err(_) => None,
        };
        self.tell(now, Input::Salvaged { chapter: job.chapter(), salvaged });
        new
    }
}

impl SalvageFiles for Files<'_> {
    type Disk = MemoryDisk;

    fn disk(&mut self, chapter: &Chapter) -> io::Result<MemoryDisk> {
        Ok(self.store.chapter_dir(chapter).ok_or(io::ErrorKind::NotFound)?.main)
    }

    fn append(
        &mut self,
        chapter: &Chapter,
        after: Cursor,
        span: Span,
        bytes: &[u8],
    ) -> io::Result<Cursor> {
        self.shell.write(self.store, chapter, (after, span), bytes, self.now)
    }

    fn sync(&mut self, chapter: &Chapter) -> io::Result<()> {
        let Some(topic) = self.shell.topic_with(chapter) else {
            return self.shell.kept(self.store, chapter)?.sync();
        };
        let part = topic.lock().part(chapter.name());
        part.map_or(Ok(()), |(part, _)| topic.sync(part, &NoLog))
    }

    fn create(&mut self, chapter: &Chapter) -> io::Result<Log<MemoryDisk>> {
        let options = LogOptions { mode: Mode::WriteThrough, ..self.shell.file_options().log };
        Ok(Log::open(self.store.create_chapter_dir(chapter)?.main, options)?.0)
    }

    fn discard(&mut self, chapter: &Chapter) {
        self.store.remove_chapter(chapter);
    }
}
