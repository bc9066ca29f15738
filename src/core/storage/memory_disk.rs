//! A directory in memory, for tests and the simulator.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::{Disk, SyncHandle};

/// A power failure decides for each piece of this many bytes whether a write in place stays.
const SECTOR_BYTES: usize = 128;

/// A [`Disk`] in memory that can lose power, be killed, run full and fail.
///
/// Clones are the same disk. After a *process kill* everything appended is still there: just open
/// it again. After a *power failure* ([`crash`](Self::crash)) what was never synced may be gone.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<DiskContent>>,
}

#[derive(Debug, Default)]
struct DiskContent {
    files: BTreeMap<String, File>,
    /// Bytes that may still be written before the disk is full; `None` = no limit.
    free_space: Option<u64>,
    /// Every write fails with this while it is set.
    failure: Option<io::ErrorKind>,
    /// While set, syncs succeed but store nothing.
    lies: bool,
    /// Every second sync fails while it is set.
    has_bad_syncs: bool,
    /// Whether the last sync failed.
    is_second: bool,
    syncs: u64,
    reads: u64,
    bytes_read: u64,
}

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    /// The length up to which zeros follow `bytes`.
    preallocated: usize,
    /// How many of `bytes` count as synced.
    synced: usize,
    /// Ranges below `synced` that a failed sync has lost.
    lost: Vec<Range<usize>>,
    /// What the device has of the synced bytes that were written again, by offset, oldest first.
    rewritten: Vec<(usize, Vec<u8>)>,
    /// Whether the directory on the device has its name.
    is_named: bool,
    /// The old content, which a power failure may restore after an unsynced replacement.
    before: Option<Vec<u8>>,
    /// Whether a background write has failed, which the next sync reports.
    has_error: bool,
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power failure. Each file, in name order, keeps `keep(unsynced)` of its unsynced
    /// bytes. If that is 0, a file that was never synced is gone.
    ///
    /// An unsynced rename may be undone. It may also reach the device before the bytes of its file,
    /// as on XFS: a renamed file that keeps none of its unsynced bytes is there, without them.
    pub fn crash(&self, keep: &mut dyn FnMut(u64) -> u64) {
        let mut state = self.state.lock();
        state.files.retain(|_, file| {
            file.undo_rewrites(keep);
            let is_there = match file.before.take() {
                Some(before) => file.crash_after_rename(before, keep),
                None => file.crash_after_appends(keep),
            };
            file.forget_lost(keep);
            file.synced = file.bytes.len();
            file.is_named = true;
            file.has_error = false;
            is_there
        });
    }

    /// Lets the background write of all unsynced appends fail, and drops their pages. They then
    /// read as zeros, and only the next sync of each file tells.
    pub fn drop_unsynced_pages(&self) {
        for file in self.state.lock().files.values_mut() {
            file.has_error |= file.synced < file.bytes.len();
            file.bytes[file.synced..].fill(0);
            file.synced = file.bytes.len();
        }
    }

    /// Syncs all files, as syncfs(2) does. It does nothing on a disk that lies or fails.
    pub fn sync_all(&self) {
        let mut state = self.state.lock();
        if state.lies || state.has_bad_syncs || state.failure.is_some() {
            return;
        }
        for file in state.files.values_mut() {
            file.sync(file.bytes.len());
        }
    }

    /// While set, syncs succeed but store nothing.
    pub fn set_lies(&self, lies: bool) {
        self.state.lock().lies = lies;
    }

    /// While set, every second sync fails, beginning with the next. As on Linux, the error is
    /// reported once. The pages then count as clean, and a power failure drops their data.
    pub fn set_bad_syncs(&self, are_bad: bool) {
        let mut state = self.state.lock();
        state.has_bad_syncs = are_bad;
        state.is_second = false;
    }

    /// Lets only `bytes` more bytes be written. The write that exceeds this is cut short and fails
    /// with [`io::ErrorKind::StorageFull`]. `None` lifts the limit.
    pub fn set_free_space(&self, bytes: Option<u64>) {
        self.state.lock().free_space = bytes;
    }

    /// While set, every write fails with `kind`, leaving half of its bytes in the file.
    pub fn set_failure(&self, kind: Option<io::ErrorKind>) {
        self.state.lock().failure = kind;
    }

    /// Sum of all files' lengths.
    pub fn bytes(&self) -> u64 {
        self.state.lock().files.values().map(|file| file.bytes.len() as u64).sum()
    }

    /// How often a real disk would have waited for its device: for each file, and for the folder.
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }

    /// How often [`Disk::read_at`] was called.
    pub fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    /// The bytes that those calls asked for.
    pub fn bytes_read(&self) -> u64 {
        self.state.lock().bytes_read
    }

    /// Whether a failed sync has lost bytes that the file still seems to have.
    #[cfg(test)]
    pub(crate) fn has_lost_pages(&self, name: &str) -> bool {
        self.state.lock().files.get(name).is_some_and(|file| !file.lost.is_empty())
    }

    /// Changes a file without a write, as a failing device would.
    pub fn damage(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        if let Some(file) = self.state.lock().files.get_mut(name) {
            change(&mut file.bytes);
            file.cut(file.bytes.len());
        }
    }

    /// A copy that shares nothing with this disk.
    pub fn snapshot(&self) -> Self {
        let state = self.state.lock();
        let copy = DiskContent { files: state.files.clone(), reads: 0, bytes_read: 0, ..*state };
        Self { state: Arc::new(Mutex::new(copy)) }
    }
}

