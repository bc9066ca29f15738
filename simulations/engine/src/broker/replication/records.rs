//! Reads the chapters of a simulated disk without changing it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use grapevine_replication::Chapter;
use grapevine_storage::{MemoryDisk, Record, Salvage, set_aside_behind_hole};

use crate::broker::policies::{number, open_to_read};
use crate::broker::shared_log::copy_of_chapter;
use crate::broker::store::Store;

/// Stands for the seq of a record in a file without a header.
const UNKNOWN_SEQ: u64 = u64::MAX;

/// The messages of a disk, by chapter and record.
pub(crate) type Records = BTreeMap<(Chapter, u64), u64>;

/// The messages that a start would find, with their chapters. Unlike [`Records`], this includes
/// those in files without a header, whose record numbers are lost.
pub(crate) type Readable = BTreeSet<(Chapter, u64)>;

pub(crate) fn records(store: &Store) -> Records {
    let all = places_in(store, store.chapters()).into_iter();
    all.filter(|((_, seq), _)| *seq != UNKNOWN_SEQ).collect()
}

/// The place of each good record in `chapters`, and the number of its message.
pub(crate) fn places_in(
    store: &Store,
    chapters: impl IntoIterator<Item = Chapter>,
) -> Vec<((Chapter, u64), u64)> {
    let mut places = Vec::new();
    for chapter in chapters {
        visit_messages(store, &chapter, |seq, number| {
            places.push(((chapter.clone(), seq), number));
        });
    }
    places
}

pub(crate) fn readable(store: &Store) -> Readable {
    readable_in(store, store.chapters())
}

pub(crate) fn readable_in(store: &Store, chapters: impl IntoIterator<Item = Chapter>) -> Readable {
    let all = places_in(store, chapters).into_iter();
    all.map(|((chapter, _), number)| (chapter, number)).collect()
}

/// The messages of a chapter with one of `seqs` that a disk can give to a repair.
pub(crate) fn numbers_of(store: &Store, chapter: &Chapter, seqs: Range<u64>) -> Vec<u64> {
    let mut numbers = Vec::new();
    let mut note = |seq, number| {
        if seqs.contains(&seq) {
            numbers.push(number);
        }
    };
    visit_messages(store, chapter, &mut note);
    if let Some(dir) = store.chapter_dir(chapter)
        && let Ok(Some(kept)) = Salvage::with_kept(dir.main.snapshot())
    {
        visit_salvage(&kept, &mut note);
    }
    numbers
}

/// The id of a message, if the log of `chapter` has a good record of it.
pub(crate) fn id_in(store: &Store, chapter: &Chapter, message: u64) -> Option<u64> {
    let mut log = open_to_read(copy_of_chapter(store, chapter)?).ok()?;
    let mut id = None;
    drop(log.read(log.start(), u64::MAX, &mut |record| {
        if number(record.body) != Some(message) {
            return ControlFlow::Continue(());
        }
        id = Some(record.id);
        ControlFlow::Break(())
    }));
    id
}

/// Passes each good record to `visit`: its seq, and the number of its message.
fn visit_messages(store: &Store, chapter: &Chapter, mut visit: impl FnMut(u64, u64)) {
    let Some(disk) = copy_of_chapter(store, chapter) else { return };
    // A log ignores a file without a header, but a start sets it aside and reads it.
    drop(set_aside_behind_hole(&disk, |_, _| true));
    if let Ok(Some(salvage)) = Salvage::find(disk.clone()) {
        visit_salvage(&salvage, &mut visit);
    }
    let Ok(mut log) = open_to_read(disk) else { return };
    drop(log.read(log.start(), u64::MAX, &mut |record| {
        visit(record.position.seq, number_of(&record));
        ControlFlow::Continue(())
    }));
}

fn visit_salvage(salvage: &Salvage<MemoryDisk>, visit: &mut impl FnMut(u64, u64)) {
    drop(salvage.records(&mut |record, seqs| {
        let seq = if seqs.end == seqs.start + 1 { seqs.start } else { UNKNOWN_SEQ };
        visit(seq, number_of(record));
        Ok(())
    }));
}

fn number_of(record: &Record<'_>) -> u64 {
    number(record.body).unwrap_or(u64::MAX)
}
