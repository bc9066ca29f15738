//! How far a run has come: the hash chain, and a record that survives a panic.

use std::cell::Cell;
use std::rc::Rc;

use grapevine_gossip::envelope::HEADER_BYTES;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::World;
use crate::outcome::CHECKPOINT_EVENTS;

/// The number of each kind of event in the hash chain. The events of brokers have those from 64.
pub(super) mod kind {
    pub(in crate::world) const DATAGRAM: u8 = 0;
    pub(in crate::world) const WAKE: u8 = 1;
    pub(in crate::world) const START: u8 = 6;
    pub(in crate::world) const BOOTED: u8 = 7;
    pub(in crate::world) const BEGIN: u8 = 9;
    pub(in crate::world) const END: u8 = 10;
    pub(in crate::world) const JUNK: u8 = 11;
    pub(in crate::world) const LOCAL: u8 = 12;
    pub(in crate::world) const HEAL: u8 = 15;
    pub(in crate::world) const ACCEPTED: u8 = 32;
    pub(in crate::world) const CONNECTED: u8 = 33;
    pub(in crate::world) const FRAME: u8 = 34;
    pub(in crate::world) const CLOSED: u8 = 35;
    pub(in crate::world) const RESOLVED: u8 = 36;
    pub(in crate::world) const PERSISTED: u8 = 37;
    pub(in crate::world) const MOVED: u8 = 38;
}

/// Where a run is.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Progress {
    /// Time, in ns from the start.
    pub now: u64,
    /// Events handled.
    pub events: u64,
    /// Hash of those events.
    pub hash: u64,
    /// The node that handles an input, if one does.
    pub node: Option<u32>,
}

impl World<'_> {
    /// Writes the progress of the run to `progress`, which a panic leaves readable.
    pub fn with_progress(mut self, progress: Rc<Cell<Progress>>) -> Self {
        self.progress = progress;
        self
    }

    /// Notes that something is about to happen, and at which node. Returns the node noted before.
    pub(super) fn note_progress(&self, node: Option<u32>) -> Option<u32> {
        let now = self.now;
        let events = self.stats.events;
        let hash = self.hash;
        self.progress.replace(Progress { now, events, hash, node }).node
    }

    /// Adds one link to the hash chain.
    pub(super) fn link(&mut self, kind: u8, index: usize, payload: u64) {
        let mut bytes = [0; 32];
        let node = (index as u64) << 8 | u64::from(kind);
        for (place, word) in bytes.as_chunks_mut::<8>().0.iter_mut().zip([
            self.now,
            self.stats.events,
            node,
            payload,
        ]) {
            place.copy_from_slice(&word.to_le_bytes());
        }
        self.hash = xxh3_64_with_seed(&bytes, self.hash);
        self.stats.events += 1;
        if self.stats.events.is_multiple_of(CHECKPOINT_EVENTS) {
            self.checkpoints.push(self.hash);
        }
    }
}

/// What the hash chain keeps of a message: its length, and its header with a checksum of the rest.
pub(super) fn summary(message: &[u8]) -> u64 {
    let header = &message[..message.len().min(HEADER_BYTES)];
    xxh3_64_with_seed(header, message.len() as u64)
}