impl DiskContent {
    /// How many of `wanted` bytes can be written, and the error to report if that is not all.
    fn allowance(&mut self, wanted: usize) -> (usize, Option<io::Error>) {
        if let Some(kind) = self.failure {
            return (wanted / 2, Some(kind.into()));
        }
        let Some(free_space) = &mut self.free_space else { return (wanted, None) };
        let granted = wanted.min(usize::try_from(*free_space).unwrap_or(usize::MAX));
        *free_space -= granted as u64;
        let full = (granted < wanted).then(|| io::ErrorKind::StorageFull.into());
        (granted, full)
    }

    /// The result of a sync that begins now.
    fn sync(&mut self) -> io::Result<()> {
        self.syncs += 1;
        if let Some(kind) = self.failure {
            return Err(kind.into());
        }
        self.is_second = self.has_bad_syncs && !self.is_second;
        match self.is_second {
            true => Err(io::Error::other("the device failed")),
            false => Ok(()),
        }
    }

    fn existing(&mut self, name: &str) -> io::Result<&mut File> {
        self.files.get_mut(name).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl File {
    fn len(&self) -> usize {
        self.bytes.len().max(self.preallocated)
    }

    /// Cuts the file to `len` bytes.
    fn cut(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.synced = self.synced.min(len);
        self.lost.retain(|lost| lost.start < len);
        for lost in self.lost.iter_mut() {
            lost.end = lost.end.min(len);
        }
        self.rewritten.retain(|(at, _)| *at < len);
        for (at, old) in &mut self.rewritten {
            old.truncate(len - *at);
        }
    }

    /// Notes that the bytes in `range` are about to be written again.
    fn note_rewrite(&mut self, range: Range<usize>) {
        let range = range.start.min(self.synced)..range.end.min(self.synced);
        for at in range.clone().step_by(SECTOR_BYTES) {
            let sector = at..range.end.min(at + SECTOR_BYTES);
            let mut old = self.bytes[sector.clone()].to_vec();
            for lost in &self.lost {
                let [from, to] = [lost.start, lost.end].map(|it| it.clamp(at, sector.end) - at);
                old[from..to].fill(0);
            }
            self.rewritten.push((at, old));
        }
        // These pages are dirty again, so the next sync writes them.
        let outside = |lost: Range<usize>| {
            [lost.start..lost.end.min(range.start), lost.start.max(range.end)..lost.end]
        };
        let lost = std::mem::take(&mut self.lost).into_iter().flat_map(outside);
        self.lost = lost.filter(|it| !it.is_empty()).collect();
    }

    /// Applies a power failure to the writes in place.
    fn undo_rewrites(&mut self, keep: &mut dyn FnMut(u64) -> u64) {
        for (at, old) in std::mem::take(&mut self.rewritten).into_iter().rev() {
            let kept = (keep(old.len() as u64) as usize).min(old.len());
            self.bytes[at + kept..at + old.len()].copy_from_slice(&old[kept..]);
        }
    }

    /// Applies a power failure to the unsynced bytes. Returns whether the file is still there.
    fn crash_after_appends(&mut self, keep: &mut dyn FnMut(u64) -> u64) -> bool {
        let unsynced = (self.bytes.len() - self.synced) as u64;
        let kept = if unsynced == 0 { 0 } else { keep(unsynced).min(unsynced) };
        self.bytes.truncate(self.synced + kept as usize);
        self.is_named || kept > 0
    }

    /// The same for a file that has replaced one with the content `before`.
    fn crash_after_rename(&mut self, before: Vec<u8>, keep: &mut dyn FnMut(u64) -> u64) -> bool {
        let unsynced = (self.bytes.len() - self.synced) as u64;
        let kept = keep(unsynced.max(1));
        if unsynced > 0 && kept == 0 {
            self.bytes.truncate(self.synced);
            return true;
        }
        if kept >= unsynced.max(1) {
            return true;
        }
        self.bytes = before;
        self.lost.clear();
        self.is_named
    }

    /// The least that a power failure leaves of the file.
    fn on_device(&self) -> Vec<u8> {
        let mut bytes = self.bytes[..self.synced].to_vec();
        for (at, old) in self.rewritten.iter().rev() {
            bytes[*at..at + old.len()].copy_from_slice(old);
        }
        for lost in self.lost.iter() {
            bytes[lost.clone()].fill(0);
        }
        bytes
    }

    /// Applies a good sync of its first `len` bytes.
    fn sync(&mut self, len: usize) {
        self.synced = self.synced.max(len).min(self.bytes.len());
        self.rewritten.clear();
        self.is_named = true;
        self.before = None;
    }

    /// Applies a failed sync to the file.
    fn lose(&mut self) {
        self.has_error = false;
        let rewritten = std::mem::take(&mut self.rewritten);
        self.lost.extend(rewritten.into_iter().map(|(at, old)| at..at + old.len()));
        let len = self.bytes.len();
        if self.synced < len {
            self.lost.push(self.synced..len);
        }
        self.synced = len;
    }

    /// Applies a power failure to the ranges in `lost`. Within the file, lost pages become zeros.
    /// At its end, the length may be lost with them.
    fn forget_lost(&mut self, keep: &mut dyn FnMut(u64) -> u64) {
        for lost in std::mem::take(&mut self.lost).into_iter().rev() {
            if lost.end == self.bytes.len() && keep(lost.len() as u64) == 0 {
                self.bytes.truncate(lost.start);
            } else {
                // Another range may have taken the end of the file with it.
                let len = self.bytes.len();
                self.bytes[lost.start.min(len)..lost.end.min(len)].fill(0);
            }
        }
    }
}

impl Disk for MemoryDisk {
    type Handle = MemoryHandle;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state.lock().files.keys().cloned().collect())
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        Ok(self.state.lock().existing(name)?.len() as u64)
    }

