//! Limits the records that are on their way to one node.
//!
//! Records go in groups. Small groups wait for each other, so that frames are few and large under
//! load. Large ones are limited by their bytes, so that a long round trip does not slow them.
//!
//! Repairs share the connection with publishes. Their window grows only while the round trip stays
//! near that of an empty connection, so they fill no queue in front of a publish. LEDBAT (RFC 6817)
//! follows the same idea.

use std::collections::VecDeque;
use std::time::Duration;

use grapevine_protocol::Moment;

use super::replicate::BYTES_UNDER_WAY_MAX;

/// Most groups of any kind.
const GROUPS_MAX: usize = 64;

/// Most recent small groups, and most repairs that are being read.
const SMALL_GROUPS_MAX: usize = 2;

/// A group of so many bytes would gain nothing from more records.
const LARGE_BYTES_MIN: usize = 64 * 1024;

/// After this time a small group holds no later one up.
const RECENT: Duration = Duration::from_millis(5);

/// A repair counts as at least this large, because even a tiny chapter costs its receiver a sync.
const REPAIR_BYTES_MIN: usize = 128 * 1024;

/// The limits of the window for repairs. The rest of the bytes is reserved for publishes.
const REPAIR_WINDOW_MIN: usize = 2 * REPAIR_BYTES_MIN;
const REPAIR_WINDOW_MAX: usize = BYTES_UNDER_WAY_MAX / 4 * 3;

/// Repairs may lengthen the round trip by this time and a quarter.
const JITTER: Duration = Duration::from_millis(2);

/// What records are sent for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Traffic {
    /// Publishers or consumers wait for them.
    Awaited,
    /// They make a new replica.
    Repair,
}

/// Records of several chapters that were sent together.
#[derive(Clone, Copy, Debug)]
struct Group {
    traffic: Traffic,
    /// Number of chapters whose records are still being read.
    reads: usize,
    /// Number of the last frame.
    last: u64,
    bytes: usize,
    sent_at: Moment,
    /// The bytes of earlier repairs that were under way when it began.
    repairs_ahead: usize,
}

/// The groups that the other node has not processed yet.
#[derive(Debug)]
pub(super) struct Window {
    /// The oldest first.
    groups: VecDeque<Group>,
    repair_window: usize,
    /// The round trip of a repair that waits behind no others.
    base_round_trip: Duration,
}

impl Window {
    pub(super) const fn new() -> Self {
        Self {
            groups: VecDeque::new(),
            repair_window: REPAIR_WINDOW_MIN,
            base_round_trip: Duration::ZERO,
        }
    }

    /// Whether the oldest group needs a later frame than `processed`.
    pub(super) fn awaits_more_than(&self, processed: u64) -> bool {
        self.groups.front().is_some_and(|it| it.last > processed)
    }

    /// Ends the groups that the other node has `processed`.
    pub(super) fn confirm(&mut self, now: Moment, processed: u64) {
        let is_done = |group: &mut Group| group.reads == 0 && group.last <= processed;
        while let Some(group) = self.groups.pop_front_if(is_done) {
            if group.traffic == Traffic::Repair && group.bytes > 0 {
                self.adjust_repair_window(&group, now.since(group.sent_at));
            }
        }
    }

    fn adjust_repair_window(&mut self, group: &Group, round_trip: Duration) {
        // The path may have changed, so each nearly empty connection gives a new base.
        let is_smallest =
            self.repair_window == REPAIR_WINDOW_MIN && group.repairs_ahead < REPAIR_WINDOW_MIN;
        if group.repairs_ahead == 0 || is_smallest || round_trip < self.base_round_trip {
            self.base_round_trip = round_trip;
        }
        if round_trip > self.base_round_trip * 5 / 4 + JITTER {
            self.repair_window = self.repair_window.saturating_sub(group.bytes / 2);
        } else if group.repairs_ahead + group.bytes >= self.repair_window / 2 {
            self.repair_window += group.bytes / 4;
        }
        self.repair_window = self.repair_window.clamp(REPAIR_WINDOW_MIN, REPAIR_WINDOW_MAX);
    }

