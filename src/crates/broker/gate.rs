//! Whether a topic may store and deliver messages at this node. Only a topic with a home is ever
//! closed: one node of the cluster does both for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use grapevine_protocol::Moment;

/// A process that has not run for this long has stood still. Another node may be its topics' home.
const STALL_MIN: Duration = Duration::from_secs(2);

/// How long a lease lasts. It ends only in a pause that the next renewal counts as a stall.
const LEASE_TIME: Duration = Duration::from_secs(3);

/// Shows that a process has not stood still. After a stall, clients may get their turn before the
/// process has noticed anything, so each publish and each pull looks at the time.
#[derive(Debug, Default)]
pub struct Lease {
    /// In nanoseconds, plus 1; 0: never.
    renewed_at: AtomicU64,
    stalls: AtomicU64,
}

impl Lease {
    /// Notes that the process runs. If it has stood still, returns how often it has by now.
    pub fn renew(&self, now: Moment) -> Option<u64> {
        let last = self.renewed_at.load(Ordering::Acquire).checked_sub(1).map(Moment);
        let has_stalled = last.is_some_and(|last| now.since(last) >= STALL_MIN);
        let stalls = has_stalled.then(|| self.stalls.fetch_add(1, Ordering::AcqRel) + 1);
        self.renewed_at.fetch_max(now.as_nanos() + 1, Ordering::AcqRel);
        stalls
    }

    fn holds(&self, stalls: u64, now: Moment) -> bool {
        now < Moment(self.renewed_at.load(Ordering::Acquire)) + LEASE_TIME
            && self.stalls.load(Ordering::Acquire) == stalls
    }
}

/// What a topic may do.
#[derive(Clone, Debug, Default)]
pub enum Gate {
    /// The topic has no home, so it may do everything.
    #[default]
    Open,
    /// This node is the home. It stores, as long as the process does not stand still.
    Home {
        /// The lease of the process.
        lease: Arc<Lease>,
        /// How often the process had stood still when it became the home.
        stalls: u64,
        /// Whether it delivers too.
        delivers: bool,
    },
    /// The topic stores and delivers nothing. Consumers may still answer.
    Closed,
}

impl Gate {
    #[inline] // for each publish
    pub(crate) fn stores(&self, now: Moment) -> bool {
        match self {
            Self::Open => true,
            Self::Home { lease, stalls, .. } => lease.holds(*stalls, now),
            Self::Closed => false,
        }
    }

    /// Whether the topic delivers, unless the process has just stood still.
    pub(crate) const fn may_deliver(&self) -> bool {
        matches!(self, Self::Open | Self::Home { delivers: true, .. })
    }

    #[inline] // for each pull
    pub(crate) fn delivers(&self, now: Moment) -> bool {
        self.may_deliver() && self.stores(now)
    }
}
