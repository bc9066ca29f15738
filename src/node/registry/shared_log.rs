//! The node's shared log: its recovery at a start, its regular work, and its removal at a stop.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task;
use grapevine_storage::{DataPath, SharedLogFault, SharedLogOptions, is_disk_full};
use parking_lot::Mutex;
use tracing::{error, info, warn};

use super::Registry;
use super::rounds::{SINGLY_MAX, in_parallel};
use crate::disk_space::size_and_free;

/// The time between two steps of the background syncs.
const SETTLING_PERIOD: Duration = Duration::from_millis(200);

/// The pause after a failure, whose repair reads the whole shared log.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);

/// Writes what a crash has left only in the shared log into its files, and removes that log.
/// Returns why messages may be missing all the same.
///
/// # Errors
///
/// The disk's error. No topic must be opened then, because it would lack acknowledged messages.
pub fn recover_shared_log(data_path: &DataPath) -> io::Result<Option<SharedLogFault>> {
    let redo = data_path.read_shared_log()?;
    if let Some(fault) = redo.fault() {
        warn!("{fault}; messages from just before the crash may be missing here");
    }
    let paths = redo.paths();
    let failure = Mutex::new(None);
    in_parallel(&paths, |path| {
        if let Err(error) = data_path.redo_file(&redo, path) {
            *failure.lock() = Some(error);
        }
    });
    if let Some(error) = failure.into_inner() {
        let text = format!("cannot copy acknowledged messages from the shared log to {error}");
        return Err(io::Error::new(error.kind(), text));
    }
    data_path.end_redo(&redo)?;
    if !paths.is_empty() {
        info!(files = paths.len(), "recovered the last writes from the shared log");
    }
    Ok(redo.fault())
}

impl Registry {
    /// As [`recover_shared_log`], with the help of the reserve.
    pub(crate) fn recover_shared_log(&self) -> io::Result<Option<SharedLogFault>> {
        match recover_shared_log(&self.data_path) {
            Err(error) if is_disk_full(&error) => {
                self.reserve.give_up();
                recover_shared_log(&self.data_path)
            }
            recovered => recovered,
        }
    }

    /// Lets the topics share their syncs, if publishers wait for those. Call it before they load,
    /// and only if the data path has the newest format.
    pub(crate) fn open_shared_log(&self) {
        // Background syncs do without it. With 100 topics on a slow disk, it tripled the p99 of
        // publishers who do not wait for syncs.
        if !self.is_fsync() {
            return;
        }
        let disk_bytes = size_and_free(&self.data_path).map_or(0, |disk| disk.size);
        let options = SharedLogOptions::for_disk(disk_bytes, rand::random());
        self.data_path.open_shared_log(options, self.clock.moment());
    }

    /// Syncs the files that have entries in the shared log, so that their room can be reused. It
    /// runs until the node stops.
    pub(crate) async fn settle_shared_log(self: Arc<Self>) {
        let Some(log) = self.data_path.shared_log() else { return };
        loop {
            tokio::time::sleep(SETTLING_PERIOD).await;
            let (log, now) = (Arc::clone(log), self.clock.moment());
            let settled = task::blocking(move || log.settle(now)).await;
            if let Err(error) = settled.map_err(io::Error::other).flatten() {
                error!(%error, "cannot sync a file; the shared log keeps its messages");
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
    }

    /// Syncs all files that have bytes only in the shared log.
    pub(crate) fn settle_files(&self) -> io::Result<()> {
        let Some(log) = self.data_path.shared_log() else { return Ok(()) };
        let files = log.unsettled_files();
        // This only saves time. Each file's own sync still reports a failed write.
        if files.len() > SINGLY_MAX {
            drop(self.data_path.sync_file_system());
        }
        let settled = Mutex::new(Ok(()));
        in_parallel(&files, |file| {
            if let Err(error) = log.settle_file(file) {
                *settled.lock() = Err(error);
            }
        });
        settled.into_inner()
    }

    /// Removes the shared log, so that the next start need not read it.
    pub(crate) fn close_shared_log(&self) {
        let Some(log) = self.data_path.shared_log() else { return };
        // `close` tries a file again that has failed here.
        drop(self.settle_files());
        if let Err(error) = log.close() {
            error!(%error, "cannot remove the shared log; the next start will read it");
        }
    }
}
