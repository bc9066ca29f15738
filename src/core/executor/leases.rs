//! Passes [leases](grapevine_leases) between the topics and the replicator's table.

use std::sync::Arc;

use grapevine_broker::{Moving, Now, Topic, Wakes};
use grapevine_hooks::decision;
use grapevine_leases::JobLease;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::{Chapter, Role};

use crate::host::DiskOf;
use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    /// Gives leases to the running jobs of a topic whose lock is `core`, if all nodes know leases.
    /// Otherwise the move waits for their answers.
    pub(crate) fn lease_in_flight(
        self,
        topic: &H::Topic,
        core: &mut Topic<DiskOf<H>>,
        moving: Moving,
        (now, wakes): (Now, &mut Wakes),
    ) {
        if !core.has_in_flight() || !self.host().replicator().can_lease() {
            return;
        }
        // Only such a topic passes the answers of its consumers on.
        topic.flags().set_replicated();
        core.lease_in_flight(moving, now, wakes);
        self.pass_on_updates(topic, core);
    }

    /// Tells all nodes of new states of leases, such as the answers of a gateway's worker.
    pub fn report_leases(self, topic: &TopicName, channel: &ChannelName, leases: &[JobLease]) {
        if leases.is_empty() {
            return;
        }
        decision!(self.state().me(), "channel {topic}/{channel}: reports {} leases", leases.len());
        self.host().replicator().report_leases(self.host().now().mono, topic, channel, leases);
        self.host().wake_driver();
    }

    /// The lease of a message, wherever that is.
    pub fn lease(self, topic: &TopicName, channel: &ChannelName, id: u64) -> Option<JobLease> {
        self.host().replicator().leases().get(topic, channel, id)
    }

    /// Applies all leases of a topic, because it has got more messages.
    pub(crate) fn apply_all_leases(self, topic: &Arc<H::Topic>) {
        let all = self.host().replicator().leases().of_topic(topic.name());
        for (channel, leases) in all {
            let ids = Vec::from_iter(leases.iter().map(JobLease::id));
            self.apply_leases(topic.name(), &channel, &ids, false);
        }
    }

    /// Applies the leases of these messages to their channel. With `has_new`, the channel first
    /// looks for messages that it must hold.
    pub(crate) fn apply_leases(
        self,
        name: &TopicName,
        channel: &ChannelName,
        ids: &[u64],
        has_new: bool,
    ) {
        let Some(topic) = self.host().topic(name) else { return };
        self.host().with_topic(&topic, |core, now, wakes| {
            // They are read under the topic's lock, so that no older state follows a newer one.
            let leases = Vec::from_iter(ids.iter().filter_map(|id| self.lease(name, channel, *id)));
            if has_new {
                core.hold(channel, &leases, now);
            }
            let ended = core.apply_leases(channel, &leases, now, wakes);
            self.pass_on_updates(&topic, core);

            let mut applied = Vec::new();
            for (mut lease, chapter) in ended {
                // If the chapter has just been handed over, its next primary must apply it again.
                let replicator = self.host().replicator();
                let state = chapter.and_then(|it| replicator.state(&Chapter::of(name, it)));
                if state.is_none_or(|(_, role)| role == Role::Primary) {
                    lease.note_applied();
                    applied.push(lease);
                }
            }
            self.report_leases(name, channel, &applied);
        });
    }

    /// Lets no topic deliver any more, so that no job begins without a lease before the stop.
    pub(crate) fn end_deliveries(self) {
        self.change_unblocked_topics(|_, core, _, _| core.end_deliveries());
    }

    /// Gives leases to all running jobs. If a message stays here, the next process gets the answer.
    pub(crate) fn lease_all(self) {
        self.change_unblocked_topics(|topic, core, now, wakes| {
            self.lease_in_flight(topic, core, Moving::All, (now, wakes));
        });
    }

    /// Whether any topic has messages in flight, or is too busy to tell.
    pub fn may_have_running_jobs(self) -> bool {
        let topics = self.host().topics();
        topics.iter().any(|it| self.host().try_lock(it).is_none_or(|core| core.has_in_flight()))
    }

    /// When the oldest job that a consumer has was delivered. A disk that hangs hides its jobs.
    pub(crate) fn oldest_running_job(self) -> Option<Moment> {
        let topics = self.host().topics();
        topics.iter().filter_map(|it| self.host().try_lock(it)?.oldest_running_job()).min()
    }

    /// Whether a consumer needs this process to answer a lease.
    pub(crate) fn has_consumers_with_leases(self) -> bool {
        let has_any = |topic: Arc<H::Topic>| {
            self.host().try_lock(&topic).is_some_and(|core| !core.leases_of_consumers().is_empty())
        };
        let names = self.host().replicator().leases().topics();
        names.iter().filter_map(|name| self.host().topic(name)).any(has_any)
    }

    /// Ends those leases, so that their jobs need not wait for their deadlines.
    pub(crate) fn end_leases(self) {
        if !self.host().replicator().leases().topics().is_empty() {
            self.change_unblocked_topics(|_, core, now, _| core.end_leases(now));
        }
    }

    /// A disk that hangs must not hold a stop up.
    fn change_unblocked_topics(
        self,
        change: impl Fn(&H::Topic, &mut Topic<DiskOf<H>>, Now, &mut Wakes),
    ) {
        for topic in self.host().topics() {
            if self.host().try_lock(&topic).is_some() {
                self.change(&topic, |core, now, wakes| change(&topic, core, now, wakes));
            }
        }
    }
}
