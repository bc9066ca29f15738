//! What a sync through the shared log promises, and what it saves.

use std::collections::BTreeMap;
use std::sync::Barrier;

use grapevine_hooks::mutant::{IS_AVAILABLE, Mutant, plant};

use super::*;
use crate::{
    Batch, CacheBudget, DirDisk, Log, LogOptions, MemoryDisk, Mode, Position, Record,
    SyncHandle as _,
};

const FILE: &str = "file";

const OPTIONS: SharedLogOptions = SharedLogOptions {
    page_bytes: 128,
    part_bytes: 2048,
    entry_bytes_max: 200,
    period: Duration::from_secs(4),
    seed: 7,
};

/// A node with some folders, each of which has one file.
struct Node {
    root: MemoryDisk,
    folders: Vec<MemoryDisk>,
    log: Arc<SharedLog<MemoryDisk>>,
    now: Moment,
}

impl Node {
    fn new(folders: usize) -> Self {
        let root = MemoryDisk::new();
        let log = Arc::new(SharedLog::new(root.clone(), OPTIONS, Moment(0)));
        let folders = Vec::from_iter((0..folders).map(|_| MemoryDisk::new()));
        Self { root, folders, log, now: Moment(0) }
    }

    fn disk(&self, folder: usize) -> SharedDisk<MemoryDisk> {
        SharedDisk::new(self.folders[folder].clone(), Some(&self.log), &folder.to_string())
    }

    fn disks(&self) -> impl Iterator<Item = &MemoryDisk> {
        self.folders.iter().chain([&self.root])
    }

    fn content(&self, folder: usize) -> Option<Vec<u8>> {
        self.folders[folder].read(FILE).unwrap()
    }

    fn append(&self, folder: usize, bytes: &[u8]) -> io::Result<()> {
        let at = self.folders[folder].len(FILE).unwrap_or(0);
        self.disk(folder).append(FILE, at, bytes)
    }

    fn store(&self, folder: usize, bytes: &[u8]) {
        self.append(folder, bytes).unwrap();
        self.disk(folder).sync_handle(&[FILE]).sync().unwrap();
    }

    fn pass(&mut self, seconds: u64) -> io::Result<()> {
        self.now = self.now + Duration::from_secs(seconds);
        self.log.settle(self.now)
    }

    fn lose_power(&self, keep: &mut dyn FnMut(u64) -> u64) {
        self.disks().for_each(|disk| disk.crash(keep));
    }

    fn write_files(&self) -> Redo {
        let redo = Redo::read(&self.root).unwrap();
        for path in redo.paths() {
            let folder: usize = redo::split_path(path).0.parse().unwrap();
            redo.write(path, &self.folders[folder]).unwrap();
        }
        redo
    }

    /// Returns whether the shared log was damaged.
    fn start(&mut self) -> bool {
        let redo = self.write_files();
        redo.finish(&self.root).unwrap();
        let options = SharedLogOptions { seed: self.now.0, ..OPTIONS };
        self.log = Arc::new(SharedLog::new(self.root.clone(), options, self.now));
        redo.fault().is_some()
    }

    fn restart_without_unsynced(&mut self) {
        self.lose_power(&mut |_| 0);
        assert!(!self.start());
    }
}

#[test]
fn files_that_wait_together_share_one_sync_and_are_whole_after_a_power_failure() {
    let mut node = Node::new(10);
    (0..10).for_each(|folder| node.store(folder, b"first"));
    node.store(0, b"");
    let syncs = |node: &Node| node.disks().map(MemoryDisk::syncs).sum::<u64>();
    let before = syncs(&node);

    let handles = Vec::from_iter((0..10).map(|folder| {
        node.append(folder, b" second").unwrap();
        node.disk(folder).sync_handle(&[FILE])
    }));
    handles.iter().for_each(|handle| handle.sync().unwrap());
    assert_eq!(syncs(&node) - before, 4, "the log's first file, its mark, and their names");

    node.restart_without_unsynced();
    assert!((0..10).all(|folder| node.content(folder).unwrap() == b"first second"));
    assert_eq!(node.root.list().unwrap(), [""; 0]);
}

#[test]
fn a_large_write_goes_to_the_device_only_once() {
    let node = Node::new(1);
    node.store(0, b"first");
    node.store(0, &[1; OPTIONS.entry_bytes_max + 1]);
    assert_eq!(node.root.bytes(), 0);
}

#[test]
fn a_closed_or_unused_log_leaves_no_file_and_is_not_needed() {
    for is_closed in [true, false] {
        let mut node = Node::new(1);
        node.store(0, b"a");
        node.store(0, b"b");
        if is_closed {
            node.log.close().unwrap();
        } else {
            (0..4 * OPTIONS.period.as_secs()).for_each(|_| node.pass(1).unwrap());
        }
        assert_eq!(node.root.list().unwrap(), [""; 0]);
        node.lose_power(&mut |_| 0);
        assert_eq!(node.content(0).unwrap(), b"ab");
    }
}

