//! A log's files in a real directory.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLockReadGuard};

use crate::device::{is_refusal, sync_all, sync_data};
use crate::disk::{Disk, SyncHandle};
use crate::lock::Lock;
use crate::open_files::{OpenFiles, Slot};
use crate::rewrite::{COPY_BYTES, COPY_SUFFIX, read_around_bad_pages};
use crate::snapshot::Snapshots;
use crate::waiting::Wait;

/// A [`Disk`] in a directory, which the first write creates.
///
/// Keeps at most two files open: the segment being appended to and the one last read. All
/// directories of a node share a limit on open files.
#[derive(Clone, Debug)]
pub struct DirDisk {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    open_files: Arc<OpenFiles>,
    /// The folder of the topic or chapter, if the directory is in a data path.
    folder: Option<(Arc<Path>, Arc<Snapshots>)>,
    appending: Arc<Slot>,
    cursor: Arc<Slot>,
    /// Whether names in the directory have changed since its last sync began.
    is_unsynced: AtomicBool,
    /// Held during a sync of the directory, so that a second one waits for its end. A change of
    /// names does not take it, because a publish may create a file.
    syncing: Lock<()>,
    /// Files known to be on the device up to some length. They are not synced again, since even
    /// that may flush the whole device.
    synced: Mutex<SyncedFiles>,
    /// Whether a file may have changed although its length has not.
    changes_in_place: AtomicBool,
}

#[derive(Debug, Default)]
struct SyncedFiles {
    files: Vec<Synced>,
    /// Counts the events that make an entry wrong. A sync under way then does not add it again.
    changes: u64,
}

#[derive(Debug)]
struct Synced {
    name: Box<str>,
    len: u64,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.close_all();
    }
}

impl Shared {
    fn close_all(&self) {
        for slot in [&self.appending, &self.cursor] {
            self.open_files.close(slot, None);
        }
    }
}

