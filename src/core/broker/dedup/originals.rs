//! Finds the original record of a repeat, in a chapter that has too few replicas.
//!
//! Known ids are stored without a position, which would double their memory. A repeat needs the
//! position only while a chapter lacks replicas, so that chapter's log is indexed then, and only
//! once.

use std::io;
use std::ops::{ControlFlow, Range};

use grapevine_storage::{ChapterName, Disk, Log, Position};
use rustc_hash::FxHashMap;

use super::Dedup;

/// Most bytes of a log that are indexed in one step, under the topic's lock.
const STEP_BYTES_MAX: u64 = 1 << 20;

/// The positions of the known ids among the unfinished records of one chapter.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The next record to index.
    next: Position,
    seqs: FxHashMap<u128, u64>,
}

impl Dedup {
    /// See [`Topic::find_originals`](crate::Topic::find_originals). Only the records in `range` are
    /// indexed.
    pub(crate) fn find_originals<D: Disk>(
        &mut self,
        name: ChapterName,
        log: &mut Log<D>,
        range: Range<Position>,
        ids: &[u128],
    ) -> io::Result<Option<Vec<u64>>> {
        let sets = &self.sets;
        let is_known = |id: &u128| sets.iter().any(|set| set.ids.contains(id));
        let index = self.indexes.entry(name).or_default();
        if index.seqs.len() > self.ids_max.saturating_mul(2) {
            index.seqs.retain(|id, _| is_known(id));
        }
        let from = index.next.max(range.start).max(log.start());
        let mut is_cut_short = false;
        if from < range.end {
            index.next = log.read(from, range.end.seq, &mut |record| {
                if let Some(id) = record.keys().id.filter(is_known) {
                    index.seqs.insert(id, record.position.seq);
                }
                is_cut_short = record.next.offset - from.offset >= STEP_BYTES_MAX;
                if is_cut_short { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        if is_cut_short {
            return Ok(None);
        }
        let mut seqs = Vec::new();
        for id in ids {
            seqs.extend(index.seqs.get(id).copied());
            // An earlier build has stored the id without its domain.
            seqs.extend(self.domains.iter().filter_map(|it| index.seqs.get(&(id ^ it)).copied()));
        }
        Ok(Some(seqs))
    }

    /// The chapters that have an index.
    pub(crate) fn indexed(&self) -> impl Iterator<Item = ChapterName> {
        self.indexes.keys().copied()
    }

    pub(crate) fn drop_index(&mut self, name: ChapterName) {
        self.indexes.remove(&name);
    }
}
