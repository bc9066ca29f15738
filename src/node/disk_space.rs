//! Disk space: the limit of `-max-disk-bytes`, and an alarm before the disk is full.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use grapevine_admin::health::Disk;
use grapevine_protocol::Moment;
use grapevine_replication::{Capacity, Space};
use grapevine_storage::DataPath;
use parking_lot::Mutex;
use rustix::fs::statvfs;
use tracing::{info, warn};

/// The alarm begins when less than one part in `LOW_SHARE` is left.
const LOW_SHARE: u64 = 10;

/// A limit that was reached holds until one part in `FREE_SHARE` is free again. Otherwise publishes
/// would be accepted and refused in turns.
const FREE_SHARE: u64 = 20;

/// Retained messages are deleted while less than one part in `SPARE_SHARE` is left, of the limit or
/// of the disk.
const SPARE_SHARE: u64 = 5;

/// Of a large disk, this many bytes are enough: more than arrives between two measurements.
const SPARE_BYTES_MAX: u64 = 2 << 30;

/// The retained messages of other nodes must leave those spare bytes free, and one part in
/// `MARGIN_SHARE` of them more. Otherwise their replicas would come and go in turns.
const MARGIN_SHARE: u64 = 4;

/// The disk space at the last measurement.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    /// `-max-disk-bytes`; 0: no limit.
    bytes_max: AtomicU64,
    used: AtomicU64,
    is_over: AtomicBool,
    is_low: AtomicBool,
    has_deleted_retained: AtomicBool,
    /// Whether there was a backup when disk space was last found to be low.
    has_backup: AtomicBool,
    disk: Mutex<Option<Disk>>,
    full_since: Mutex<Option<Moment>>,
    capacity: Mutex<Option<Capacity>>,
}

impl DiskSpace {
    /// Sets the limit. 0: none.
    pub(crate) fn set_max(&self, bytes: u64) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Whether messages have reached the limit, so that publishers are refused.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Whether little is left, of the disk or of the limit.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Notes whether the disk itself is full, whatever the limit is.
    pub(crate) fn note_full(&self, is_full: bool, now: Moment) {
        let mut since = self.full_since.lock();
        *since = is_full.then(|| since.unwrap_or(now));
    }

    pub(crate) fn full_since(&self) -> Option<Moment> {
        *self.full_since.lock()
    }

    /// The limit, and the bytes of messages at the last measurement. `None` without a limit.
    pub(crate) fn limit_and_used(&self) -> Option<(u64, u64)> {
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        (bytes_max > 0).then(|| (bytes_max, self.used.load(Ordering::Relaxed)))
    }

    /// How many more bytes fit below the limit without an alarm. `None` without a limit.
    pub(crate) fn bytes_to_spare(&self) -> Option<u64> {
        let (bytes_max, used) = self.limit_and_used()?;
        Some((bytes_max - bytes_max / LOW_SHARE).saturating_sub(used))
    }

    /// Size and free bytes of the data path's file system at the last measurement.
    pub(crate) fn size_and_free(&self) -> Option<Disk> {
        *self.disk.lock()
    }

    /// The disk or the limit, whichever has less left.
    pub(crate) fn disk(&self) -> Option<Disk> {
        let limit = self
            .limit_and_used()
            .map(|(size, used)| Disk { size, free: size.saturating_sub(used) });
        self.disk.lock().iter().copied().chain(limit).min_by_key(|it| it.free)
    }

    /// The bytes of retained messages that must go, if messages have `used` bytes.
    pub(crate) fn bytes_to_free(&self, used: u64, disk: Option<Disk>) -> u64 {
        let lacking = |it: Disk| spare_bytes(it.size).saturating_sub(it.free);
        let of_limit = self.limit_and_used().map_or(0, |(max, _)| {
            lacking(Disk { size: max, free: max.saturating_sub(used) }) + used.saturating_sub(max)
        });
        of_limit.max(disk.map_or(0, lacking))
    }

    /// How many more bytes fit until retained messages must go, if messages have `used` bytes.
    pub(crate) fn bytes_above_spare(&self, used: u64, disk: Option<Disk>) -> u64 {
        let limit = self.limit_and_used();
        let limit = limit.map(|(size, _)| Disk { size, free: size.saturating_sub(used) });
        let above = |it: Disk| it.free.saturating_sub(spare_bytes(it.size));
        disk.into_iter().chain(limit).map(above).min().unwrap_or(u64::MAX)
    }

    /// The capacity for the retained messages of other nodes.
    pub(crate) fn capacity(&self) -> Capacity {
        self.capacity.lock().unwrap_or(Capacity::UNLIMITED)
    }

    /// Follows a measurement. `freed` bytes of this node's own retained messages have been deleted
    /// because of it.
    pub(crate) fn update_capacity(&self, disk: Option<Disk>, freed: u64) {
        let capacity_on = |it: Disk| {
            it.free.saturating_sub(spare_bytes(it.size) + spare_bytes(it.size) / MARGIN_SHARE)
        };
        let limit = self.limit_and_used();
        let limit = limit.map(|(size, used)| Disk { size, free: size.saturating_sub(used) });
        let free =
            Space::new(disk.map_or(u64::MAX, capacity_on), limit.map_or(u64::MAX, capacity_on));
        // `-max-disk-bytes` does not count replicas, so none of its bytes are used here.
        let lacking = self.bytes_to_free(0, disk);
        let capacity = if lacking > 0 && self.is_low() {
            Capacity::LOW
        } else if lacking > freed {
            Capacity::SHORT
        } else {
            Capacity::of(free)
        };
        *self.capacity.lock() = Some(capacity);
    }