impl DirDisk {
    /// Uses the directory `dir`. No I/O yet.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self::sharing(dir, Arc::default())
    }

    /// Uses the directory `dir`, whose files count towards the limit of `open_files`.
    pub fn sharing(dir: impl Into<PathBuf>, open_files: Arc<OpenFiles>) -> Self {
        Self::with(dir.into(), open_files, None)
    }

    /// Uses `dir`, which is the `folder` of a topic or chapter, or lies within it.
    pub(crate) fn in_folder(
        dir: PathBuf,
        folder: &Arc<Path>,
        open_files: &Arc<OpenFiles>,
        snapshots: &Arc<Snapshots>,
    ) -> Self {
        Self::with(dir, Arc::clone(open_files), Some((Arc::clone(folder), Arc::clone(snapshots))))
    }

    fn with(
        dir: PathBuf,
        open_files: Arc<OpenFiles>,
        folder: Option<(Arc<Path>, Arc<Snapshots>)>,
    ) -> Self {
        let shared = Shared {
            dir,
            open_files,
            folder,
            appending: Arc::default(),
            cursor: Arc::default(),
            is_unsynced: AtomicBool::new(false),
            syncing: Lock::default(),
            synced: Mutex::default(),
            changes_in_place: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared) }
    }

    /// The directory itself.
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shared.dir.join(name)
    }

    fn before_change(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.shared.folder.as_ref().map(|(folder, snapshots)| snapshots.before_change(folder))
    }

    /// Replaces a file that is shared with a backup by a copy of its first `len_max` bytes, so that
    /// a change does not reach the backup. This protects the original too, if a node runs on its
    /// backup. Only repairs change such files, because a backup has its own last segments.
    fn unshare(&self, name: &str, len_max: u64) -> io::Result<()> {
        let path = self.path(name);
        // A snapshot copies only what the file had, but it cannot do that once it is emptied. Ask
        // before the links are counted, because the snapshot removes its link first.
        let is_being_copied = len_max > 0
            && self.shared.folder.as_ref().is_some_and(|(_, it)| it.is_being_copied(&path));
        let file = if_found(Wait::Unlikely.run(|| fs::metadata(&path)))?;
        let Some(file) =
            file.filter(|it| it.is_file() && it.nlink() > 1 + u64::from(is_being_copied))
        else {
            return Ok(());
        };
        let temporary = self.path(&format!("{name}{COPY_SUFFIX}"));
        let len = file.len().min(len_max);
        let copy = || {
            let mut options = OpenOptions::new();
            let copy =
                options.write(true).create(true).truncate(true).mode(FILE_MODE).open(&temporary)?;
            inherit_owner(&temporary);
            for at in (0..len).step_by(COPY_BYTES as usize) {
                let mut part = vec![0; (len - at).min(COPY_BYTES) as usize];
                read_around_bad_pages(self, name, at, &mut part)?;
                copy.write_all_at(&part, at)?;
            }
            sync_data(&copy)?;
            fs::rename(&temporary, &path)
        };
        self.shared.open_files.with_handles(copy).inspect_err(|_| drop(remove_file(&temporary)))?;
        self.forget(name);
        self.shared.is_unsynced.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// The file for appending, from the cache or newly opened. `empty` discards its content.
    fn open_for_append(&self, name: &str, empty: bool) -> io::Result<Arc<File>> {
        if !empty && let Some(file) = self.shared.appending.get(name) {
            return Ok(file);
        }
        self.unshare(name, if empty { 0 } else { u64::MAX })?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(empty).truncate(empty).mode(FILE_MODE);
        let path = self.path(name);
        let open = || match options.open(&path) {
            Err(error) if empty && error.kind() == io::ErrorKind::NotFound => {
                create_dir(&self.shared.dir)?;
                options.open(&path)
            }
            other => other,
        };
        let file = self.shared.open_files.open(&self.shared.appending, name, open)?;
        if empty {
            Wait::Likely.run(|| inherit_owner(&path));
            self.shared.is_unsynced.store(true, Ordering::SeqCst);
        }
        Ok(file)
    }

    fn open_for_reading(&self, name: &str) -> io::Result<Arc<File>> {
        if let Some(file) = self.cached(name) {
            return Ok(file);
        }
        let path = self.path(name);
        self.shared.open_files.open(&self.shared.cursor, name, || File::open(&path))
    }

    fn cached(&self, name: &str) -> Option<Arc<File>> {
        self.shared.appending.get(name).or_else(|| self.shared.cursor.get(name))
    }

    /// Syncs a file, unless it is synced already.
    fn sync_file(&self, name: &str) -> io::Result<()> {
        let file = match self.cached(name) {
            Some(file) => file,
            None => {
                let path = self.path(name);
                match self.shared.open_files.with_handles(|| File::open(&path)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                    opened => opened.map(Arc::new)?,
                }
            }
        };
        if self.shared.changes_in_place.load(Ordering::SeqCst) {
            return sync_data(&file);
        }
        // Read before the sync, which may miss later appends.
        let len = file.metadata()?.len();
        let is_same = |synced: &Synced| *synced.name == *name;
        let known = self.shared.synced.lock();
        if known.files.iter().any(|synced| is_same(synced) && synced.len == len) {
            return Ok(());
        }
        let changes = known.changes;
        drop(known);
        sync_data(&file)?;
        let mut known = self.shared.synced.lock();
        if known.changes == changes {
            known.files.retain(|synced| !is_same(synced));
            if known.files.len() >= SYNCED_MAX {
                known.files.remove(0);
            }
            known.files.push(Synced { name: name.into(), len });
        }
        Ok(())
    }

    /// Forgets the synced length of a file whose bytes may change other than by growing.
    fn forget_synced(&self, name: &str) {
        let mut known = self.shared.synced.lock();
        known.changes += 1;
        known.files.retain(|synced| *synced.name != *name);
    }

    fn forget(&self, name: &str) {
        self.forget_synced(name);
        for slot in [&self.shared.appending, &self.shared.cursor] {
            self.shared.open_files.close(slot, Some(name));
        }
    }
}

impl Disk for DirDisk {
    type Handle = DirHandle;

    fn list(&self) -> io::Result<Vec<String>> {
        self.shared.open_files.with_handles(|| names_in(&self.shared.dir))
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        Ok(Wait::Likely.run(|| fs::metadata(self.path(name)))?.len())
    }

    fn append(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let _change = self.before_change();
        if at == 0 {
            self.forget_synced(name);
        }
        let file = self.open_for_append(name, at == 0)?;
        Wait::Unlikely.run(|| file.write_all_at(bytes, at))
    }

