//! Rule T4: a start reads what the last frame says, and damage makes no message finished.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::saved::{ChannelEntry, Jump, SavedChannel, SavedChapter, SavedCursor, SavedMessage};
use crate::{ChapterName, LogId, MemoryDisk, Position, SavedTopic};

fn position(seq: u64) -> Position {
    Position { seq, offset: 50 * seq }
}

/// A channel that has read up to `next`.
fn entry(next: u64, pending: &[u64], left: Option<&[u64]>) -> ChannelEntry {
    let jumps = vec![Jump { at: 90, to: position(95) }];
    let cursor =
        SavedCursor { next: position(next), known_end: position(99), deferred_ahead: 1, jumps };
    let message =
        |&id: &u64| SavedMessage { id, position: position(id), ..SavedMessage::default() };
    let cursors = [(LogId::OWN, cursor)].into();
    let pending = pending.iter().map(message).collect();
    let left = left.map(|left| left.iter().map(|&seq| (LogId::OWN, seq)).collect());
    let began_at = position(next / 2);
    ChannelEntry { state: SavedChannel { is_paused: false, began_at, cursors, pending }, left }
}

fn frame(number: u64, channel: &str, entry: ChannelEntry) -> Frame {
    let topic = SavedTopic {
        exported_end: Some(Position { seq: u64::MAX, offset: u64::MAX }),
        is_paused: false,
        high_watermark: position(99),
        compacted_end: position(number),
    };
    Frame { topic, channels: vec![(channel.to_owned(), entry)], ..Frame::default() }
}

/// A journal of five writes, and its length after each.
fn history() -> (MemoryDisk, Vec<u64>) {
    let disk = MemoryDisk::default();
    let mut journal = Journal::new(disk.clone());
    let created = |name: &str, frame| Frame { created: vec![name.to_owned()], ..frame };
    let name = ChapterName { epoch: 7, writer: 8, number: 9 };
    let chapter =
        SavedChapter { name, deleted: [("x".to_owned(), 3)].into(), ..SavedChapter::default() };
    let chapters = Some([(LogId::COMPACTED.next(false), chapter)].into());
    let first = Frame { chapters, ..created("c", frame(0, "c", entry(10, &[1, 2, 3], None))) };
    journal.rewrite(&first, false).unwrap();
    let mut lengths = vec![disk.len(JOURNAL_FILE).unwrap()];
    for frame in [
        frame(1, "c", entry(20, &[15], Some(&[1]))),
        created("d", frame(2, "d", entry(20, &[], None))),
        frame(3, "c", entry(30, &[25], Some(&[2]))),
        frame(4, "d", entry(40, &[35], None)),
    ] {
        journal.append(&frame, false).unwrap();
        lengths.push(disk.len(JOURNAL_FILE).unwrap());
    }
    (disk, lengths)
}

/// The unfinished messages below 50 of each channel.
fn unfinished(disk: &MemoryDisk) -> BTreeMap<String, Vec<u64>> {
    let channels = Journal::open(disk.clone()).unwrap().1.channels.into_iter();
    let of = |state: SavedChannel| {
        let next = state.cursors[&LogId::OWN].next.seq;
        state.pending.iter().map(|pending| pending.id).chain(next..50).collect()
    };
    channels.map(|(name, it)| (name, it.state.map_or_else(|| (0..50).collect(), of))).collect()
}

#[test]
fn a_start_reads_what_the_last_frame_says() {
    let (disk, _) = history();
    let (journal, found) = Journal::open(disk.clone()).unwrap();
    assert!(found.flaws.is_empty() && !journal.wants_whole(0));
    assert_eq!(
        found.chapters.values().map(|chapter| chapter.deleted["x"]).collect::<Vec<_>>(),
        [3]
    );
    assert_eq!(unfinished(&disk)["c"][..4], [3, 15, 25, 30]);
    assert_eq!(unfinished(&disk)["d"][..2], [35, 40]);
}

