//! The archive of a backup: a tar file whose last entry has the SHA-256 of all bytes before it.
//!
//! The checksum is inside, so that a restore can check an archive that comes through a pipe.

use std::io::{self, BufRead, Read, Write};
use std::path::Path;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use grapevine_storage::Restore;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tar::{Archive, Builder, EntryType, Header};

const CHECKSUM_FILE: &str = "archive.sha256";

/// The checksum has 64 hexadecimal digits and a newline.
const CHECKSUM_BYTES: u64 = 65;

/// Tar fills each entry up to a multiple of this size.
const BLOCK_BYTES: usize = 512;

/// Longest path in an archive. Those of a backup have less than 400 bytes.
const PATH_BYTES_MAX: u64 = 4_096;

/// The first bytes of compressed files, and the command that decompresses each kind.
const COMPRESSIONS: [(&[u8], &str); 6] = [
    (b"\x1f\x8b", "zcat"),
    (b"\xfd7zXZ\0", "xzcat"),
    (b"\x28\xb5\x2f\xfd", "zstdcat"),
    (b"BZh", "bzcat"),
    (b"\x04\x22\x4d\x18", "lz4cat"),
    (b"PK\x03\x04", "funzip"),
];

/// Where a header of tar has the word `ustar`.
const TAR_MAGIC_AT: usize = 257;

/// Writes an archive.
pub(super) struct Writer<W: Write> {
    tar: Builder<Hashed<W>>,
    /// The time of the backup, in Unix seconds.
    time: u64,
}

impl<W: Write> Writer<W> {
    pub(super) fn new(output: W, time: u64) -> Self {
        Self { tar: Builder::new(Hashed { inner: output, hash: Hash::default() }), time }
    }

    pub(super) fn add_folder(&mut self, path: &str) -> io::Result<()> {
        let mut header = self.header(EntryType::Directory, 0);
        self.tar.append_data(&mut header, path, io::empty())
    }

    /// Adds a file with the next `bytes` of `content`.
    pub(super) fn add_file(
        &mut self,
        path: &str,
        bytes: u64,
        content: impl Read,
    ) -> io::Result<()> {
        let mut content = content.take(bytes);
        let mut header = self.header(EntryType::Regular, bytes);
        // A data path has this file if somebody has unpacked an earlier archive with tar.
        if path == CHECKSUM_FILE {
            io::copy(&mut content, &mut io::sink())?;
        } else {
            self.tar.append_data(&mut header, path, &mut content)?;
        }
        if content.limit() > 0 {
            return Err(io::Error::other(format!("{path} ends too early")));
        }
        Ok(())
    }

    /// Completes the archive. Returns the SHA-256 of all of it, as `sha256sum` prints it.
    pub(super) fn finish(mut self) -> io::Result<String> {
        let mut header = self.header(EntryType::Regular, CHECKSUM_BYTES);
        header.set_path(CHECKSUM_FILE)?;
        header.set_cksum();
        // A reader knows this entry only once it has read the header, so the checksum covers that.
        let output = self.tar.get_mut();
        output.write_all(header.as_bytes())?;
        let mut block = format!("{}\n", output.hash.so_far()).into_bytes();
        block.resize(BLOCK_BYTES, 0);
        output.write_all(&block)?;

        let mut output = self.tar.into_inner()?;
        output.flush()?;
        Ok(output.hash.so_far())
    }

    fn header(&self, kind: EntryType, bytes: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(bytes);
        header.set_mode(if kind.is_dir() { 0o700 } else { 0o600 });
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.time);
        header
    }
}

/// Adds all files of an archive to a restore.
///
/// # Errors
///
/// The archive is damaged, incomplete or of another kind, or a file cannot be written.
pub fn unpack(input: impl BufRead, restore: &Restore) -> io::Result<()> {
    read(input, Some(restore))
}

/// Reads a whole archive, and writes nothing.
///
/// # Errors
///
/// The archive is damaged, incomplete or of another kind.
pub fn verify(input: impl BufRead) -> io::Result<()> {
    read(input, None)
}

/// Whether these are the first bytes of a tar file, or of a compressed one.
pub fn may_begin_with(bytes: &[u8]) -> bool {
    decompressor(bytes).is_some()
        || bytes.get(TAR_MAGIC_AT..).is_some_and(|it| it.starts_with(b"ustar"))
}

fn decompressor(bytes: &[u8]) -> Option<&'static str> {
    COMPRESSIONS.iter().find(|(magic, _)| bytes.starts_with(magic)).map(|(_, command)| *command)
}

