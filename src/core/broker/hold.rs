//! The hold keeps the files of finished messages while this node may be missing a channel.
//!
//! A consumer may subscribe with a new channel at a node that this one cannot reach. The channel
//! comes here when the contact is back, and needs the messages that the others have finished since.
//! Both sides of a network partition hold, because a channel can be made on either. While all
//! members answer, only a topic that awaits a new channel keeps its files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::Moment;
use parking_lot::Mutex;

/// Longest hold for one silent member. A dead one must not fill the disk.
pub const HOLD_TIME_MAX: Duration = Duration::from_secs(15 * 60);

/// Most bytes that a node holds.
pub const HOLD_BYTES_MAX: u64 = 1 << 30;

/// How long the hold goes on when all members answer again. Their channels have yet to arrive.
pub const HOLD_LINGER: Duration = Duration::from_secs(10);

/// A node that has all its members this soon after its start holds only for as long again. It has
/// just fetched their channels, and one that restarts often would never free anything otherwise.
const PROMPT_START: Duration = Duration::from_secs(2);

/// A hold takes one part in so many of the space that would be free without it. Publishes must
/// find room until the next review.
const SPACE_SHARE: u64 = 4;

/// What the owner of the topics knows at a review.
#[derive(Clone, Copy, Debug, Default)]
pub struct HoldReview {
    /// For how long the latest member has been silent. `None`: all members answer.
    pub silence: Option<Duration>,
    /// The sum of [`StoredTopic::held_bytes`](crate::StoredTopic::held_bytes).
    pub held_bytes: u64,
    /// The bytes that are left of the disk or of its limit. 0 if space is short.
    pub free_bytes: u64,
}

/// A limit that has ended a hold.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HoldLimit {
    /// [`HOLD_TIME_MAX`].
    Time,
    /// [`HOLD_BYTES_MAX`].
    Bytes,
    /// The disk, or `-max-disk-bytes`.
    DiskSpace,
}

impl HoldLimit {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Time, Self::Bytes, Self::DiskSpace];

    /// Its name in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Time => "time",
            Self::Bytes => "bytes",
            Self::DiskSpace => "disk_space",
        }
    }

    fn reached_at(review: HoldReview) -> Option<Self> {
        let HoldReview { silence, held_bytes, free_bytes } = review;
        if held_bytes >= HOLD_BYTES_MAX {
            Some(Self::Bytes)
        } else if held_bytes >= free_bytes.saturating_add(held_bytes) / SPACE_SHARE {
            Some(Self::DiskSpace)
        } else {
            silence.filter(|time| *time >= HOLD_TIME_MAX).map(|_| Self::Time)
        }
    }
}

#[derive(Debug, Default)]
struct State {
    is_on: bool,
    first_review_at: Option<Moment>,
    /// When a member was last silent within the limit of time.
    needed_at: Option<Moment>,
    /// When each topic has last awaited a channel.
    awaiting: BTreeMap<Arc<str>, Moment>,
    /// How often each of [`HoldLimit::ALL`] has ended the hold.
    ends: [u64; 3],
}

/// Whether the topics of a node hold their finished messages. Clones share that.
#[derive(Clone, Debug, Default)]
pub struct Hold(Arc<Mutex<State>>);

impl Hold {
    /// Whether the files of a topic's finished messages stay.
    pub fn keeps(&self, topic: &str) -> bool {
        let state = self.0.lock();
        state.is_on || state.awaiting.contains_key(topic)
    }

    /// Keeps the files of topics to which a channel may soon come. Call it before each review.
    pub fn await_channels(&self, now: Moment, topics: Vec<Arc<str>>) {
        self.0.lock().awaiting.extend(topics.into_iter().map(|topic| (topic, now)));
    }

    /// How often a limit has ended the hold.
    pub fn ends_by(&self, limit: HoldLimit) -> u64 {
        self.0.lock().ends[limit as usize]
    }