    /// Warns the first time that retained messages are deleted early.
    pub(crate) fn note_deleted_retained(&self) {
        if !self.has_deleted_retained.swap(true, Ordering::Relaxed) {
            warn!(
                "deleting the oldest retained messages to free disk space; replays cannot go back \
                as far as retention says"
            );
        }
    }

    /// Looks for a backup on a disk that is nearly full.
    pub(crate) fn look_for_backup(&self, data_path: &DataPath) {
        let has_backup = matches!(data_path.backup_manifest(), Ok(Some(_)));
        self.has_backup.store(has_backup, Ordering::Relaxed);
    }

    /// The end of a trouble about disk space. A backup keeps the files of finished messages.
    pub(crate) fn advice(&self) -> &'static str {
        match self.has_backup.load(Ordering::Relaxed) {
            true => " Its backup takes space too, which `grapevine backup -remove` frees.",
            false => "",
        }
    }

    /// Takes a new measurement: bytes of messages, and size and free bytes of the disk.
    pub(crate) fn update(&self, used: u64, disk: Option<Disk>) {
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        self.used.store(used, Ordering::Relaxed);
        *self.disk.lock() = disk;
        let holds_until = bytes_max - bytes_max / FREE_SHARE;
        let limit = if self.is_over() { holds_until } else { bytes_max };
        let is_over = bytes_max > 0 && used > limit;
        if self.is_over.swap(is_over, Ordering::Relaxed) != is_over {
            match is_over {
                true => warn!(used, bytes_max, "-max-disk-bytes is reached; publishes are refused"),
                false => info!(used, bytes_max, "publishes are accepted again"),
            }
        }
        let is_disk_low = disk.is_some_and(|disk| disk.free < disk.size / LOW_SHARE);
        let is_low = is_disk_low || bytes_max > 0 && used > bytes_max - bytes_max / LOW_SHARE;
        if self.is_low.swap(is_low, Ordering::Relaxed) != is_low {
            let free = disk.map(|disk| disk.free);
            match is_low {
                true => warn!(used, free, "disk space for messages is low"),
                false => info!(used, free, "disk space for messages is no longer low"),
            }
        }
    }
}

/// The bytes of a disk or a limit of this size that retained messages must leave free.
pub(crate) fn spare_bytes(size: u64) -> u64 {
    (size / SPARE_SHARE).min(SPARE_BYTES_MAX)
}

/// The system's error for a full disk.
pub(crate) fn full() -> io::Error {
    rustix::io::Errno::NOSPC.into()
}

/// Size and free bytes of the data path's file system; `None` if it does not answer.
pub(crate) fn size_and_free(data_path: &DataPath) -> Option<Disk> {
    let disk = statvfs(data_path.dir()).ok()?;
    Some(Disk {
        size: disk.f_blocks.saturating_mul(disk.f_frsize),
        free: disk.f_bavail.saturating_mul(disk.f_frsize),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishers_are_refused_at_the_limit_until_some_space_is_free() {
        let disk_space = DiskSpace::default();
        disk_space.update(u64::MAX, Some(Disk { size: 1_000, free: 500 }));
        assert!(!disk_space.is_over() && !disk_space.is_low(), "there is no limit");
        disk_space.set_max(1_000);
        for (used, is_over, is_low) in [
            (900, false, false),
            (901, false, true),
            (1_000, false, true),
            (1_001, true, true),
            (951, true, true),
            (950, false, true),
            (900, false, false),
        ] {
            disk_space.update(used, Some(Disk { size: 1_000, free: 500 }));
            assert_eq!((disk_space.is_over(), disk_space.is_low()), (is_over, is_low), "{used}");
        }
        disk_space.update(0, Some(Disk { size: 1_000, free: 99 }));
        assert!(disk_space.is_low() && !disk_space.is_over(), "other files fill the disk");
    }

    #[test]
    fn a_node_stops_taking_retained_messages_before_it_would_delete_them() {
        let disk_space = DiskSpace::default();
        disk_space.set_max(100);
        for (used, free, freed, capacity) in [
            (70, 300, 0, Capacity::of(Space::new(50, 5))),
            (76, 249, 0, Capacity::of(Space::new(0, 0))),
            (0, 150, 50, Capacity::of(Space::new(0, 75))),
            (0, 150, 49, Capacity::SHORT),
            (0, 99, 500, Capacity::LOW),
        ] {
            let disk = Some(Disk { size: 1_000, free });
            disk_space.update(used, disk);
            disk_space.update_capacity(disk, freed);
            assert_eq!(disk_space.capacity(), capacity, "{used} used, {free} free, {freed} freed");
        }
    }
}
