//! The bytes of the shared log's two files. Little-endian:
//!
//! ```text
//! file    two copies of the header, and zeros up to a page | groups | zeros or old groups
//! header  "gvsl" | version u32 | generation u64 | salt u64 | bytes of a page u32 | crc32c
//! group   salt u64 | number u64 | length u32 | crc32c | entries | zeros up to a page
//! entry   1 | length u16 | path | offset u64 | length u32 | bytes       the file has these bytes
//!         2 | length u16 | path                                 forget the file's earlier entries
//! ```
//! A group begins on a page, so that a torn write cannot hurt an acknowledged one. A file gets a
//! new random salt whenever it is reused, so that neither old groups nor message bodies pass for a
//! group.

use std::io;

use crc32c::{crc32c, crc32c_append};

use crate::record::{u32_at, u64_at};

/// The names of the files, in the data path.
pub(crate) const SHARED_LOG_FILES: [&str; 2] = ["shared-log.0", "shared-log.1"];

const MAGIC: [u8; 4] = *b"gvsl";
const VERSION: u32 = 1;
const HEADER_COPY_BYTES: usize = 32;
const GROUP_HEAD_BYTES: usize = 24;
const WRITE: u8 = 1;
const FORGET: u8 = 2;

/// The smallest page, which just holds the header.
pub(super) const PAGE_BYTES_MIN: usize = 2 * HEADER_COPY_BYTES;

/// What the start of a file says about its groups.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    /// The file with the greater one has the newer groups.
    pub(super) generation: u64,
    pub(super) salt: u64,
    pub(super) page_bytes: usize,
}

impl Header {
    /// The first page of a file.
    pub(super) fn encode(self) -> Vec<u8> {
        let mut copy = Vec::from(MAGIC);
        copy.extend(VERSION.to_le_bytes());
        copy.extend(self.generation.to_le_bytes());
        copy.extend(self.salt.to_le_bytes());
        copy.extend((self.page_bytes as u32).to_le_bytes());
        copy.extend(crc32c(&copy).to_le_bytes());
        let mut page = copy.repeat(2);
        page.resize(self.page_bytes, 0);
        page
    }

    /// Reads either copy. `None` if both are damaged.
    pub(super) fn decode(file: &[u8]) -> io::Result<Option<Self>> {
        let is_whole = |copy: &&[u8; HEADER_COPY_BYTES]| {
            copy[..4] == MAGIC && u32_at(*copy, 28) == crc32c(&copy[..28])
        };
        let Some(copy) = file.as_chunks().0.iter().take(2).find(is_whole) else {
            return Ok(None);
        };
        let version = u32_at(copy, 4);
        if version != VERSION {
            return Err(io::Error::other(format!(
                "it has version {version}, and this build reads version {VERSION}; start the \
                 Grapevine that wrote it"
            )));
        }
        let page_bytes = u32_at(copy, 24) as usize;
        let header = Self { generation: u64_at(copy, 8), salt: u64_at(copy, 16), page_bytes };
        Ok((page_bytes >= PAGE_BYTES_MIN).then_some(header))
    }

    /// Adds a group to `bytes`, which must end on a page.
    pub(super) fn encode_group(self, number: u64, entries: &[u8], bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.extend(self.salt.to_le_bytes());
        bytes.extend(number.to_le_bytes());
        bytes.extend((entries.len() as u32).to_le_bytes());
        let checksum = crc32c_append(crc32c(&bytes[start..]), entries);
        bytes.extend(checksum.to_le_bytes());
        bytes.extend_from_slice(entries);
        bytes.resize(bytes.len().next_multiple_of(self.page_bytes), 0);
    }

    /// The group at the start of `bytes`, if there is a whole one.
    pub(super) fn decode_group(self, bytes: &[u8]) -> Option<Group<'_>> {
        let (head, rest) = bytes.split_at_checked(GROUP_HEAD_BYTES)?;
        if u64_at(head, 0) != self.salt {
            return None;
        }
        let entries = rest.get(..u32_at(head, 16) as usize)?;
        let is_whole = u32_at(head, 20) == crc32c_append(crc32c(&head[..20]), entries);
        let bytes = (GROUP_HEAD_BYTES + entries.len()).next_multiple_of(self.page_bytes);
        is_whole.then_some(Group { number: u64_at(head, 8), entries, bytes })
    }
}

/// The entries of one write.
#[derive(Debug)]
pub(super) struct Group<'a> {
    pub(super) number: u64,
    pub(super) entries: &'a [u8],
    /// Its size in the file.
    pub(super) bytes: usize,
}

/// A statement about one file, whose `path` begins at the data path.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Entry<'a> {
    Write { path: &'a str, offset: u64, bytes: &'a [u8] },
    Forget { path: &'a str },
}

impl<'a> Entry<'a> {
    pub(super) fn encode(self, entries: &mut Vec<u8>) {
        let (kind, path) = match self {
            Self::Write { path, .. } => (WRITE, path),
            Self::Forget { path } => (FORGET, path),
        };
        let length = u16::try_from(path.len()).expect("a path has a few short names");
        entries.push(kind);
        entries.extend(length.to_le_bytes());
        entries.extend_from_slice(path.as_bytes());
        if let Self::Write { offset, bytes, .. } = self {
            entries.extend(offset.to_le_bytes());
            entries.extend((bytes.len() as u32).to_le_bytes());
            entries.extend_from_slice(bytes);
        }
    }

    /// Takes the first entry off `entries`. `None` if there is no valid one.
    pub(super) fn decode(entries: &mut &'a [u8]) -> Option<Self> {
        let (&[kind, low, high], rest) = entries.split_first_chunk()?;
        let (path, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
        let path = str::from_utf8(path).ok()?;
        let (entry, rest) = match kind {
            FORGET => (Self::Forget { path }, rest),
            WRITE => {
                let (head, rest) = rest.split_at_checked(12)?;
                let (bytes, rest) = rest.split_at_checked(u32_at(head, 8) as usize)?;
                let offset = u64_at(head, 0);
                offset.checked_add(bytes.len() as u64)?;
                (Self::Write { path, offset, bytes }, rest)
            }
            _ => return None,
        };
        *entries = rest;
        Some(entry)
    }
}
