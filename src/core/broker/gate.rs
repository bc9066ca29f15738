//! Whether a topic may store and deliver messages at this node. Only a topic with a home is ever
//! closed: one node of the cluster does both for it.
//!
//! The gate looks at a lease for each publish and pull. After a stall, a client may get its turn
//! before the process has heard of another home or primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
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
    /// When the last one was noticed, in nanoseconds.
    stalled_at: AtomicU64,
    /// The number of stalls after which the node has asked the others; `u64::MAX` while it asks.
    asked_stalls: AtomicU64,
    is_out_of_touch: AtomicBool,
}

impl Lease {
    /// Notes that the process runs. If it has stood still, returns how often it has by now.
    pub fn renew(&self, now: Moment) -> Option<u64> {
        let has_stalled = self.has_stalled(now);
        let stalls = has_stalled.then(|| self.stalls.fetch_add(1, Ordering::AcqRel) + 1);
        if has_stalled {
            self.stalled_at.store(now.as_nanos(), Ordering::Release);
        }
        self.renewed_at.fetch_max(now.as_nanos() + 1, Ordering::AcqRel);
        stalls
    }

    /// Closes all gates as a stall would. Returns how often the process has stood still by now.
    pub fn interrupt(&self) -> u64 {
        self.stalls.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Notes what the node knows of the others. `asked_stalls`: it has asked them after so many
    /// stalls, or else it is asking. `is_in_touch`: it has their settings. Returns whether the
    /// deliveries of chapters go on after a wait.
    pub fn set_contact(&self, asked_stalls: Option<u64>, is_in_touch: bool) -> bool {
        self.is_out_of_touch.store(!is_in_touch, Ordering::Release);
        let before = self.asked_stalls.swap(asked_stalls.unwrap_or(u64::MAX), Ordering::AcqRel);
        asked_stalls.is_some_and(|stalls| stalls != before)
    }

    /// How often the process has stood still, also if it has yet to notice the last time.
    pub fn stalls(&self, now: Moment) -> u64 {
        // In this order, a renewal in between cannot hide the stall.
        let is_new = self.has_stalled(now);
        self.stalls.load(Ordering::Acquire) + u64::from(is_new)
    }

    fn has_stalled(&self, now: Moment) -> bool {
        let last = self.renewed_at.load(Ordering::Acquire).checked_sub(1).map(Moment);
        last.is_some_and(|last| now.since(last) >= STALL_MIN)
    }

    /// When the process has last woken up from a stall. That may be `now`, before it has noticed.
    pub fn woke_at(&self, now: Moment) -> Option<Moment> {
        if !self.is_current(now) {
            return Some(now);
        }
        Some(self.stalled_at.load(Ordering::Acquire)).filter(|at| *at > 0).map(Moment)
    }

    /// Whether the node has asked the others since its last absence.
    pub fn is_up_to_date(&self, now: Moment) -> bool {
        self.is_current(now) && self.has_asked()
    }

    /// A process without replicas or homes renews no lease, and need not notice its stalls.
    fn is_current(&self, now: Moment) -> bool {
        let renewed_at = self.renewed_at.load(Ordering::Acquire);
        renewed_at == 0 || now < Moment(renewed_at) + LEASE_TIME
    }

    fn has_asked(&self) -> bool {
        mutant!(DeliversBeforeAsking, return true);
        self.asked_stalls.load(Ordering::Acquire) == self.stalls.load(Ordering::Acquire)
    }

    fn holds(&self, stalls: u64, now: Moment) -> bool {
        self.is_current(now) && self.stalls.load(Ordering::Acquire) == stalls
    }
}

/// What a topic may do.
#[derive(Clone, Debug)]
pub enum Gate {
    /// The topic has no home, so it may do everything. But after an absence, it delivers its
    /// chapters only when the node has asked the others.
    Open(Arc<Lease>),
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

impl Default for Gate {
    fn default() -> Self {
        Self::Open(Arc::default())
    }
}

impl Gate {
    pub(crate) const fn is_open(&self) -> bool {
        matches!(self, Self::Open(_))
    }

    #[inline] // for each publish
    pub(crate) fn stores(&self, now: Moment) -> bool {
        match self {
            Self::Open(_) => true,
            Self::Home { lease, stalls, .. } => lease.holds(*stalls, now),
            Self::Closed => false,
        }
    }

