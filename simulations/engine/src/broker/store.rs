//! A node's data path, and what faults leave of it.

use std::collections::BTreeMap;
use std::io;

use grapevine_replication::{Capacity, Chapter};
use grapevine_storage::{Disk as _, MemoryDisk};

use super::disk_space::DiskSpace;
use super::{names, shared_log};
use crate::plan::DiskTrouble;
use crate::rng::Draw;

/// Most bytes that still fit on a full disk. They cut a write short.
const FREE_BYTES_MAX: f64 = 300.0;

/// How likely lost power leaves only a part of the unsynced data, not all or nothing.
const TORN_SHARE: f64 = 0.3;

/// Share of damage that is aimed at the files of messages.
const SEGMENT_SHARE: f64 = 0.6;

/// Bytes that a disk loses at once. Simulated files are small, and so is this.
const BLOCK_BYTES: usize = 512;

/// The files of one topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicDir {
    /// Its log and its journal.
    pub(crate) main: MemoryDisk,
    /// Its compacted log.
    pub(crate) compacted: MemoryDisk,
}

impl TopicDir {
    fn disks(&self) -> [&MemoryDisk; 2] {
        [&self.main, &self.compacted]
    }

    fn syncs(&self) -> u64 {
        self.main.syncs() + self.compacted.syncs()
    }

    fn snapshot(&self) -> Self {
        Self { main: self.main.snapshot(), compacted: self.compacted.snapshot() }
    }
}

/// The data path at one moment.
#[derive(Debug, Default)]
struct Content {
    topics: BTreeMap<u32, TopicDir>,
    chapters: BTreeMap<Chapter, TopicDir>,
    /// Files of the node itself.
    node: MemoryDisk,
    /// The files of its shared log.
    shared_log: MemoryDisk,
}

impl Content {
    fn snapshot(&self) -> Self {
        let topics = self.topics.iter().map(|(&topic, dir)| (topic, dir.snapshot())).collect();
        let chapters = self.chapters.iter().map(|(chapter, dir)| (chapter.clone(), dir.snapshot()));
        let [node, shared_log] = [&self.node, &self.shared_log].map(MemoryDisk::snapshot);
        Self { topics, chapters: chapters.collect(), node, shared_log }
    }

    fn disks(&self) -> impl Iterator<Item = &MemoryDisk> {
        let dirs = self.topics.values().chain(self.chapters.values());
        dirs.flat_map(TopicDir::disks).chain([&self.node, &self.shared_log])
    }
}

/// One node's data path.
#[derive(Debug, Default)]
pub(crate) struct Store {
    content: Content,
    /// The content at these moments (ns), if a fault will restore an old state.
    history: Option<Vec<(u64, Content)>>,
    /// The content at which a process is killed. What it writes afterwards does not count.
    at_kill: Option<Content>,
    /// The folders of topics whose removal a power failure undoes.
    unsynced_removals: BTreeMap<u32, TopicDir>,
    /// The shared log as the last power failure has left it, until a rule takes it.
    crashed_log: Option<MemoryDisk>,
    /// The syncs of the folders that were removed.
    removed_syncs: u64,
    /// `None`: the disk has no size, and only a fault makes it full.
    space: Option<DiskSpace>,
    is_full: bool,
    lies: bool,
    has_bad_syncs: bool,
    was_troubled: bool,
    has_dropped_pages: bool,
}

impl Store {
    /// An empty data path. `keeps_history`: a fault will restore an old state.
    pub(crate) fn new(keeps_history: bool) -> Self {
        Self { history: keeps_history.then(Vec::new), ..Self::default() }
    }

    /// Topics that have a directory, in order.
    pub(crate) fn topics(&self) -> Vec<u32> {
        self.content.topics.keys().copied().collect()
    }

    /// A topic's directory, if it is there.
    pub(crate) fn dir(&self, topic: u32) -> Option<TopicDir> {
        self.content.topics.get(&topic).cloned()
    }

    /// Removes a topic's directory. `may_return`: a power failure undoes that.
    pub(crate) fn remove_dir(&mut self, topic: u32, may_return: bool) {
        let removed = self.content.topics.remove(&topic).filter(|_| may_return);
        self.unsynced_removals.extend(removed.map(|dir| (topic, dir)));
    }

