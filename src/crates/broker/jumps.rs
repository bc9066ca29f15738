//! Ranges of the log that a channel skips.

use std::collections::VecDeque;

use grapevine_storage::{Cursor, Jump};

/// The jumps ahead of a channel, ascending, and how many messages they skip.
#[derive(Debug, Default)]
pub(crate) struct Jumps {
    jumps: VecDeque<Jump>,
    messages: u64,
}

impl Jumps {
    /// Skips all messages from `at` up to `to`.
    pub(crate) fn push(&mut self, at: u64, to: Cursor) {
        match self.jumps.back_mut() {
            Some(last) if last.to.seq == at => {
                self.messages += to.seq - at;
                last.to = to;
            }
            Some(_) | None => {
                self.messages += to.seq - at;
                self.jumps.push_back(Jump { at, to });
            }
        }
    }

    /// Returns where reading continues from `next`. Drops the jumps that begin there or before.
    pub(crate) fn take(&mut self, mut next: Cursor) -> Cursor {
        while let Some(jump) = self.jumps.front()
            && jump.at <= next.seq
        {
            next = next.max(jump.to);
            self.messages -= jump.to.seq - jump.at;
            self.jumps.pop_front();
        }
        next
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Where the first jump begins.
    pub(crate) fn first_at(&self) -> Option<u64> {
        self.jumps.front().map(|jump| jump.at)
    }

    /// Messages skipped by all jumps.
    pub(crate) const fn messages(&self) -> u64 {
        self.messages
    }

    pub(crate) fn len(&self) -> usize {
        self.jumps.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Jump> {
        self.jumps.iter()
    }
}

impl FromIterator<Jump> for Jumps {
    fn from_iter<I: IntoIterator<Item = Jump>>(jumps: I) -> Self {
        let mut all = Self::default();
        for jump in jumps.into_iter().filter(|jump| jump.at <= jump.to.seq) {
            all.push(jump.at, jump.to);
        }
        all
    }
}
