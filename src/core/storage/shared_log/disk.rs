//! The [`Disk`] that sends its small syncs through the shared log.

use std::io;
use std::sync::Arc;

use super::SharedLog;
use super::file::SharedFile;
use super::redo::Redo;
use crate::disk::{Disk, SyncHandle};

/// The folder of a topic or chapter. It behaves like the [`Disk`] inside it, but if it has a
/// [`SharedLog`], its files are whole after a power failure only once a start has used [`Redo`].
#[derive(Clone, Debug)]
pub struct SharedDisk<D> {
    inner: D,
    access: Access<D>,
}

/// `folder` is the path of the folder within the data path.
#[derive(Clone, Debug)]
enum Access<D> {
    Direct,
    Logged { log: Arc<SharedLog<D>>, folder: Arc<str> },
    Preview { redo: Arc<Redo>, folder: Arc<str> },
}

impl<D: Disk> SharedDisk<D> {
    /// A folder whose files are all synced directly.
    pub const fn direct(inner: D) -> Self {
        Self { inner, access: Access::Direct }
    }

    /// A folder that uses `log`, if there is one. `folder` names it in the entries.
    pub fn new(inner: D, log: Option<&Arc<SharedLog<D>>>, folder: &str) -> Self {
        let logged = |log| Access::Logged { log: Arc::clone(log), folder: folder.into() };
        Self { inner, access: log.map_or(Access::Direct, logged) }
    }

    /// A folder that reads as it would after `redo`. It must not be written.
    pub fn preview(inner: D, redo: &Arc<Redo>, folder: &str) -> Self {
        Self { inner, access: Access::Preview { redo: Arc::clone(redo), folder: folder.into() } }
    }

    /// The disk inside.
    pub const fn inner(&self) -> &D {
        &self.inner
    }

    fn logged(&self, name: &str) -> Option<(&Arc<SharedLog<D>>, String)> {
        let Access::Logged { log, folder } = &self.access else { return None };
        Some((log, [folder, "/", name].concat()))
    }

    fn previewed(&self, name: &str) -> Option<(&Redo, String)> {
        let Access::Preview { redo, folder } = &self.access else { return None };
        Some((redo, [folder, "/", name].concat()))
    }

    /// Makes a `change` to the bytes of a file from `offset` on.
    fn change(
        &self,
        name: &str,
        offset: u64,
        change: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let Some((log, path)) = self.logged(name) else { return change() };
        log.before_change(&path, offset)?;
        let changed = change();
        log.drop_tail(&path);
        changed
    }

    /// Makes a `change` after which the name is that of another file, or of none.
    fn renew(&self, name: &str, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let Some((log, path)) = self.logged(name) else { return change() };
        log.before_change(&path, 0)?;
        let changed = change();
        if changed.is_ok() {
            log.drop_file(&path);
        }
        changed
    }
}