#[test]
fn a_full_log_stops_growing() {
    let mut node = Node::new(1);
    (0..1_000).for_each(|_| node.store(0, b"x"));
    assert!(node.root.bytes() <= 2 * 65 * OPTIONS.page_bytes as u64);
    node.restart_without_unsynced();
    assert_eq!(node.content(0).unwrap().len(), 1_000);
}

#[test]
fn a_new_file_gets_nothing_of_an_earlier_one_with_its_name() {
    let mut node = Node::new(1);
    node.store(0, b"old");
    node.store(0, b" and its entry");
    node.folders[0].remove(FILE).unwrap();
    node.store(0, b"new file");
    node.restart_without_unsynced();
    assert_eq!(node.content(0).unwrap(), b"new file");
}

#[test]
fn behind_damage_the_entries_only_fill_what_a_file_lacks() {
    let mut node = Node::new(2);
    node.store(0, b"old");
    node.store(0, b" entry");
    node.disk(0).replace(FILE, b"new content", true).unwrap();
    node.store(1, b"a");
    node.store(1, b"b");
    // The second group says to forget the old file's entry.
    node.root.damage(SHARED_LOG_FILES[0], |bytes| bytes[2 * OPTIONS.page_bytes + 25] ^= 1);
    node.lose_power(&mut |_| 0);
    assert!(node.start());
    assert_eq!(node.content(0).unwrap(), b"new content");
    assert_eq!(node.content(1).unwrap(), b"ab");
}

#[test]
fn any_wrong_byte_in_the_log_costs_one_group_at_most() {
    let node = Node::new(1);
    [b"a", b"b", b"c", b"d"].iter().for_each(|bytes| node.store(0, *bytes));
    node.lose_power(&mut |_| 0);
    for at in 0..4 * OPTIONS.page_bytes {
        let (root, folder) = (node.root.snapshot(), node.folders[0].snapshot());
        root.damage(SHARED_LOG_FILES[0], |bytes| bytes[at] ^= 0x55);
        Redo::read(&root).unwrap().write("0/file", &folder).unwrap();
        let found = folder.read(FILE).unwrap().unwrap();
        let right = found.iter().zip(b"abcd").filter(|(found, wanted)| found == wanted).count();
        assert!(right >= 3 && found.iter().all(|it| b"\0abcd".contains(it)), "{at}: {found:?}");
    }
}

#[test]
fn a_start_notices_a_file_of_the_log_that_is_missing_or_shortened_to_any_length() {
    let mut node = Node::new(1);
    node.log = Arc::new(SharedLog::new(
        node.root.clone(),
        SharedLogOptions { part_bytes: 100 * OPTIONS.page_bytes, ..OPTIONS },
        node.now,
    ));
    (0..120).for_each(|_| node.store(0, b"x"));
    node.lose_power(&mut |_| 0);
    assert_eq!(Redo::read(&node.root).unwrap().fault(), None);
    for name in SHARED_LOG_FILES {
        let root = node.root.snapshot();
        for len in (0..root.len(name).unwrap() as usize).step_by(OPTIONS.page_bytes / 2).rev() {
            root.truncate(name, len as u64).unwrap();
            assert_eq!(Redo::read(&root).unwrap().fault(), Some(SharedLogFault::Shortened(name)));
        }
        root.remove(name).unwrap();
        let redo = Redo::read(&root).unwrap();
        assert_eq!(redo.fault(), Some(SharedLogFault::Missing(name)));
        redo.finish(&root).unwrap();
        assert_eq!(root.list().unwrap(), [""; 0], "the next start has nothing to report");
    }
}

#[test]
fn a_reader_and_a_rewrite_get_records_from_the_shared_log_whose_pages_were_dropped() {
    for is_rewritten in [false, true] {
        let node = Node::new(1);
        let cache = Arc::new(CacheBudget::new(1 << 20));
        let options = LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1 << 20, cache };
        let (mut log, _) = Log::open(node.disk(0), options).unwrap();
        let append = |log: &mut Log<_>, number: u64| {
            let mut batch = Batch::new();
            batch.push(b"message", 0);
            log.append(&mut batch, number, 1, 1).unwrap();
        };
        for number in 1..=5 {
            append(&mut log, number);
            log.sync().unwrap();
        }
        log.go_idle();
        node.folders[0].drop_unsynced_pages();
        if is_rewritten {
            // A direct sync meets the failure, because this record begins another file.
            log.roll();
            append(&mut log, 6);
            node.folders[0].set_bad_syncs(true);
            assert!(log.sync().is_err());
            node.folders[0].set_bad_syncs(false);
            let rewritten = log.begin_rewrite().unwrap().run();
            log.end_rewrite(rewritten).unwrap();
        }
        let mut ids = Vec::new();
        let mut visit = |record: Record<'_>| {
            ids.push(record.position.seq);
            std::ops::ControlFlow::Continue(())
        };
        log.read(Position::default(), 5, &mut visit).unwrap();
        assert_eq!((ids, log.damaged_messages()), (vec![0, 1, 2, 3, 4], 0));
    }
}

