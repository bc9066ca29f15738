//! Writes one of the shared log's two files.

use std::io;

use super::format::{Header, SHARED_LOG_FILES};
use super::length_mark::LengthMark;
use crate::disk::{Disk, SyncHandle as _};

/// A file grows by this many pages of real zeros. A sync within them stores no new length and no
/// new blocks, so it is one write without a commit of the file system's journal.
const GROWTH_PAGES: usize = 64;

/// One file of the shared log, which need not exist yet.
#[derive(Debug)]
pub(super) struct Part {
    name: &'static str,
    mark: LengthMark,
    header: Header,
    /// Where the next group goes.
    end: usize,
    /// The length of the file. 0: it has no header yet.
    len: usize,
    /// The number of its last group. 0: it has none.
    last_group: u64,
    /// Whether the file may be on the device, even if only a failed write has made it.
    may_exist: bool,
}

impl Part {
    /// The log's file with this number.
    pub(super) const fn new(number: usize, header: Header) -> Self {
        Self {
            name: SHARED_LOG_FILES[number],
            mark: LengthMark::of(number),
            header,
            end: header.page_bytes,
            len: 0,
            last_group: 0,
            may_exist: false,
        }
    }

    pub(super) const fn generation(&self) -> u64 {
        self.header.generation
    }

    /// The bytes that are in use.
    pub(super) const fn bytes(&self) -> usize {
        self.end
    }

    pub(super) const fn last_group(&self) -> u64 {
        self.last_group
    }

    /// Writes and syncs a group. After an error the file takes no more, and must be removed.
    pub(super) fn commit<D: Disk>(
        &mut self,
        disk: &D,
        number: u64,
        entries: &[u8],
    ) -> io::Result<()> {
        let is_new = self.len == 0;
        let at = if is_new { 0 } else { self.end };
        let mut bytes = if is_new { self.header.encode() } else { Vec::new() };
        self.header.encode_group(number, entries, &mut bytes);
        self.end = at + bytes.len();
        self.last_group = number;
        self.may_exist = true;
        let grows = self.end > self.len;
        if grows {
            self.len = self.end.next_multiple_of(self.growth_bytes());
            bytes.resize(self.len - at, 0);
        }

        if is_new {
            disk.append(self.name, 0, &bytes)?;
        } else {
            disk.write_in_place(self.name, at as u64, &bytes)?;
        }
        disk.sync_handle(&[self.name]).sync()?;
        // Only now, or a crash in between would look like a shortened file.
        if grows { self.mark.write(disk, self.len, is_new) } else { Ok(()) }
    }

    /// Makes all groups invalid, so that the file can be filled again.
    pub(super) fn reuse<D: Disk>(&mut self, disk: &D, header: Header) -> io::Result<()> {
        disk.write_in_place(self.name, 0, &header.encode())?;
        disk.sync_handle(&[self.name]).sync()?;
        // Messages from a busier time must not stay in the unused rest for good.
        let used = self.end.next_multiple_of(self.growth_bytes());
        if used < self.len {
            // Even a write that fails may lower the mark, so the next group beyond must raise it.
            self.len = used;
            if self.mark.write(disk, used, false).is_ok() {
                drop(disk.truncate(self.name, used as u64));
            }
        }
        self.header = header;
        self.end = header.page_bytes;
        self.last_group = 0;
        Ok(())
    }

    /// Removes the file from the device.
    pub(super) fn remove<D: Disk>(&mut self, disk: &D) -> io::Result<()> {
        if self.may_exist {
            self.mark.remove(disk)?;
            disk.remove(self.name)?;
            disk.sync_replaced(&[])?;
            self.may_exist = false;
        }
        Ok(())
    }

    const fn growth_bytes(&self) -> usize {
        GROWTH_PAGES * self.header.page_bytes
    }
}
