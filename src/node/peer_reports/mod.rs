//! What nodes report to each other about themselves, so that it is known while they are gone.

pub(crate) mod backlogs;
pub(crate) mod stop_notice;
pub(crate) mod stops;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use self::backlogs::Backlogs;
use self::stops::Stops;
use crate::registry::Registry;

/// What other nodes have reported to this one, and what it reports to them.
pub(crate) struct PeerReports {
    registry: Arc<Registry>,
    backlogs: Backlogs,
    stops: Stops,
    /// The rounds that pass before the members are reviewed again.
    rounds_to_skip: AtomicU64,
}

impl PeerReports {
    pub(crate) fn new(registry: &Arc<Registry>) -> Self {
        let registry = Arc::clone(registry);
        Self {
            registry,
            backlogs: Backlogs::default(),
            stops: Stops::default(),
            rounds_to_skip: 0.into(),
        }
    }

    pub(crate) const fn backlogs(&self) -> &Backlogs {
        &self.backlogs
    }

    pub(crate) const fn stops(&self) -> &Stops {
        &self.stops
    }

    /// Follows a round of checkpoints: takes the new backlog, and notes who is down or back.
    pub(crate) fn review(&self) {
        self.backlogs.set_own(self.registry.backlog());
        self.log_replaced_members();
        if self.rounds_to_skip.try_update(Relaxed, Relaxed, |it| it.checked_sub(1)).is_err() {
            let period = self.registry.cluster().handle().watch_period(Duration::from_secs(1));
            self.rounds_to_skip.store(period.as_secs() - 1, Relaxed);
            self.review_stops();
        }
    }

    /// Says what was lost with a dead member, because `status` no longer lists one whose address a
    /// new node has. Only the members that had its last report know the number.
    fn log_replaced_members(&self) {
        for node in self.registry.cluster().handle().take_replaced() {
            match self.backlogs.backlog_of(node).map(|backlog| backlog.only_here) {
                Some(0) => {}
                messages => tracing::warn!(
                    %node, messages,
                    "a new node has the address of a dead one; the messages that only the dead one \
                     had are lost, unless its disk is started again"
                ),
            }
        }
    }
}
