//! Reads the chapters of a simulated disk without changing it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use grapevine_replication::Chapter;
use grapevine_storage::{Record, Salvage, set_aside_behind_hole};

use crate::broker::policies::{number, open_to_read};
use crate::broker::store::Store;

/// The messages of a disk, by chapter and record.
pub(crate) type Records = BTreeMap<(Chapter, u64), u64>;

/// The messages that a start would find, with their chapters. Unlike [`Records`], this includes
/// those in files without a header, whose record numbers are lost.
pub(crate) type Readable = BTreeSet<(Chapter, u64)>;

pub(crate) fn records(store: &Store) -> Records {
    records_in(store, store.chapters())
}

pub(crate) fn records_in(store: &Store, chapters: impl IntoIterator<Item = Chapter>) -> Records {
    let mut records = Records::new();
    for chapter in chapters {
        visit_messages(store, &chapter, |seq, number| {
            records.extend(seq.map(|seq| ((chapter.clone(), seq), number)));
        });
    }
    records
}

pub(crate) fn readable(store: &Store) -> Readable {
    readable_in(store, store.chapters())
}

pub(crate) fn readable_in(store: &Store, chapters: impl IntoIterator<Item = Chapter>) -> Readable {
    let mut readable = Readable::new();
    for chapter in chapters {
        visit_messages(store, &chapter, |_, number| {
            readable.insert((chapter.clone(), number));
        });
    }
    readable
}

/// Passes each good record to `visit`: its seq, if that is known, and the number of its message.
fn visit_messages(store: &Store, chapter: &Chapter, mut visit: impl FnMut(Option<u64>, u64)) {
    let Some(dir) = store.chapter_dir(chapter) else { return };
    let disk = dir.main.snapshot();
    let number_of = |record: &Record<'_>| number(record.body).unwrap_or(u64::MAX);
    // A log ignores a file without a header, but a start sets it aside and reads it.
    drop(set_aside_behind_hole(&disk, |_, _| true));
    if let Ok(Some(salvage)) = Salvage::find(disk.clone()) {
        drop(salvage.records(&mut |record, seqs| {
            visit((seqs.end == seqs.start + 1).then_some(seqs.start), number_of(record));
            Ok(())
        }));
    }
    let Ok(mut log) = open_to_read(disk) else { return };
    drop(log.read(log.start(), u64::MAX, &mut |record| {
        visit(Some(record.cursor.seq), number_of(&record));
        ControlFlow::Continue(())
    }));
}
