//! The shared log of a simulated process, over the folders of its [`Store`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::Now;
use grapevine_replication::Chapter;
use grapevine_storage::{
    Disk as _, MemoryDisk, Redo, SharedDisk, SharedLog, SharedLogOptions, TopicFiles,
};

use super::store::{Store, TopicDir};

const PAGE_BYTES: usize = 256;

/// A folder of a simulated process.
pub(crate) type SimulatedDisk = SharedDisk<MemoryDisk>;

/// The shared log of a process. Only one with the durability `fsync` has any.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedLog(Option<Arc<SharedLog<MemoryDisk>>>);

impl SimulatedLog {
    /// Call [`recover`] first.
    pub(crate) fn open(store: &Store, is_fsync: bool, now: Now) -> Self {
        // All is so small that a run often fills the log, reuses it, and syncs past it.
        let options = SharedLogOptions {
            page_bytes: PAGE_BYTES,
            part_bytes: 8 << 10,
            entry_bytes_max: 1 << 10,
            period: Duration::from_secs(4),
            seed: now.wall as u64,
        };
        Self(is_fsync.then(|| Arc::new(SharedLog::new(store.shared_log(), options, now.mono))))
    }

    pub(crate) fn topic_files(&self, topic: u32, dir: &TopicDir) -> TopicFiles<SimulatedDisk> {
        let [main, compacted] = folders_of_topic(topic);
        let log = self.wrap(&dir.main, &main);
        TopicFiles { journal: log.clone(), log, compacted: self.wrap(&dir.compacted, &compacted) }
    }

    pub(crate) fn chapter_disk(&self, chapter: &Chapter, dir: &TopicDir) -> SimulatedDisk {
        match self.0 {
            Some(_) => self.wrap(&dir.main, &folder_of_chapter(chapter)),
            None => SharedDisk::direct(dir.main.clone()),
        }
    }

    fn wrap(&self, disk: &MemoryDisk, folder: &str) -> SimulatedDisk {
        SharedDisk::new(disk.clone(), self.0.as_ref(), folder)
    }

    /// The regular work. After an error the next call tries again.
    pub(crate) fn settle(&self, now: Now) {
        if let Some(log) = &self.0 {
            drop(log.settle(now.mono));
        }
    }

    /// Removes the log at a clean stop. After an error the next start recovers it.
    pub(crate) fn close(&self) {
        if let Some(log) = &self.0 {
            drop(log.close());
        }
    }
}

/// Writes what the last process has left in its shared log into the files, and removes that log.
pub(crate) fn recover(store: &Store) -> io::Result<()> {
    let redo = Redo::read(&store.shared_log())?;
    for path in redo.paths() {
        if let Some(disk) = find_folder(store, folder_of(path)) {
            redo.write(path, &disk)?;
        }
    }
    redo.finish(&store.shared_log())
}

/// A copy of a topic's files for a rule, with the bytes that only the shared log has.
pub(crate) fn copy_of_topic(store: &Store, topic: u32) -> Option<TopicDir> {
    let (dir, [main, compacted]) = (store.dir(topic)?, folders_of_topic(topic));
    Some(TopicDir {
        main: whole_copy(store, &dir.main, &main),
        compacted: whole_copy(store, &dir.compacted, &compacted),
    })
}

/// The same for a chapter.
pub(crate) fn copy_of_chapter(store: &Store, chapter: &Chapter) -> Option<MemoryDisk> {
    let dir = store.chapter_dir(chapter)?;
    Some(whole_copy(store, &dir.main, &folder_of_chapter(chapter)))
}

fn whole_copy(store: &Store, disk: &MemoryDisk, folder: &str) -> MemoryDisk {
    let copy = disk.snapshot();
    if !store.has_dropped_pages() {
        return copy;
    }
    copy.set_bad_syncs(false);
    copy.set_free_space(None);
    let redo = Redo::read(&store.shared_log()).expect("a memory disk can be read");
    for path in redo.paths().into_iter().filter(|path| folder_of(path) == folder) {
        redo.write(path, &copy).expect("a disk without troubles takes every write");
    }
    copy
}

fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Removes or shortens each file of a shared log in turn. Returns what a start has overlooked.
pub(crate) fn overlooked_loss(log: &MemoryDisk) -> Option<String> {
    let read = |disk: &MemoryDisk| Redo::read(disk).expect("a memory disk can be read");
    let whole = read(log);
    for name in log.list().unwrap_or_default().iter().filter(|it| it.starts_with("shared-log")) {
        let copy = log.snapshot();
        let is_overlooked = |redo: Redo| redo.fault().is_none() && redo.bytes() < whole.bytes();
        copy.damage(name, |bytes| bytes.truncate(2 * PAGE_BYTES));
        if is_overlooked(read(&copy)) {
            return Some(format!("shortened={name}"));
        }
        drop(copy.remove(name));
        if is_overlooked(read(&copy)) {
            return Some(format!("removed={name}"));
        }
    }
    None
}

fn find_folder(store: &Store, folder: &str) -> Option<MemoryDisk> {
    for topic in store.topics() {
        let [main, compacted] = folders_of_topic(topic);
        if folder == main || folder == compacted {
            return store.dir(topic).map(|it| if folder == main { it.main } else { it.compacted });
        }
    }
    let chapter = store.chapters().into_iter().find(|it| folder_of_chapter(it) == folder)?;
    store.chapter_dir(&chapter).map(|dir| dir.main)
}

/// Those of its log and of its compacted log.
fn folders_of_topic(topic: u32) -> [String; 2] {
    [format!("topics/{topic}"), format!("topics/{topic}/compacted")]
}

fn folder_of_chapter(chapter: &Chapter) -> String {
    format!("chapters/{chapter}")
}
