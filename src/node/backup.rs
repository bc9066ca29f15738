//! Makes a backup while the node runs. `grapevine_storage` has the work on files.

mod contents;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_storage::{BackupError, DataPath, SmallFile};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

pub use self::contents::Contents;
use super::registry::Registry;
use crate::background::checkpointer::in_parallel;
use crate::peer_reports::stops::unix_seconds;

/// A restored node has not crashed. And it must deliver its replicas however old the backup is,
/// which it would not if it knew that it has been away for longer than `-forget-after`.
const LEFT_OUT: [&str; 2] = [SmallFile::Starts.name(), SmallFile::LastAlive.name()];

/// How long after a backup no replicated message is compacted. Compaction finishes a message in its
/// old place. A slightly later backup of another node would say so, and might lack the new place.
const COMPACTION_HOLD: Duration = Duration::from_secs(30);

/// Describes a backup.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Manifest {
    /// Unix seconds.
    time: u64,
    #[serde(flatten)]
    contents: Contents,
}

/// What the node remembers of its backups.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    holds_compaction_until: Mutex<Moment>,
    /// Whether there was a backup when disk space was last found to be low.
    is_on_disk: AtomicBool,
}

impl Backups {
    /// Whether no compaction of replicated messages may begin.
    pub(super) fn holds_compaction(&self, now: Moment) -> bool {
        now < *self.holds_compaction_until.lock()
    }

    /// Looks for a backup on a disk that is nearly full.
    pub(super) fn look_for_backup(&self, data_path: &DataPath) {
        let is_on_disk = matches!(data_path.backup_manifest(), Ok(Some(_)));
        self.is_on_disk.store(is_on_disk, Ordering::Relaxed);
    }

    /// The end of a trouble about disk space. A backup keeps the files of finished messages.
    pub(super) fn advice(&self) -> &'static str {
        match self.is_on_disk.load(Ordering::Relaxed) {
            true => "; grapevine backup -remove frees the space of its backup",
            false => "",
        }
    }
}

impl Registry {
    /// Makes a backup, which replaces the last one. It waits for the disk.
    pub(super) fn back_up(&self) -> Result<Manifest, BackupError> {
        let backup = self.data_path().begin_backup()?;
        let hold_compaction = || {
            *self.backups.holds_compaction_until.lock() = self.clock.moment() + COMPACTION_HOLD;
        };
        hold_compaction();
        // Until the moment is fixed, nothing new may stay in memory: it could be a dead letter,
        // which its channel then forgets.
        let cache = self.replica_log_options().cache;
        cache.set_write_through(true);
        let written = self.write_topics().map(|()| backup.fix_moment());
        cache.set_write_through(false);
        written?;
        hold_compaction();
        let time = unix_seconds();
        let copy = DataPath::open(backup.write(&LEFT_OUT)?).map_err(io::Error::other)?;
        let manifest = Manifest { time, contents: Contents::of(&copy)? };
        drop(copy);
        backup.finish(&serde_json::to_vec(&manifest).map_err(io::Error::other)?)?;
        let path = self.data_path().backup_dir();
        info!(path = %path.display(), "backup made, with {}", manifest.contents);
        Ok(manifest)
    }

    /// Writes the messages that are only in memory, and what consumers have finished.
    fn write_topics(&self) -> io::Result<()> {
        let failed = Mutex::new(None);
        in_parallel(&self.all_topics(), |topic| {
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

    /// The manifest of the last backup, if there is one.
    pub(super) fn last_backup(&self) -> io::Result<Option<Manifest>> {
        let file = self.data_path().backup_manifest()?;
        file.map(|file| serde_json::from_slice(&file).map_err(io::Error::other)).transpose()
    }

    /// Removes what a crash has left of a backup. A failure only costs disk space.
    pub(super) fn clean_up_backups(&self) {
        if let Err(error) = self.data_path().clean_up_backups() {
            warn!(%error, "cannot remove an unfinished backup");
        }
    }
}
