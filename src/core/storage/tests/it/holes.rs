//! What damage and power failures leave in the log of a replica, and that no good record is lost.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_storage::{
    Batch, Disk as _, Log, LogOptions, MemoryDisk, MessageKeys, Mode, Position, Salvage,
    SavedPosition, SyncHandle as _, cut_damage, set_aside_behind_hole,
};

const RECORDS: u64 = 40;

fn open(disk: &MemoryDisk) -> Log<MemoryDisk> {
    let options =
        LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1_000, cache: Arc::default() };
    Log::open(disk.clone(), options).expect("opens").0
}

/// A log of several files, and their names. Each record has 64 bytes, a key, and its seq as its id.
fn written() -> (MemoryDisk, Vec<String>) {
    let disk = MemoryDisk::default();
    let mut log = open(&disk);
    for number in 0..RECORDS {
        let mut batch = Batch::new();
        let keys = MessageKeys { key: Some(7), id: None };
        batch.push_with_keys(format!("message {number:012}").as_bytes(), 0, keys);
        log.append(&mut batch, number, 1, 0).expect("writes");
    }
    let names = disk.list().expect("lists");
    assert!(names.len() >= 3, "{names:?}");
    (disk, names)
}

/// The ids of the records that the log has.
fn records(disk: &MemoryDisk) -> Vec<u64> {
    let mut log = open(disk);
    let mut ids = Vec::new();
    log.read(Position::default(), u64::MAX, &mut |record| {
        ids.push(record.id);
        ControlFlow::Continue(())
    })
    .expect("reads");
    ids
}

/// The ids of the records that are set aside.
fn set_aside(disk: &MemoryDisk) -> Vec<u64> {
    let mut ids = Vec::new();
    if let Some(salvage) = Salvage::find(disk.clone()).expect("lists") {
        let read = salvage.records(&mut |record, seqs| {
            assert!(seqs.contains(&record.id), "{} is not in {seqs:?}", record.id);
            ids.push(record.id);
            Ok(())
        });
        read.expect("reads");
    }
    ids
}

/// The ids that are neither in the log nor set aside.
fn lost(disk: &MemoryDisk) -> Vec<u64> {
    let left = BTreeSet::from_iter(records(disk).into_iter().chain(set_aside(disk)));
    (0..RECORDS).filter(|id| !left.contains(id)).collect()
}

#[test]
fn a_replica_ends_before_its_first_hole_and_keeps_what_follows() {
    let (disk, names) = written();
    disk.truncate(&names[1], disk.len(&names[1]).unwrap() / 2).unwrap();
    let all = records(&disk);
    assert!(!set_aside_behind_hole(&disk, |_, _| false).unwrap());
    assert_eq!(records(&disk), all, "these records are finished, and no replica needs them");

    assert!(set_aside_behind_hole(&disk, |_, _| true).unwrap());
    let left = records(&disk);
    assert!(left.len() > 1 && left.len() < all.len());
    assert_eq!(left, (0..left.len() as u64).collect::<Vec<_>>());
    assert_eq!(open(&disk).end().seq, left.len() as u64);
    assert_eq!([left, set_aside(&disk)].concat(), all);
    assert!(!set_aside_behind_hole(&disk, |_, _| true).unwrap(), "the next start finds no hole");
}

#[test]
fn records_that_are_missing_in_a_preallocated_file_are_a_hole() {
    let (disk, names) = written();
    disk.truncate(&names[1], disk.len(&names[1]).unwrap() - 64).unwrap();
    disk.preallocate(&names[1], 4_096).unwrap();
    assert!(set_aside_behind_hole(&disk, |_, _| true).unwrap());
    assert_eq!(lost(&disk), [open(&disk).end().seq]);
}

#[test]
fn a_replica_without_its_beginning_begins_again() {
    let (disk, names) = written();
    disk.remove(&names[0]).unwrap();
    let all = records(&disk);
    assert!(set_aside_behind_hole(&disk, |_, _| true).unwrap());
    assert_eq!(open(&disk).end(), Position::default());
    assert_eq!(set_aside(&disk), all);
}

#[test]
fn a_file_without_a_header_keeps_its_good_records() {
    for file in 0..3 {
        let (disk, names) = written();
        disk.damage(&names[file], |bytes| bytes[..150].fill(0));
        assert!(set_aside_behind_hole(&disk, |_, _| true).unwrap());
        let first = 15 * file as u64;
        assert_eq!(open(&disk).end().seq, first);
        assert_eq!(lost(&disk), [first, first + 1], "file {file}");
    }
}

#[test]
fn one_wrong_bit_costs_one_record_at_most() {
    let (whole, names) = written();
    let last = names.last().unwrap();
    for at in 0..whole.len(last).unwrap() as usize {
        for bit in 0..8 {
            let disk = whole.snapshot();
            disk.damage(last, |bytes| bytes[at] ^= 1 << bit);
            let of_own_log = lost(&disk.snapshot());
            assert!(of_own_log.len() <= 1, "bit {bit} of byte {at}: {of_own_log:?}");
            set_aside_behind_hole(&disk, |_, _| true).unwrap();
            assert_eq!(lost(&disk), of_own_log, "bit {bit} of byte {at}");
        }
    }
}

#[test]
fn a_full_disk_or_a_power_failure_loses_nothing_that_is_being_set_aside() {
    let (whole, names) = written();
    whole.sync_handle(&Vec::from_iter(names.iter().map(String::as_str))).sync().unwrap();
    whole.damage(&names[2], |bytes| bytes[80 + 2 * 64 + 50] ^= 1);
    for free_space in (0..700).step_by(50) {
        let disk = whole.snapshot();
        disk.set_free_space(Some(free_space));
        drop(set_aside_behind_hole(&disk, |_, _| true));
        disk.crash(&mut |_| 0);
        assert_eq!(lost(&disk), [32], "{free_space} bytes free");
    }
}

