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
    /// The size of each file. Checksums would make a backup read all that it only links.
    #[serde(default)]
    files: BTreeMap<String, u64>,
}

impl Inventory {
    pub(super) fn new(manifest: Manifest, backup: &DataPath) -> io::Result<Self> {
        Ok(Self { manifest, files: BackupFiles::sizes_in(backup.dir())? })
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

    /// The files that are gone or have become shorter.
    pub fn missing_files(&self, backup: &DataPath) -> Vec<String> {
        let size_of = |path| fs::metadata(backup.dir().join(path)).ok().map(|it| it.len());
        let missing = self.files.iter().filter(|(path, size)| size_of(*path) < Some(**size));
        missing.map(|(path, _)| path.clone()).collect()
    }
}