    fn append(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        let (granted, error) = state.allowance(bytes.len());
        let file = state.files.entry(name.to_owned()).or_default();
        let at = usize::try_from(at).map_err(|_| io::ErrorKind::InvalidInput)?;
        if at == 0 {
            file.preallocated = 0;
        }
        file.cut(at);
        file.bytes.resize(at, 0);
        file.bytes.extend_from_slice(&bytes[..granted]);
        error.map_or(Ok(()), Err)
    }

    fn overwrite(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        let at = usize::try_from(at).map_err(|_| io::ErrorKind::InvalidInput)?;
        let len = state.files.get(name).map_or(0, |file| file.bytes.len());
        let end = at + bytes.len();
        if let (_, Some(error)) = state.allowance(end.saturating_sub(len)) {
            return Err(error);
        }
        let file = state.files.entry(name.to_owned()).or_default();
        file.bytes.resize(len.max(end), 0);
        file.bytes[at..end].copy_from_slice(bytes);
        Ok(())
    }

    fn write_in_place(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        let at = usize::try_from(at).map_err(|_| io::ErrorKind::InvalidInput)?;
        let end = at + bytes.len();
        let len = state.existing(name)?.bytes.len();
        if let (_, Some(error)) = state.allowance(end.saturating_sub(len)) {
            return Err(error);
        }
        let file = state.existing(name)?;
        file.note_rewrite(at..end);
        file.bytes.resize(len.max(end), 0);
        file.bytes[at..end].copy_from_slice(bytes);
        Ok(())
    }

