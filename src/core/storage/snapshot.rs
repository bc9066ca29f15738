//! Copies the files of all topics and chapters as they were at one moment, while they change.
//!
//! Messages move between folders, so folders of different moments could all lack a message. But to
//! stop all writes until the last folder is linked would hold publishers up for too long. So each
//! change of a folder [waits](Snapshots::before_change) only until that one folder is linked, and
//! links it itself if need be. The result is what a kill of the process would have left.
//!
//! Segments before the last one of a log stay hard links. All other files may still grow, so their
//! lengths are noted, and [`Growing::copy`] later replaces each link by that many bytes.
//!
//! A restore is an ordinary start. All changes in the folder of a topic or chapter must
//! go through `DirDisk`, which also copies a linked file before it truncates it or appends to it.
//! The node first writes what it has only in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use rustix::fs::{AtFlags, CWD, linkat};
use rustix::io::Errno;

use crate::data_path::of_path;
use crate::device::is_refusal;
use crate::files::{FILE_MODE, TEMPORARY_SUFFIX, create_dir, inherit_owner, names_in};
use crate::preallocation::{PAGE_BYTES, STEP_BYTES_MAX};
use crate::rewrite::{COPY_BYTES, COPY_SUFFIX};
use crate::segment::seq_in_name;
use crate::waiting::Wait;

/// Number of locks for all folders. The path of a folder picks one.
const LOCKS: usize = 256;

/// Levels of folders that are linked together: a topic, and its compacted log.
const LEVELS_MAX: usize = 2;

/// What all folders of a data path share, so that a snapshot can be taken of them.
#[derive(Debug)]
pub(crate) struct Snapshots {
    /// Shared while a folder is changed, exclusive while it is linked.
    locks: [RwLock<()>; LOCKS],
    /// Whether folders are being linked. It spares other changes the lock `state`.
    is_linking: AtomicBool,
    state: Mutex<State>,
    /// Held for all work on backups.
    turn: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The data path, and the folder of the snapshot.
    from: PathBuf,
    to: PathBuf,
    linked: BTreeSet<PathBuf>,
    /// The files that are still to be copied, by their paths in the data path.
    growing: BTreeMap<PathBuf, Growing>,
    /// The first error. It fails the snapshot, and not the change that has met it.
    error: Option<io::Error>,
}

impl Default for Snapshots {
    fn default() -> Self {
        Self {
            locks: [const { RwLock::new(()) }; LOCKS],
            is_linking: AtomicBool::new(false),
            state: Mutex::default(),
            turn: Mutex::default(),
        }
    }
}

impl Snapshots {
    /// The right to take a snapshot. `None`: another thread has it.
    pub(crate) fn take_turn(&self) -> Option<MutexGuard<'_, ()>> {
        self.turn.try_lock()
    }

    /// Call this before each change in the `folder` of a topic or chapter, and keep the guard until
    /// the change is made. A thread must not hold two guards.
    pub(crate) fn before_change(&self, folder: &Path) -> RwLockReadGuard<'_, ()> {
        let lock = &self.locks[crc32c::crc32c(folder.as_os_str().as_bytes()) as usize % LOCKS];
        let shared = lock.try_read().unwrap_or_else(|| Wait::Brief.run(|| lock.read()));
        if !self.must_link(folder) {
            return shared;
        }
        drop(shared);
        Wait::Likely.run(|| {
            let exclusive = lock.write();
            if self.must_link(folder) {
                self.link(folder);
            }
            RwLockWriteGuard::downgrade(exclusive)
        })
    }

    fn must_link(&self, folder: &Path) -> bool {
        self.is_linking.load(Ordering::SeqCst) && !self.state.lock().linked.contains(folder)
    }

    fn link(&self, folder: &Path) {
        let mut state = self.state.lock();
        state.linked.insert(folder.to_owned());
        let within = folder.strip_prefix(&state.from).ok().filter(|_| state.error.is_none());
        let Some(to) = within.map(|within| state.to.join(within)) else { return };
        drop(state);
        let mut growing = BTreeMap::new();
        let linked = link_folder(folder, &to, LEVELS_MAX, &mut growing);
        let mut state = self.state.lock();
        state.growing.extend(growing);
        state.error = state.error.take().or(linked.err());
    }

    /// Fixes the moment of a snapshot of the data path `from`, in the folder `to`.
    pub(crate) fn begin(&self, from: &Path, to: &Path) {
        *self.state.lock() = State { from: from.to_owned(), to: to.to_owned(), ..State::default() };
        self.is_linking.store(true, Ordering::SeqCst);
    }

    /// Links the `folders` that no change has linked yet. They must be listed after
    /// [`begin`](Self::begin). Returns the number of bytes that are still to be copied.
    pub(crate) fn link_rest(&self, folders: &[PathBuf]) -> io::Result<u64> {
        for folder in folders {
            drop(self.before_change(folder));
        }
        self.stop_linking();
        let mut state = self.state.lock();
        state.error.take().map_or_else(|| Ok(state.growing.values().map(|it| it.len).sum()), Err)
    }

    /// When this returns, no other thread writes to the snapshot.
    fn stop_linking(&self) {
        if self.is_linking.swap(false, Ordering::SeqCst) {
            for lock in &self.locks {
                drop(lock.write());
            }
        }
    }

    /// Replaces the links of growing files by copies.
    pub(crate) fn copy_growing(&self) -> io::Result<()> {
        let growing = self.state.lock().growing.clone();
        for (path, file) in growing {
            file.copy().map_err(|error| of_path(&path, error))?;
            self.state.lock().growing.remove(&path);
        }
        Ok(())
    }

    /// Ends a snapshot, whether or not it is complete.
    pub(crate) fn end(&self) {
        self.stop_linking();
        *self.state.lock() = State::default();
    }

    /// Whether a file has a link that is about to be replaced by a copy.
    pub(crate) fn is_being_copied(&self, path: &Path) -> bool {
        self.state.lock().growing.contains_key(path)
    }
}

