//! Runs work on the files of many topics in parallel.
//!
//! Such work mostly waits: for a freed block, or for a flush. A file system does this for several
//! files in nearly the time of one.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of threads. More gain nothing (measured on ext4).
const THREADS_MAX: usize = 8;

/// Minimum number of items for a thread. Starting one costs as much as a few small files.
const ITEMS_MIN: usize = 8;

/// Runs `work` for every item, in any order, and returns when all are done.
pub(crate) fn for_each<T: Sync>(items: &[T], work: impl Fn(&T) + Sync) {
    let threads = (items.len() / ITEMS_MIN).clamp(1, THREADS_MAX);
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            work(item);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(work);
        }
        work();
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_item_is_worked_on_once() {
        for count in [0, 1, 9, 1_000] {
            let items: Vec<AtomicUsize> = (0..count).map(|_| AtomicUsize::new(0)).collect();
            for_each(&items, |item| {
                item.fetch_add(1, Ordering::Relaxed);
            });
            assert!(items.iter().all(|item| item.load(Ordering::Relaxed) == 1), "{count}");
        }
    }
}
