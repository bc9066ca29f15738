//! The broker core: what happens to a message between `PUB` and `FIN`.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! Pure state machines: time, ids and randomness are arguments, the disk is a trait. Nothing here
//! awaits, reads a clock or starts a task, so the simulator runs the same code. Start reading at
//! [`Topic`]; [`StoredTopic`] adds its files.

/// A planted bug, as in `grapevine_gossip::mutant`. Empty without the feature `mutants`.
macro_rules! mutant {
    ($($bug:tt)+) => {
        #[cfg(feature = "mutants")]
        grapevine_gossip::mutant!($($bug)+);
    };
}

mod limits;
mod catch_up;
mod channel;
mod checkpoint;
#[cfg(test)]
mod choice_tests;
mod clock;
mod consumers;
mod chapter;
mod replication;
mod dead_letters;
mod deliver;
mod device;
#[cfg(test)]
mod edge_tests;
mod gauge;
mod handover;
mod ids;
mod in_flight;
mod replica_log;
mod key_queues;
mod key_extractor;
#[cfg(test)]
mod model_tests;
mod compaction;
mod once;
mod order;
#[cfg(test)]
mod order_tests;
mod topic_log;
mod peek;
mod pending_messages;
mod places;
mod policy;
mod policy_change;
mod cursor;
mod recovery;
mod release;
mod repair;
mod retention;
mod seek;
mod stats;
mod steps;
mod stored;
mod subscription;
mod failover;
mod topic;
#[cfg(test)]
mod twin_tests;
mod watchers;
#[cfg(test)]
mod work_tests;

pub use self::consumers::{ConsumerId, ConsumerSettings, Locality, Signal};
pub use self::replication::ChapterUpdates;
pub use self::device::Waited;
pub use self::recovery::{Missing, missing};
pub use self::stored::{FileTask, Loss, Notice, TopicOwner};
pub use limits::{LimitStats, Dropped};
pub use channel::Channel;
pub use checkpoint::{Checkpoint, Forgotten};
pub use clock::{ClockStep, ClockSteps, Now};
pub use chapter::Role;
pub use replication::{ReplicationHandle, NewChapter, Stored};
pub use dead_letters::{DEAD_SUFFIX, DeadLetter, BacklogEnd, Letter, dead_topic};
pub use deliver::{Delivery, PullLimits, Pulled};
pub use gauge::Gauge;
pub use handover::Handover;
pub use ids::{IDS_FILE, IdSource};
pub use in_flight::Unanswered;
pub use replica_log::ReplicaLog;
pub use key_extractor::{Fields, KeyExtractor, Named, Pointer};
pub use compaction::OpenCompacted;
pub use once::DedupStats;
pub use order::{Blocked, OrderLimits};
pub use peek::{MessageState, PeekLimits, Seen, ShownId, Wants};
pub use policy::{Overflow, Pattern, Policies, Policy, Rules};
pub use policy_change::{DropCause, QueueChange, QueueName, example_queues};
pub use seek::{Moved, Seek, Target};
pub use stats::{ChannelStats, ConsumerStats, TopicStats};
pub use stored::{EXPIRY_ROUNDS, FileOptions, QUIET_ROUNDS_MAX, StoredTopic};
pub use subscription::{SubscribeError, Unsubscribed};
pub use failover::{KnownChapter, Searched};
pub use topic::{Deleted, PublishError, Settings, Topic, Wakes};