#[test]
fn a_preview_reads_what_a_start_would_find_and_changes_nothing() {
    let node = Node::new(1);
    node.store(0, b"ab");
    node.store(0, b"cd");
    node.lose_power(&mut |_| 0);
    let redo = Arc::new(Redo::read(&node.root).unwrap());
    let preview = SharedDisk::preview(node.folders[0].clone(), &redo, "0");
    let mut buffer = [9; 5];
    assert_eq!(preview.read_at(FILE, 1, &mut buffer).unwrap(), 3);
    assert_eq!((&buffer[..3], preview.len(FILE).unwrap()), (&b"bcd"[..], 4));
    assert_eq!(preview.read(FILE).unwrap().unwrap(), b"abcd");
    assert_eq!(node.content(0).unwrap(), b"ab");
}

#[test]
fn threads_that_sync_at_once_lose_nothing_on_a_real_disk() {
    const THREADS: usize = 8;
    const WRITES: u8 = 50;
    let top = tempfile::tempdir().unwrap();
    let root = DirDisk::new(top.path());
    let options = SharedLogOptions { part_bytes: 1 << 20, ..OPTIONS };
    let log = Arc::new(SharedLog::new(root.clone(), options, Moment(0)));
    let folder = |number: usize| DirDisk::new(top.path().join(number.to_string()));
    let start = Barrier::new(THREADS);
    std::thread::scope(|scope| {
        for number in 0..THREADS {
            let disk = SharedDisk::new(folder(number), Some(&log), &number.to_string());
            let start = &start;
            scope.spawn(move || {
                start.wait();
                for byte in 0..WRITES {
                    disk.append(FILE, byte.into(), &[byte]).unwrap();
                    disk.sync_handle(&[FILE]).sync().unwrap();
                }
            });
        }
    });

    // On a busy disk some syncs are direct, and only entries can be taken from a real file.
    let redo = Redo::read(&root).unwrap();
    assert!(redo.fault().is_none() && !redo.paths().is_empty());
    for number in 0..THREADS {
        redo.write(&format!("{number}/{FILE}"), &folder(number)).unwrap();
        assert_eq!(folder(number).read(FILE).unwrap().unwrap(), Vec::from_iter(0..WRITES));
    }
}

/// Random work on a node, with the bytes that each of its files has been promised to keep.
struct Run {
    node: Node,
    random: u64,
    promised: BTreeMap<usize, Vec<u8>>,
    /// The syncs under way, each with the file's content at its start.
    syncing: BTreeMap<usize, (SharedHandle<MemoryDisk>, Vec<u8>)>,
    /// The files whose write or sync has failed. Their owner must begin them anew.
    failed: Vec<usize>,
}

impl Run {
    const FOLDERS: usize = 4;

