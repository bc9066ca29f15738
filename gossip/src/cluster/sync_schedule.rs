//! When this node compares its state with a member's: by a digest, or in full by a stream.
//!
//! A node is in *fast sync* for some seconds after it has found the cluster, or many new members.
//! It then compares more often.

use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NodeId;
use crate::config::Timings;

/// How long fast sync lasts. The node then compares about as often as it sends broadcasts, because
/// when many nodes start at once, deltas arrive before their owners are known.
const FAST_SYNC: Duration = Duration::from_secs(2);

/// How much longer fast sync lasts after a comparison that shows a difference. This is time
/// for the next exchange by stream among a thousand members.
const FAST_SYNC_EXTENSION: Duration = Duration::from_secs(1);

/// Longest time in fast sync. A thousand nodes that start at once find each other in
/// half of it.
const FAST_SYNC_MAX: Duration = Duration::from_secs(6);

/// Shortest pause per member between exchanges in fast sync: 0.2 s among 200, 1 s among 1000.
/// So the stream traffic of all nodes grows no faster than the cluster.
const FAST_SYNC_PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);

/// The same pause between exchanges that replace datagrams. With up to a hundred members, that
/// allows one exchange for each probe.
const STREAM_ONLY_PAUSE_PER_MEMBER: Duration = Duration::from_millis(4);

/// In a larger cluster, views must differ for a while before two nodes compare them by stream. News
/// that is still spreading would otherwise make each node send all members to another one.
const PROMPT_SYNC_MEMBERS_MAX: usize = 100;
const SYNC_DELAY_PER_MEMBER: Duration = Duration::from_millis(15);
const SYNC_DELAY_MAX: Duration = Duration::from_secs(5);

/// The times of the next comparisons.
#[derive(Debug, Default)]
pub(super) struct SyncSchedule {
    next_digest: Moment,
    /// Members that still get a digest in this round.
    digest_order: Vec<NodeId>,
    /// When fast sync ends; see [`FAST_SYNC`] and [`FAST_SYNC_EXTENSION`].
    fast_until: Moment,
    /// When it ends at the latest; see [`FAST_SYNC_MAX`].
    fast_until_max: Moment,
    /// When this node last began to compare everything by stream, because views differed.
    synced_at: Option<Moment>,
    /// Since when each digest has shown another view, without a full sync.
    differs_since: Option<Moment>,
    /// When it last began a full sync because datagrams do not get through.
    synced_without_udp_at: Option<Moment>,
}

impl SyncSchedule {
    pub(super) fn new(now: Moment, next_digest: Moment) -> Self {
        Self {
            next_digest,
            fast_until: now + FAST_SYNC,
            fast_until_max: now + FAST_SYNC_MAX,
            ..Self::default()
        }
    }

    pub(super) fn next_digest(&self) -> Moment {
        self.next_digest
    }

    pub(super) fn schedule_digest(&mut self, at: Moment) {
        self.next_digest = at;
    }

    /// Whether all members of this round have had their digests.
    pub(super) fn is_round_over(&self) -> bool {
        self.digest_order.is_empty()
    }

    /// Begins a round of digests to `members`, the last one first.
    pub(super) fn begin_round(&mut self, members: Vec<NodeId>) {
        self.digest_order = members;
    }

    pub(super) fn next_in_round(&mut self) -> Option<NodeId> {
        self.digest_order.pop()
    }

    /// Begins fast sync, in which this node compares more often.
    pub(super) fn begin_fast_sync(&mut self, now: Moment, timings: &Timings) {
        self.fast_until = now + FAST_SYNC;
        self.fast_until_max = now + FAST_SYNC_MAX;
        self.next_digest = self.next_digest.min(now + timings.broadcast_period);
    }

    /// Extends fast sync if it is under way, after a comparison that showed a difference.
    pub(super) fn extend_fast_sync(&mut self, now: Moment) {
        if self.is_fast_sync(now) {
            let until = (now + FAST_SYNC_EXTENSION).min(self.fast_until_max);
            self.fast_until = self.fast_until.max(until);
        }
    }

    pub(super) fn is_fast_sync(&self, now: Moment) -> bool {
        now < self.fast_until
    }

    /// Notes a digest with this node's view.
    pub(super) fn note_equal_view(&mut self) {
        self.differs_since = None;
    }

    /// Notes a digest with another view. Returns whether broadcasts may still end the difference.
    pub(super) fn awaits_news(&mut self, now: Moment, members: usize) -> bool {
        let delay = times(SYNC_DELAY_PER_MEMBER, members.saturating_sub(PROMPT_SYNC_MEMBERS_MAX));
        let since = *self.differs_since.get_or_insert(now);
        now.since(since) < delay.min(SYNC_DELAY_MAX) && !self.is_fast_sync(now)
    }

    /// Notes a full sync because views differ. Returns false if it is too early for one.
    pub(super) fn try_sync(&mut self, now: Moment, members: usize, timings: &Timings) -> bool {
        let pause = self.sync_pause(now, members, timings);
        let is_due = self.synced_at.is_none_or(|at| now.since(at) >= pause);
        if is_due {
            self.synced_at = Some(now);
            self.differs_since = None;
        }
        is_due
    }

    /// The same for a full sync that replaces datagrams.
    pub(super) fn try_sync_without_udp(&mut self, now: Moment, members: usize) -> bool {
        let pause = times(STREAM_ONLY_PAUSE_PER_MEMBER, members);
        let is_due = self.synced_without_udp_at.is_none_or(|at| now.since(at) >= pause);
        if is_due {
            self.synced_without_udp_at = Some(now);
        }
        is_due
    }

    /// Whether a call from `called` is no longer needed when it gets through, because a later
    /// exchange has just begun. When a partition ends, all calls across it get through at once.
    pub(super) fn is_outdated(&self, now: Moment, called: Moment, timings: &Timings) -> bool {
        let recent = 2 * timings.broadcast_period;
        self.synced_at.is_some_and(|at| at > called + recent && now.since(at) < recent)
    }

    /// Shortest pause between two exchanges that this node begins to compare views.
    fn sync_pause(&self, now: Moment, members: usize, timings: &Timings) -> Duration {
        let usual = timings.reconnect_period;
        if !self.is_fast_sync(now) {
            return usual;
        }
        let mut pause = times(FAST_SYNC_PAUSE_PER_MEMBER, members);
        // Few processes still differ by now, so shorter pauses do no harm.
        if now + (FAST_SYNC_MAX - FAST_SYNC) > self.fast_until_max {
            pause /= 3;
        }
        pause.max(2 * timings.broadcast_period).min(usual)
    }
}

fn times(time: Duration, members: usize) -> Duration {
    time.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_compares_by_stream_only_if_views_keep_differing() {
        let at = |second| Moment(0) + Duration::from_secs(second);
        let mut schedule = SyncSchedule::new(at(0), at(0));
        assert!(!schedule.awaits_news(at(10), 100));
        schedule.note_equal_view();
        assert!(schedule.awaits_news(at(20), 200));
        schedule.note_equal_view();
        assert!(schedule.awaits_news(at(22), 200));
        assert!(!schedule.awaits_news(at(24), 200));
    }
}
