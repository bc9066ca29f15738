//! Checksums for the small files whose content travels to other nodes.
//!
//! Each has a copy, `<name>.checked`, whose first line has the checksum and the length:
//!
//! ```text
//! crc32c=e3069283 bytes=9
//! 123456789
//! ```
//! The copy is written first, and it counts if the two differ. So a crash between the two writes
//! loses nothing, and neither does damage to the file itself. A file that was removed stays so,
//! except for the policies.

use std::io;

use tracing::warn;

use crate::disk::Disk;
use crate::small_files::SmallFile;

/// Without this file a node would remove retained messages, so it is restored while its copy
/// exists.
const NEVER_REMOVED: &str = SmallFile::Policies.name();

pub(crate) const COPY_SUFFIX: &str = ".checked";

/// What is wrong with a file or its copy.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Fault {
    /// The copy has the content.
    #[error("it is damaged, or its last write was interrupted; its copy is intact")]
    File,
    /// The file has the content.
    #[error("its copy is damaged; the file is intact")]
    Copy,
    /// Only other nodes have the content.
    #[error("neither it nor its copy matches the checksum")]
    Lost,
}

/// A file and its copy, compared.
enum Compared {
    Missing,
    Intact(Vec<u8>),
    /// The file has no copy, as in the data of an older build.
    Unchecked(Vec<u8>),
    DamagedFile(Vec<u8>),
    DamagedCopy(Vec<u8>),
    Lost,
}

/// Reads a small file of the node; `None` if there is none.
///
/// # Errors
///
/// The disk's error, or one that [`is_lost`].
pub(crate) fn read(disk: &impl Disk, name: &str) -> io::Result<Option<Vec<u8>>> {
    if !has_checksum(name) {
        return disk.read(name);
    }
    match compare(disk, name)? {
        Compared::Missing => Ok(None),
        Compared::Intact(content)
        | Compared::Unchecked(content)
        | Compared::DamagedFile(content)
        | Compared::DamagedCopy(content) => Ok(Some(content)),
        Compared::Lost => Err(io::Error::new(io::ErrorKind::InvalidData, Fault::Lost)),
    }
}

/// Whether `read` has failed because damage has destroyed the content. The next
/// `replace` ends that.
pub fn is_lost(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Fault>())
}

/// Logs that the reader of a lost file goes on without it, until other nodes send the content.
pub(crate) fn warn_of_loss(file: &str) {
    warn!(file, "a file is damaged; its content is fetched from the other nodes");
}

/// Replaces a small file of the node, like [`Disk::replace`].
///
/// # Errors
///
/// The disk's error. A later [`read`] gives the old content or the new one.
pub(crate) fn replace(
    disk: &impl Disk,
    name: &str,
    content: &[u8],
    durable: bool,
) -> io::Result<()> {
    if has_checksum(name) {
        // A power failure would empty a first copy that is not synced, which looks like damage.
        disk.replace(&copy_name(name), &copy_of(content), true)?;
    }
    disk.replace(name, content, durable)
}

/// What is wrong with a file that has a checksum. It changes nothing.
///
/// # Errors
///
/// The disk's error.
pub(crate) fn fault(disk: &impl Disk, name: &str) -> io::Result<Option<Fault>> {
    Ok(match compare(disk, name)? {
        Compared::Missing | Compared::Intact(_) | Compared::Unchecked(_) => None,
        Compared::DamagedFile(_) => Some(Fault::File),
        Compared::DamagedCopy(_) => Some(Fault::Copy),
        Compared::Lost => Some(Fault::Lost),
    })
}

/// See [`SmallFiles::repair`](crate::SmallFiles::repair).
pub(crate) fn repair(disk: &impl Disk) {
    for file in SmallFile::ALL.into_iter().filter(|file| file.has_checksum()) {
        let name = file.name();
        let copy = copy_name(name);
        let written = match compare(disk, name) {
            Ok(Compared::Intact(_) | Compared::Lost) => Ok(()),
            Ok(Compared::Missing) => remove(disk, &copy),
            Ok(Compared::Unchecked(content)) => disk.replace(&copy, &copy_of(&content), true),
            Ok(Compared::DamagedFile(content)) => {
                warn!(file = name, "a file differs from its intact copy, and is restored from it");
                disk.replace(name, &content, true)
            }
            Ok(Compared::DamagedCopy(content)) => {
                warn!(file = name, "the copy of an intact file is damaged, and is written again");
                disk.replace(&copy, &copy_of(&content), true)
            }
            Err(error) => Err(error),
        };
        if let Err(error) = written {
            warn!(file = name, %error, "cannot bring a file and its copy up to date");
        }
    }
}

