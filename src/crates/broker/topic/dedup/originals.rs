//! Finds the record that a repeat repeats, for a chapter that has too few replicas.
//!
//! Known ids have no position, which would double their memory. A repeat needs one only while a
//! chapter lacks replicas, so the log of that chapter is indexed then, and only once.

use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{ChapterName, Disk, Position};
use rustc_hash::FxHashMap;

use crate::Topic;

/// Most bytes of a log that are indexed in one step, under the topic's lock.
const STEP_BYTES_MAX: u64 = 1 << 20;

/// The positions of the known ids among the unfinished records of one chapter.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The next record to index.
    next: Position,
    seqs: FxHashMap<u128, u64>,
}

impl<D: Disk> Topic<D> {
    /// The seqs of the records of a chapter that have one of `ids`. Finished ones may be left out.
    /// `None`: the chapter is not indexed up to `end` yet, so call again.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn find_originals(
        &mut self,
        name: ChapterName,
        end: Position,
        ids: &[u128],
    ) -> io::Result<Option<Vec<u64>>> {
        let Some(id) = self.logs.id_of(name) else { return Ok(Some(Vec::new())) };
        let floor = self.floor(id);
        let (Some(once), Some(log)) = (&mut self.once, self.logs.get_mut(id)) else {
            return Ok(Some(Vec::new()));
        };
        let sets = &once.sets;
        let is_known = |id: &u128| sets.iter().any(|set| set.ids.contains(id));
        let index = once.indexes.entry(name).or_default();
        if index.seqs.len() > once.ids_max.saturating_mul(2) {
            index.seqs.retain(|id, _| is_known(id));
        }
        let from = index.next.max(floor).max(log.records.start());
        let mut is_cut_short = false;
        if from < end {
            index.next = log.records.read(from, end.seq, &mut |record| {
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
            seqs.extend(once.domains.iter().filter_map(|it| index.seqs.get(&(id ^ it)).copied()));
        }
        Ok(Some(seqs))
    }
}