#[test]
fn records_go_back_into_the_log_once_the_hole_is_filled() {
    let (whole, names) = written();
    let disk = whole.snapshot();
    disk.damage(&names[2], |bytes| bytes[80 + 2 * 64 + 50] ^= 1);
    set_aside_behind_hole(&disk, |_, _| true).unwrap();
    let mut log = open(&disk);
    let salvage = Salvage::find(disk.clone()).unwrap().unwrap();
    assert_eq!(salvage.end().unwrap(), RECORDS);
    let restore = |log: &mut Log<MemoryDisk>| {
        let mut end = log.end();
        let mut append = |_, span, bytes: &[u8]| log.append_span(span, bytes).map(|()| log.end());
        salvage.restore(&mut end, &mut append).unwrap();
        end.seq
    };
    assert_eq!(restore(&mut log), 32);

    let mut bytes = Vec::new();
    let span = open(&whole).read_span(log.end(), 3 * 64, &mut bytes).unwrap().unwrap();
    log.append_span(span, &bytes).unwrap();
    assert_eq!(restore(&mut log), RECORDS);
    assert_eq!(records(&disk), records(&whole));
}

#[test]
fn a_power_failure_may_empty_a_renamed_file_but_never_one_that_was_replaced() {
    for keep in [0, 1, u64::MAX] {
        let disk = MemoryDisk::default();
        for name in ["renamed", "replaced"] {
            disk.replace(name, b"old", true).unwrap();
        }
        disk.append("unsynced", 0, b"new").unwrap();
        disk.rename("unsynced", "renamed").unwrap();
        disk.replace("replaced", b"new", false).unwrap();
        disk.crash(&mut |_| keep);
        let left = ["renamed", "replaced"].map(|name| disk.read(name).unwrap().unwrap());
        let wanted = match keep {
            0 => ["", "old"],
            1 => ["old", "new"],
            _ => ["new", "new"],
        };
        assert_eq!(left, wanted.map(str::as_bytes));
    }
}

#[test]
fn an_earlier_file_without_a_header_does_not_move_the_end_of_the_log() {
    let (disk, names) = written();
    let end = open(&disk).end();
    disk.damage(&names[0], |bytes| bytes[..100].fill(0));
    assert_eq!(open(&disk).end(), end, "other replicas send the next record for this position");
}

#[test]
fn lost_headers_are_rebuilt_as_they_were_without_disk_space() {
    let (whole, names) = written();
    for damaged in [&names[..1], &names[1..2], &names[2..], &names[..]] {
        let disk = whole.snapshot();
        for name in damaged {
            disk.damage(name, |bytes| bytes[..80].fill(0));
        }
        disk.set_free_space(Some(0));
        assert!(!set_aside_behind_hole(&disk, |_, _| true).unwrap(), "{damaged:?}");
        for name in &names {
            assert_eq!(disk.read(name).unwrap(), whole.read(name).unwrap(), "{damaged:?}");
        }
    }
}

#[test]
fn a_bad_first_block_costs_only_its_records_if_the_next_file_proves_the_header() {
    let (disk, names) = written();
    disk.remove(&names[0]).unwrap();
    disk.damage(&names[1], |bytes| bytes[..150].fill(0));
    assert_eq!(records(&disk), Vec::from_iter(17..RECORDS));
}

#[test]
fn a_header_is_not_rebuilt_once_other_records_have_taken_the_place_of_its_file() {
    let (disk, names) = written();
    disk.damage(&names[2], |bytes| bytes[..150].fill(0));
    let mut batch = Batch::new();
    batch.push(b"new", 0);
    open(&disk).append(&mut batch, 100, 1, 0).unwrap();

    let options = open(&disk).options().clone();
    let saved = [SavedPosition { position: open(&disk).end(), id: None }];
    assert!(Log::open_with_positions(disk.clone(), options, &saved).unwrap().1.lacks_header);
    assert_eq!(records(&disk), Vec::from_iter((0..30).chain([100])));
}

#[test]
fn a_file_that_a_repair_has_cut_off_gets_its_own_header_back() {
    // The next file tells how the first cut file counts, and a pending message tells for the last.
    for (file, pending_seq) in [(1, 0), (2, 38)] {
        let (disk, names) = written();
        disk.damage(&names[file], |bytes| bytes[80 + 64 + 50] ^= 1);
        let mut log = open(&disk);
        let mut saved = Vec::new();
        log.read(Position::default(), u64::MAX, &mut |record| {
            if record.position.seq == pending_seq {
                saved.push(SavedPosition { position: record.position, id: Some(record.id) });
            }
            ControlFlow::Continue(())
        })
        .unwrap();
        let options = log.options().clone();
        let mut damage = log.take_damage();
        damage.extend(Log::open(disk.clone(), options.clone()).unwrap().1.damaged);
        assert_eq!(cut_damage(&disk, &damage[..1]).unwrap(), 1);
        let rest = disk.list().unwrap().remove(file + 1);
        let header = disk.read(&rest).unwrap().unwrap()[..80].to_vec();

        disk.damage(&rest, |bytes| bytes[..250].fill(0));
        Log::open_with_positions(disk.clone(), options, &saved).unwrap();

        assert_eq!(disk.read(&rest).unwrap().unwrap()[..80], header, "file {file}");
    }
}
