//! Tells the replicator how well this node's disk works, so that a node which cannot work gives up
//! its work.

use std::time::Duration;

use grapevine_replication::Input;
use grapevine_storage::SmallFile;
use tracing::{info, warn};

use crate::{Executor, Host};

/// Time between two calls of [`Executor::note_disk_wait`].
pub const DISK_WATCH_PERIOD: Duration = Duration::from_millis(250);

impl<H: Host> Executor<'_, H> {
    /// Notes for how long the oldest disk operation has lasted. Returns whether the node has
    /// stepped down, or takes part again. The caller must then close all its streams.
    ///
    /// This takes no lock that is held while a disk is waited for.
    pub fn note_disk_wait(self, waited: Duration) -> bool {
        let hangs = waited >= self.state().config().hang_timeout();
        let mut replicator = self.host().replicator();
        let steps_down = hangs && (replicator.has_stepped_down() || replicator.has_other_members());
        if steps_down == replicator.has_stepped_down() {
            return false;
        }
        let stalls = self.state().homes().lease().interrupt();
        replicator.set_stepped_down(self.host().now().mono, steps_down, stalls);
        drop(replicator);
        self.host().wake_driver();
        if steps_down {
            warn!(
                "the disk hangs; other nodes take over this node's homes and replicated messages"
            );
        } else {
            info!("this node takes part in replication again");
        }
        true
    }

    /// Follows the space that is left.
    pub(crate) fn review_space(self) {
        let is_full = self.host().is_disk_full();
        self.host().replicator().set_disk_full(self.host().now().mono, is_full);
        self.review_capacity();
        self.host().wake_driver();
    }

    /// Tells the other nodes how much capacity this one has. Call this after each measurement, even
    /// if replication is not in use yet, because its first stream must know.
    pub fn review_capacity(self) {
        let capacity = self.host().capacity_for_retained();
        let has_work = self.host().replicator().set_capacity(self.host().now().mono, capacity);
        if has_work {
            self.host().wake_driver();
        }
    }

    pub(crate) fn check_disk(self) {
        self.host().small_files().save(SmallFile::DiskCheck, "check\n", true);
        self.host().small_files().remove(SmallFile::DiskCheck);
        self.answer(Input::DiskChecked);
    }
}
