//! What this node does for a topic that has a home.

use grapevine_replication::HomeRole;
use tokio::sync::watch;

use super::Topic;

impl Topic {
    /// This node's role for the topic.
    pub(crate) fn home_role(&self) -> HomeRole {
        *self.replication.home_role().borrow()
    }

    /// Follows the changes of that role.
    pub(crate) fn watch_home(&self) -> watch::Receiver<HomeRole> {
        self.replication.home_role().subscribe()
    }
}
