//! What this node does for a topic that has a home.

use grapevine_protocol::Moment;
use grapevine_replication::HomeRole;
use tokio::sync::watch;

use super::Topic;

impl Topic {
    /// This node's role for the topic.
    pub(crate) fn home_role(&self) -> HomeRole {
        *self.replication.home_role().borrow()
    }

    /// Tells the topic's clients what this node does for it.
    pub(crate) fn set_home_role(&self, role: HomeRole, now: Moment) {
        let roles = self.replication.home_role();
        let is_new = roles.send_if_modified(|known| std::mem::replace(known, role) != role);
        if is_new && role == HomeRole::Serves {
            self.gauges.restart_waits(now);
        }
    }

    /// Follows the changes of that role.
    pub(crate) fn watch_home(&self) -> watch::Receiver<HomeRole> {
        self.replication.home_role().subscribe()
    }
}
