//! Reads the shared log, and writes its entries into their files.

use std::collections::BTreeMap;
use std::io;

use grapevine_hooks::mutant;

use super::format::{Entry, Header, SHARED_LOG_FILES};
use super::length_mark::LengthMark;
use crate::disk::{Disk, SyncHandle as _, of_file};
use crate::files::if_found;
use crate::rewrite::read_around_bad_pages;

/// A start repeats a write whose sync has failed, up to this many attempts in all.
const ATTEMPTS_MAX: usize = 3;

/// The acknowledged writes that a shared log has.
///
/// After a crash, call [`write`](Self::write) for each of the [`paths`](Self::paths), and then
/// [`finish`](Self::finish). Another crash meanwhile only repeats that work.
#[derive(Debug, Default)]
pub struct Redo {
    /// The writes to each file, oldest first.
    writes: BTreeMap<String, Vec<Write>>,
    /// Why groups may be missing. They may have said to forget some writes.
    fault: Option<SharedLogFault>,
    /// The numbers of the log's files that exist or should, oldest first.
    parts: Vec<usize>,
}

/// Why a shared log may lack acknowledged writes.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SharedLogFault {
    /// A group cannot be read, and it is not the last.
    #[error("the shared log is damaged")]
    Damaged,
    /// This file is gone.
    #[error("the file {0} is missing")]
    Missing(&'static str),
    /// This file has lost its end.
    #[error("the file {0} was shortened")]
    Shortened(&'static str),
}

#[derive(Debug)]
struct Write {
    offset: u64,
    bytes: Vec<u8>,
}

impl Write {
    const fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }
}

impl Redo {
    /// Reads the shared log in this folder. There need not be one.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is of a newer build.
    pub fn read<D: Disk>(disk: &D) -> io::Result<Self> {
        Self::read_wanted(disk, &|_| true)
    }

    /// Reads the writes to one file, while the shared log is in use.
    pub(super) fn read_for<D: Disk>(disk: &D, path: &str) -> io::Result<Self> {
        let redo = Self::read_wanted(disk, &|it| it == path)?;
        // A group that was being written meanwhile looks like damage.
        Ok(Self { fault: None, ..redo })
    }

    fn read_wanted<D: Disk>(disk: &D, is_wanted: &dyn Fn(&str) -> bool) -> io::Result<Self> {
        let mut redo = Self::default();
        let mut parts = Vec::new();
        for (number, name) in SHARED_LOG_FILES.into_iter().enumerate() {
            let of_part = |error| of_file(name, error);
            let len = if_found(disk.len(name)).map_err(of_part)?;
            let len_min = LengthMark::of(number).read(disk)?;
            if len.unwrap_or(0) < len_min && !mutant!(OverlooksMissingSharedLog) {
                redo.fault = Some(match len {
                    Some(_) => SharedLogFault::Shortened(name),
                    None => SharedLogFault::Missing(name),
                });
            }
            let Some(len) = len else {
                redo.parts.extend((len_min > 0).then_some(number));
                continue;
            };
            let mut bytes = vec![0; len as usize];
            read_around_bad_pages(disk, name, 0, &mut bytes).map_err(of_part)?;
            parts.push((number, Header::decode(&bytes).map_err(of_part)?, bytes));
        }
        parts.sort_by_key(|(_, header, _)| header.map(|it| it.generation));

        let mut last_group = None;
        for (number, header, bytes) in parts {
            redo.parts.push(number);
            match header {
                Some(header) => redo.add_groups(header, &bytes, &mut last_group, is_wanted),
                // A crash has cut its first write, or else the newest groups may be in it.
                None => redo.note_damage_if(bytes.iter().any(|byte| *byte != 0)),
            }
        }
        Ok(redo)
    }

    fn note_damage_if(&mut self, is_damaged: bool) {
        self.fault = self.fault.or(is_damaged.then_some(SharedLogFault::Damaged));
    }

    fn add_groups(
        &mut self,
        header: Header,
        file: &[u8],
        last_group: &mut Option<u64>,
        is_wanted: &dyn Fn(&str) -> bool,
    ) {
        let mut at = header.page_bytes;
        let mut has_skipped = false;
        while at < file.len() {
            let Some(group) = header.decode_group(&file[at..]) else {
                has_skipped = true;
                at += header.page_bytes;
                continue;
            };
            // Groups are written one at a time, so a crash can have torn only the last one.
            self.note_damage_if(has_skipped || last_group.is_some_and(|it| it + 1 != group.number));
            *last_group = Some(group.number);
            let mut entries = group.entries;
            while let Some(entry) = Entry::decode(&mut entries) {
                self.add(entry, is_wanted);
            }
            self.note_damage_if(!entries.is_empty());
            at += group.bytes;
        }
    }