impl<D: Disk> Disk for SharedDisk<D> {
    type Handle = SharedHandle<D>;

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        let len = self.inner.len(name)?;
        Ok(self.previewed(name).map_or(len, |(redo, path)| len.max(redo.len(&path))))
    }

    fn append(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let append = || self.inner.append(name, at, bytes);
        if at == 0 {
            return self.renew(name, append);
        }
        let Some((log, path)) = self.logged(name) else { return append() };
        let found = log.file(&path);
        if found.as_ref().is_some_and(|file| file.has_entries_from(at)) {
            return self.change(name, at, append);
        }
        let appended = append();
        // A sync that has begun during the write may have missed these bytes.
        match (found.or_else(|| log.file(&path)), &appended) {
            (Some(file), Ok(())) => file.appended(at, bytes, log.entry_bytes_max()),
            (Some(file), Err(_)) => file.drop_tail(),
            (None, _) => {}
        }
        appended
    }

    fn overwrite(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        // This may create the file, so no entry of an earlier one must stay.
        self.change(name, 0, || self.inner.overwrite(name, at, bytes))
    }

    fn write_in_place(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(name, at, || self.inner.write_in_place(name, at, bytes))
    }

    fn preallocate(&self, name: &str, len: u64) -> io::Result<()> {
        self.inner.preallocate(name, len)
    }

    fn truncate(&self, name: &str, len: u64) -> io::Result<()> {
        self.change(name, len, || self.inner.truncate(name, len))
    }

    fn read_at(&self, name: &str, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let there = self.inner.read_at(name, at, buffer)?;
        let Some((redo, path)) = self.previewed(name) else { return Ok(there) };
        let redone = redo.len(&path).saturating_sub(at).min(buffer.len() as u64);
        let len = there.max(redone as usize);
        buffer[there..len].fill(0);
        redo.lay_over(&path, at, &mut buffer[..len]);
        Ok(len)
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let mut file = self.inner.read(name)?;
        if let (Some(bytes), Some((redo, path))) = (&mut file, self.previewed(name)) {
            bytes.resize(bytes.len().max(redo.len(&path) as usize), 0);
            redo.lay_over(&path, 0, bytes);
        }
        Ok(file)
    }

    fn replace(&self, name: &str, bytes: &[u8], durable: bool) -> io::Result<()> {
        self.renew(name, || self.inner.replace(name, bytes, durable))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.renew(from, || self.renew(to, || self.inner.rename(from, to)))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        // The entries stay, since a start creates no file. They are forgotten before the next file
        // of this name is made. So the removal of a whole folder need not pass here either.
        if let Some((log, path)) = self.logged(name) {
            log.drop_tail(&path);
        }
        self.inner.remove(name)
    }

    fn sync_handle(&self, names: &[&str]) -> SharedHandle<D> {
        let handle = self.inner.sync_handle(names);
        let Access::Logged { log, folder } = &self.access else {
            return SharedHandle { handle, way: Way::Plain };
        };
        let file_of = |name: &str| log.file_or_new([folder, "/", name].concat(), &self.inner);
        if let [name] = names {
            let file = file_of(name);
            if let Some(group) = file.begin_shared_sync(log.groups()) {
                let (log, disk, name) = (Arc::clone(log), self.inner.clone(), (*name).to_owned());
                return SharedHandle { handle, way: Way::Shared { log, file, group, disk, name } };
            }
        }
        let begun = names.iter().map(|name| file_of(name)).map(|it| (it.begin_direct_sync(), it));
        SharedHandle { handle, way: Way::Direct { log: Arc::clone(log), files: begun.collect() } }
    }

    fn sync_replaced(&self, names: &[&str]) -> io::Result<()> {
        self.inner.sync_replaced(names)
    }

    fn queue_sync(&self, name: &str) -> bool {
        let Some((log, path)) = self.logged(name) else { return false };
        log.file(&path).is_some_and(|file| file.begin_shared_sync(log.groups()).is_some())
    }

    fn restore(&self, name: &str, at: u64) -> io::Result<()> {
        let Some((log, path)) = self.logged(name) else { return Ok(()) };
        log.file(&path).map_or(Ok(()), |file| file.restore(at, log.groups()))
    }

    fn close_idle(&self) {
        self.inner.close_idle();
    }

    fn reopen(&self) -> Self {
        Self { inner: self.inner.reopen(), access: self.access.clone() }
    }
}

/// Files of a [`SharedDisk`] to sync.
pub struct SharedHandle<D: Disk> {
    handle: D::Handle,
    way: Way<D>,
}

enum Way<D> {
    /// The folder has no shared log.
    Plain,
    /// The files are synced themselves. Each has the number of its new tail.
    Direct { log: Arc<SharedLog<D>>, files: Vec<(u64, Arc<SharedFile<D>>)> },
    /// The file's new bytes are in `group`.
    Shared { log: Arc<SharedLog<D>>, file: Arc<SharedFile<D>>, group: u64, disk: D, name: String },
}

impl<D: Disk> std::fmt::Debug for SharedHandle<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedHandle").finish_non_exhaustive()
    }
}

impl<D: Disk> SyncHandle for SharedHandle<D> {
    fn sync(&self) -> io::Result<()> {
        match &self.way {
            Way::Plain => self.handle.sync(),
            Way::Direct { log, files } => sync_directly(log, files, &self.handle),
            // A repair after a failed sync may have read the shared log before it had this group.
            Way::Shared { log, file, group, .. }
                if *group == 0 || log.groups().commit(*group, false) =>
            {
                file.take_error()
            }
            Way::Shared { log, file, disk, name, .. } => {
                // The new tail begins now, so the sync must cover all that the file has now.
                let files = [(file.begin_direct_sync(), Arc::clone(file))];
                sync_directly(log, &files, &disk.sync_handle(&[name]))
            }
        }
    }
}

fn sync_directly<D: Disk>(
    log: &SharedLog<D>,
    files: &[(u64, Arc<SharedFile<D>>)],
    handle: &D::Handle,
) -> io::Result<()> {
    let _devices = Vec::from_iter(files.iter().map(|(_, file)| file.lock_device()));
    let prepared = files.iter().try_for_each(|(_, file)| {
        file.take_error()?;
        file.redo_after_failure(log.groups()).map(drop)
    });
    let synced = prepared.and_then(|()| handle.sync());
    for (tail, file) in files {
        file.end_direct_sync(*tail, synced.is_ok());
    }
    synced
}
