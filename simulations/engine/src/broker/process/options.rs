//! The settings of a simulated broker.

use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{FileOptions, OrderLimits, Policies};
use grapevine_hooks::mutant;
use grapevine_storage::{LogOptions, Mode};

use super::Process;
use super::replication::ReplicationOptions;

/// Settings of a broker.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// When published messages reach the disk.
    pub(crate) mode: Mode,
    /// `--durability=fsync`.
    pub(crate) is_fsync: bool,
    /// `--max-bytes-per-file`.
    pub(crate) segment_bytes_max: u64,
    /// `--msg-timeout`.
    pub(crate) msg_timeout: Duration,
    /// The node's bits of message ids.
    pub(crate) id_bits: u16,
    /// Its ids are above this one.
    pub(crate) id_floor: u64,
    /// The limits of key queues and of moves.
    pub(crate) order: OrderLimits,
    /// The policies of all queues.
    pub(crate) policies: Arc<Policies>,
    /// The policies that replace them when an operator sets any.
    pub(crate) later_policies: Option<Arc<Policies>>,
    /// The settings of each named topic, by number. Empty: all topics have the same.
    pub(crate) named_topics: Vec<TopicOptions>,
    /// `None`: messages have no replicas on other nodes.
    pub(crate) replication: Option<ReplicationOptions>,
}

/// The settings of a named topic at one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopicOptions {
    /// The replication factor.
    pub(crate) factor: u8,
    /// When published messages reach the disk.
    pub(crate) mode: Mode,
}

impl Process {
    /// Puts the policies in force that an operator sets during the run. Returns them, unless the
    /// run has none or they are in force already.
    pub(crate) fn apply_later_policies(&mut self) -> Option<Arc<Policies>> {
        let policies = self.options.later_policies.take()?;
        for hosted in self.topics.values() {
            hosted.stored.with(|core, _| core.set_policies(&policies));
        }
        self.options.policies = Arc::clone(&policies);
        Some(policies)
    }

    /// The options for the files of a topic. `None`: those that all topics share.
    pub(super) fn file_options(&self, topic: Option<u32>) -> FileOptions {
        let mode = match self.options.mode {
            // With replicas nothing stays in memory, so a crash takes only what the disk loses. The
            // rules can count that.
            _ if self.options.replication.is_some() => Mode::WriteThrough,
            // A planted bug: published messages stay in the process's memory for a while.
            Mode::WriteThrough if mutant!(AcksBeforeWrite) => {
                Mode::WriteBehind { messages_max: 1_000 }
            }
            mode => mode,
        };
        let named = topic.and_then(|topic| self.options.named_topics.get(topic as usize));
        let mode = named.map_or(mode, |named| named.mode);
        let segment_bytes_max = self.options.segment_bytes_max;
        let log = LogOptions { mode, segment_bytes_max, cache: Arc::clone(&self.cache) };
        let side = LogOptions { mode: Mode::WriteThrough, ..log.clone() };
        FileOptions { log, compacted: side, is_fsync: self.options.is_fsync }
    }
}
