//! Tells a node's own files from the others in its data path, which may be a working directory with
//! keys and archives. A backup copies only the former, and a restore replaces only those.

use crate::backup::MANIFEST_FILE;
use crate::checked_files::COPY_SUFFIX;
use crate::files::TEMPORARY_SUFFIX;
use crate::reserve::RESERVE_FILE;
use crate::shared_log::{LENGTH_MARK_FILES, SHARED_LOG_FILES};
use crate::small_files::SmallFile;
use crate::staging::STAGING_DIR;

/// The names that are no [`SmallFile`].
const OTHER_NAMES: [&str; 11] = [
    "topics",
    "chapters",
    "format",
    "message-ids",
    "message-ids.unsynced",
    "backup",
    "backup.new",
    "backup.old",
    MANIFEST_FILE,
    RESERVE_FILE,
    STAGING_DIR,
];

/// Whether a node has written the file or folder of this name, directly in its data path.
pub(crate) fn is_own(name: &str) -> bool {
    let name = name.strip_suffix(TEMPORARY_SUFFIX).unwrap_or(name);
    let name = name.strip_suffix(COPY_SUFFIX).unwrap_or(name);
    OTHER_NAMES.contains(&name)
        || SHARED_LOG_FILES.contains(&name)
        || LENGTH_MARK_FILES.contains(&name)
        || SmallFile::ALL.iter().any(|file| file.name() == name)
}

/// Whether this is a file of nsqd, which a start would import.
pub(crate) fn is_of_nsqd(name: &str) -> bool {
    name.ends_with(".dat") && (name.starts_with("nsqd.") || name.contains(".diskqueue."))
}
