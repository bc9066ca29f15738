//! Message ids: unique across the cluster and across restarts, increasing within a topic.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use grapevine_storage::Disk;

/// The file with the high-water mark of message ids, as a decimal number. All ids that were given
/// out are below it.
pub const IDS_FILE: &str = "message-ids";

/// The same for a mark that could not replace that file, because its sync has failed.
const UNSYNCED_IDS_FILE: &str = "message-ids.unsynced";

/// Start of the id counter: 2026-01-01T00:00:00Z in Unix nanoseconds, so that 48 bits last longer.
const EPOCH_UNIX_NS: i64 = 1_767_225_600_000_000_000;

/// One tick of the counter is 2^12 ns (4.1 us): 48 bits of it last 36 years.
const TICK_SHIFT: u32 = 12;

/// Distance of a mark from the last id: more than a node uses between two marks, which are written
/// each second. A restart skips 17 s worth of ids for it.
const MARK_AHEAD: u64 = 1 << 22;

/// Low bits of an id that identify the node.
const NODE_BITS: u32 = 16;

fn ticks_at(wall_ns: i64) -> u64 {
    (wall_ns.saturating_sub(EPOCH_UNIX_NS).max(0) as u64) >> TICK_SHIFT
}

/// Gives out message ids: `counter << 16 | node`.
///
/// The counter follows the wall clock in ticks of 4.1 us and never goes back. With more messages
/// than ticks it runs ahead. The owner saves [`mark`](Self::mark) each second, so that no id comes
/// twice after a restart or a clock set back.
#[derive(Debug)]
pub struct IdSource {
    next: AtomicU64,
    node: AtomicU16,
    has_durable_mark: AtomicBool,
}

impl IdSource {
    /// Difference between two consecutive ids of a node.
    pub const STEP: u64 = 1 << NODE_BITS;

    /// Creates the source for `node`. All ids are above `floor`: an id, or an earlier mark.
    pub const fn new(node: u16, floor: u64) -> Self {
        Self {
            next: AtomicU64::new((floor >> NODE_BITS) + 1),
            node: AtomicU16::new(node),
            has_durable_mark: AtomicBool::new(false),
        }
    }

    /// The low bits of new ids, which identify the node.
    pub fn node_bits(&self) -> u16 {
        self.node.load(Ordering::Relaxed)
    }

    /// Changes the low bits of new ids. Ids still grow, because the counter is above these bits.
    pub fn set_node_bits(&self, node: u16) {
        self.node.store(node, Ordering::Relaxed);
    }

    /// Reserves `count` ids; the first is returned, the others follow in steps of [`Self::STEP`].
    ///
    /// `wall_ns`: Unix nanoseconds.
    pub fn reserve(&self, count: u64, wall_ns: i64) -> u64 {
        let ticks = ticks_at(wall_ns);
        let mut next = self.next.load(Ordering::Relaxed);
        loop {
            let first = next.max(ticks);
            match self.next.compare_exchange_weak(
                next,
                first + count,
                Ordering::Relaxed,
                Ordering::Relaxed,
            ) {
                Ok(_) => return (first << NODE_BITS) | u64::from(self.node_bits()),
                Err(seen) => next = seen,
            }
        }
    }

    /// Whether this id may have been given out at the wall time `wall_ns` or later.
    pub(crate) fn may_be_from(id: u64, wall_ns: i64) -> bool {
        id >> NODE_BITS >= ticks_at(wall_ns)
    }

    /// Makes every id from now on greater than `floor`, an id found elsewhere.
    pub fn raise(&self, floor: u64) {
        let next = (floor >> NODE_BITS) + 1;
        if self.next.fetch_max(next, Ordering::Relaxed) < next {
            self.has_durable_mark.store(false, Ordering::Relaxed);
        }
    }

    /// Returns a floor for the next start. All ids given out until the next mark is written are
    /// below it, even if the process is killed before.
    pub fn mark(&self) -> u64 {
        self.high_water().saturating_add(MARK_AHEAD * Self::STEP)
    }

