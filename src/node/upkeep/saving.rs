//! Saves all topics when the node stops: first writes everything, then syncs everything.
//!
//! A supervisor kills a node that stops too slowly. Written data survives that, but data in the
//! node's memory does not. So the slow part comes last.

use std::io::ErrorKind;

use tracing::{error, info, warn};

use super::side_by_side::for_each;
use crate::node::registry::Registry;

/// With more topics, one call syncs the whole file system.
///
/// Measured on a virtual disk with ext4: 3,000 topics take 1 s file by file and 0.15 s together.
/// For a few topics that call may be slow, because it also waits for writes of other programs.
const SINGLY_MAX: usize = 64;

impl Registry {
    /// Writes all messages that are only in memory.
    pub(crate) fn write_logs(&self) {
        for_each(&self.all_topics(), |topic| topic.write_log());
    }

    /// Writes and syncs all changes. The node ends after this.
    pub(crate) fn save_all(&self) {
        self.write_logs();
        self.follow_clock();
        let mut topics = self.all_topics();
        for_each(&topics, |topic| topic.save_last());
        if let Err(error) = self.save_ids() {
            error!(%error, "cannot store the message id mark");
        }
        topics.retain(|topic| topic.is_unsynced());
        info!(topics = topics.len(), "everything is written; syncing what changed");
        if topics.len() > SINGLY_MAX {
            match self.data_path().sync_file_system() {
                Ok(()) => return,
                Err(error) if error.kind() == ErrorKind::Unsupported => {}
                Err(error) => warn!(%error, "cannot sync the file system; syncing each topic"),
            }
        }
        for_each(&topics, |topic| topic.sync_all());
    }
}
