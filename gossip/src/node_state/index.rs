//! A sorted list of positions, whose order the caller defines.
//!
//! A `BTreeMap` would need its own copy of each key, which is ten times the size of a position.

/// Most positions in one chunk. An insertion moves half as many on average.
const CHUNK_MAX: usize = 256;

/// Positions in sorted chunks, none of which is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    chunks: Vec<Vec<u32>>,
}

/// A place in an [`Index`], valid until its next insertion or removal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    chunk: usize,
    offset: usize,
}

impl Index {
    /// The place of the first position for which `is_before` is false, or else the end.
    pub(super) fn seek(&self, is_before: impl Fn(u32) -> bool) -> Cursor {
        // The last chunk also takes whatever comes after all positions.
        let Some((_, others)) = self.chunks.split_last() else {
            return Cursor { chunk: 0, offset: 0 };
        };
        let chunk = others.partition_point(|chunk| is_before(chunk[chunk.len() - 1]));
        let offset = self.chunks[chunk].partition_point(|position| is_before(*position));
        Cursor { chunk, offset }
    }

    /// The position at `cursor`; `None` at the end.
    pub(super) fn get(&self, cursor: Cursor) -> Option<u32> {
        self.chunks.get(cursor.chunk)?.get(cursor.offset).copied()
    }

    /// All positions, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        self.chunks.iter().flatten().copied()
    }

    /// The positions from `cursor` on, in order.
    pub(super) fn iter_from(&self, cursor: Cursor) -> impl Iterator<Item = u32> + use<'_> {
        let first = self.chunks.get(cursor.chunk).map_or(&[][..], |it| &it[cursor.offset..]);
        let later = self.chunks.get(cursor.chunk + 1..).unwrap_or_default();
        first.iter().chain(later.iter().flatten()).copied()
    }

    /// Replaces the position at `cursor`.
    pub(super) fn set(&mut self, cursor: Cursor, position: u32) {
        self.chunks[cursor.chunk][cursor.offset] = position;
    }

    /// Inserts `position` before `cursor`.
    pub(super) fn insert(&mut self, cursor: Cursor, position: u32) {
        let Some(chunk) = self.chunks.get_mut(cursor.chunk) else {
            self.chunks = vec![vec![position]];
            return;
        };
        chunk.insert(cursor.offset, position);
        if chunk.len() == CHUNK_MAX {
            let second_half = chunk.split_off(CHUNK_MAX / 2);
            chunk.shrink_to_fit();
            self.chunks.insert(cursor.chunk + 1, second_half);
        }
    }

    /// Removes the position at `cursor`.
    pub(super) fn remove(&mut self, cursor: Cursor) {
        let chunk = &mut self.chunks[cursor.chunk];
        chunk.remove(cursor.offset);
        if chunk.is_empty() {
            self.chunks.remove(cursor.chunk);
        }
    }

    /// Replaces each position by `new_positions[position]`, and fills up the chunks.
    pub(super) fn renumber(&mut self, new_positions: &[u32]) {
        let all = Vec::from_iter(self.iter().map(|position| new_positions[position as usize]));
        self.chunks = all.chunks(CHUNK_MAX / 2).map(<[u32]>::to_vec).collect();
    }
}
