//! Switches replication and homes on, once a topic or another node needs them.

use std::io;
use std::sync::atomic::Ordering;

use grapevine_executor::Executor;
use grapevine_replication::ClusterSettings;

use super::Registry;

impl Registry {
    /// Works on the replicas of this node.
    pub(crate) const fn executor(&self) -> Executor<'_, Self> {
        Executor::new(self)
    }

    /// Loads all chapters from the disk, at the start.
    ///
    /// # Errors
    ///
    /// When a file cannot be read.
    pub(crate) fn load_chapters(&self) -> io::Result<()> {
        let in_data_path = |error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", self.data_path().dir().display()))
        };
        let has_chapters = self.executor().load_chapters().map_err(in_data_path)?;
        let has_factors = self.read_settings(ClusterSettings::has_factors);
        if has_factors || self.policies().has_chapters() {
            self.replicate_with_all();
        } else if has_chapters {
            self.activate_replication();
        }
        Ok(())
    }

    /// Takes part in replication with all members from now on.
    pub(crate) fn replicate_with_all(&self) {
        self.replication.lock().core.need_all_members();
        self.replication.need_lease();
        self.activate_replication();
    }

    /// Takes part in replication, for as long as the core has a use for other nodes. Tells the core
    /// what it has missed.
    pub(crate) fn activate_replication(&self) {
        if self.replication.activate() {
            return;
        }
        if self.is_draining() {
            self.executor().set_draining(true);
        }
        self.replication.wake_driver();
    }

    /// Gives homes to the topics that need one. Call this once all topics and chapters are loaded.
    pub(crate) fn start_homes(&self) {
        let _creation = self.creating();
        self.has_homes.store(true, Ordering::Release);
        self.apply_home_policies();
    }

    /// Follows a change of the policies. The caller keeps topics from being created.
    pub(crate) fn apply_home_policies(&self) {
        if !self.has_homes.load(Ordering::Acquire) {
            return;
        }
        let policies = self.policies();
        if policies.has_homes() {
            self.replicate_with_all();
        }
        self.executor().set_home_policies(policies);
    }
}
