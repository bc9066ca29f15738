//! What lost power leaves in the log of a copy, and which records other nodes then send again.

use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_storage::{Batch, Cursor, Disk as _, Log, LogOptions, MemoryDisk, Mode, cut_at_hole};

const RECORDS: u64 = 60;

fn open(disk: &MemoryDisk) -> Log<MemoryDisk> {
    let options =
        LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1_000, cache: Arc::default() };
    Log::open(disk.clone(), options).expect("opens").0
}

/// A log of several files, and their names.
fn written() -> (MemoryDisk, Vec<String>) {
    let disk = MemoryDisk::default();
    let mut log = open(&disk);
    for number in 0..RECORDS {
        let mut batch = Batch::new();
        batch.push(format!("message {number}").as_bytes(), 0);
        log.append(&mut batch, number + 1, 1, 0).expect("writes");
    }
    let names = disk.list().expect("lists");
    assert!(names.len() >= 3, "{names:?}");
    (disk, names)
}

/// The numbers of the records that can be read.
fn records(disk: &MemoryDisk) -> Vec<u64> {
    let (mut log, mut seqs) = (open(disk), Vec::new());
    log.read(Cursor::default(), u64::MAX, &mut |record| {
        seqs.push(record.cursor.seq);
        ControlFlow::Continue(())
    })
    .expect("reads");
    seqs
}

#[test]
fn a_copy_ends_before_its_first_hole() {
    let (disk, names) = written();
    disk.truncate(&names[1], disk.len(&names[1]).unwrap() / 2).unwrap();
    let all = records(&disk);
    cut_at_hole(&disk, |_, _| false).unwrap();
    assert_eq!(records(&disk), all, "these records are finished, and no copy needs them");

    cut_at_hole(&disk, |_, _| true).unwrap();
    let left = records(&disk);
    assert!(left.len() > 1 && left.len() < all.len());
    assert_eq!(left, (0..left.len() as u64).collect::<Vec<_>>());
    assert_eq!(open(&disk).end().seq, left.len() as u64);
}

#[test]
fn a_copy_without_its_beginning_begins_again() {
    let (disk, names) = written();
    disk.remove(&names[0]).unwrap();
    cut_at_hole(&disk, |_, _| true).unwrap();
    assert_eq!(open(&disk).end(), Cursor::default());
}

#[test]
fn a_file_without_a_header_goes_with_those_after_it() {
    let (disk, names) = written();
    disk.truncate(&names[1], 19).unwrap();
    let first = records(&disk).into_iter().take_while(|seq| format!("{seq:020}.seg") < names[1]);
    let first = first.count() as u64;
    cut_at_hole(&disk, |_, _| true).unwrap();
    assert_eq!(open(&disk).end().seq, first);
}