    /// Begins or ends the hold. Call this before the topics are loaded, and before each round.
    /// Returns the limit that has just ended it, if one has.
    ///
    /// After a limit of bytes, the round frees all that was held, and the hold begins anew.
    pub fn review(&self, now: Moment, review: HoldReview) -> Option<HoldLimit> {
        mutant!(HoldsNothing, return None);
        let mut state = self.0.lock();
        if review.silence.is_some_and(|time| time < HOLD_TIME_MAX) {
            state.needed_at = Some(now);
        }
        let started_at = *state.first_review_at.get_or_insert(now);
        let is_needed = state.needed_at.is_some_and(|at| {
            let is_prompt = at.since(started_at) < PROMPT_START;
            let linger = if is_prompt { PROMPT_START } else { HOLD_LINGER };
            now.since(at) < linger || mutant!(HoldsForEver)
        });

        // One member may be back while another has been silent for too long.
        let silence = review.silence.filter(|_| !is_needed);
        let limit = HoldLimit::reached_at(HoldReview { silence, ..review });
        let has_room = limit.is_none_or(|it| it == HoldLimit::Time);
        state.awaiting.retain(|_, at| has_room && now.since(*at) < HOLD_LINGER);
        let was_on = std::mem::replace(&mut state.is_on, is_needed && limit.is_none());
        let limit = limit.filter(|_| was_on)?;
        state.ends[limit as usize] += 1;
        Some(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const ALL_ANSWER: HoldReview =
        HoldReview { silence: None, held_bytes: 0, free_bytes: u64::MAX };
    const SILENT: HoldReview = HoldReview { silence: Some(SECOND), ..ALL_ANSWER };

    fn at(time: Duration) -> Moment {
        Moment(0) + time
    }

    #[test]
    fn a_node_holds_while_a_member_is_silent_and_a_little_longer() {
        let hold = Hold::default();
        for (time, review, is_on) in [
            (Duration::ZERO, ALL_ANSWER, false),
            (SECOND, SILENT, true),
            (2 * SECOND, ALL_ANSWER, true),
            (3 * SECOND, ALL_ANSWER, false),
            (5 * SECOND, SILENT, true),
            (4 * SECOND + HOLD_LINGER, ALL_ANSWER, true),
            (5 * SECOND + HOLD_LINGER, ALL_ANSWER, false),
        ] {
            assert_eq!(hold.review(at(time), review), None);
            assert_eq!(hold.keeps("t"), is_on, "{time:?}");
        }
    }

    #[test]
    fn a_topic_that_awaits_a_channel_holds_alone_and_within_the_limits() {
        let long_dead = HoldReview { silence: Some(HOLD_TIME_MAX), ..ALL_ANSWER };
        for (time, review, keeps) in [
            (SECOND, ALL_ANSWER, true),
            (SECOND, long_dead, true),
            (SECOND, HoldReview { held_bytes: HOLD_BYTES_MAX, ..long_dead }, false),
            (HOLD_LINGER, ALL_ANSWER, false),
        ] {
            let hold = Hold::default();
            hold.await_channels(at(Duration::ZERO), vec!["t".into()]);
            hold.review(at(time), review);
            assert_eq!((hold.keeps("t"), hold.keeps("other")), (keeps, false), "{review:?}");
        }
    }

    #[test]
    fn each_limit_ends_the_hold_and_is_counted_once() {
        for (review, limit) in [
            (HoldReview { silence: Some(HOLD_TIME_MAX), ..SILENT }, HoldLimit::Time),
            (HoldReview { held_bytes: HOLD_BYTES_MAX, ..SILENT }, HoldLimit::Bytes),
            (HoldReview { held_bytes: 100, free_bytes: 300, ..SILENT }, HoldLimit::DiskSpace),
            (HoldReview { free_bytes: 0, ..SILENT }, HoldLimit::DiskSpace),
        ] {
            let hold = Hold::default();
            hold.review(at(Duration::ZERO), SILENT);
            assert_eq!(hold.review(at(HOLD_TIME_MAX), review), Some(limit));
            assert_eq!(hold.review(at(HOLD_TIME_MAX + SECOND), review), None);
            assert_eq!((hold.keeps("t"), hold.ends_by(limit)), (false, 1));

            hold.review(at(HOLD_TIME_MAX + 2 * SECOND), SILENT);
            assert!(hold.keeps("t"), "{limit:?}");
        }
    }
}
