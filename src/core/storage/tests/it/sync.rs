//! Tests of synced data, when syncs fail as they do on Linux.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_storage::{
    Batch, CacheBudget, Disk as _, Log, LogOptions, MemoryDisk, Mode, Position,
};
use proptest::collection::vec;
use proptest::prelude::*;

fn open(disk: &MemoryDisk, segment_bytes_max: u64, cache_bytes: u64) -> Log<MemoryDisk> {
    let cache = Arc::new(CacheBudget::new(cache_bytes));
    let options = LogOptions { mode: Mode::WriteThrough, segment_bytes_max, cache };
    Log::open(disk.clone(), options).expect("a memory disk can be read").0
}

fn append(log: &mut Log<MemoryDisk>, ids: std::ops::Range<u64>) -> io::Result<Position> {
    let mut batch = Batch::new();
    for id in ids.clone() {
        batch.push(&vec![id as u8; 100 + id as usize % 900], 0);
    }
    log.append(&mut batch, ids.start, 1, 0)
}

fn ids(log: &mut Log<MemoryDisk>) -> Vec<u64> {
    let mut ids = Vec::new();
    log.read(Position::default(), u64::MAX, &mut |record| {
        ids.push(record.id);
        ControlFlow::Continue(())
    })
    .expect("damage is passed over");
    ids
}

fn rewrite(log: &mut Log<MemoryDisk>) -> io::Result<()> {
    let rewrite = log.begin_rewrite().expect("a sync has failed");
    log.end_rewrite(rewrite.run())
}

#[test]
fn after_a_failed_sync_the_next_one_proves_nothing() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk, 10_000, 1 << 20);
    append(&mut log, 0..30).unwrap();
    log.sync().unwrap();
    append(&mut log, 30..60).unwrap();
    disk.set_bad_syncs(true);
    log.sync().unwrap_err();

    let refused = append(&mut log, 60..61).unwrap_err();
    assert_eq!(refused.to_string(), "the device failed");
    log.sync().unwrap_err();
    assert_eq!(ids(&mut log), (0..60).collect::<Vec<_>>(), "consumers go on");
    disk.crash(&mut |_| 0);
    assert_eq!(ids(&mut open(&disk, 10_000, 0)), (0..30).collect::<Vec<_>>());
}

#[test]
fn the_first_sync_after_a_kill_covers_all_small_segments() {
    let disk = MemoryDisk::new();
    let mut killed = open(&disk, 200, 0);
    for id in 0..60 {
        append(&mut killed, id..id + 1).unwrap();
    }
    assert!(killed.segments().len() > 10);
    open(&disk, 200, 0).sync().unwrap();
    disk.crash(&mut |_| 0);
    assert_eq!(ids(&mut open(&disk, 200, 0)), (0..60).collect::<Vec<_>>());
}

#[test]
fn what_a_failed_sync_lost_is_written_anew() {
    for (segment_bytes_max, cache_bytes) in [(1_000, 0), (10_000, 1 << 20), (1 << 20, 0)] {
        let disk = MemoryDisk::new();
        let mut log = open(&disk, segment_bytes_max, cache_bytes);
        for i in 0..10 {
            append(&mut log, i * 20..i * 20 + 20).unwrap();
            if i == 6 {
                log.sync().unwrap();
            }
        }
        disk.set_bad_syncs(true);
        log.sync().unwrap_err();
        disk.set_bad_syncs(false);

        rewrite(&mut log).unwrap();

        assert!(log.begin_rewrite().is_none(), "once is enough");
        append(&mut log, 200..220).unwrap();
        log.sync().unwrap();
        assert_eq!(ids(&mut log), (0..220).collect::<Vec<_>>());
        disk.crash(&mut |_| 0);
        assert_eq!(ids(&mut open(&disk, 10_000, 0)), (0..220).collect::<Vec<_>>());
        assert!(disk.list().unwrap().iter().all(|name| name.ends_with(".seg")));
    }
}

#[test]
fn an_empty_last_segment_keeps_its_later_records_after_a_rewrite() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk, 10_000, 0);
    append(&mut log, 0..60).unwrap();
    log.roll();
    // There is room for the header of a segment, and not for its records.
    disk.set_free_space(Some(100));
    append(&mut log, 60..80).unwrap_err();
    disk.set_free_space(None);
    disk.set_bad_syncs(true);
    log.sync().unwrap_err();
    disk.set_bad_syncs(false);
    rewrite(&mut log).unwrap();

    let first = append(&mut log, 60..80).unwrap();
    for name in log.release(first) {
        disk.remove(&name).unwrap();
    }
    assert_eq!(ids(&mut open(&disk, 10_000, 0)), (60..80).collect::<Vec<_>>());
}

