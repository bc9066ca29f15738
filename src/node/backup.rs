//! Makes a backup while the node runs. `grapevine_storage` has the work on files.

mod contents;
mod inventory;

use std::io;
use std::time::Duration;

use grapevine_clock::unix_seconds;
use grapevine_storage::{BackupError, DataPath, ForEachFolder, SmallFile};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

pub use self::contents::Contents;
pub use self::inventory::Inventory;
use crate::registry::{Registry, in_parallel};

/// A restored node has not crashed. And it must deliver its replicas however old the backup is,
/// which it would not if it knew that it has been away for longer than `-forget-after`. Nor
/// must it follow the deletions that were requested since, because a backup may be restored to undo
/// one.
const LEFT_OUT: [&str; 3] =
    [SmallFile::Starts.name(), SmallFile::LastAlive.name(), SmallFile::MemberSince.name()];

/// How long after a backup no replicated message is compacted. Compaction finishes a message in its
/// old place. A slightly later backup of another node would say so, and might lack the new place.
const COMPACTION_HOLD: Duration = Duration::from_secs(30);

const IN_PARALLEL: ForEachFolder = |folders, work| in_parallel(folders, work);

/// Describes a backup.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Manifest {
    /// Unix seconds.
    time: u64,
    #[serde(flatten)]
    contents: Contents,
}

/// Makes a backup, which replaces the last one. It waits for the disk.
pub(crate) fn make(registry: &Registry) -> Result<Manifest, BackupError> {
    let backup = registry.data_path().begin_backup()?;
    // The files are copied one by one, so a fold in between could hide the recent settings.
    registry.executor().fold_settings();
    registry.hold_compaction(COMPACTION_HOLD);
    // Until the moment is fixed, nothing new may stay in memory: it could be a dead letter,
    // which its channel then forgets.
    let cache = registry.replica_log_options().cache;
    cache.set_write_through(true);
    let written = write_topics(registry).map(|()| backup.fix_moment());
    cache.set_write_through(false);
    written?;
    // The copy lacks the shared log, and only a sync tells whether the system has dropped pages.
    registry.settle_files()?;
    registry.hold_compaction(COMPACTION_HOLD);
    let time = unix_seconds();
    let copy = DataPath::open(backup.write(&LEFT_OUT)?).map_err(io::Error::other)?;
    let manifest = Manifest { time, contents: Contents::of(&copy)? };
    let inventory = Inventory::new(manifest, &copy)?;
    drop(copy);
    backup.finish(&serde_json::to_vec(&inventory).map_err(io::Error::other)?, IN_PARALLEL)?;
    let path = registry.data_path().backup_dir();
    info!(path = %path.display(), "backup made, with {}", manifest.contents);
    Ok(manifest)
}

/// Writes the messages that are only in memory, and what consumers have finished.
fn write_topics(registry: &Registry) -> io::Result<()> {
    let failed = Mutex::new(None);
    in_parallel(&registry.all_topics(), |topic| {
        let storage = topic.storage();
        if let Err(error) = storage.flush() {
            let text = format!("topic {}: {error}", topic.name());
            *failed.lock() = Some(io::Error::new(error.kind(), text));
        } else if storage.is_touched() {
            // If this fails, the backup has an older checkpoint, which loses no message.
            storage.save();
        }
    });
    failed.into_inner().map_or(Ok(()), Err)
}

/// Removes the backup. Returns whether there was one.
pub(crate) fn remove(registry: &Registry) -> Result<bool, BackupError> {
    registry.data_path().remove_backup(IN_PARALLEL)
}

/// The manifest of the last backup, if there is one.
pub(crate) fn last(registry: &Registry) -> io::Result<Option<Manifest>> {
    let file = registry.data_path().backup_manifest()?;
    file.map(|file| serde_json::from_slice(&file).map_err(io::Error::other)).transpose()
}

/// Removes what a crash has left of a backup. A failure only costs disk space.
pub(crate) fn clean_up(registry: &Registry) {
    if let Err(error) = registry.data_path().clean_up_backups() {
        warn!(%error, "cannot remove an unfinished backup");
    }
}
