//! Decides which topics export their unreplicated messages, and when.
//!
//! A draining node exports so that it needs no consumers to leave. Any node does so for a topic
//! whose replication factor was raised from 1, because only chapters get replicas. Consumers that
//! are about to finish a topic are left to do so. A retention has its messages exported too, even
//! finished ones, because only chapters are replayed and moved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::Topic;
use grapevine_protocol::{Moment, TopicName};
use grapevine_replication::HomeRole;

use crate::export::file_bytes_max;
use crate::host::DiskOf;
use crate::{Executor, Host, HostedTopic as _};

/// Time between two calls of [`Executor::topics_to_export`].
pub const EXPORT_PERIOD: Duration = Duration::from_secs(1);

/// Consumers keep a topic if they will finish it within this many periods at their present rate.
const PERIODS_TO_FINISH_MAX: u64 = 10;

/// Time after which an export that has failed is tried again. Consumers get messages meanwhile.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// What the last periods have seen of the topics with unreplicated messages.
#[derive(Debug, Default)]
pub(crate) struct ExportSchedule {
    /// The topics that may have such messages although they should be in chapters, each with its
    /// replication factor.
    backlogs: BTreeMap<TopicName, u8>,
    messages: BTreeMap<TopicName, u64>,
    retry_at: BTreeMap<TopicName, Moment>,
    /// The topics for which an export runs, each with the disk space for its retained messages.
    running: BTreeMap<TopicName, u64>,
    /// The bytes that may still be exported for replicas in this period.
    allowance: u64,
    /// The bytes by which earlier periods have exceeded that. A retained file is copied whole.
    excess: u64,
}

impl ExportSchedule {
    /// Returns `false` if an export of the topic runs already. Two would copy the same messages.
    pub(crate) fn begin(&mut self, topic: &TopicName) -> bool {
        let is_new = !self.is_running(topic);
        self.running.entry(topic.clone()).or_default();
        is_new
    }

    /// Reserves disk space for the export of a file of `file_bytes`, or of a part of it. Returns
    /// the free bytes that other exports leave.
    pub(crate) fn reserve(&mut self, topic: &TopicName, file_bytes: u64, free: u64) -> u64 {
        let space = free.saturating_sub(self.reserved_bytes());
        self.running.insert(topic.clone(), file_bytes.min(file_bytes_max(space)));
        space
    }

    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.running.values().sum()
    }

    pub(crate) fn is_running(&self, topic: &TopicName) -> bool {
        self.running.contains_key(topic)
    }

    pub(crate) fn end(&mut self, topic: &TopicName) {
        self.running.remove(topic);
    }

    /// Lets a topic deliver its messages for a while, before its next export.
    pub(crate) fn postpone(&mut self, topic: &TopicName, now: Moment) {
        self.retry_at.insert(topic.clone(), now + RETRY_AFTER);
    }

    pub(crate) fn is_postponed(&self, topic: &TopicName, now: Moment) -> bool {
        self.retry_at.get(topic).is_some_and(|at| now < *at)
    }

    /// The replication factor of a topic, if its backlog may still lack replicas.
    pub(crate) fn factor_of_backlog(&self, topic: &TopicName) -> Option<u8> {
        self.backlogs.get(topic).copied()
    }

    pub(crate) fn topics_with_backlogs(&self) -> Vec<TopicName> {
        self.backlogs.keys().cloned().collect()
    }

    pub(crate) const fn allowance(&self) -> u64 {
        self.allowance
    }

    pub(crate) const fn spend(&mut self, bytes: u64) {
        self.excess += bytes.saturating_sub(self.allowance);
        self.allowance = self.allowance.saturating_sub(bytes);
    }

    /// Notes the number of a topic's messages. Returns whether consumers are too slow for them.
    fn is_slow(&mut self, topic: &TopicName, messages: u64) -> bool {
        let last = match messages {
            0 => self.messages.remove(topic),
            _ => self.messages.insert(topic.clone(), messages),
        };
        last.is_some_and(|last| {
            last.saturating_sub(messages).saturating_mul(PERIODS_TO_FINISH_MAX) < messages
        })
    }
}

