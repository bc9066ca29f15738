//! The settings with which each broker of a run starts.

use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{OrderLimits, Policies, Rules};
use grapevine_replication::{Config, ReplicaTarget};
use grapevine_storage::Mode;

use super::process::replication::ReplicationOptions;
use super::process::{Options, TopicOptions};
use super::{Brokers, policies};
use crate::plan::{Durability, NamedTopic};
use crate::rng::Domain;

/// Size of a file of a named topic. As at a real node, a chapter then lasts for minutes.
const NAMED_SEGMENT_BYTES: u64 = 32 * 1024;

/// With `everything`, every second node has small limits, so that a short run passes them.
const MOVED_MAX: usize = 3;

/// Real nodes give out the same id only within the same 4 µs. Counters that begin here never follow
/// the clock, so nodes with the same bits do that all the time.
const IDS_AHEAD_OF_CLOCKS: u64 = 1 << 62;

impl Brokers {
    /// The settings of node `index`'s broker.
    pub(crate) fn options(&self, index: usize) -> Options {
        let options = self.options_for_random_load(index);
        let Some(named) = &self.named else { return options };
        let deployment = named.deployment();
        let settings = deployment.nodes[index];
        let of_topic = |topic: &NamedTopic| TopicOptions {
            factor: u8::try_from(topic.replicas[index]).unwrap_or(u8::MAX),
            mode: match settings.durability {
                Durability::Memory => Mode::WriteBehind {
                    messages_max: deployment.scale(topic).of_limit(deployment.mem_queue_size),
                },
                Durability::Kernel | Durability::Fsync => Mode::WriteThrough,
            },
        };
        Options {
            is_fsync: settings.durability == Durability::Fsync,
            // Small files bring compactions and new chapters into a short run.
            segment_bytes_max: if self.workers.is_some() {
                options.segment_bytes_max
            } else {
                NAMED_SEGMENT_BYTES
            },
            order: match self.workers.is_some() && index.is_multiple_of(2) {
                true => OrderLimits { moved_max: MOVED_MAX, ..options.order },
                false => OrderLimits::default(),
            },
            later_policies: self.later_policies(),
            policies: Arc::clone(named.policies()),
            named_topics: deployment.topics.iter().map(of_topic).collect(),
            replication: options.replication.map(|ReplicationOptions { wanted, config }| {
                let min = u8::try_from(settings.min_replicas).unwrap_or(u8::MAX);
                ReplicationOptions {
                    wanted: ReplicaTarget { min, ..wanted },
                    config: Config {
                        replication_timeout: deployment.replication_timeout,
                        min_replicas: min,
                        is_fsync: settings.durability == Durability::Fsync,
                        ..config
                    },
                }
            }),
            ..options
        }
    }

    /// Segments and queues are small here, so that short runs cover the cases of long ones.
    fn options_for_random_load(&self, index: usize) -> Options {
        let draw = Domain::new(self.seed, "broker options").draw(&[index as u64]);
        let between =
            |field: u64, least: f64, most: f64| (least + draw.unit(field) * (most - least)) as u64;
        let mode = match self.is_written() {
            true => Mode::WriteThrough,
            false => Mode::WriteBehind { messages_max: between(0, 2.0, 60.0) },
        };
        let own_bits =
            (u16::try_from(index).unwrap_or(u16::MAX) << 6) | (draw.bits(2) as u16 & 0x3f);
        let has_equal_ids = self.plan.everything.as_ref().is_some_and(|it| it.has_equal_ids());
        let replays = self.plan.replays;
        let policies_with = |retention: Option<Duration>| {
            policies::policies(Rules { retention, ..self.rules }, self.has_json_bodies())
        };
        let is_set_later = !replays.retention_at.is_zero();
        let retains_at_start = replays.has_retention() && !is_set_later;
        // Retained messages are deleted file by file, so a disk must have space for many.
        let segment_bytes_max = match replays.disk_size {
            0 => between(1, 500.0, 10_000.0),
            size => between(1, size as f64 / 40.0, size as f64 / 10.0),
        };
        Options {
            mode,
            is_fsync: self.is_fsync(),
            segment_bytes_max,
            msg_timeout: self.plan.msg_timeout,
            named_topics: Vec::new(),
            order: OrderLimits { channel_max: super::order::BEHIND_MAX, ..OrderLimits::default() },
            policies: match retains_at_start {
                true => policies_with(Some(replays.retention)),
                false => policies_with(self.rules.retention),
            },
            later_policies: is_set_later.then(|| policies_with(Some(replays.retention))),
            id_bits: if has_equal_ids { 0 } else { own_bits },
            id_floor: if has_equal_ids { IDS_AHEAD_OF_CLOCKS } else { 0 },
            replication: self.is_replicated().then(|| ReplicationOptions {
                wanted: ReplicaTarget {
                    factor: u8::try_from(self.plan.replicas).unwrap_or(u8::MAX),
                    min: u8::try_from(self.plan.min_replicas).unwrap_or(u8::MAX),
                },
                config: Config {
                    takeover_after: self.plan.takeover_after,
                    repair_after: self.plan.repair_after,
                    forget_after: self.plan.forget_after_at(index),
                    has_safety: self.plan.has_safety,
                    is_fsync: self.is_fsync(),
                    min_replicas: u8::try_from(self.plan.min_replicas).unwrap_or(u8::MAX),
                    ..Config::default()
                },
            }),
        }
    }

    /// The policies that the operator of a run with `everything` may set.
    pub(crate) fn later_policies(&self) -> Option<Arc<Policies>> {
        let text = self.plan.everything.as_ref()?.later_policies();
        grapevine_syntax::parse_policies(text).ok().map(Arc::new)
    }
}