    fn groups_of(&self, traffic: Traffic) -> impl Iterator<Item = &Group> {
        self.groups.iter().filter(move |group| group.traffic == traffic)
    }

    fn repair_bytes(&self) -> usize {
        self.groups_of(Traffic::Repair).map(|group| group.bytes.max(REPAIR_BYTES_MIN)).sum()
    }

    /// Whether another group may be sent.
    pub(super) fn has_capacity(&self, now: Moment, traffic: Traffic) -> bool {
        let holds_up = |group: &&Group| {
            let is_small = traffic == Traffic::Awaited && group.bytes < LARGE_BYTES_MIN;
            group.reads > 0 || is_small && now.since(group.sent_at) < RECENT
        };
        self.groups.len() < GROUPS_MAX
            && self.groups.iter().map(|group| group.bytes).sum::<usize>() < BYTES_UNDER_WAY_MAX
            && self.groups_of(traffic).filter(holds_up).count() < SMALL_GROUPS_MAX
            && (traffic == Traffic::Awaited || self.repair_bytes() < self.repair_window)
    }

    /// Begins a group of `reads` chapters, whose records are being read.
    pub(super) fn begin_group(&mut self, now: Moment, traffic: Traffic, reads: usize) {
        if reads > 0 {
            let repairs_ahead = self.repair_bytes();
            let group = Group { traffic, reads, last: 0, bytes: 0, sent_at: now, repairs_ahead };
            self.groups.push_back(group);
        }
    }

    /// Notes that one chapter of the oldest unfinished group was sent, up to the frame `last`.
    pub(super) fn note_sent(&mut self, now: Moment, last: u64, bytes: usize) {
        if let Some(group) = self.groups.iter_mut().find(|group| group.reads > 0) {
            group.reads -= 1;
            group.last = last;
            group.bytes += bytes;
            group.sent_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(40);

    /// Sends for ten seconds over a link of `link_rate` MB/s. Returns the rate that it reaches, and
    /// the queue at the end.
    fn transfer(traffic: Traffic, link_rate: usize) -> (usize, Duration) {
        let mut window = Window::new();
        let mut confirmations = VecDeque::new();
        let mut now = Moment(0);
        let mut link_free_at = now;
        let mut frames = 0;
        while now.since(Moment(0)).as_secs() < 10 {
            while window.has_capacity(now, traffic) {
                frames += 1;
                window.begin_group(now, traffic, 1);
                window.note_sent(now, frames, REPAIR_BYTES_MIN);
                let time = Duration::from_micros((REPAIR_BYTES_MIN / link_rate) as u64);
                link_free_at = link_free_at.max(now) + time;
                confirmations.push_back((link_free_at + ROUND_TRIP, frames));
            }
            assert!(traffic == Traffic::Awaited || window.has_capacity(now, Traffic::Awaited));
            let (at, frame) = confirmations.pop_front().unwrap();
            now = at;
            window.confirm(now, frame);
        }
        (frames as usize * REPAIR_BYTES_MIN / 10_000_000, link_free_at.since(now))
    }

    #[test]
    fn large_records_fill_a_long_link() {
        assert!(transfer(Traffic::Awaited, 50).0 >= 45);
        assert!(transfer(Traffic::Repair, 50).0 >= 40);
    }

    #[test]
    fn a_repair_builds_no_long_queue_on_a_slow_link() {
        let (rate, queue) = transfer(Traffic::Repair, 10);
        assert!(rate >= 8 && queue < ROUND_TRIP, "{rate} MB/s, {queue:?}");
    }

    #[test]
    fn small_groups_wait_for_each_other_but_not_for_a_long_round_trip() {
        let mut window = Window::new();
        for frame in 1..=2 {
            window.begin_group(Moment(0), Traffic::Awaited, 1);
            window.note_sent(Moment(0), frame, 100);
        }
        assert!(!window.has_capacity(Moment(0), Traffic::Awaited));
        assert!(window.has_capacity(Moment(0) + RECENT, Traffic::Awaited));
    }
}
