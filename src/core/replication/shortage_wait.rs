//! How long publishes wait at a node that has too few others for `-min-replicas`.

use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NODES_WAIT_MAX;

/// Time between two attempts of such a publish.
pub const NODES_CHECK_PERIOD: Duration = Duration::from_millis(25);

/// The first and the last publish that have found too few nodes, in the latest shortage.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShortageWait(Option<(Moment, Moment)>);

impl ShortageWait {
    /// Notes that a publish has found too few nodes. Returns whether it may wait for more. Only
    /// the first ones of a shortage do, so that publishers learn of an outage at once.
    pub fn may_wait(&mut self, now: Moment) -> bool {
        let ongoing = self.0.filter(|(_, last)| now.since(*last) < NODES_WAIT_MAX);
        let since = ongoing.map_or(now, |(since, _)| since);
        self.0 = Some((since, now));
        now.since(since) < NODES_WAIT_MAX
    }
}
