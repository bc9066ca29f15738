//! The journal of a topic: one file with the saved state of the topic and all its channels.
//!
//! ```text
//! header, twice   "gvjn" | version u32 | number u32 | crc32c
//! each frame      length u64 | crc32c of the length | crc32c of the content | content (`Frame`)
//! ```
//! `number` grows with each rewrite, and seeds the checksums of the frames. So blocks of an older
//! file never count.
//!
//! A start reads a frame whole or not at all, so the move of a message is atomic over both places.
//! The journal is written anew when it has twice the size of its content and 256 KiB more, and
//! after a failed write.

use std::io;

use crate::codec::Encoder;
use crate::disk::{Disk, SyncHandle as _, of_file};
use crate::format_1;
use crate::saved::{ChannelEntry, Found, Frame};

mod read;
#[cfg(test)]
mod tests;

/// The journal.
pub const JOURNAL_FILE: &str = "journal";
/// A rewritten journal, before it takes the name.
const NEW_FILE: &str = "journal.new";
/// The journal before the last rewrite.
const OLD_FILE: &str = "journal.old";

const MAGIC: [u8; 4] = *b"gvjn";
const HEADER_BYTES: usize = 16;
const FRAME_HEAD_BYTES: usize = 16;

/// A journal is rewritten when it is this many bytes larger than twice its content. A busy topic
/// with three channels writes them in ten minutes, and each start reads them.
const SLACK_BYTES: u64 = 256 * 1024;

/// The disks of one topic.
#[derive(Clone, Debug)]
pub struct TopicFiles<D> {
    /// Disk of the own log.
    pub log: D,
    /// Disk of the compacted log.
    pub compacted: D,
    /// Disk of the journal. The same directory as `log`, with its own open files.
    pub journal: D,
}

/// Writes the journal of one topic.
#[derive(Debug)]
pub struct Journal<D> {
    disk: D,
    number: u32,
    /// Length of the file. `None`: frames cannot be added, because there is no sound file.
    bytes: Option<u64>,
    /// Whether the directory has no saved state that a rewrite must protect.
    is_new: bool,
    /// Whether files of format 1 are left.
    has_format_1: bool,
    is_unsynced: bool,
}

impl<D: Disk> Journal<D> {
    /// The journal of a new topic. No I/O.
    pub const fn new(disk: D) -> Self {
        Self { disk, number: 0, bytes: None, is_new: true, has_format_1: false, is_unsynced: false }
    }

    /// Reads the saved state of a topic, also from files of format 1. Changes nothing.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or has a later format. Damage is only listed in [`Found::flaws`].
    pub fn open(disk: D) -> io::Result<(Self, Found)> {
        let names = disk.list()?;
        let has_format_1 = names.iter().any(|name| format_1::is_its_file(name));
        let mut journal = Self { is_new: false, has_format_1, ..Self::new(disk) };
        let mut flaws = Vec::new();
        for file in [JOURNAL_FILE, NEW_FILE, OLD_FILE] {
            if !names.iter().any(|name| name == file) {
                continue;
            }
            let bytes = journal.disk.read(file).map_err(|error| of_file(file, error))?;
            let bytes = bytes.unwrap_or_default();
            let len = bytes.len() as u64;
            let (number, mut found) = read::read(file, bytes)?;
            journal.number = journal.number.max(number);
            flaws.append(&mut found.flaws);
            if found.topic.is_none() {
                continue;
            }
            if file == OLD_FILE && !names.iter().any(|name| name == JOURNAL_FILE) {
                flaws.push(read::flaw(
                    JOURNAL_FILE,
                    "the file is missing; journal.old is read instead".to_owned(),
                ));
            }
            let is_sound = file == JOURNAL_FILE && flaws.is_empty() && !has_format_1;
            journal.bytes = is_sound.then_some(len);
            return Ok((journal, Found { flaws, ..found }));
        }
        let mut found = format_1::read(&journal.disk, &names)?;
        found.flaws.append(&mut flaws);
        Ok((journal, found))
    }

    /// Whether the next frame must have the whole state, which takes about `content_bytes`.
    pub fn wants_whole(&self, content_bytes: u64) -> bool {
        self.bytes.is_none_or(|bytes| bytes > 2 * content_bytes + SLACK_BYTES)
    }

    /// Adds a frame. `is_durable`: synced before returning.
    ///
    /// # Errors
    ///
    /// The disk's error. Then the journal [wants the whole state](Self::wants_whole).
    pub fn append(&mut self, frame: &Frame, is_durable: bool) -> io::Result<()> {
        let at = self.bytes.take().ok_or_else(|| io::Error::other("no journal to add to"))?;
        let mut bytes = buffer_for(frame);
        self.encode(frame, &mut bytes);
        self.repeat_names(frame, &mut bytes);
        self.write(at, &bytes, is_durable)
    }

