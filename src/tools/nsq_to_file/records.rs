//! A file of records: one line for each message, plain or compressed.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::folders::{self, At as _, FileError};
use super::marked::MarkedFile;

/// Mode of new files, less the umask (apps/nsq_to_file/file_logger.go, nsq v1.3.0).
const FILE_MODE: u32 = 0o666;
/// Lines are written as soon as they have this many bytes.
const WRITE_BYTES: usize = 256 * 1024;

/// A file that takes records.
#[derive(Debug)]
pub(super) struct RecordFile {
    path: PathBuf,
    file: MarkedFile,
    /// Folders with new names that are not synced yet.
    folders: Vec<PathBuf>,
    /// Lines that are not written yet.
    lines: Vec<u8>,
    /// The current gzip member. The next sync writes it as a whole.
    member: Option<Member>,
    /// Bytes of all lines, before compression.
    size: u64,
    is_synced: bool,
}

/// A gzip member in memory.
#[derive(Debug)]
struct Member {
    level: Compression,
    encoder: GzEncoder<Vec<u8>>,
}

impl RecordFile {
    /// Creates a file; `None` if its name is taken.
    pub(super) fn create(path: &Path, gzip: Option<u32>) -> Result<Option<Self>, FileError> {
        let folders = folders::create_parents(path)?;
        let file = match options().create_new(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(None),
            opened => opened.and_then(|file| MarkedFile::new(file, gzip.is_none())),
        };
        let file = file.at("create", path)?;
        // A run that starts now may have taken the new file for a leftover, and moved it.
        let is_there = file.is_at(path).at("read", path)?;
        Ok(is_there.then(|| Self::new(path, file, folders, gzip)))
    }

    /// Opens a file of lines to add more, or creates it.
    pub(super) fn append(path: &Path) -> Result<Self, FileError> {
        let folders = folders::create_parents(path)?;
        let opened = options().create(true).open(path);
        let file = opened.and_then(|file| MarkedFile::new(file, true)).at("open", path)?;
        let size = file.len().at("read", path)?;
        Ok(Self { size, ..Self::new(path, file, folders, None) })
    }

    fn new(path: &Path, file: MarkedFile, folders: Vec<PathBuf>, gzip: Option<u32>) -> Self {
        let member = gzip.map(|level| Member::new(Compression::new(level)));
        let path = path.to_owned();
        Self { path, file, folders, lines: Vec::new(), member, size: 0, is_synced: false }
    }

    /// Path of the file.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Number of bytes of all lines, before compression.
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Takes a message's body, to be written with the next [`write`](Self::write).
    pub(super) fn add(&mut self, body: &[u8]) -> Result<(), FileError> {
        self.lines.extend_from_slice(body);
        self.lines.push(b'\n');
        self.size += body.len() as u64 + 1;
        self.is_synced = false;
        if self.lines.len() < WRITE_BYTES { Ok(()) } else { self.write() }
    }

    /// Writes what was added.
    pub(super) fn write(&mut self) -> Result<(), FileError> {
        let written = match &mut self.member {
            _ if self.lines.is_empty() => Ok(()),
            Some(member) => member.encoder.write_all(&self.lines),
            None => self.file.append(&self.lines),
        };
        self.lines.clear();
        self.or_cut_back(written, "write to")
    }

    /// Syncs all records to the device. Returns `false` if they are lost with a deleted file.
    pub(super) fn sync(&mut self) -> Result<bool, FileError> {
        if !self.is_synced {
            self.write()?;
            let synced = self.end_member().and_then(|()| self.file.sync());
            self.or_cut_back(synced, "sync")?;
            for folder in self.folders.drain(..) {
                folders::sync(&folder)?;
            }
            self.is_synced = true;
        }
        self.file.is_there().at("read", &self.path)
    }

    /// Syncs and ends the file. A compressed file gets a last member even if that is empty, as with
    /// the official tool: an empty file is not a gzip file. Dropping it unlocks the file.
    pub(super) fn end(&mut self) -> Result<bool, FileError> {
        self.is_synced &= self.member.is_none();
        let is_there = self.sync()?;
        self.file.end();
        Ok(is_there)
    }

    fn end_member(&mut self) -> io::Result<()> {
        let Some(member) = &mut self.member else { return Ok(()) };
        let next = Member::new(member.level);
        let bytes = std::mem::replace(member, next).encoder.finish()?;
        self.file.append(&bytes)
    }

    /// After an error, cuts the file back to the last record that is on the device.
    fn or_cut_back(&self, result: io::Result<()>, action: &'static str) -> Result<(), FileError> {
        result.inspect_err(|_| self.file.cut_back()).at(action, &self.path)
    }
}

impl Member {
    fn new(level: Compression) -> Self {
        Self { level, encoder: GzEncoder::new(Vec::new(), level) }
    }
}

/// Files are also opened to read, because their end may need a repair.
fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).append(true).mode(FILE_MODE);
    options
}
