//! The broker core: what happens to a message between `PUB` and `FIN`.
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

mod bounds;
mod changes;
mod channel;
mod checkpoint;
#[cfg(test)]
mod choice_tests;
mod clock;
mod consumer;
mod copied;
mod copies;
mod dead;
mod deliver;
mod device;
#[cfg(test)]
mod edge_tests;
mod holdings;
mod ids;
mod in_flight;
mod jumps;
mod kept;
mod latency;
mod lingering;
mod load;
mod missing;
#[cfg(test)]
mod model_tests;
mod moving;
mod news;
mod owner;
mod part;
mod peek;
mod places;
mod policy;
mod reading;
mod recovery;
mod release;
mod requeued;
mod retention;
mod roster;
mod seek;
mod stats;
mod steps;
mod stored;
mod subscription;
mod take_over;
mod topic;
#[cfg(test)]
mod twin_tests;
mod waited;
#[cfg(test)]
mod work_tests;

pub use bounds::{BoundFigures, Dropped};
pub use channel::Channel;
pub use checkpoint::{Checkpoint, Forgotten};
pub use clock::{ClockStep, ClockSteps, Now};
pub use consumer::{ConsumerId, ConsumerSettings, Locality, Signal};
pub use copied::Role;
pub use copies::{Copier, NewPart, Stored};
pub use dead::{DEAD_SUFFIX, DeadLetter, KeptEnd, Letter, dead_topic};
pub use deliver::{Delivery, PullLimits, Pulled};
pub use ids::IdSource;
pub use in_flight::Unanswered;
pub use kept::KeptCopy;
pub use missing::{Missing, missing};
pub use moving::OpenSide;
pub use news::PartNews;
pub use owner::{FileTask, Loss, Notice, TopicOwner};
pub use peek::{MessageState, PeekLimits, Seen};
pub use policy::{Overflow, Pattern, Policies, Policy, Rules};
pub use seek::{Moved, Seek, Target};
pub use stats::{ChannelStats, ConsumerStats, TopicStats};
pub use stored::{FileOptions, QUIET_ROUNDS_MAX, StoredTopic};
pub use subscription::{SubscribeError, Unsubscribed};
pub use take_over::{KnownPart, Searched};
pub use topic::{Deleted, PublishError, Settings, Topic, Wakes};
pub use waited::Waited;