    fn preallocate(&self, name: &str, len: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        if let Some(kind) = state.failure {
            return Err(kind.into());
        }
        state.existing(name)?.preallocated = usize::try_from(len).unwrap_or(usize::MAX);
        Ok(())
    }

    fn truncate(&self, name: &str, len: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        if let Some(kind) = state.failure {
            return Err(kind.into());
        }
        let file = state.existing(name)?;
        file.preallocated = 0;
        file.cut(usize::try_from(len).unwrap_or(usize::MAX));
        Ok(())
    }

    fn read_at(&self, name: &str, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        state.reads += 1;
        state.bytes_read += buffer.len() as u64;
        let file = state.existing(name)?;
        let at = usize::try_from(at).unwrap_or(usize::MAX).min(file.len());
        let there = buffer.len().min(file.len() - at);
        let data = file.bytes.get(at..).unwrap_or_default();
        let (written, zeros) = buffer[..there].split_at_mut(there.min(data.len()));
        written.copy_from_slice(&data[..written.len()]);
        zeros.fill(0);
        Ok(there)
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.state.lock().files.get(name).map(|file| file.bytes.clone()))
    }

    fn replace(&self, name: &str, bytes: &[u8], durable: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        if let (_, Some(error)) = state.allowance(bytes.len()) {
            return Err(error);
        }
        let is_synced = durable || state.files.contains_key(name);
        if is_synced {
            state.sync()?;
        }
        state.syncs += u64::from(durable); // the folder
        let is_stored = is_synced && !state.lies;
        let file = state.files.entry(name.to_owned()).or_default();
        let synced_before = file.on_device();
        let bytes = bytes.to_vec();
        let is_named = file.is_named;
        let new =
            File { synced: if is_stored { bytes.len() } else { 0 }, bytes, ..File::default() };
        if durable && is_stored {
            *file = File { is_named: true, ..new };
        } else {
            let before = file.before.take().unwrap_or(synced_before);
            *file = File { is_named, before: Some(before), ..new };
        }
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        if let Some(kind) = state.failure {
            return Err(kind.into());
        }
        let moved = state.files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        let old = state.files.remove(to);
        // After a power failure the file has one of its two names, never none.
        let is_named = old.as_ref().map_or(moved.is_named, |old| old.is_named);
        let before = old.map(|old| old.before.clone().unwrap_or_else(|| old.on_device()));
        state.files.insert(to.to_owned(), File { is_named, before, ..moved });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        if let (Some(file), Some(free_space)) =
            (state.files.remove(name), state.free_space.as_mut())
        {
            *free_space += file.bytes.len() as u64;
        }
        Ok(())
    }

    fn sync_handle(&self, names: &[&str]) -> MemoryHandle {
        let state = self.state.lock();
        let written = |&name: &&str| Some((name.to_owned(), state.files.get(name)?.bytes.len()));
        let names = names.iter().filter_map(written).collect();
        MemoryHandle { disk: self.clone(), names }
    }

    fn sync_replaced(&self, names: &[&str]) -> io::Result<()> {
        self.sync_handle(names).sync()
    }

    fn close_idle(&self) {}

    fn reopen(&self) -> Self {
        self.clone()
    }
}

/// Files of a [`MemoryDisk`] to sync, which makes them safe from [`MemoryDisk::crash`].
#[derive(Clone, Debug)]
pub struct MemoryHandle {
    disk: MemoryDisk,
    /// The files, and their lengths when the handle was made. Only these bytes are synced.
    names: Vec<(String, usize)>,
}

impl SyncHandle for MemoryHandle {
    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        let has_error =
            |(name, _): &(String, usize)| state.files.get(name).is_some_and(|it| it.has_error);
        let synced = match self.names.iter().any(has_error) {
            true => Err(io::Error::other("a background write failed")),
            false => state.sync(),
        };
        if let Err(error) = synced {
            for (name, _) in &self.names {
                if let Some(file) = state.files.get_mut(name) {
                    file.lose();
                }
            }
            return Err(error);
        }
        let has_new_name = |(name, _): &(String, usize)| {
            state.files.get(name).is_some_and(|file| !file.is_named || file.before.is_some())
        };
        state.syncs += u64::from(self.names.iter().any(has_new_name)); // the folder
        if state.lies {
            return Ok(());
        }
        for (name, len) in &self.names {
            if let Some(file) = state.files.get_mut(name) {
                file.sync(*len);
            }
        }
        Ok(())
    }
}