    fn draw(&mut self, count: usize) -> usize {
        self.random = xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes());
        (self.random % count as u64) as usize
    }

    fn bytes(&mut self) -> Vec<u8> {
        let len = if self.draw(20) == 0 { 300 } else { 1 + self.draw(40) };
        vec![1 + self.draw(255) as u8; len]
    }

    fn step(&mut self) -> Result<(), String> {
        let folder = self.draw(Self::FOLDERS);
        match self.draw(100) {
            _ if self.failed.contains(&folder) => self.begin_anew(folder),
            0..35 => {
                let bytes = self.bytes();
                if self.node.append(folder, &bytes).is_err() {
                    self.failed.push(folder);
                }
            }
            35..80 => self.sync(folder),
            80..90 => drop(self.node.pass(1)),
            90..92 => self.begin_anew(folder),
            92..94 => self.cut(folder),
            94..98 => self.change_troubles(folder),
            _ => return self.crash(),
        }
        Ok(())
    }

    /// Begins a sync, or ends the one that is under way.
    fn sync(&mut self, folder: usize) {
        if let Some((handle, content)) = self.syncing.remove(&folder) {
            match handle.sync() {
                Ok(()) => drop(self.promised.insert(folder, content)),
                Err(_) => self.failed.push(folder),
            }
        } else if let Some(content) = self.node.content(folder) {
            self.syncing.insert(folder, (self.node.disk(folder).sync_handle(&[FILE]), content));
        }
    }

    fn begin_anew(&mut self, folder: usize) {
        self.syncing.remove(&folder);
        let bytes = self.bytes();
        let is_renewed = if self.draw(2) == 0 {
            self.promised.remove(&folder);
            self.node.folders[folder].remove(FILE).unwrap();
            self.node.disk(folder).append(FILE, 0, &bytes).is_ok()
        } else {
            let replaced = self.node.disk(folder).replace(FILE, &bytes, true);
            replaced.inspect(|()| drop(self.promised.insert(folder, bytes))).is_ok()
        };
        self.failed.retain(|it| *it != folder);
        self.failed.extend((!is_renewed).then_some(folder));
    }

    fn cut(&mut self, folder: usize) {
        let Some(content) = self.node.content(folder).filter(|it| it.len() > 1) else { return };
        self.syncing.remove(&folder);
        let len = 1 + self.draw(content.len() - 1);
        if self.node.disk(folder).truncate(FILE, len as u64).is_ok() {
            self.promised.entry(folder).or_default().truncate(len);
        }
    }

    fn change_troubles(&mut self, folder: usize) {
        let disk = if self.draw(3) == 0 { &self.node.root } else { &self.node.folders[folder] };
        let (disk, trouble) = (disk.clone(), self.draw(5));
        disk.set_bad_syncs(trouble <= 1);
        disk.set_free_space((trouble == 2).then_some(50));
    }

    fn crash(&mut self) -> Result<(), String> {
        self.syncing.clear();
        self.node.disks().for_each(|disk| disk.set_free_space(None));
        // A kill leaves all pages, and a second crash may interrupt the recovery.
        for is_interrupted in [self.draw(3) == 0, false] {
            if self.draw(4) > 0 {
                let shares = Vec::from_iter((0..7).map(|_| self.draw(3) as u64));
                let mut shares = shares.into_iter().cycle();
                self.node.lose_power(&mut |bytes| bytes * shares.next().unwrap() / 2);
            }
            if is_interrupted {
                self.node.write_files();
            }
        }
        let fault = Redo::read(&self.node.root).unwrap().fault();
        if matches!(fault, Some(SharedLogFault::Missing(_) | SharedLogFault::Shortened(_))) {
            return Err(format!("a crash looks like a mistake of the operator: {fault:?}"));
        }
        self.node.start();
        // The owners of such files would rewrite them at a start.
        for folder in 0..Self::FOLDERS {
            if self.node.folders[folder].has_lost_pages(FILE) {
                self.failed.push(folder);
            }
        }
        for (folder, promised) in &self.promised {
            let found = self.node.content(*folder).unwrap_or_default();
            if !found.starts_with(promised) {
                return Err(format!("file {folder} has {found:?}, and not {promised:?}"));
            }
        }
        Ok(())
    }
}

fn run_seeds() -> Result<(), String> {
    for seed in 0..300 {
        let node = Node::new(Run::FOLDERS);
        let (promised, syncing) = (BTreeMap::new(), BTreeMap::new());
        let mut run = Run { node, random: seed, promised, syncing, failed: Vec::new() };
        for step in 0..600 {
            run.step().map_err(|error| format!("seed {seed}, step {step}: {error}"))?;
        }
    }
    Ok(())
}

#[test]
fn what_a_sync_has_promised_survives_crashes_failed_syncs_and_a_full_disk() {
    run_seeds().unwrap();
}

#[test]
fn each_planted_bug_of_the_shared_log_breaks_that_promise() {
    let bugs = [
        Mutant::ReusesSharedLogEarly,
        Mutant::KeepsEntriesOfChangedFile,
        Mutant::TrustsFileAfterFailedSettling,
    ];
    for bug in bugs.into_iter().filter(|_| IS_AVAILABLE) {
        assert!(plant(Some(bug), run_seeds).is_err(), "{}", bug.id());
    }
}

#[test]
fn the_first_sync_serves_all_files_that_were_queued() {
    let node = Node::new(3);
    for folder in 0..2 {
        node.store(folder, b"first");
        node.append(folder, b" second").unwrap();
        assert!(node.disk(folder).queue_sync(FILE));
    }
    node.append(2, b"new").unwrap();
    assert!(!node.disk(2).queue_sync(FILE), "a new file needs a sync of its own");

    node.disk(0).sync_handle(&[FILE]).sync().unwrap();
    node.lose_power(&mut |_| 0);
    node.write_files();
    assert_eq!([0, 1].map(|folder| node.content(folder).unwrap()), [b"first second"; 2]);
}