/// Makes each file match its copy, in a folder into which the two were copied one after the other.
pub(crate) fn complete_writes(disk: &impl Disk) -> io::Result<()> {
    for file in SmallFile::ALL.into_iter().filter(|file| file.has_checksum()) {
        if let Compared::DamagedFile(content) = compare(disk, file.name())? {
            disk.replace(file.name(), &content, false)?;
        }
    }
    Ok(())
}

fn has_checksum(name: &str) -> bool {
    SmallFile::ALL.iter().any(|file| file.has_checksum() && file.name() == name)
}

fn compare(disk: &impl Disk, name: &str) -> io::Result<Compared> {
    let Some(file) = disk.read(name)? else {
        let copy = if name == NEVER_REMOVED { disk.read(&copy_name(name))? } else { None };
        return Ok(match copy.as_deref().map(content_of) {
            None => Compared::Missing,
            Some(Some(content)) => Compared::DamagedFile(content.to_vec()),
            Some(None) => Compared::Lost,
        });
    };
    let Some(copy) = disk.read(&copy_name(name))? else { return Ok(Compared::Unchecked(file)) };
    let after_checksum = copy.strip_prefix(first_line(&file).as_bytes());
    if after_checksum == Some(&file) {
        return Ok(Compared::Intact(file));
    }
    Ok(match content_of(&copy) {
        Some(content) => Compared::DamagedFile(content.to_vec()),
        None if after_checksum.is_some() => Compared::DamagedCopy(file),
        None => Compared::Lost,
    })
}

/// Removes a file for good, if it is there.
fn remove(disk: &impl Disk, name: &str) -> io::Result<()> {
    if disk.read(name)?.is_none() {
        return Ok(());
    }
    disk.remove(name)?;
    disk.sync_replaced(&[])
}

fn copy_name(name: &str) -> String {
    format!("{name}{COPY_SUFFIX}")
}

fn first_line(content: &[u8]) -> String {
    format!("crc32c={:08x} bytes={}\n", crc32c::crc32c(content), content.len())
}

fn copy_of(content: &[u8]) -> Vec<u8> {
    [first_line(content).as_bytes(), content].concat()
}