#[test]
fn a_rewrite_that_fails_is_tried_again() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk, 10_000, 0);
    append(&mut log, 0..60).unwrap();
    disk.set_bad_syncs(true);
    log.sync().unwrap_err();
    disk.set_free_space(Some(100));
    assert_eq!(rewrite(&mut log).unwrap_err().kind(), io::ErrorKind::StorageFull);
    disk.set_free_space(None);
    disk.set_bad_syncs(true);
    rewrite(&mut log).unwrap_err();
    append(&mut log, 60..61).unwrap_err();
    disk.set_bad_syncs(false);
    rewrite(&mut log).unwrap();
    disk.crash(&mut |_| 0);
    assert_eq!(ids(&mut open(&disk, 10_000, 0)), (0..60).collect::<Vec<_>>());
}

#[test]
fn a_restart_does_not_end_the_doubt() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk, 10_000, 0);
    append(&mut log, 0..60).unwrap();
    disk.set_bad_syncs(true);
    log.sync().unwrap_err();
    disk.set_free_space(Some(0));
    rewrite(&mut log).unwrap_err();

    let mut log = open(&disk, 10_000, 0);
    append(&mut log, 60..61).unwrap_err();
    disk.set_free_space(None);
    disk.set_bad_syncs(false);
    rewrite(&mut log).unwrap();
    append(&mut log, 60..80).unwrap();
    log.sync().unwrap();
    disk.crash(&mut |_| 0);
    assert_eq!(ids(&mut open(&disk, 10_000, 0)), (0..80).collect::<Vec<_>>());
}

#[test]
fn what_is_finished_need_not_be_written_anew() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk, 1_000, 0);
    append(&mut log, 0..60).unwrap();
    disk.set_bad_syncs(true);
    log.sync().unwrap_err();
    for name in log.release(log.end()) {
        disk.remove(&name).unwrap();
    }
    disk.set_free_space(Some(0));
    rewrite(&mut log).unwrap();
    disk.set_free_space(None);
    append(&mut log, 60..61).unwrap();
    assert_eq!(ids(&mut log), [60]);
}

#[derive(Clone, Debug)]
enum Step {
    Append(u64),
    Sync,
    Rewrite,
    Release(u64),
    Roll,
    BadSyncs(bool),
    Kill,
    Crash(u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..40_u64).prop_map(Step::Append),
        6 => Just(Step::Sync),
        3 => Just(Step::Rewrite),
        1 => (1..50_u64).prop_map(Step::Release),
        1 => Just(Step::Roll),
        2 => any::<bool>().prop_map(Step::BadSyncs),
        1 => Just(Step::Kill),
        1 => any::<u8>().prop_map(Step::Crash),
    ]
}

proptest! {
    #[test]
    fn a_sync_that_succeeds_tells_the_truth(
        steps in vec(step(), 1..60),
        segment_bytes_max in 1_000..100_000_u64,
        cache_bytes in prop_oneof![Just(0), Just(1 << 20)],
    ) {
        let disk = MemoryDisk::new();
        let mut log = open(&disk, segment_bytes_max, cache_bytes);
        let mut next = 0;
        let mut released = 0;
        let mut safe = Vec::new();
        let mut appended = Vec::new();
        for step in steps {
            match step {
                Step::Append(count) => {
                    if append(&mut log, next..next + count).is_ok() {
                        appended.extend(next..next + count);
                    }
                    next += count;
                }
                Step::Sync => {
                    if log.sync().is_ok() {
                        safe.clone_from(&appended);
                    }
                }
                Step::Rewrite => {
                    if let Some(rewrite) = log.begin_rewrite()
                        && log.end_rewrite(rewrite.run()).is_ok()
                    {
                        safe.clone_from(&appended);
                    }
                }
                Step::Release(count) => {
                    let mut to = log.start();
                    log.read(to, to.seq + count, &mut |record| {
                        to = record.next;
                        released = released.max(record.id + 1);
                        ControlFlow::Continue(())
                    }).unwrap();
                    for name in log.release(to) {
                        disk.remove(&name).unwrap();
                    }
                }
                Step::Roll => log.roll(),
                Step::BadSyncs(are_bad) => disk.set_bad_syncs(are_bad),
                Step::Kill => log = open(&disk, segment_bytes_max, cache_bytes),
                Step::Crash(keep) => {
                    disk.crash(&mut |unsynced| unsynced * u64::from(keep) / 255);
                    log = open(&disk, segment_bytes_max, cache_bytes);
                    appended = ids(&mut log);
                    let lost = safe.iter().filter(|id| **id >= released && !appended.contains(id));
                    prop_assert_eq!(lost.collect::<Vec<_>>(), Vec::<&u64>::new());
                    safe.clear();
                }
            }
        }
    }
}
