//! One pass over the letters that a topic had at its start.
//!
//! The letters may be in several logs, and those that are stored again join any of them. A pass
//! that only counted would meet these a second time, and never reach the later logs.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use grapevine_broker::BacklogEnd;
use grapevine_storage::StoredMessage;

use crate::Topic;

/// Consecutive letters of one log, and the position after them.
type Letters = (Vec<StoredMessage<'static>>, BacklogEnd);

pub(super) struct Pass {
    dead: Arc<Topic>,
    /// The record ids and the end of each batch that is left.
    batches: VecDeque<(Vec<u64>, BacklogEnd)>,
    from: Option<BacklogEnd>,
}

impl Pass {
    /// Notes the first `count` letters. Reads files.
    pub(super) fn over(dead: Arc<Topic>, mut count: usize) -> io::Result<Self> {
        let mut batches = VecDeque::new();
        let mut from = None;
        while count > 0 {
            let (letters, end) = dead.dead_letters().read(from, count)?;
            if letters.is_empty() {
                break;
            }
            count -= letters.len();
            batches.push_back((letters.iter().map(|letter| letter.id).collect(), end));
            from = Some(end);
        }
        Ok(Self { dead, batches, from: None })
    }

    /// Reads the next letters. Their log has no others before their end, so the caller may drop it
    /// up to there.
    pub(super) fn read_next(&mut self) -> io::Result<Option<Letters>> {
        while let Some((ids, end)) = self.batches.pop_front() {
            let letters = self.find(&ids)?;
            if !letters.is_empty() {
                self.from = Some(end);
                return Ok(Some((letters, end)));
            }
        }
        Ok(None)
    }

    /// What is left of a batch. A policy may have dropped its first letters, or all.
    fn find(&self, ids: &[u64]) -> io::Result<Vec<StoredMessage<'static>>> {
        let mut from = self.from;
        loop {
            let (mut letters, end) = self.dead.dead_letters().read(from, usize::MAX)?;
            let Some(first) = letters.first() else { return Ok(letters) };
            if let Some(dropped) = ids.iter().position(|id| *id == first.id) {
                letters.truncate(ids.len() - dropped);
                if !letters.iter().map(|letter| &letter.id).eq(&ids[dropped..]) {
                    return Err(io::Error::other("the dead letters have moved during the request"));
                }
                return Ok(letters);
            }
            from = Some(end);
        }
    }
}
