//! Disk space: the limit of `-max-disk-bytes`, and an alarm before the disk is full.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use grapevine_admin::health::Disk;
use parking_lot::Mutex;
use rustix::fs::statvfs;
use tracing::{info, warn};

use crate::registry::Registry;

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

/// The disk space at the last measurement.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    /// `-max-disk-bytes`; 0: no limit.
    bytes_max: AtomicU64,
    used: AtomicU64,
    is_over: AtomicBool,
    is_low: AtomicBool,
    has_deleted_history: AtomicBool,
    disk: Mutex<Option<Disk>>,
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

    /// Takes a new measurement: bytes of messages, and size and free bytes of the disk.
    fn update(&self, used: u64, disk: Option<Disk>) {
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

/// Size and free bytes of the data path's file system; `None` if it does not answer.
pub(crate) fn size_and_free(registry: &Registry) -> Option<Disk> {
    let disk = statvfs(registry.data_path().dir()).ok()?;
    Some(Disk {
        size: disk.f_blocks.saturating_mul(disk.f_frsize),
        free: disk.f_bavail.saturating_mul(disk.f_frsize),
    })
}

/// Measures how much space is left, and deletes retained messages in time to free some.
pub(crate) fn measure(registry: &Registry) {
    let limit = registry.disk_space.limit_and_used();
    let (topics, idle) = limit.map(|_| registry.active.with_idle_usage()).unwrap_or_default();
    let used =
        idle.disk_bytes + topics.iter().map(|topic| topic.storage().disk_bytes()).sum::<u64>();
    let disk = size_and_free(registry);
    let lacking = |it: Disk| (it.size / SPARE_SHARE).min(SPARE_BYTES_MAX).saturating_sub(it.free);
    let of_limit = limit.map_or(0, |(max, _)| {
        lacking(Disk { size: max, free: max.saturating_sub(used) }) + used.saturating_sub(max)
    });
    let freed = give_up_history(registry, of_limit.max(disk.map_or(0, lacking)));
    // Retained messages that are about to be deleted are no reason to refuse publishes.
    let history =
        idle.history_bytes + topics.iter().map(|it| it.storage().history_bytes()).sum::<u64>();
    registry.disk_space.update(used.saturating_sub(freed.min(history)), disk);
    if registry.disk_space.is_low() || registry.health.is_disk_full() {
        registry.backups.look_for_backup(registry.data_path());
    }
}

/// Deletes the oldest retained messages of all topics, until `bytes` are freed. Returns the bytes
/// freed.
fn give_up_history(registry: &Registry, bytes: u64) -> u64 {
    if bytes == 0 || registry.policies.policies().is_empty() {
        return 0;
    }
    let topics = registry.all_topics();
    let oldest = |index: usize| Some((topics[index].storage().oldest_history()?, index));
    let mut by_age: BTreeSet<_> = (0..topics.len()).filter_map(oldest).collect();
    let mut freed = 0;
    while freed < bytes
        && let Some((_, index)) = by_age.pop_first()
    {
        freed += topics[index].storage().give_up_history();
        by_age.extend(oldest(index));
    }
    if freed > 0 && !registry.disk_space.has_deleted_history.swap(true, Ordering::Relaxed) {
        warn!(
            "deleting the oldest retained messages to free disk space; replays cannot go back as \
            far as retention says"
        );
    }
    freed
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
}
