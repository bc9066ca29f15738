//! The files of a backup as one sequence of bytes, so that it can be fetched piece by piece.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::backup::{LEVELS_MAX, MANIFEST_FILE};
use crate::data_path::of_path;
use crate::files::{if_found, names_in};

/// A list of all files in the folder of a backup.
#[derive(Debug)]
pub struct BackupFiles {
    dir: PathBuf,
    id: String,
    /// Each file's path below `dir`, and where its bytes begin and end in the sequence.
    files: Vec<(String, std::ops::Range<u64>)>,
    /// Paths below `dir`, each after its parent. An empty one may stand for a topic.
    folders: Vec<String>,
}

impl BackupFiles {
    /// Lists the backup in `dir`; `None` if there is none.
    pub fn list(dir: &Path) -> io::Result<Option<Self>> {
        let Some(id) = id_of(dir)? else { return Ok(None) };
        let mut list = Self { dir: dir.to_owned(), id, files: Vec::new(), folders: Vec::new() };
        list.add_folder("", LEVELS_MAX)?;
        Ok(Some(list))
    }

    /// The size of each file of a backup that is being made.
    pub fn sizes_in(dir: &Path) -> io::Result<BTreeMap<String, u64>> {
        let mut list =
            Self { dir: dir.to_owned(), id: String::new(), files: Vec::new(), folders: Vec::new() };
        list.add_folder("", LEVELS_MAX)?;
        Ok(list.files().map(|(path, size)| (path.to_owned(), size)).collect())
    }

    fn add_folder(&mut self, prefix: &str, levels: usize) -> io::Result<()> {
        for name in names_in(&self.dir.join(prefix))? {
            let path = format!("{prefix}{name}");
            // A symbolic link could lead out of the backup, and a node puts none there.
            let metadata = fs::symlink_metadata(self.dir.join(&path))?;
            if metadata.is_file() {
                let start = self.files.last().map_or(0, |(_, bytes)| bytes.end);
                self.files.push((path, start..start + metadata.len()));
            } else if metadata.is_dir() && levels > 1 {
                self.folders.push(path.clone());
                self.add_folder(&format!("{path}/"), levels - 1)?;
            }
        }
        Ok(())
    }

    /// Tells this backup from those that are made before or after it.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the backup has neither been removed nor replaced since it was listed.
    pub fn is_current(&self) -> io::Result<bool> {
        Ok(id_of(&self.dir)?.is_some_and(|id| id == self.id))
    }

    /// The path of each folder.
    pub fn folders(&self) -> &[String] {
        &self.folders
    }

    /// The path and the size of each file, in the order of the sequence.
    pub fn files(&self) -> impl Iterator<Item = (&str, u64)> {
        self.files.iter().map(|(path, bytes)| (path.as_str(), bytes.end - bytes.start))
    }

    /// Reads `len` bytes of the sequence from `offset` on, or fewer at its end.
    pub fn read(&self, offset: u64, len: u64) -> io::Result<Vec<u8>> {
        let end = offset.saturating_add(len);
        let first = self.files.partition_point(|(_, bytes)| bytes.end <= offset);
        let mut piece = Vec::new();
        for (path, bytes) in self.files[first..].iter().take_while(|(_, it)| it.start < end) {
            let from = offset.max(bytes.start);
            let filled = piece.len();
            piece.resize(filled + (end.min(bytes.end) - from) as usize, 0);
            let path = self.dir.join(path);
            File::open(&path)
                .and_then(|file| file.read_exact_at(&mut piece[filled..], from - bytes.start))
                .map_err(|error| of_path(&path, error))?;
        }
        Ok(piece)
    }
}

fn id_of(dir: &Path) -> io::Result<Option<String>> {
    let manifest = if_found(fs::metadata(dir.join(MANIFEST_FILE)))?;
    Ok(manifest.map(|it| format!("{:x}-{:x}-{:x}", it.ino(), it.mtime(), it.mtime_nsec())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_of_any_size_make_up_all_files_until_the_backup_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("topics")).unwrap();
        for (path, content) in [(MANIFEST_FILE, "{}"), ("empty", ""), ("topics/a", "abcde")] {
            fs::write(dir.path().join(path), content).unwrap();
        }
        let list = BackupFiles::list(dir.path()).unwrap().unwrap();
        for len in 1..9 {
            let pieces = (0..9).flat_map(|number| list.read(number * len, len).unwrap());
            assert_eq!(Vec::from_iter(pieces), b"{}abcde", "{len}");
        }
        assert_eq!(list.read(u64::MAX, 9).unwrap(), b"");
        fs::remove_file(dir.path().join(MANIFEST_FILE)).unwrap();
        assert!(!list.is_current().unwrap());
    }
}
