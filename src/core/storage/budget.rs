//! The node-wide limit on what logs keep in memory.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Bytes that all logs of a node may together hold in tail chunks and read-ahead blocks.
///
/// A log that gets no share of the budget uses small buffers instead, which is slower but still
/// correct.
#[derive(Debug)]
pub struct CacheBudget {
    bytes_max: u64,
    used: AtomicU64,
    is_write_through: AtomicBool,
}

impl CacheBudget {
    /// A budget of `bytes_max` bytes.
    pub const fn new(bytes_max: u64) -> Self {
        Self { bytes_max, used: AtomicU64::new(0), is_write_through: AtomicBool::new(false) }
    }

    /// Bytes in use now. This may exceed the maximum: the last small buffer of a log, and messages
    /// that exist only in memory, are counted but not refused.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// The limit that this budget was made with, in bytes.
    pub const fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// While this is set, logs that write behind write each new message at once.
    pub fn set_write_through(&self, is_on: bool) {
        self.is_write_through.store(is_on, Ordering::SeqCst);
    }

    pub(crate) fn is_write_through(&self) -> bool {
        self.is_write_through.load(Ordering::SeqCst)
    }

    /// Takes `bytes` if they fit.
    pub(crate) fn try_take(&self, bytes: u64) -> bool {
        let fits = |used: u64| used.checked_add(bytes).filter(|&after| after <= self.bytes_max);
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, fits).is_ok()
    }

    /// Takes `bytes` whether they fit or not.
    pub(crate) fn take(&self, bytes: u64) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns `bytes` that were taken.
    pub(crate) fn give_back(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Default for CacheBudget {
    fn default() -> Self {
        Self::new(DEFAULT_BYTES)
    }
}

/// 32 MiB: a hundred busy topics with a full-sized chunk each, and small beside an nsqd's heap.
const DEFAULT_BYTES: u64 = 32 * 1024 * 1024;