/// The content of a copy, if it is intact.
fn content_of(copy: &[u8]) -> Option<&[u8]> {
    let (line, content) = copy.split_at(copy.iter().position(|&byte| byte == b'\n')? + 1);
    (line == first_line(content).as_bytes()).then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDisk;

    const NAME: &str = "homes";
    const COPY: &str = "homes.checked";
    const OLD: &[u8] = b"orders 7\n";
    const NEW: &[u8] = b"orders 7\nbills 1\n";

    /// A directory in which this build has run, and has written each of `contents` in turn.
    fn written(contents: &[&[u8]]) -> MemoryDisk {
        let disk = MemoryDisk::new();
        for content in contents {
            replace(&disk, NAME, content, true).unwrap();
        }
        disk
    }

    /// The directory with each flipped bit, each truncation and each run of zeros in one file.
    fn all_damages(disk: &MemoryDisk, file: &str) -> Vec<MemoryDisk> {
        let bytes = disk.read(file).unwrap().unwrap();
        let mut all = Vec::new();
        let mut add = |change: &dyn Fn(&mut Vec<u8>)| {
            let damaged = disk.snapshot();
            damaged.damage(file, change);
            if damaged.read(file).unwrap().unwrap() != bytes {
                all.push(damaged);
            }
        };
        for at in 0..bytes.len() {
            (0..8).for_each(|bit| add(&|it| it[at] ^= 1 << bit));
            (at..bytes.len()).for_each(|last| add(&|it| it[at..=last].fill(0)));
            add(&|it| it.truncate(at));
        }
        add(&|it| it.push(0));
        all
    }

    #[test]
    fn only_listed_files_get_a_copy() {
        let disk = written(&[b"123456789"]);
        replace(&disk, "drain", b"x", true).unwrap();
        assert_eq!(disk.list().unwrap(), ["drain", NAME, COPY]);
        assert_eq!(disk.read(NAME).unwrap().unwrap(), b"123456789");
        assert_eq!(disk.read(COPY).unwrap().unwrap(), b"crc32c=e3069283 bytes=9\n123456789");
    }

    #[test]
    fn any_damage_to_a_file_is_noticed_and_repaired_from_its_copy() {
        for content in [NEW, b"", b"\0\0"] {
            for disk in all_damages(&written(&[OLD, content]), NAME) {
                assert_eq!(fault(&disk, NAME).unwrap(), Some(Fault::File));
                assert_eq!(read(&disk, NAME).unwrap().unwrap(), content);
                repair(&disk);
                assert_eq!(disk.read(NAME).unwrap().unwrap(), content);
            }
        }
    }

    #[test]
    fn any_damage_to_a_copy_is_noticed_and_gives_no_other_content() {
        for content in [NEW, b""] {
            for disk in all_damages(&written(&[OLD, content]), COPY) {
                let copy = disk.read(COPY).unwrap().unwrap();
                let has_checksum = copy.starts_with(first_line(content).as_bytes());
                let expected = if has_checksum { Fault::Copy } else { Fault::Lost };
                assert_eq!(fault(&disk, NAME).unwrap(), Some(expected));
                repair(&disk);
                if !has_checksum {
                    assert!(is_lost(&read(&disk, NAME).unwrap_err()), "also after a start");
                    replace(&disk, NAME, content, true).unwrap();
                }
                assert_eq!(fault(&disk, NAME).unwrap(), None);
                assert_eq!(read(&disk, NAME).unwrap().unwrap(), content);
            }
        }
    }

    #[test]
    fn missing_policies_are_restored_from_their_copy() {
        let disk = written(&[]);
        replace(&disk, NEVER_REMOVED, NEW, true).unwrap();
        disk.remove(NEVER_REMOVED).unwrap();
        repair(&disk);
        assert_eq!(disk.read(NEVER_REMOVED).unwrap().unwrap(), NEW);
    }

    #[test]
    fn the_same_damage_to_both_loses_the_content() {
        let disk = written(&[NEW]);
        for file in [NAME, COPY] {
            disk.damage(file, |bytes| *bytes.last_mut().unwrap() ^= 1);
        }
        assert!(is_lost(&read(&disk, NAME).unwrap_err()));
    }

    #[test]
    fn a_file_without_a_copy_counts_and_gets_a_checksum_even_after_a_full_disk() {
        let disk = written(&[]);
        disk.replace(NAME, NEW, true).unwrap();
        assert_eq!(fault(&disk, NAME).unwrap(), None);
        disk.set_free_space(Some(0));
        repair(&disk);
        disk.set_free_space(None);
        repair(&disk);
        disk.damage(NAME, Vec::clear);
        assert_eq!(read(&disk, NAME).unwrap().unwrap(), NEW);
    }

    #[test]
    fn a_crash_between_the_two_writes_leaves_the_old_content_or_the_new() {
        for (before, after) in [(&[][..], None), (&[OLD], Some(NEW))] {
            let disk = written(before);
            disk.replace(COPY, &copy_of(NEW), true).unwrap();
            repair(&disk);
            assert_eq!(read(&disk, NAME).unwrap().as_deref(), after);
            assert_eq!(disk.read(NAME).unwrap().as_deref(), after);
        }
    }

    #[test]
    fn a_power_failure_after_a_write_that_is_not_durable_is_no_loss() {
        for before in [&[][..], &[OLD]] {
            for kept in 0..=NEW.len() as u64 {
                let disk = written(before);
                replace(&disk, NAME, NEW, false).unwrap();
                disk.crash(&mut |_| kept);
                match read(&disk, NAME).unwrap() {
                    Some(content) => assert_eq!(content, NEW),
                    None => assert!(before.is_empty()),
                }
            }
        }
    }

    #[test]
    fn a_file_that_an_operator_has_removed_does_not_come_back() {
        let disk = written(&[NEW]);
        disk.remove(NAME).unwrap();
        assert_eq!(read(&disk, NAME).unwrap(), None);
        repair(&disk);
        assert!(disk.list().unwrap().is_empty());
    }
}