impl<H: Host> Executor<'_, H> {
    /// Lets the messages that a topic has follow its present replication factor.
    pub(crate) fn follow_factor(self, topic: &H::Topic) {
        let name = topic.name();
        let factor = self.host().replica_target(name).factor;
        let retains = topic.flags().retains_in_chapters();
        if factor > 1 {
            self.host().replicator().raise_factor(self.host().now().mono, name, factor);
        } else if !retains && self.state().exports().factor_of_backlog(name).is_none() {
            return;
        }
        // A publish may be on its way to the own log, so the next period looks again.
        self.state().exports().backlogs.insert(name.clone(), factor);
        match self.host().try_lock(topic) {
            Some(mut core) => self.report_unreplicated(name, &mut core, factor),
            None => self.host().replicator().set_has_unexported_retained(name, retains),
        }
    }

    /// Tells the replicator how many messages of a topic, whose lock is `core`, are in no chapter.
    pub(crate) fn report_unreplicated(
        self,
        name: &TopicName,
        core: &mut Topic<DiskOf<H>>,
        factor: u8,
    ) {
        let messages = core.unreplicated() + self.retained_to_export(core);
        let has_retained = core.has_unexported_retained(self.host().now());
        let mut replicator = self.host().replicator();
        replicator.set_unreplicated(name, messages, factor);
        replicator.set_has_unexported_retained(name, has_retained);
    }

    /// Whether [`topics_to_export`](Self::topics_to_export) may have work, besides a drain.
    pub fn has_backlogs_to_replicate(self) -> bool {
        !self.state().exports().backlogs.is_empty()
    }

    /// The topics for which [`export`](Self::export) has work, because this node drains or they
    /// should have replicas. Call this every [`EXPORT_PERIOD`].
    pub fn topics_to_export(self) -> Vec<Arc<H::Topic>> {
        let host = self.host();
        let now = host.now().mono;
        let is_draining = self.is_draining();
        let backlogs = self.state().exports().backlogs.clone();
        let topics = if is_draining {
            host.topics()
        } else {
            backlogs.keys().filter_map(|name| host.topic(name)).collect()
        };
        self.begin_period(now, &topics);
        let file_bytes_max = file_bytes_max(self.space_for_exports());
        let mut due = Vec::new();
        for topic in topics {
            let name = topic.name();
            let mut core = topic.stored().lock();
            let (messages, is_exporting) = (core.unexported(), core.is_exporting());
            let file_bytes_max = self.finished_file_bytes_max(&core, file_bytes_max);
            let has_finished_file = core.has_finished_file(file_bytes_max, host.now());
            let may_retain = core.has_unexported_retained(host.now());
            let factor = self.state().exports().factor_of_backlog(name);
            if let Some(factor) = factor {
                self.report_unreplicated(name, &mut core, factor);
            }
            drop(core);
            let has_home = self.home_role(name) != HomeRole::NoHome;
            let mut schedule = self.state().exports();
            if !is_exporting && !may_retain && (messages == 0 || factor == Some(1)) {
                schedule.backlogs.remove(name);
            }
            let needs_chapters = is_draining || factor > Some(1) || may_retain;
            let is_slow = schedule.is_slow(name, messages) && needs_chapters;
            let may_begin = !schedule.is_postponed(name, now);
            // The messages of a home move with it.
            let has_unfinished =
                (is_exporting || is_slow && may_begin) && !(is_draining && has_home);
            if has_unfinished || has_finished_file && may_begin {
                due.push(Arc::clone(&topic));
            }
        }
        due
    }

    /// Forgets all but `topics`, and allows as much as the repairs of one period can copy.
    fn begin_period(self, now: Moment, topics: &[Arc<H::Topic>]) {
        let under_way: u64 = self.host().replicator().behind_bytes().values().sum();
        let names = BTreeSet::from_iter(topics.iter().map(|it| it.name()));
        let backlogs = self.state().exports().topics_with_backlogs();
        let deleted = backlogs
            .into_iter()
            .filter(|it| !names.contains(it) && self.host().topic(it).is_none());
        let deleted = Vec::from_iter(deleted);
        for name in &deleted {
            self.host().replicator().set_has_unexported_retained(name, false);
        }
        let schedule = &mut *self.state().exports();
        for name in &deleted {
            schedule.backlogs.remove(name);
        }
        schedule.messages.retain(|name, _| names.contains(name));
        schedule.retry_at.retain(|_, at| now < *at);
        let rate = self.state().config().repair_rate;
        schedule.allowance = rate.saturating_sub(under_way.max(schedule.excess));
        schedule.excess = schedule.excess.saturating_sub(rate);
    }
}
