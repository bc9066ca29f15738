//! The file `backup.json`, by which a restore notices an incomplete copy.

use std::collections::BTreeMap;
use std::{fs, io};

use grapevine_storage::{BackupFiles, DataPath, MANIFEST_FILE};
use serde::{Deserialize, Serialize};

use super::{Contents, Manifest};

/// What a backup had when it was made.
#[derive(Debug, Deserialize, Serialize)]
pub struct Inventory {
    #[serde(flatten)]
    manifest: Manifest,
    /// The size of each file.
    #[serde(default)]
    files: BTreeMap<String, u64>,
    /// The CRC-32C of the files in the top folder. Logs and journals have checksums of their own.
    #[serde(default)]
    checksums: BTreeMap<String, u32>,
}

impl Inventory {
    pub(super) fn new(manifest: Manifest, backup: &DataPath) -> io::Result<Self> {
        let files = BackupFiles::sizes_in(backup.dir())?;
        let mut checksums = BTreeMap::new();
        for path in files.keys().filter(|path| !path.contains('/')) {
            checksums.insert(path.clone(), checksum(backup, path)?);
        }
        Ok(Self { manifest, files, checksums })
    }

    /// Reads the inventory of a backup.
    pub fn of(backup: &DataPath) -> io::Result<Self> {
        serde_json::from_slice(&fs::read(backup.dir().join(MANIFEST_FILE))?)
            .map_err(|error| io::Error::other(format!("{MANIFEST_FILE} is damaged: {error}")))
    }

    /// The messages that it had.
    pub const fn contents(&self) -> Contents {
        self.manifest.contents
    }

    /// The files that are gone, shorter or changed.
    pub fn missing_files(&self, backup: &DataPath) -> Vec<String> {
        let size_of = |path| fs::metadata(backup.dir().join(path)).ok().map(|it| it.len());
        let is_changed = |path: &str| {
            self.checksums.get(path).is_some_and(|it| checksum(backup, path).ok() != Some(*it))
        };
        let missing = self
            .files
            .iter()
            .filter(|(path, size)| size_of(*path) < Some(**size) || is_changed(path));
        missing.map(|(path, _)| path.clone()).collect()
    }
}

fn checksum(backup: &DataPath, path: &str) -> io::Result<u32> {
    Ok(crc32c::crc32c(&fs::read(backup.dir().join(path))?))
}