    /// Saves the [`mark`](Self::mark) for the next start. The first one after a start or a
    /// [`raise`](Self::raise) is always durable. These may put the counter ahead of the clock, so
    /// ids would go back if that mark were lost in a power failure.
    ///
    /// # Errors
    ///
    /// The disk's error. If only a sync has failed, the mark still survives the end of the process.
    pub fn save_mark<D: Disk>(&self, disk: &D, is_durable: bool) -> io::Result<()> {
        let is_first = !self.has_durable_mark.swap(true, Ordering::Relaxed);
        let mark = self.mark().to_string();
        disk.replace(IDS_FILE, mark.as_bytes(), is_durable || is_first).inspect_err(|_| {
            self.has_durable_mark.store(false, Ordering::Relaxed);
            // A file that replaces no other needs no sync.
            let removed = disk.remove(UNSYNCED_IDS_FILE);
            drop(removed.and_then(|()| disk.replace(UNSYNCED_IDS_FILE, mark.as_bytes(), false)));
        })
    }

    /// The highest mark that was saved; `None` if there is no good one.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub fn load_mark<D: Disk>(disk: &D) -> io::Result<Option<u64>> {
        let mut highest = None;
        for name in [IDS_FILE, UNSYNCED_IDS_FILE] {
            let in_file =
                |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
            let file = disk.read(name).map_err(in_file)?;
            highest = highest.max(file.and_then(|file| Self::read_mark(&file)));
        }
        Ok(highest)
    }

    /// Parses the mark's file, a decimal number; `None` if it is damaged.
    pub fn read_mark(file: &[u8]) -> Option<u64> {
        str::from_utf8(file).ok()?.trim().parse().ok()
    }

    /// Every id given out so far is below this.
    pub fn high_water(&self) -> u64 {
        (self.next.load(Ordering::Relaxed) << NODE_BITS) | u64::from(self.node_bits())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_grow_even_when_the_clock_goes_back() {
        let ids = IdSource::new(7, 0);
        let late = ids.reserve(3, EPOCH_UNIX_NS + 1_000_000_000);
        let after = ids.reserve(1, EPOCH_UNIX_NS);
        assert_eq!(after, late + 3 * IdSource::STEP);
        assert_eq!(late & 0xffff, 7);
    }

    #[test]
    fn ids_grow_even_when_the_node_gets_lower_bits() {
        let ids = IdSource::new(0xffff, 0);
        let before = ids.reserve(1, EPOCH_UNIX_NS);
        ids.set_node_bits(0);
        assert!(ids.high_water() > before);
        assert_eq!(ids.reserve(1, EPOCH_UNIX_NS), before + 1);
    }

    #[test]
    fn a_restart_starts_above_the_high_water_mark() {
        let ids = IdSource::new(1, 0);
        ids.reserve(1_000_000, EPOCH_UNIX_NS);
        let mark = ids.high_water();
        let again = IdSource::new(1, mark);
        assert!(again.reserve(1, EPOCH_UNIX_NS) > mark);
    }

    #[test]
    fn what_was_given_out_after_the_last_mark_does_not_come_again_after_a_kill() {
        let ids = IdSource::new(0x2a, 0);
        ids.reserve(1_000, EPOCH_UNIX_NS);
        let mark = ids.mark();
        let last = ids.reserve(1_000_000, EPOCH_UNIX_NS) + 999_999 * IdSource::STEP;
        // The clock shows an earlier time than the epoch of ids, as one without a battery does.
        assert!(IdSource::new(0x2a, mark).reserve(1, 0) > last);
        assert_eq!(mark & 0x3f, 0x2a, "the random bits of a node are kept in its mark");
    }

    #[test]
    fn ids_do_not_go_back_after_a_restart_and_a_power_failure() {
        let disk = grapevine_storage::MemoryDisk::default();
        let start = || {
            let ids = IdSource::new(1, IdSource::load_mark(&disk).unwrap().unwrap_or(0));
            ids.save_mark(&disk, false).unwrap();
            ids
        };
        start();
        let before_the_failure = start().reserve(1, EPOCH_UNIX_NS);
        disk.crash(&mut |_| 0);
        assert!(start().reserve(1, EPOCH_UNIX_NS + 1_000_000_000) > before_the_failure);
    }

    #[test]
    fn a_mark_whose_sync_fails_outlasts_the_process_and_replaces_no_durable_one() {
        let disk = grapevine_storage::MemoryDisk::default();
        let ids = IdSource::new(1, 0);
        ids.save_mark(&disk, true).unwrap();
        let durable = ids.mark();
        ids.reserve(5, 0);
        disk.set_bad_syncs(true);
        ids.save_mark(&disk, false).unwrap_err();
        assert_eq!(IdSource::load_mark(&disk).unwrap(), Some(ids.mark()));
        disk.crash(&mut |_| 0);
        assert_eq!(IdSource::load_mark(&disk).unwrap(), Some(durable));
    }
}