    /// Begins the file anew, with a frame that has the whole state. Only the first file of a new
    /// topic is not synced, unless `is_durable`.
    ///
    /// # Errors
    ///
    /// The disk's error. Then the journal [wants the whole state](Self::wants_whole) again.
    pub fn rewrite(&mut self, whole: &Frame, is_durable: bool) -> io::Result<()> {
        self.bytes = None;
        self.number = self.number.wrapping_add(1);
        let mut header = Encoder::sealed(MAGIC);
        header.u32(self.number);
        let mut bytes = buffer_for(whole);
        bytes.extend(header.seal().repeat(2));
        // Each channel has a frame of its own, so that damage costs the state of one.
        let of_topic = Frame { topic: whole.topic, ..Frame::default() };
        let chapters = whole.chapters.clone();
        let created = whole.created.clone();
        self.encode(&Frame { chapters, created, ..of_topic.clone() }, &mut bytes);
        for channel in &whole.channels {
            self.encode_with(&of_topic, std::slice::from_ref(channel), &mut bytes);
        }
        self.encode(&Frame { created: whole.created.clone(), ..of_topic }, &mut bytes);
        if self.is_new {
            self.write(0, &bytes, is_durable)?;
            self.is_new = false;
            return Ok(());
        }
        self.replace(&bytes)?;
        if self.has_format_1 {
            format_1::remove(&self.disk)?;
            self.has_format_1 = false;
        }
        self.bytes = Some(bytes.len() as u64);
        self.is_unsynced = false;
        Ok(())
    }

    /// Notes that a frame was not written. Later ones would build on it.
    pub const fn miss_frame(&mut self) {
        self.bytes = None;
    }

    /// Whether frames may not be on the device yet.
    pub const fn is_unsynced(&self) -> bool {
        self.is_unsynced
    }

    /// Brings all frames to the device.
    ///
    /// # Errors
    ///
    /// The device's error. Then the journal [wants the whole state](Self::wants_whole): a second
    /// sync would succeed without the frames.
    pub fn sync(&mut self) -> io::Result<()> {
        if !self.is_unsynced {
            return Ok(());
        }
        let synced = self.disk.sync_handle(&[JOURNAL_FILE]).sync();
        self.disk.close_idle();
        self.bytes = self.bytes.filter(|_| synced.is_ok());
        self.is_unsynced = false;
        synced
    }

    fn write(&mut self, at: u64, bytes: &[u8], is_durable: bool) -> io::Result<()> {
        let sync = || self.disk.sync_handle(&[JOURNAL_FILE]).sync();
        let written = self.disk.append(JOURNAL_FILE, at, bytes);
        let written = written.and_then(|()| if is_durable { sync() } else { Ok(()) });
        match &written {
            Ok(()) => (self.bytes, self.is_unsynced) = (Some(at + bytes.len() as u64), !is_durable),
            // The next start must not rely on a frame that the device may lack.
            Err(_) => drop(self.disk.truncate(JOURNAL_FILE, at)),
        }
        self.disk.close_idle();
        written
    }

    /// After a crash between any two steps, [`open`](Self::open) finds a whole journal.
    fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        let has_journal = self.disk.len(JOURNAL_FILE).is_ok_and(|len| len > 0);
        self.disk.replace(NEW_FILE, bytes, true)?;
        if has_journal {
            self.disk.rename(JOURNAL_FILE, OLD_FILE)?;
        }
        self.disk.rename(NEW_FILE, JOURNAL_FILE)?;
        self.disk.sync_replaced(&[JOURNAL_FILE, OLD_FILE])
    }

    fn encode(&self, frame: &Frame, bytes: &mut Vec<u8>) {
        self.encode_with(frame, &frame.channels, bytes);
    }

    fn encode_with(&self, frame: &Frame, channels: &[(String, ChannelEntry)], bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.resize(start + FRAME_HEAD_BYTES, 0);
        *bytes = frame.encode_with(channels, std::mem::take(bytes));

        let (head, content) = bytes[start..].split_at_mut(FRAME_HEAD_BYTES);
        let checksum = |checked| crc32c::crc32c_append(self.number, checked).to_le_bytes();
        let len = (content.len() as u64).to_le_bytes();
        head[..8].copy_from_slice(&len);
        head[8..12].copy_from_slice(&checksum(&len));
        head[12..].copy_from_slice(&checksum(content));
    }

    /// Names new channels in a second frame, so that one damaged byte cannot hide a channel.
    fn repeat_names(&self, frame: &Frame, bytes: &mut Vec<u8>) {
        if !frame.created.is_empty() {
            let created = frame.created.clone();
            self.encode(&Frame { topic: frame.topic, created, ..Frame::default() }, bytes);
        }
    }
}

/// A buffer that a large frame fits into, with some room for its names and chapters.
fn buffer_for(frame: &Frame) -> Vec<u8> {
    let bytes = frame.bytes_of_channels();
    Vec::with_capacity(bytes + bytes / 8)
}
