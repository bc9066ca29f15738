//! Tests that missing files are noticed.

use std::sync::Arc;

use grapevine_storage::{Batch, Disk as _, Gap, Log, LogOptions, MemoryDisk, Mode, Position};

fn open(disk: &MemoryDisk, mode: Mode) -> Log<MemoryDisk> {
    let options = LogOptions { mode, segment_bytes_max: 1_000, cache: Arc::default() };
    Log::open(disk.clone(), options).expect("a memory disk can be read").0
}

/// Writes five files of ten messages each. Returns the end of the log.
fn five_files(disk: &MemoryDisk) -> Position {
    let mut log = open(disk, Mode::WriteThrough);
    for i in 0..5 {
        let mut batch = Batch::new();
        for _ in 0..10 {
            batch.push(b"message", 0);
        }
        log.append(&mut batch, i * 10, 1, 0).expect("there is disk space");
        log.roll();
    }
    log.end()
}

fn name(seq: u64) -> String {
    format!("{seq:020}.seg")
}

#[test]
fn a_file_that_is_gone_is_named_with_its_messages() {
    let before = |seq| format!("before {}", name(seq));
    for (gone, from, expected) in [
        (vec![], 0, vec![]),
        (vec![0], 0, vec![(0, 10, name(0))]),
        (vec![0], 4, vec![(4, 10, before(10))]),
        (vec![0], 10, vec![]),
        (vec![20], 0, vec![(20, 30, name(20))]),
        (vec![20], 27, vec![(27, 30, name(20))]),
        (vec![10, 20], 0, vec![(10, 30, name(10))]),
        (vec![40], 0, vec![(40, 50, name(40))]),
        (vec![10, 40], 30, vec![(40, 50, name(40))]),
        (vec![0, 10, 20, 30, 40], 0, vec![(0, 50, name(0))]),
    ] {
        let disk = MemoryDisk::new();
        let end = five_files(&disk);
        for &seq in gone.iter() {
            disk.remove(&name(seq)).unwrap();
        }
        let log = open(&disk, Mode::WriteThrough);
        let from = Position { seq: from, offset: from * (end.offset / 50) };
        let gaps = log.gaps(from, end).unwrap();
        let expected = expected.into_iter().map(|(from, until, file)| Gap { from, until, file });
        assert_eq!(gaps, expected.collect::<Vec<_>>(), "without {gone:?}, from {from:?}");
    }
}

#[test]
fn a_file_emptied_by_a_power_failure_is_named() {
    let disk = MemoryDisk::new();
    let end = five_files(&disk);
    disk.damage(&name(40), Vec::clear);
    let options =
        LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1_000, cache: Arc::default() };
    let (log, recovery) = Log::open(disk, options).unwrap();
    assert_eq!(recovery.emptied, Some(name(40)));
    let gap = Gap { from: 40, until: 50, file: name(40) };
    assert_eq!(log.gaps(Position::default(), end).unwrap(), [gap]);
}

#[test]
fn what_never_had_to_be_written_is_not_missing() {
    let disk = MemoryDisk::new();
    let behind = Mode::WriteBehind { messages_max: 10 };
    let mut log = open(&disk, behind);
    for i in 0..4 {
        let mut batch = Batch::new();
        for _ in 0..8 {
            batch.push(b"message", 0);
        }
        log.append(&mut batch, i * 8, 1, 0).unwrap();
        if i % 2 == 0 {
            log.flush().unwrap();
        } else {
            for name in log.release(log.end()).iter() {
                disk.remove(name).unwrap();
            }
        }
    }
    let end = log.end();
    log.flush().unwrap();
    let log = open(&disk, behind);
    assert_eq!(log.gaps(log.start(), log.end().min(end)).unwrap(), []);
}