    fn overwrite(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        // This only repairs damage or extends the last segment, so the file may stay shared.
        let _change = self.before_change();
        // A cached handle may belong to a file that someone has removed.
        self.forget(name);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(FILE_MODE);
        let write = || Wait::Likely.run(|| options.open(self.path(name))?.write_all_at(bytes, at));
        self.shared.open_files.with_handles(write)?;
        self.forget_synced(name);
        self.shared.is_unsynced.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn write_in_place(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let _change = self.before_change();
        // Its syncs then ask for no length. After such a question, Linux gives the next write an
        // exact time, and a sync may have to store the inode too.
        self.shared.changes_in_place.store(true, Ordering::SeqCst);
        let file = self.open_for_append(name, false)?;
        Wait::Unlikely.run(|| file.write_all_at(bytes, at))
    }

    fn preallocate(&self, name: &str, len: u64) -> io::Result<()> {
        self.shared.changes_in_place.store(true, Ordering::SeqCst);
        self.truncate(name, len)
    }

    fn truncate(&self, name: &str, len: u64) -> io::Result<()> {
        let _change = self.before_change();
        self.forget_synced(name);
        self.unshare(name, len)?;
        Wait::Likely.run(|| self.open_for_append(name, false)?.set_len(len))
    }

    fn read_at(&self, name: &str, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let file = self.open_for_reading(name)?;
        let mut there = 0;
        while there < buffer.len() {
            match Wait::Unlikely.run(|| file.read_at(&mut buffer[there..], at + there as u64)) {
                Ok(0) => break,
                Ok(read) => there += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(there)
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.shared.open_files.with_handles(|| read_file(&self.path(name)))
    }

    fn replace(&self, name: &str, bytes: &[u8], durable: bool) -> io::Result<()> {
        let _change = self.before_change();
        self.forget(name); // shared folders do not replace an open file
        let replace = || replace_file(&self.shared.dir, name, bytes, durable);
        self.shared.open_files.with_handles(replace)?;
        self.forget(name); // a reader may have opened the old file meanwhile
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let _change = self.before_change();
        self.forget(from);
        self.forget(to);
        Wait::Likely.run(|| fs::rename(self.path(from), self.path(to)))?;
        self.shared.is_unsynced.store(true, Ordering::SeqCst);
        // Last, since a reader may have opened the old file meanwhile.
        self.forget(to);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let _change = self.before_change();
        self.forget(name);
        remove_file(&self.path(name))
    }

    fn sync_handle(&self, names: &[&str]) -> DirHandle {
        DirHandle { disk: self.clone(), names: names.iter().map(|&name| name.into()).collect() }
    }

    fn sync_replaced(&self, names: &[&str]) -> io::Result<()> {
        for name in names {
            let path = self.path(name);
            let sync = || sync_data(&File::open(&path)?);
            if_found(self.shared.open_files.with_handles(sync))?;
        }
        self.shared.open_files.with_handles(|| sync_dir(&self.shared.dir))
    }

    fn close_idle(&self) {
        self.shared.close_all();
        self.shared.synced.lock().files = Vec::new();
    }

    fn reopen(&self) -> Self {
        let Shared { dir, open_files, folder, .. } = &*self.shared;
        let reopened = Self::with(dir.clone(), Arc::clone(open_files), folder.clone());
        // This disk may write into preallocated space, and the new one does not hear of that. So
        // the new one must not skip the sync of a file whose length is the same.
        reopened.shared.changes_in_place.store(true, Ordering::SeqCst);
        reopened
    }
}

/// Files of a [`DirDisk`] to sync.
///
/// Keeps no file open, since thousands of topics may wait for the device at once. A file opened for
/// its sync still reports an earlier failed write, unless another sync has reported it (Linux
/// lib/errseq.c, `errseq_sample`).
#[derive(Debug)]
pub struct DirHandle {
    disk: DirDisk,
    names: Vec<Box<str>>,
}

impl SyncHandle for DirHandle {
    fn sync(&self) -> io::Result<()> {
        for name in &self.names {
            Wait::Likely.run(|| self.disk.sync_file(name))?;
        }
        let shared = &self.disk.shared;
        let _one_at_a_time = shared.syncing.lock();
        if !shared.is_unsynced.swap(false, Ordering::SeqCst) {
            return Ok(());
        }
        let synced = shared.open_files.with_handles(|| sync_dir(&shared.dir));
        synced.inspect_err(|_| shared.is_unsynced.store(true, Ordering::SeqCst))
    }
}

/// `None` in place of the error that a file or directory does not exist.
pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Names in a directory, sorted; none if there is no such directory.
pub(crate) fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in if_found(fs::read_dir(dir))?.into_iter().flatten() {
        names.extend(entry?.file_name().into_string());
    }
    names.sort_unstable();
    Ok(names)
}

/// A whole file; `None` if there is none.
pub(crate) fn read_file(path: &Path) -> io::Result<Option<Vec<u8>>> {
    if_found(Wait::Likely.run(|| fs::read(path)))
}

/// Removes a file. Succeeds if there is none.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    if_found(Wait::Likely.run(|| fs::remove_file(path))).map(drop)
}

/// Replaces `dir/name` through a temporary file and a rename, creating `dir` if need be. See
/// [`Disk::replace`].
pub fn replace_file(dir: &Path, name: &str, bytes: &[u8], durable: bool) -> io::Result<()> {
    let unique = TEMPORARY_COUNT.fetch_add(1, Ordering::Relaxed);
    let temporary = dir.join(format!("{name}.{unique}{TEMPORARY_SUFFIX}"));
    let write = || {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(FILE_MODE);
        let file = match options.open(&temporary) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create_dir(dir)?;
                options.open(&temporary)?
            }
            other => other?,
        };
        inherit_owner(&temporary);
        Wait::Unlikely.run(|| file.write_all_at(bytes, 0))?;
        let target = dir.join(name);
        if durable || target.try_exists()? {
            sync_data(&file)?;
        }
        drop(file); // shared folders do not rename an open file
        fs::rename(&temporary, target)?;
        if durable { sync_dir(dir) } else { Ok(()) }
    };
    Wait::Likely.run(|| write().inspect_err(|_| drop(fs::remove_file(&temporary))))
}

