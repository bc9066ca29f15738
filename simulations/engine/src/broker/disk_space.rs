//! A disk with a size. A real node measures its disk in `src/node/disk_space.rs`, whose shares
//! these are.
//!
//! Only the files of messages count. A full disk refuses publishes and the records of other nodes.
//! All other writes succeed, as they do in the reserve of a real node.

use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_replication::{Capacity, Space};

/// Disk space is low while less than one part in `LOW_SHARE` is left.
const LOW_SHARE: u64 = 10;

/// Retained messages are deleted while less than one part in `SPARE_SHARE` is left.
const SPARE_SHARE: u64 = 5;

/// The retained messages of other nodes must leave the spare bytes free, and one part in
/// `MARGIN_SHARE` of them more.
const MARGIN_SHARE: u64 = 4;

/// The size of a disk, and what its last measurement has found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSpace {
    size: u64,
    capacity: Capacity,
    full_since: Option<Moment>,
}

impl DiskSpace {
    /// A disk that has not been measured yet.
    pub(crate) const fn new(size: u64) -> Self {
        Self { size, capacity: Capacity::UNLIMITED, full_since: None }
    }

    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// The capacity for the retained messages of other nodes.
    pub(crate) const fn capacity(&self) -> Capacity {
        self.capacity
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.full_since.is_some()
    }

    /// How long the disk has been full, if it is.
    pub(crate) fn full_for(&self, now: Moment) -> Option<Duration> {
        self.full_since.map(|since| now.since(since))
    }

    /// The bytes that retained messages must leave free.
    pub(crate) const fn spare_bytes(&self) -> u64 {
        self.size / SPARE_SHARE
    }

    /// The bytes of retained messages that must go while `free` bytes are free.
    pub(crate) const fn bytes_to_free(&self, free: u64) -> u64 {
        self.spare_bytes().saturating_sub(free)
    }

    /// Notes whether a measurement has found the disk full.
    pub(crate) fn note_full(&mut self, is_full: bool, now: Moment) {
        if !is_full {
            self.full_since = None;
        } else if self.full_since.is_none() {
            self.full_since = Some(now);
        }
    }

    /// Follows a measurement of `free` bytes, because of which the node has deleted `freed` bytes.
    pub(crate) fn update_capacity(&mut self, free: u64, freed: u64) {
        let margin = self.spare_bytes() + self.spare_bytes() / MARGIN_SHARE;
        self.capacity = if free < self.size / LOW_SHARE {
            Capacity::LOW
        } else if self.bytes_to_free(free) > freed {
            Capacity::SHORT
        } else {
            Capacity::of(Space::new(free.saturating_sub(margin), u64::MAX))
        };
    }
}