/// A file that may still grow, as it was when it was linked.
#[derive(Clone, Debug)]
struct Growing {
    /// Its path in the snapshot.
    to: PathBuf,
    len: u64,
    /// Its length without the zeros at its end, which later records may overwrite.
    written: u64,
}

impl Growing {
    fn link(from: &Path, to: PathBuf, len: u64) -> io::Result<Self> {
        let growing = Self { to, len, written: written_bytes(from, len)? };
        hard_link(from, &growing.link_path())?;
        Ok(growing)
    }

    fn link_path(&self) -> PathBuf {
        let mut path = self.to.clone().into_os_string();
        path.push(TEMPORARY_SUFFIX);
        path.into()
    }

    fn copy(&self) -> io::Result<()> {
        let link = self.link_path();
        copy_file(&File::open(&link)?, self.written, &self.to)?.set_len(self.len)?;
        fs::remove_file(link)
    }
}

fn link_folder(
    from: &Path,
    to: &Path,
    levels: usize,
    growing: &mut BTreeMap<PathBuf, Growing>,
) -> io::Result<()> {
    let mut names = names_in(from).map_err(|error| of_path(from, error))?;
    names.retain(|name| !name.ends_with(TEMPORARY_SUFFIX) && !name.ends_with(COPY_SUFFIX));
    if !names.is_empty() {
        create_dir(to).map_err(|error| of_path(to, error))?;
    }
    let last_segment = names.iter().rfind(|name| seq_in_name(name).is_some());
    for name in &names {
        let path = from.join(name);
        let in_path = |error| of_path(&path, error);
        let file = Wait::Unlikely.run(|| fs::metadata(&path)).map_err(in_path)?;
        if file.is_dir() && levels > 1 {
            link_folder(&path, &to.join(name), levels - 1, growing)?;
        } else if seq_in_name(name).is_some() && Some(name) != last_segment {
            hard_link(&path, &to.join(name)).map_err(in_path)?;
        } else if file.is_file() {
            let linked = Growing::link(&path, to.join(name), file.len()).map_err(in_path)?;
            growing.insert(path, linked);
        }
    }
    Ok(())
}

/// Links the file itself, also if `from` is a symbolic link to it.
fn hard_link(from: &Path, to: &Path) -> io::Result<()> {
    linkat(CWD, from, CWD, to, AtFlags::SYMLINK_FOLLOW).map_err(|errno| {
        let error = io::Error::from(errno);
        if !matches!(errno, Errno::PERM | Errno::XDEV) && !is_refusal(&error) {
            return error;
        }
        let text = format!("cannot make a hard link ({error})");
        io::Error::new(io::ErrorKind::Unsupported, text)
    })
}

/// The length of a file of `len` bytes, without any zeros that may be preallocated.
fn written_bytes(path: &Path, len: u64) -> io::Result<u64> {
    if !len.is_multiple_of(PAGE_BYTES) {
        return Ok(len);
    }
    let from = len.saturating_sub(STEP_BYTES_MAX + 2 * PAGE_BYTES);
    let mut end = vec![0; (len - from) as usize];
    File::open(path)?.read_exact_at(&mut end, from)?;
    Ok(from + end.iter().rposition(|&byte| byte != 0).map_or(0, |last| last as u64 + 1))
}

/// Copies the first `len` bytes of a file to a new one, which it returns. Fails if there are fewer.
pub(crate) fn copy_file(from: &File, len: u64, to: &Path) -> io::Result<File> {
    let copy = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(to)?;
    inherit_owner(to);
    let mut buffer = vec![0; len.min(COPY_BYTES) as usize];
    for at in (0..len).step_by(COPY_BYTES as usize) {
        let part = &mut buffer[..(len - at).min(COPY_BYTES) as usize];
        from.read_exact_at(part, at).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("it was truncated meanwhile"),
            _ => error,
        })?;
        copy.write_all_at(part, at)?;
    }
    Ok(copy)
}