    /// Whether the disk has ever been full, lied, or failed.
    pub(crate) const fn was_troubled(&self) -> bool {
        self.was_troubled
    }

    /// Syncs all files, as a start does after a crash.
    pub(crate) fn sync_all(&self) {
        self.content.disks().for_each(MemoryDisk::sync_all);
    }

    /// Lets the background writes of all topics and chapters fail, and drops their pages.
    pub(crate) fn drop_unsynced_pages(&mut self) {
        self.has_dropped_pages = true;
        let dirs = self.content.topics.values().chain(self.content.chapters.values());
        dirs.flat_map(TopicDir::disks).for_each(MemoryDisk::drop_unsynced_pages);
    }

    /// Whether that has ever happened.
    pub(crate) const fn has_dropped_pages(&self) -> bool {
        self.has_dropped_pages
    }

    /// The shared log as the last power failure has left it, once.
    pub(crate) const fn take_crashed_log(&mut self) -> Option<MemoryDisk> {
        self.crashed_log.take()
    }

    /// The size of the files of all chapters.
    pub(crate) fn chapter_bytes(&self) -> u64 {
        self.content.chapters.values().flat_map(TopicDir::disks).map(MemoryDisk::bytes).sum()
    }

    pub(crate) fn file_count(&self) -> usize {
        self.content.disks().map(|disk| disk.list().unwrap_or_default().len()).sum()
    }

