//! The limit on open segment files.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use rustix::io::Errno;

use crate::disk::FileError;
use crate::waiting::Wait;

/// A limit on open segment files, shared by the directories of all topics.
///
/// A directory keeps its files open between uses, because opening one costs more than a small
/// write. Beyond the limit, files that were not used lately are closed. They open again on demand.
#[derive(Debug)]
pub struct OpenFiles {
    max: AtomicUsize,
    // Locked before any slot.
    ring: Mutex<Ring>,
}

#[derive(Debug, Default)]
struct Ring {
    /// In the order of opening. Some may be empty.
    slots: VecDeque<Arc<Slot>>,
    /// Slots that hold a file.
    open: usize,
}

/// Where a directory keeps one file open.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    content: Mutex<Content>,
    /// Whether the file was used since the last search for a file to close.
    is_used: AtomicBool,
}

#[derive(Debug, Default)]
struct Content {
    file: Option<(Box<str>, Arc<File>)>,
    is_in_ring: bool,
}

impl Slot {
    /// The file called `name`, if this slot has it open.
    pub(crate) fn get(&self, name: &str) -> Option<Arc<File>> {
        let content = self.content.lock();
        let (_, file) = content.file.as_ref().filter(|(open, _)| **open == *name)?;
        self.is_used.store(true, Ordering::Relaxed);
        Some(Arc::clone(file))
    }

    fn is_open(&self) -> bool {
        self.content.lock().file.is_some()
    }
}

impl OpenFiles {
    /// Allows `max` open files.
    pub fn new(max: usize) -> Self {
        Self { max: AtomicUsize::new(max), ring: Mutex::default() }
    }

    /// Files that are open now.
    pub fn count(&self) -> usize {
        self.ring.lock().open
    }

    /// Files that may be open.
    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Changes the limit, and closes what is beyond it.
    pub fn set_max(&self, max: usize) {
        let before = self.max.swap(max, Ordering::Relaxed);
        if max < before {
            self.make_room(0);
        }
    }

    /// Opens a file with `open` and keeps it in `slot`, in place of the one that is there.
    pub(crate) fn open(
        &self,
        slot: &Arc<Slot>,
        name: &str,
        open: impl Fn() -> io::Result<File>,
    ) -> io::Result<Arc<File>> {
        self.make_room(1);
        let file = Arc::new(self.with_handles(open)?);
        let mut ring = self.ring.lock();
        let mut content = slot.content.lock();
        let before = content.file.replace((name.into(), Arc::clone(&file)));
        slot.is_used.store(true, Ordering::Relaxed);
        if before.is_none() {
            ring.open += 1;
        }
        if !std::mem::replace(&mut content.is_in_ring, true) {
            ring.slots.push_back(Arc::clone(slot));
        }
        drop(content);
        ring.forget_empty(self.max());
        drop(ring);
        close(before);
        Ok(file)
    }

    /// Closes the file in `slot`. With `name`, only a file of that name.
    pub(crate) fn close(&self, slot: &Slot, name: Option<&str>) {
        let mut ring = self.ring.lock();
        let mut content = slot.content.lock();
        let is_meant = |(open, _): &mut (Box<str>, _)| name.is_none_or(|name| name == &**open);
        let closed = content.file.take_if(is_meant);
        ring.open -= usize::from(closed.is_some());
        drop((content, ring));
        close(closed);
    }

    /// Runs `work`, which opens files. If the process or the system has no handle left, closes the
    /// idle segment files, and runs `work` once more.
    ///
    /// # Errors
    ///
    /// Those of `work`.
    pub fn with_handles<T>(&self, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
        Wait::Likely.run(|| match work() {
            Err(error) if lacks_handles(&error) => {
                self.close_until(0);
                work()
            }
            result => result,
        })
    }

    /// Closes files until `more` can be opened.
    fn make_room(&self, more: usize) {
        let max = self.max().max(1);
        self.close_until(max - more.min(max));
    }