    fn add(&mut self, entry: Entry<'_>, is_wanted: &dyn Fn(&str) -> bool) {
        match entry {
            Entry::Forget { path } => drop(self.writes.remove(path)),
            Entry::Write { path, .. } if !is_wanted(path) => {}
            Entry::Write { path, offset, bytes } => {
                let writes = self.writes.entry(path.to_owned()).or_default();
                match writes.last_mut().filter(|last| last.end() == offset) {
                    Some(last) => last.bytes.extend_from_slice(bytes),
                    None => writes.push(Write { offset, bytes: bytes.to_vec() }),
                }
            }
        }
    }

    /// Why acknowledged writes may be missing, if they may.
    pub const fn fault(&self) -> Option<SharedLogFault> {
        self.fault
    }

    /// The size of all writes.
    pub fn bytes(&self) -> usize {
        self.writes.values().flatten().map(|write| write.bytes.len()).sum()
    }

    /// The paths of the files that have writes: the folder, a slash and the name.
    pub fn paths(&self) -> Vec<&str> {
        self.writes.keys().map(String::as_str).collect()
    }

    /// The same for a shared log that belongs to other data, and is only to be removed.
    pub(crate) fn without_writes(self) -> Self {
        Self { parts: self.parts, ..Self::default() }
    }

    /// Writes and syncs a file, whose folder is `disk`. A file that has been removed stays so.
    ///
    /// # Errors
    ///
    /// The disk's error. The shared log is still needed then.
    pub fn write<D: Disk>(&self, path: &str, disk: &D) -> io::Result<()> {
        let written = repeat(|| if_found(self.write_once(path, disk)).map(drop));
        disk.close_idle();
        written.map_err(|error| of_file(path, error))
    }

    fn write_once<D: Disk>(&self, path: &str, disk: &D) -> io::Result<()> {
        let (_, name) = split_path(path);
        for write in self.writes.get(path).into_iter().flatten() {
            // Bytes that seem to be there are written too, since the system may have them only in
            // its memory.
            if self.fault.is_none() || fits(disk, name, write)? {
                disk.write_in_place(name, write.offset, &write.bytes)?;
            }
        }
        disk.sync_handle(&[name]).sync()
    }

    /// Removes the shared log from `disk`, once all files are written.
    ///
    /// # Errors
    ///
    /// The disk's error. No file must be changed then, or the next start could undo that.
    pub fn finish<D: Disk>(&self, disk: &D) -> io::Result<()> {
        // The older file goes first, because the newer one may say which of its entries are wrong.
        for &number in &self.parts {
            let name = SHARED_LOG_FILES[number];
            repeat(|| LengthMark::of(number).remove(disk))?;
            let removed = repeat(|| disk.remove(name).and_then(|()| disk.sync_replaced(&[])));
            removed.map_err(|error| of_file(name, error))?;
        }
        Ok(())
    }

    /// The length that a file would have at least after its writes.
    pub(super) fn len(&self, path: &str) -> u64 {
        self.writes.get(path).into_iter().flatten().map(Write::end).max().unwrap_or(0)
    }

    /// Lays the writes of a file over `buffer`, which has its bytes from `at` on.
    pub(super) fn lay_over(&self, path: &str, at: u64, buffer: &mut [u8]) {
        let end = at + buffer.len() as u64;
        for write in self.writes.get(path).into_iter().flatten() {
            for offset in write.offset.max(at)..write.end().min(end) {
                let byte = &mut buffer[(offset - at) as usize];
                if self.fault.is_none() || *byte == 0 {
                    *byte = write.bytes[(offset - write.offset) as usize];
                }
            }
        }
    }
}

/// Whether a write changes only zeros or extends the file, as it does after a power failure.
fn fits<D: Disk>(disk: &D, name: &str, write: &Write) -> io::Result<bool> {
    let mut found = vec![0; write.bytes.len()];
    read_around_bad_pages(disk, name, write.offset, &mut found)?;
    Ok(found.iter().zip(&write.bytes).all(|(found, wanted)| *found == 0 || found == wanted))
}

fn repeat(work: impl Fn() -> io::Result<()>) -> io::Result<()> {
    (1..ATTEMPTS_MAX).fold(work(), |result, _| result.or_else(|_| work()))
}

/// The folder of a file, and its name.
pub(super) fn split_path(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}