    /// Whether a fault or the messages have filled the disk.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full || self.has_run_full()
    }

    /// Whether messages had filled a disk with a size at its last measurement.
    pub(crate) fn has_run_full(&self) -> bool {
        self.space.is_some_and(|space| space.is_full())
    }

    pub(crate) const fn space(&self) -> Option<DiskSpace> {
        self.space
    }

    pub(crate) const fn set_space(&mut self, space: Option<DiskSpace>) {
        self.space = space;
    }

    /// The capacity for the retained messages of other nodes.
    pub(crate) fn capacity(&self) -> Capacity {
        if self.is_full {
            return Capacity::LOW;
        }
        self.space.map_or(Capacity::UNLIMITED, |space| space.capacity())
    }

    /// The bytes that the files of messages leave free.
    pub(crate) fn free_bytes(&self) -> u64 {
        if self.is_full {
            return 0;
        }
        let Some(space) = self.space else { return u64::MAX };
        let mut used = 0;
        for disk in self.content.disks() {
            let names = disk.list().unwrap_or_default();
            let segments = names.iter().filter(|name| name.ends_with(".seg"));
            used += segments.filter_map(|name| disk.len(name).ok()).sum::<u64>();
        }
        space.size().saturating_sub(used)
    }

    /// Flips a bit in one of the files, or turns a block of it to zeros. Returns the chapter, if
    /// the file belongs to one.
    pub(crate) fn rot(&self, draw: Draw) -> Option<Chapter> {
        let Content { topics, chapters, node, .. } = &self.content;
        let others =
            topics.values().flat_map(TopicDir::disks).chain([node]).map(|disk| (None, disk));
        let disks = chapters.iter().map(|(chapter, dir)| (Some(chapter), &dir.main)).chain(others);
        let mut files = Vec::new();
        for (chapter, disk) in disks {
            files.extend(
                disk.list().unwrap_or_default().into_iter().map(|name| (chapter, disk, name)),
            );
        }
        // Most bytes of a real disk are messages.
        if draw.chance(0, SEGMENT_SHARE) {
            files.retain(|(.., name)| name.ends_with(".seg"));
        }
        let (chapter, disk, name) = files.get(draw.pick(1, files.len().max(1)))?;
        disk.damage(name, |bytes| {
            let at = draw.pick(2, bytes.len().max(1));
            if draw.chance(3, 0.5) {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << draw.pick(4, 8);
                }
            } else {
                if let Some(it) = bytes.chunks_mut(BLOCK_BYTES).nth(at / BLOCK_BYTES) {
                    it.fill(0);
                }
            }
        });
        chapter.cloned()
    }

    /// Makes a topic's directory.
    pub(crate) fn create_dir(&mut self, topic: u32) -> io::Result<TopicDir> {
        let dir = self.new_dir()?;
        self.content.topics.insert(topic, dir.clone());
        self.unsynced_removals.remove(&topic);
        Ok(dir)
    }

    fn new_dir(&self) -> io::Result<TopicDir> {
        if self.is_full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let dir = TopicDir::default();
        for disk in dir.disks() {
            self.trouble(disk, 0);
        }
        Ok(dir)
    }

    /// Gives a disk the present troubles. If it is full, `free_bytes` bytes still fit.
    fn trouble(&self, disk: &MemoryDisk, free_bytes: u64) {
        disk.set_free_space(self.is_full.then_some(free_bytes));
        disk.set_lies(self.lies);
        disk.set_bad_syncs(self.has_bad_syncs);
    }

    /// Chapters that have a directory, in order.
    pub(crate) fn chapters(&self) -> Vec<Chapter> {
        self.content.chapters.keys().cloned().collect()
    }

    /// A chapter's directory, if it is there.
    pub(crate) fn chapter_dir(&self, chapter: &Chapter) -> Option<TopicDir> {
        self.content.chapters.get(chapter).cloned()
    }

    /// A chapter's directory, created if need be.
    pub(crate) fn create_chapter_dir(&mut self, chapter: &Chapter) -> io::Result<TopicDir> {
        if let Some(dir) = self.chapter_dir(chapter) {
            return Ok(dir);
        }
        let dir = self.new_dir()?;
        self.content.chapters.insert(chapter.clone(), dir.clone());
        Ok(dir)
    }

    /// Removes a chapter with all its files.
    pub(crate) fn remove_chapter(&mut self, chapter: &Chapter) {
        let removed = self.content.chapters.remove(chapter);
        self.removed_syncs += removed.map_or(0, |dir| dir.syncs());
    }

    /// Number of syncs so far, of all files.
    pub(crate) fn syncs(&self) -> u64 {
        self.removed_syncs + self.content.disks().map(MemoryDisk::syncs).sum::<u64>()
    }

    /// The same for the folder of each topic and each chapter.
    pub(crate) fn syncs_by_folder(&self) -> BTreeMap<String, u64> {
        let Content { topics, chapters, .. } = &self.content;
        let topics =
            topics.iter().map(|(&topic, dir)| (names::topic(topic).to_string(), dir.syncs()));
        let chapters = chapters.iter().map(|(chapter, dir)| (chapter.to_string(), dir.syncs()));
        topics.chain(chapters).collect()
    }

    /// The files of the node itself.
    pub(crate) fn node(&self) -> MemoryDisk {
        self.content.node.clone()
    }

    /// The files of its shared log.
    pub(crate) fn shared_log(&self) -> MemoryDisk {
        self.content.shared_log.clone()
    }

    /// Sets the troubles of the disk.
    pub(crate) fn set_troubles(&mut self, troubles: &[DiskTrouble], draw: Draw) {
        self.is_full = troubles.contains(&DiskTrouble::Full);
        self.lies = troubles.contains(&DiskTrouble::FsyncLies);
        self.has_bad_syncs = troubles.contains(&DiskTrouble::FsyncFails);
        self.was_troubled |= self.is_full || self.lies || self.has_bad_syncs;
        for (field, disk) in (0..).zip(self.content.disks()) {
            self.trouble(disk, (draw.unit(field) * FREE_BYTES_MAX) as u64);
        }
    }

    /// Stores a copy of the content at `now`, if the history is kept.
    pub(crate) fn remember(&mut self, now: u64) {
        if let Some(history) = &mut self.history {
            history.push((now, self.content.snapshot()));
        }
    }

    /// Notes the present content as the one at which the process is killed.
    pub(crate) fn note_kill(&mut self) {
        self.at_kill = Some(self.content.snapshot());
    }

    /// Undoes all writes since the last call of [`note_kill`](Self::note_kill).
    pub(crate) fn go_back_to_kill(&mut self) {
        if let Some(content) = self.at_kill.take() {
            self.replace(content);
        }
    }

    /// Handles lost power: unsynced data is gone, kept or cut. `torn`: how likely it is cut.
    pub(crate) fn lose_power(&mut self, draw: Draw, torn: Option<f64>) {
        let mut field = 0;
        let mut keep = |unsynced: u64| {
            field += 3;
            if draw.chance(field, torn.unwrap_or(TORN_SHARE)) {
                (draw.unit(field + 1) * unsynced as f64) as u64
            } else {
                u64::from(draw.chance(field + 2, 0.5)) * unsynced
            }
        };
        self.crash(&mut keep);
    }

    /// Handles lost power at its worst: all unsynced data is gone.
    pub(crate) fn lose_unsynced(&mut self) {
        self.crash(&mut |_| 0);
    }

    /// `keep`: how many of the unsynced bytes of a file stay.
    fn crash(&mut self, keep: &mut impl FnMut(u64) -> u64) {
        self.content.topics.append(&mut self.unsynced_removals);
        for disk in self.content.disks() {
            disk.crash(keep);
        }
        self.crashed_log = Some(self.content.shared_log.snapshot());
        // A directory without synced files was itself only in memory.
        let has_files = |dir: &TopicDir| dir.main.list().is_ok_and(|names| !names.is_empty());
        self.content.topics.retain(|_, dir| has_files(dir));
        self.content.chapters.retain(|_, dir| has_files(dir));
        self.recover_at_once();
    }

    /// Does the next start's work with the shared log now, on a disk without troubles. The rules
    /// read the files of a node that is down, and must find there what that start will.
    fn recover_at_once(&self) {
        if self.content.shared_log.list().is_ok_and(|names| names.is_empty()) {
            return;
        }
        for disk in self.content.disks() {
            Self::default().trouble(disk, 0);
        }
        shared_log::recover(self).expect("a disk without troubles takes every write");
        for disk in self.content.disks() {
            self.trouble(disk, 0);
        }
    }

    /// Deletes everything.
    pub(crate) fn lose(&mut self) {
        self.replace(Content::default());
    }

    /// Restores the last stored content at or before `then` (ns).
    pub(crate) fn go_back(&mut self, then: u64) {
        let before = self.history.iter().flatten().take_while(|(at, _)| *at <= then);
        let content = before.last().map(|(_, content)| content.snapshot());
        self.replace(content.unwrap_or_default());
    }

    /// Copies the content of another store.
    pub(crate) fn become_like(&mut self, other: &Self) {
        self.replace(other.content.snapshot());
    }

    fn replace(&mut self, content: Content) {
        self.content = content;
        for disk in self.content.disks() {
            self.trouble(disk, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use grapevine_storage::SyncHandle as _;

    use super::*;

    fn store() -> (Store, TopicDir) {
        let mut store = Store::new(true);
        let dir = store.create_dir(3).unwrap();
        dir.main.append("log", 0, b"synced").unwrap();
        dir.main.sync_handle(&["log"]).sync().unwrap();
        dir.main.append("log", 6, b" and not").unwrap();
        (store, dir)
    }

    fn log(store: &Store) -> Vec<u8> {
        store.dir(3).unwrap().main.read("log").unwrap().unwrap()
    }

    #[test]
    fn lost_power_leaves_what_was_synced_and_perhaps_more() {
        let mut lengths = std::collections::BTreeSet::new();
        for rng in 0..200 {
            let (mut store, _) = store();
            store.lose_power(Draw(rng), None);
            lengths.insert(log(&store).len());
        }
        assert!(lengths.iter().all(|len| (6..=14).contains(len)), "{lengths:?}");
        assert!(lengths.contains(&6) && lengths.contains(&14) && lengths.len() > 4);
    }

    #[test]
    fn a_sync_that_lies_saves_nothing() {
        let gone = (0..100).filter(|&rng| {
            let mut store = Store::new(false);
            store.set_troubles(&[DiskTrouble::FsyncLies], Draw(0));
            let dir = store.create_dir(3).unwrap();
            dir.main.append("log", 0, b"synced").unwrap();
            dir.main.sync_handle(&["log"]).sync().unwrap();
            store.lose_power(Draw(rng), None);
            store.topics().is_empty()
        });
        assert!((20..60).contains(&gone.count()));
    }

    #[test]
    fn a_backup_holds_what_was_there_then_and_a_full_disk_takes_nothing_new() {
        let (mut store, dir) = store();
        store.remember(1_000);
        dir.main.append("log", 14, b" later").unwrap();
        store.go_back(1_500);
        assert_eq!(log(&store), b"synced and not");
        store.set_troubles(&[DiskTrouble::Full], Draw(1));
        assert!(store.create_dir(4).is_err());
        assert!(store.dir(3).unwrap().main.append("log", 14, &[0; 400]).is_err());
        store.go_back(999);
        assert!(store.topics().is_empty());
    }
}