    /// Whether the topic delivers, unless the process has just stood still.
    #[inline] // for each pull
    pub(crate) fn may_deliver(&self, has_chapters: bool) -> bool {
        match self {
            Self::Open(lease) => !has_chapters || lease.has_asked(),
            Self::Home { delivers, .. } => *delivers,
            Self::Closed => false,
        }
    }

    #[inline] // for each pull
    pub(crate) fn delivers(&self, now: Moment, has_chapters: bool) -> bool {
        let is_current = match self {
            Self::Open(lease) => !has_chapters || lease.is_current(now),
            Self::Home { .. } | Self::Closed => self.stores(now),
        };
        is_current && self.may_deliver(has_chapters)
    }

    /// Whether a policy may drop replicated messages. Otherwise other nodes may have run them, or
    /// have a newer policy. They would take a drop for a FIN.
    pub(crate) fn may_drop_replicated(&self, now: Moment) -> bool {
        let (Self::Open(lease) | Self::Home { lease, .. }) = self else { return false };
        lease.is_up_to_date(now) && !lease.is_out_of_touch.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Moment = Moment(0);
    const TICK: Duration = Duration::from_millis(250);

    fn home(lease: &Arc<Lease>, stalls: u64) -> Gate {
        Gate::Home { lease: Arc::clone(lease), stalls, delivers: true }
    }

    #[test]
    fn a_lease_that_is_renewed_in_time_holds_for_ever() {
        let lease = Arc::default();
        let gate = home(&lease, 0);
        for now in (0..100).map(|tick| START + TICK * tick) {
            assert_eq!(lease.renew(now), None);
            assert!(gate.stores(now) && gate.delivers(now + TICK, true));
        }
    }

    #[test]
    fn the_first_renewal_is_no_stall_however_late_it_comes() {
        assert_eq!(Lease::default().renew(START + 100 * STALL_MIN), None);
    }

    #[test]
    fn a_stall_closes_the_gate_before_the_process_notices_and_until_it_has_asked_again() {
        let lease: Arc<Lease> = Arc::default();
        let gate = home(&lease, 0);
        lease.renew(START);
        let later = START + LEASE_TIME + TICK;
        assert!(!gate.stores(later) && !gate.delivers(later, true));
        assert_eq!(lease.renew(later), Some(1));
        assert!(!gate.stores(later));
        assert!(home(&lease, 1).delivers(later, true));
    }

    #[test]
    fn a_lease_never_ends_without_a_stall_that_opens_the_gate_again() {
        for pause in (0..20).map(|ticks| TICK * ticks) {
            let lease: Arc<Lease> = Arc::default();
            lease.renew(START);
            let has_ended = !home(&lease, 0).stores(START + pause);
            assert!(lease.renew(START + pause).is_some() || !has_ended, "{pause:?}");
        }
    }

    #[test]
    fn a_renewal_with_an_older_time_does_not_shorten_the_lease() {
        let lease: Arc<Lease> = Arc::default();
        lease.renew(START + LEASE_TIME);
        assert_eq!(lease.renew(START), None);
        assert!(home(&lease, 0).stores(START + LEASE_TIME + TICK));
    }

    #[test]
    fn only_a_home_may_store_without_delivering() {
        let lease: Arc<Lease> = Arc::default();
        lease.renew(START);
        let stores_only = Gate::Home { lease, stalls: 0, delivers: false };
        assert!(stores_only.stores(START) && !stores_only.delivers(START, true));
        assert!(Gate::default().stores(START) && Gate::default().delivers(START, true));
        assert!(!Gate::Closed.stores(START) && !Gate::Closed.delivers(START, true));
    }

    #[test]
    fn after_a_stall_chapters_are_delivered_once_the_node_has_asked_and_dropped_once_in_touch() {
        let lease = Arc::new(Lease::default());
        let gate = Gate::Open(Arc::clone(&lease));
        lease.renew(START);
        let later = START + LEASE_TIME + TICK;
        for has_noticed in [false, true] {
            if has_noticed {
                lease.renew(later);
            }
            assert!(gate.stores(later) && gate.delivers(later, false));
            assert!(!gate.delivers(later, true) && !gate.may_drop_replicated(later));
            assert_eq!(lease.woke_at(later), Some(later));
        }
        lease.set_contact(Some(1), false);
        assert!(gate.delivers(later, true) && !gate.may_drop_replicated(later));
        lease.set_contact(Some(1), true);
        assert!(gate.may_drop_replicated(later));
    }
}