#[test]
fn a_cut_anywhere_leaves_the_frames_before_it() {
    let (disk, lengths) = history();
    for len in (lengths[0]..lengths[4]).rev() {
        disk.truncate(JOURNAL_FILE, len).unwrap();
        let (journal, found) = Journal::open(disk.clone()).unwrap();
        let whole = lengths.iter().filter(|&&end| end <= len).count() as u64;
        let last = found.topic.unwrap().compacted_end.seq;
        assert!(last + 1 == whole || (last, whole) == (2, 2), "cut at {len}");
        assert_eq!(journal.wants_whole(0), !found.flaws.is_empty(), "no frame behind a torn one");
    }
}

#[test]
fn a_flipped_byte_anywhere_is_reported_and_finishes_no_message() {
    let (disk, lengths) = history();
    let sound = unfinished(&disk);
    for at in 0..lengths[4] as usize {
        disk.damage(JOURNAL_FILE, |bytes| bytes[at] ^= 0x10);
        let (journal, found) = Journal::open(disk.clone()).unwrap();
        assert!(!found.flaws.is_empty() && journal.wants_whole(0), "byte {at}");
        let left = unfinished(&disk);
        for (name, owed) in &sound {
            assert!(owed.iter().all(|seq| left[name].contains(seq)), "byte {at}, {name}");
            let is_behind = left[name] != *owed;
            assert!(!is_behind || found.channels[name].compacted_end.seq < 4, "byte {at}, {name}");
        }
        disk.damage(JOURNAL_FILE, |bytes| bytes[at] ^= 0x10);
    }
}

#[test]
fn a_full_disk_in_a_rewrite_leaves_the_journal_and_a_lost_one_the_one_before() {
    let (disk, _) = history();
    let before = unfinished(&disk);
    let (mut journal, _) = Journal::open(disk.clone()).unwrap();
    let whole = frame(5, "c", entry(49, &[], None));
    disk.set_free_space(Some(60));
    journal.append(&whole, false).unwrap_err();
    assert!(journal.wants_whole(0));
    journal.rewrite(&whole, false).unwrap_err();
    assert_eq!(unfinished(&disk), before);

    disk.set_free_space(None);
    journal.rewrite(&whole, false).unwrap();
    disk.crash(&mut |_| 0);
    assert_eq!(unfinished(&disk), [("c".to_owned(), vec![49])].into());
    disk.rename(JOURNAL_FILE, NEW_FILE).unwrap();
    assert_eq!(unfinished(&disk)["c"], [49], "a crash between the two renames");
    disk.remove(NEW_FILE).unwrap();
    assert_eq!(unfinished(&disk), before);
    assert_eq!(Journal::open(disk).unwrap().1.flaws[0].file, JOURNAL_FILE);
}

#[test]
fn a_journal_that_has_grown_wants_the_whole_state() {
    let (mut journal, _) = Journal::open(history().0).unwrap();
    let frame = frame(5, "c", entry(49, &[], None));
    let mut frames = 0;
    while !journal.wants_whole(1_000) {
        journal.append(&frame, false).unwrap();
        frames += 1;
    }
    assert!((1_000..2_000).contains(&frames), "{frames}");
}

#[test]
fn a_later_format_is_refused() {
    let (disk, _) = history();
    disk.damage(JOURNAL_FILE, |bytes| {
        bytes[4] = 2;
        let crc = crc32c::crc32c(&bytes[..12]);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    });
    let error = Journal::open(disk).unwrap_err().to_string();
    assert!(error.contains("journal: format version 2 is not known"), "{error}");
}

proptest! {
    #[test]
    fn any_bytes_are_a_frame_or_refused(changes in vec(any::<(usize, u8)>(), 0..6)) {
        let mut bytes = frame(1, "c", entry(20, &[15, 16], Some(&[1]))).encode();
        let len = bytes.len();
        for (at, byte) in changes.iter() {
            bytes[at % len] = *byte;
        }
        if let Ok(frame) = Frame::decode(&bytes) {
            prop_assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
        }
    }
}
