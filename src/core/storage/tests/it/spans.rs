//! Copying records from one log to another.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_storage::{Batch, Disk, Log, LogOptions, MemoryDisk, Mode, Position, Span};

fn open(disk: &MemoryDisk, mode: Mode) -> Log<MemoryDisk> {
    let options = LogOptions { mode, segment_bytes_max: 4_000, cache: Arc::default() };
    Log::open(disk.clone(), options).expect("a memory disk can be read").0
}

fn append(log: &mut Log<MemoryDisk>, from: u64, count: u64) {
    let mut batch = Batch::new();
    for i in from..from + count {
        batch.push(&vec![i as u8; 100 + i as usize % 90], 0);
    }
    log.append(&mut batch, from, 1, 5).expect("appended");
}

/// Copies the records that `replica` lacks, in pieces of at most `bytes_max`.
fn ship(log: &mut Log<MemoryDisk>, replica: &mut Log<MemoryDisk>, bytes_max: usize) {
    let mut bytes = Vec::new();
    while let Some(span) = log.read_span(replica.end(), bytes_max, &mut bytes).expect("read") {
        assert!(bytes.len() <= bytes_max || span.end.seq == span.first.seq + 1);
        replica.append_span(span, &bytes).expect("appended");
        bytes.clear();
    }
}

fn records(log: &mut Log<MemoryDisk>) -> Vec<(u64, u64, Vec<u8>)> {
    let mut all = Vec::new();
    log.read(Position::default(), u64::MAX, &mut |record| {
        all.push((record.position.seq, record.id, record.body.to_vec()));
        ControlFlow::Continue(())
    })
    .expect("read");
    all
}

#[test]
fn a_replica_has_the_same_files_byte_for_byte_from_memory_and_from_the_disk() {
    for mode in [Mode::WriteThrough, Mode::WriteBehind { messages_max: 1_000 }] {
        let disk = MemoryDisk::new();
        let replica_disk = MemoryDisk::new();
        let mut log = open(&disk, mode);
        let mut replica = open(&replica_disk, Mode::WriteThrough);
        for (round, bytes_max) in [(0, 1), (1, 1_000), (2, 100_000)] {
            append(&mut log, round * 50, 20);
            append(&mut log, round * 50 + 20, 30);
            ship(&mut log, &mut replica, bytes_max);
            assert_eq!(replica.end(), log.end());
            log.flush().unwrap();
            log.go_idle(); // the next records are read from the disk
        }
        assert!(disk.list().unwrap().len() > 3);
        assert_eq!(disk.list().unwrap(), replica_disk.list().unwrap());
        for name in disk.list().unwrap() {
            assert_eq!(disk.read(&name).unwrap(), replica_disk.read(&name).unwrap(), "{name}");
        }
        assert_eq!(records(&mut open(&replica_disk, Mode::WriteThrough)), records(&mut log));
    }
}

#[test]
fn a_replica_goes_on_after_a_gap_and_over_a_restart() {
    let disk = MemoryDisk::new();
    let replica_disk = MemoryDisk::new();
    let mut log = open(&disk, Mode::WriteThrough);
    let mut replica = open(&replica_disk, Mode::WriteThrough);
    append(&mut log, 0, 10);
    ship(&mut log, &mut replica, 500);
    for round in 1..10 {
        append(&mut log, round * 10, 10);
    }
    let floor = log.segments()[2].first;
    for name in log.release(floor).iter() {
        disk.remove(name).unwrap();
    }
    ship(&mut log, &mut replica, 1_000);
    let mut replica = open(&replica_disk, Mode::WriteThrough);
    assert_eq!(replica.end(), log.end());
    append(&mut log, 100, 10);
    ship(&mut log, &mut replica, 1_000);
    let have = records(&mut replica);
    let want = records(&mut log);
    assert_eq!(have[have.len() - want.len()..], want, "and the ten from before the gap");
    assert_eq!(have.len(), want.len() + 10);

    let names = replica.release_before(60);
    assert!(!names.is_empty());
    for name in names.iter() {
        replica_disk.remove(name).unwrap();
    }
    assert!(records(&mut replica).iter().any(|record| record.0 == 60));
    replica.give_up_last();
    for name in replica.release_before(1_000).iter() {
        replica_disk.remove(name).unwrap();
    }
    assert_eq!(records(&mut replica), []);
    assert_eq!(
        open(&replica_disk, Mode::WriteThrough).end(),
        log.end(),
        "the position is remembered"
    );
}

#[test]
fn records_that_were_damaged_or_do_not_fit_are_refused() {
    let disk = MemoryDisk::new();
    let replica_disk = MemoryDisk::new();
    let mut log = open(&disk, Mode::WriteThrough);
    let mut replica = open(&replica_disk, Mode::WriteThrough);
    append(&mut log, 0, 3);
    let mut bytes = Vec::new();
    let span = log.read_span(Position::default(), 10_000, &mut bytes).unwrap().unwrap();
    let kind = |result: io::Result<()>| result.unwrap_err().kind();
    for at in [0, 9, 50, bytes.len() - 1] {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert_eq!(kind(replica.append_span(span, &changed)), io::ErrorKind::InvalidData, "{at}");
    }
    let cut = &bytes[..bytes.len() - 1];
    assert_eq!(kind(replica.append_span(span, cut)), io::ErrorKind::InvalidData);
    let moved = Span { index_base: 0, first: Position { seq: 1, ..span.first }, ..span };
    assert_eq!(kind(replica.append_span(moved, &bytes)), io::ErrorKind::InvalidData);
    replica.append_span(span, &bytes).expect("appended");
    assert_eq!(records(&mut replica), records(&mut log));

    let mut other = open(&MemoryDisk::new(), Mode::WriteThrough);
    append(&mut other, 50, 9);
    let mut longer = Vec::new();
    let span = other.read_span(Position::default(), 10_000, &mut longer).unwrap().unwrap();
    assert_eq!(kind(replica.append_span(span, &longer)), io::ErrorKind::InvalidInput);
    assert_eq!(records(&mut replica), records(&mut log));
}

#[test]
fn records_that_are_here_already_are_passed_over() {
    let disk = MemoryDisk::new();
    let replica_disk = MemoryDisk::new();
    let mut log = open(&disk, Mode::WriteThrough);
    let mut replica = open(&replica_disk, Mode::WriteThrough);
    append(&mut log, 0, 3);
    ship(&mut log, &mut replica, 10_000);
    append(&mut log, 3, 3);
    log.go_idle(); // all six are read together, from the disk
    let mut bytes = Vec::new();
    let span = log.read_span(Position::default(), 10_000, &mut bytes).unwrap().unwrap();
    for _ in 0..2 {
        replica.append_span(span, &bytes).expect("the last three are new, then none");
        assert_eq!(replica.end(), log.end());
        assert_eq!(records(&mut replica), records(&mut log));
    }
}