    fn close_until(&self, left: usize) {
        let mut closed = Vec::new();
        let mut ring = self.ring.lock();
        // Each slot is skipped at most once, since that clears its `is_used`.
        while ring.open > left
            && let Some(slot) = ring.slots.pop_front()
        {
            let is_kept = left > 0 && slot.is_used.swap(false, Ordering::Relaxed);
            let mut content = slot.content.lock();
            if is_kept && content.file.is_some() {
                drop(content);
                ring.slots.push_back(slot);
                continue;
            }
            content.is_in_ring = false;
            if let Some(file) = content.file.take() {
                ring.open -= 1;
                closed.push(file);
            }
        }
        drop(ring);
        for file in closed {
            close(Some(file));
        }
    }
}

/// Call this without the locks. Closing a removed file frees its blocks, which takes a while.
fn close(file: Option<(Box<str>, Arc<File>)>) {
    if file.is_some() {
        Wait::Likely.run(|| drop(file));
    }
}

impl Ring {
    /// Drops the slots of idle or deleted topics before they pile up.
    fn forget_empty(&mut self, max: usize) {
        if self.slots.len() > 2 * max.max(self.open) + EMPTY_SLOTS_MAX {
            self.slots.retain(|slot| {
                let is_open = slot.is_open();
                if !is_open {
                    slot.content.lock().is_in_ring = false;
                }
                is_open
            });
        }
    }
}

impl Default for OpenFiles {
    fn default() -> Self {
        Self::new(DEFAULT_MAX)
    }
}

/// Whether an operation failed for lack of a file handle. Then nothing is wrong with the disk.
pub fn lacks_handles(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<FileError>());
    let error = inner.map_or(error, |inner| &inner.error);
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Fits beside everything else into 256 handles, the lowest usual limit of a process.
const DEFAULT_MAX: usize = 64;
/// Empty slots that the ring may hold, even if few files are open.
const EMPTY_SLOTS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn open(files: &OpenFiles, slot: &Arc<Slot>, name: &str) {
        files.open(slot, name, || File::open("/dev/null")).unwrap();
    }

    #[test]
    fn the_file_not_used_for_longest_is_closed_first() {
        let files = OpenFiles::new(3);
        let slots: [Arc<Slot>; 5] = std::array::from_fn(|_| Arc::default());
        for slot in slots[..3].iter() {
            open(&files, slot, "a");
        }
        open(&files, &slots[3], "a"); // clears `is_used` of all slots
        assert!(slots[0].get("a").is_none());
        assert!(slots[1].get("a").is_some());
        open(&files, &slots[4], "a");
        let left = slots.iter().map(|slot| slot.is_open()).collect::<Vec<_>>();
        assert_eq!(left, [false, true, false, true, true]);
        assert_eq!(files.count(), 3);
        files.set_max(1);
        assert_eq!(files.count(), 1);
    }

    #[test]
    fn topics_that_come_and_go_leave_nothing_behind() {
        let files = OpenFiles::new(2);
        for _ in 0..10_000 {
            let slot = Arc::default();
            open(&files, &slot, "a");
            files.close(&slot, Some("another"));
            assert_eq!(files.count(), 1);
            files.close(&slot, Some("a"));
        }
        assert_eq!(files.count(), 0);
        assert!(files.ring.lock().slots.len() <= 2 * 2 + EMPTY_SLOTS_MAX + 1);
    }

    #[test]
    fn without_a_handle_left_idle_files_are_closed() {
        let files = OpenFiles::new(10);
        let slot = Arc::default();
        open(&files, &slot, "a");
        let work = || match files.count() {
            0 => Ok("done"),
            _ => Err(Errno::MFILE.into()),
        };
        assert_eq!(files.with_handles(work).unwrap(), "done");
        let error = files.with_handles(|| Err::<(), _>(Errno::NFILE.into())).unwrap_err();
        assert!(lacks_handles(&error));
    }
}
