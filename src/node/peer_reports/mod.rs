//! What nodes report to each other about themselves, so that it is known while they are gone.

pub(crate) mod backlogs;
pub(crate) mod stop_notice;
pub(crate) mod stops;

use std::sync::Arc;

use self::backlogs::Backlogs;
use self::stops::Stops;
use crate::registry::Registry;

/// What other nodes have reported to this one, and what it reports to them.
pub(crate) struct PeerReports {
    registry: Arc<Registry>,
    backlogs: Backlogs,
    stops: Stops,
}

impl PeerReports {
    pub(crate) fn new(registry: &Arc<Registry>) -> Self {
        let registry = Arc::clone(registry);
        Self { registry, backlogs: Backlogs::default(), stops: Stops::default() }
    }

    pub(crate) const fn backlogs(&self) -> &Backlogs {
        &self.backlogs
    }

    pub(crate) const fn stops(&self) -> &Stops {
        &self.stops
    }

    /// Follows a round of checkpoints: takes the new backlog, and notes who is down or back.
    pub(crate) fn review(&self) {
        let transitions = self.registry.cluster().handle().recent_transitions();
        self.backlogs.set_own(self.registry.backlog(), transitions.first().map_or(0, |it| it.at));
        self.review_stops();
    }
}
