//! The requests of operators that may drop a job, hold it up, or bring it again.

use std::time::Duration;

use super::Published;
use crate::broker::requests::SKEW_NS_MAX;
use crate::world::nanos;

/// For how long after an emptying or a deletion new messages may go with it.
const DROP_TIME: Duration = grapevine_executor::DROP_WAIT;

/// The time in which a replay reaches all chapters, although nodes restart and hand them over.
const REPLAY_TIME: Duration = Duration::from_secs(15);

/// The same if the only node that knows of the replay may be away.
const LATE_REPLAY_TIME: Duration = Duration::from_secs(45);

/// What a request does. Times are ns of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    /// It drops all that was published so far.
    Drop,
    /// It holds all jobs back for a while.
    Pause { longest: Duration },
    /// It delivers the jobs from a time on again. With `drops`, it drops the earlier ones.
    Replay { from: u64, drops: bool },
}

#[derive(Clone, Copy, Debug)]
struct Made {
    at: u64,
    /// `None` stands for the whole topic.
    channel: Option<u32>,
    effect: Effect,
    /// Whether an outage or a partition kept some nodes away.
    has_absent_nodes: bool,
}

impl Made {
    /// The ns in which a replay reaches all chapters.
    fn time_to_spread(&self) -> u64 {
        nanos(if self.has_absent_nodes { LATE_REPLAY_TIME } else { REPLAY_TIME })
    }
}

/// Such requests, oldest first.
#[derive(Debug, Default)]
pub(super) struct Requests(Vec<Made>);

impl Requests {
    pub(super) fn add(
        &mut self,
        at: u64,
        channel: Option<u32>,
        effect: Effect,
        has_absent_nodes: bool,
    ) {
        self.0.push(Made { at, channel, effect, has_absent_nodes });
    }

    fn of(&self, channel: u32) -> impl Iterator<Item = &Made> {
        self.0.iter().filter(move |it| it.channel.is_none_or(|only| only == channel))
    }

    /// Whether a request may have dropped a job that was first sent at `sent_at`, and that has been
    /// in its channel since `entered_at`.
    pub(super) fn may_drop(&self, channel: u32, sent_at: u64, entered_at: u64) -> bool {
        self.of(channel).any(|made| match made.effect {
            Effect::Pause { .. } => false,
            Effect::Drop => entered_at < made.at + nanos(DROP_TIME),
            Effect::Replay { from, drops } => {
                drops && sent_at < from + SKEW_NS_MAX && entered_at < made.at + nanos(DROP_TIME)
            }
        })
    }

    /// Whether a request may have taken a job from its worker after `since`.
    pub(super) fn may_interrupt(&self, channel: u32, since: u64, is_in_order: bool) -> bool {
        self.of(channel).any(|made| match made.effect {
            Effect::Replay { .. } if is_in_order => since < made.at + nanos(REPLAY_TIME),
            Effect::Drop | Effect::Replay { drops: true, .. } => since < made.at + nanos(DROP_TIME),
            Effect::Pause { .. } | Effect::Replay { .. } => false,
        })
    }

    /// Whether a replay may have taken a job back while an answer sent `at` was on its way.
    pub(super) fn may_overtake_answer(&self, channel: u32, at: u64) -> bool {
        let on_its_way = at..at + SKEW_NS_MAX;
        self.of(channel)
            .any(|it| matches!(it.effect, Effect::Replay { .. }) && on_its_way.contains(&it.at))
    }

    /// Whether a channel may have been paused after `since`.
    pub(super) fn may_pause(&self, channel: u32, since: u64) -> bool {
        self.of(channel).any(|made| match made.effect {
            Effect::Pause { longest } => since < made.at + nanos(longest),
            Effect::Drop | Effect::Replay { .. } => false,
        })
    }

    /// Whether a seek has come after `since`, or may have reached a node only then.
    pub(super) fn may_seek(&self, channel: u32, since: u64) -> bool {
        let is_seek = |made: &&Made| matches!(made.effect, Effect::Replay { .. });
        self.of(channel).filter(is_seek).any(|made| since < made.at + made.time_to_spread())
    }

    /// Whether a replay that includes a job may have been applied after `since`.
    pub(super) fn may_replay(&self, channel: u32, job: Published, since: u64) -> bool {
        self.replays(channel, job).any(|applied_by| since < applied_by)
    }

    /// For each replay that includes a job, the time by which it has reached all chapters.
    pub(super) fn replays(&self, channel: u32, job: Published) -> impl Iterator<Item = u64> {
        let is_included = move |made: &&Made| match made.effect {
            // A new primary may apply a replay before it has all records. It then replays the rest
            // as they arrive, however old they are.
            Effect::Replay { from, .. } => {
                from < job.last_stored_at.saturating_add(SKEW_NS_MAX)
                    || job.reached_primary_at.is_some_and(|at| made.at <= at)
            }
            Effect::Drop | Effect::Pause { .. } => false,
        };
        let ends = self.of(channel).filter(is_included).map(|it| it.at + it.time_to_spread());
        ends.filter(move |applied_by| job.sent_at < *applied_by)
    }
}