/// Whether another program has written a header. Ours name no user, and no path begins with a dot.
fn is_foreign(header: &Header) -> bool {
    header.as_gnu().is_none()
        || header.username_bytes().is_some_and(|name| !name.is_empty())
        || header.path_bytes().starts_with(b"./")
}

fn read(mut input: impl BufRead, restore: Option<&Restore>) -> io::Result<()> {
    if let Some(command) = decompressor(input.fill_buf()?) {
        return Err(io::Error::other(format!(
            "it is compressed; pipe it through {command}, and restore from -"
        )));
    }
    let hash = Hash::default();
    let mut archive = Archive::new(Hashed { inner: input, hash: hash.clone() });
    let mut long_path = None;
    // Otherwise the library would read a long path into memory, whatever size it claims to have.
    for entry in archive.entries()?.raw(true) {
        let mut entry = entry.map_err(|_| invalid("has an entry that cannot be read"))?;
        if is_foreign(entry.header()) && entry.header().entry_type() != EntryType::GNULongName {
            return Err(io::Error::other(
                "it was packed or repacked by another program than `grapevine backup -output`; \
                 unpack it with tar, and name the folder",
            ));
        }
        let path = match long_path.take() {
            Some(path) => path,
            None => String::from_utf8_lossy(&entry.path_bytes()).into_owned(),
        };
        match entry.header().entry_type() {
            EntryType::GNULongName => long_path = Some(read_text(entry, PATH_BYTES_MAX)?),
            EntryType::Directory => {
                if let Some(restore) = restore {
                    restore.add_folder(Path::new(&path))?;
                }
            }
            EntryType::Regular if path == CHECKSUM_FILE => {
                let found = hash.so_far();
                if read_text(entry, CHECKSUM_BYTES)?.trim_end() != found {
                    return Err(invalid("has a wrong checksum"));
                }
                return Ok(());
            }
            EntryType::Regular => {
                if let Some(restore) = restore {
                    restore.add_file(Path::new(&path), &mut entry)?;
                }
            }
            _ => return Err(invalid("has an entry that is neither a file nor a folder")),
        }
    }
    Err(invalid("ends before its checksum"))
}

fn read_text(entry: impl Read, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    entry.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim_end_matches('\0').to_owned())
}

fn invalid(what: &str) -> io::Error {
    io::Error::other(format!(
        "the archive {what}, so it is damaged, incomplete, or not from `grapevine backup \
         -output`; if it was repacked, unpack it with tar, and name the folder"
    ))
}

/// A hash that can be read while the tar library owns the stream.
#[derive(Clone, Default)]
struct Hash(Arc<Mutex<Sha256>>);

impl Hash {
    fn so_far(&self) -> String {
        HEXLOWER.encode(&self.0.lock().clone().finalize())
    }
}

/// A stream that hashes all bytes that pass.
struct Hashed<T> {
    inner: T,
    hash: Hash,
}

impl<T: Read> Read for Hashed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.inner.read(buffer)?;
        self.hash.0.lock().update(&buffer[..len]);
        Ok(len)
    }
}

impl<T: Write> Write for Hashed<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.inner.write(bytes)?;
        self.hash.0.lock().update(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use grapevine_storage::DataPath;

    use super::*;

    #[test]
    fn only_a_whole_and_unchanged_archive_is_unpacked() {
        let long = format!("topics/{}", "t".repeat(200));
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, 1);
        writer.add_folder("topics").unwrap();
        writer.add_file("backup.json", 2, &b"{}"[..]).unwrap();
        writer.add_file(&long, 5, &b"hello"[..]).unwrap();
        let checksum = writer.finish().unwrap();
        assert_eq!(checksum, HEXLOWER.encode(&Sha256::digest(&bytes)));

        let dir = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(dir.path()).unwrap();
        let unpacked = |bytes: &[u8]| {
            let restore = Restore::begin(data_path.clone())?;
            unpack(bytes, &restore)?;
            std::fs::read(restore.unpacked()?.join(&long))
        };
        assert_eq!(unpacked(&bytes).unwrap(), b"hello");
        verify(&bytes[..]).unwrap();
        // Behind the checksum there is only padding.
        for at in (0..bytes.len() - 3 * BLOCK_BYTES + 64).step_by(32) {
            assert!(unpacked(&bytes[..at]).is_err(), "cut at {at}");
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(unpacked(&changed).is_err(), "changed at {at}");
            assert!(verify(&changed[..]).is_err(), "changed at {at}");
        }
    }
}