/// Creates a directory and its parents, for this user only.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    Wait::Likely.run(|| {
        let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)?;
        for folder in missing.into_iter().rev() {
            inherit_owner(folder);
        }
        Ok(())
    })
}

/// Gives what root has made to the owner of its folder. Otherwise one command under `sudo` would
/// lock the service out of its own files.
pub(crate) fn inherit_owner(path: &Path) {
    if rustix::process::geteuid().is_root()
        && let Some(Ok(folder)) = path.parent().map(fs::metadata)
        && folder.uid() != 0
    {
        // A file system that refuses this has no owners, or maps root to another user.
        let _ = lchown(path, Some(folder.uid()), Some(folder.gid()));
    }
}

/// Syncs the names in a directory, if its file system can. Shared folders of virtual machines and
/// some network file systems cannot (fsync(2), `EINVAL`).
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    match Wait::Likely.run(|| sync_all(&File::open(dir)?)) {
        Err(error) if is_refusal(&error) => Ok(()),
        synced => synced,
    }
}

/// Files whose synced length is kept: the few that a sync handle covers.
const SYNCED_MAX: usize = 8;
/// Gives temporary files unique names.
static TEMPORARY_COUNT: AtomicU64 = AtomicU64::new(0);
/// Ends the name of an unfinished file. Only a crash leaves one behind, which is then useless.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";
/// As nsqd creates its queue files (go-diskqueue diskqueue.go, mode 0600).
pub(crate) const FILE_MODE: u32 = 0o600;
/// Directories need the search bit as well.
const DIR_MODE: u32 = 0o700;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_and_folders_belong_to_the_owner_of_their_folder() {
        let top = tempfile::tempdir().unwrap();
        if rustix::process::geteuid().is_root() {
            lchown(top.path(), Some(65534), Some(65534)).unwrap();
        }
        let disk = DirDisk::new(top.path().join("a/b"));
        disk.append("log", 0, b"x").unwrap();
        disk.replace("state", b"x", true).unwrap();
        let owner = |name| top.path().join(name).metadata().unwrap().uid();
        assert_eq!(["a", "a/b", "a/b/log", "a/b/state"].map(owner), [owner("."); 4]);
    }

    #[test]
    fn a_reopened_disk_syncs_what_the_first_one_writes_into_preallocated_space() {
        let top = tempfile::tempdir().unwrap();
        let disk = DirDisk::new(top.path());
        disk.append("log", 0, b"a").unwrap();
        let reopened = disk.reopen();
        disk.preallocate("log", 4096).unwrap();
        for at in 1..4 {
            disk.append("log", at, b"b").unwrap();
            let before = crate::device::DATA_SYNCS.get();
            reopened.sync_handle(&["log"]).sync().unwrap();
            assert_eq!(crate::device::DATA_SYNCS.get(), before + 1, "byte {at}");
        }
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn a_folder_that_cannot_be_synced_is_no_error() {
        assert!(File::open("/proc").unwrap().sync_all().is_err());
        sync_dir(Path::new("/proc")).unwrap();
    }
}
