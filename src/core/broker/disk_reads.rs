//! Keeps the reads of a consumer that catches up outside its topic's lock, where each of them would
//! stop the publishers.
//!
//! ```text
//! Topic::pull_with         ends before the first record that is only on the disk
//! StoredTopic::read_block  reads the block there, without the lock
//! Topic::pull_with         goes on; it reads that block itself only if the other read has failed
//! ```

use grapevine_storage::{Disk, Log, LogId, Position};

use crate::StoredTopic;

/// The place of a block in one of a topic's logs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Place {
    log_id: LogId,
    from: Position,
}

/// What the pulls of one consumer may read from the disk. By default that is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskReads(State);

#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// Pulls read under the lock whatever they need.
    Allowed,
    #[default]
    Avoided,
    /// A pull has ended before this block.
    Wanted(Place),
    /// It was read. If it is missing all the same, it is damaged or was evicted, and another try
    /// might never end.
    Tried(Place),
}

impl DiskReads {
    pub(crate) const ALLOWED: Self = Self(State::Allowed);

    /// Whether the next pull needs [`StoredTopic::read_block`] first.
    pub const fn wants_block(&self) -> bool {
        matches!(self.0, State::Wanted(_))
    }

    /// How far a pull may read a log, of the records from `from` up to the seq `until`. `None`: the
    /// pull must end.
    pub(crate) fn limit<D: Disk>(
        &mut self,
        log_id: LogId,
        log: &Log<D>,
        from: Position,
        until: u64,
    ) -> Option<u64> {
        if matches!(self.0, State::Allowed) || from.seq >= until {
            return Some(until);
        }
        if let Some(end) = log.end_in_memory(from) {
            return Some(until.min(end));
        }
        let place = Place { log_id, from };
        if matches!(self.0, State::Tried(tried) if tried == place) {
            return Some(until);
        }
        self.0 = State::Wanted(place);
        None
    }
}

impl<D: Disk> StoredTopic<D> {
    /// Reads the block before which a pull has ended, if there is one. It takes the topic's lock
    /// only before and after the read.
    pub fn read_block(&self, reads: &mut DiskReads) {
        let State::Wanted(place @ Place { log_id, from }) = reads.0 else { return };
        reads.0 = State::Tried(place);
        let read = self.lock().log_mut(log_id).and_then(|log| log.records.begin_read(from));
        if let Some(block) = read.and_then(|read| read.run())
            && let Some(log) = self.lock().log_mut(log_id)
        {
            log.records.end_read(block);
        }
    }
}
