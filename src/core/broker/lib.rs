//! The broker core: what happens to a message between `PUB` and `FIN`.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! It consists of pure state machines: time, ids and randomness are arguments, and the disk is a
//! trait. Nothing here awaits, reads a clock or starts a task, so the simulator runs the same code.
//! Start reading at [`Topic`]; [`StoredTopic`] adds its files.
//!
//! # What always holds
//!
//! Each rule names the tests that hold it. `simulations/rules.md` explains the codes.
//!
//! - An acknowledged message is in exactly one place for each channel, through restarts and
//!   crashes: `no_message_is_lost_or_in_two_places_whatever_happens`, and `assert_one_place` in
//!   debug builds.
//! - Brokers keep what `--durability` promises through crashes, power failures, full disks and
//!   network partitions (M1 to M7): `grapevine simulate swarm broker` and
//!   `simulations/tests/it/brokers.rs`.
//! - Ids grow within a topic and never come twice: `ids.rs`.
//! - Clients see the same with and without replication, wherever chapters end, move or are
//!   forgotten: `twin_tests.rs`.
//! - A drain moves exactly what each channel had not finished, in order: `export_tests.rs`, file 44
//!   in `simulations/scenarios`, and `tests/it/cluster/drain_backlog.rs`.
//! - Policies drop only messages that no consumer has had:
//!   `the_oldest_go_and_none_that_a_consumer_has_or_that_is_deferred`.
//! - A message with replicas that a policy drops or gives up is finished on all nodes:
//!   `what_a_policy_drops_or_gives_up_does_not_come_again_from_another_node`.
//! - A key has one message in flight, in order, and an id is stored once (Q5 to Q8): `grapevine
//!   simulate swarm order`, `order_tests.rs` and `tests/it/queues/order.rs`.
//! - A dead letter is stored before its channel forgets it:
//!   `a_message_that_fails_too_often_is_a_dead_letter_also_after_a_crash`.
//! - Backoffs, rejections, isolation and the limits on deliveries keep their promises (J1 to J5):
//!   `grapevine simulate swarm jobs`, `job_tests.rs` and `tests/it/queues/consumers/jobs.rs`.
//! - A late channel gets the messages since its creation: `topic/late_channels/tests.rs`.
//! - An ephemeral channel consumes no dead letter, and `nsq_tail` no backlog: `topic/watchers.rs`.

#[macro_use]
extern crate grapevine_hooks;

mod backoff;
mod channel;
mod chapter;
mod chapters;
#[cfg(test)]
mod choice_tests;
mod clock;
mod consumers;
mod cursor;
mod dead_cause;
mod dedup;
mod device;
mod disk_reads;
#[cfg(test)]
mod edge_tests;
mod expiry;
mod export;
#[cfg(test)]
mod export_tests;
mod gate;
#[cfg(test)]
mod hanging_tests;
mod hold;
mod id_index;
mod ids;
mod in_flight;
mod job;
#[cfg(test)]
mod job_tests;
mod key_check;
mod key_extractor;
mod key_policy;
mod key_queues;
mod limits;
mod listeners;
#[cfg(test)]
mod model_tests;
mod moves;
mod notifier;
#[cfg(test)]
mod order_tests;
mod pending_messages;
mod pending_positions;
mod policy;
mod policy_change;
mod progress;
mod rate;
mod repeat_marks;
mod replay_marks;
mod replica_log;
mod steps;
mod stored;
mod throttle;
mod topic;
mod topic_log;
mod topology;
#[cfg(test)]
mod twin_tests;
mod unsaved;
#[cfg(test)]
mod work_tests;
mod worker_state;

pub use backoff::Backoff;
pub use channel::Channel;
pub use chapter::Role;
pub use clock::{ClockStep, ClockSteps, Now, Stamp};
pub use consumers::{ConsumerId, ConsumerSettings, Locality, Signal};
pub use dead_cause::{DETAIL_BYTES_MAX, DeadReason};
pub use dedup::{DedupStats, IdSet, LateRepeat, RecordIds};
pub use device::Waited;
pub use disk_reads::DiskReads;
pub use export::{Export, ExportSize, LargeFile};
pub use gate::{Gate, Lease};
pub use grapevine_protocol::DEAD_SUFFIX;
pub use hold::{HOLD_BYTES_MAX, HOLD_LINGER, HOLD_TIME_MAX, Hold, HoldLimit, HoldReview};
pub use ids::{IDS_FILE, IdSource};
pub use in_flight::Unanswered;
pub use key_extractor::{Fields, KeyExtractor, Named, Pointer};
pub use limits::Dropped;
pub use listeners::Listener;
pub use notifier::Notifier;
pub use policy::{Overflow, Pattern, Policies, Policy, Rules, Scope};
pub use policy_change::{DropCause, QueueChange, QueueName, example_queues};
pub use rate::{Rate, RateError};
pub use replay_marks::{Replayed, replays_of, with_replays};
pub use replica_log::ReplicaLog;
pub use stored::{EXPIRY_ROUNDS, FileOptions, QUIET_ROUNDS_MAX, SMALL_SEGMENT_TIME, StoredTopic};
pub use stored::{FileTask, Loss, Notice, TopicOwner};
pub use topic::checkpoint::{Checkpoint, Forgotten};
pub use topic::compaction::OpenCompacted;
pub use topic::cutoff::end_of_older;
pub use topic::dead_letters::{BacklogEnd, DeadLetter, dead_topic};
pub use topic::deliver::{Delivery, Pull, PullLimits, Pulled};
pub use topic::ending::EndReason;
pub use topic::failover::{KnownChapter, Searched};
pub use topic::gauge::Gauge;
pub use topic::handover::Handover;
pub use topic::late_channels::{CATCH_UP_MAX, LateChannel};
pub use topic::leases::Moving;
pub use topic::limits::LimitStats;
pub use topic::order::{Blocked, OrderLimits};
pub use topic::peek::{
    BodyFilter, JobAction, JobChange, JobFilter, LISTED_JOBS_MAX, MessageState, PeekLimits, Search,
    SearchFilter, Seen, ShownId,
};
pub use topic::recovery::{Missing, missing};
pub use topic::replication::ChapterUpdates;
pub use topic::replication::{BatchEnd, NewChapter, ReplicationHandle};
pub use topic::returned::origin_of_return;
pub use topic::seek::{Coverage, Moved, Seek, Target};
pub use topic::stats::{ChannelStats, ConsumerStats, TopicStats};
pub use topic::subscription::{SubscribeError, Unsubscribed};
pub use topic::watchers::only_watches;
pub use topic::{Deleted, PublishError, Settings, Topic, Wakes};
pub use topology::Topology;
pub use worker_state::WorkerState;
