//! Pauses and resumes the queues of this node, as [`ClusterSettings::is_paused`] decides.
//!
//! [`ClusterSettings::is_paused`]: grapevine_replication::ClusterSettings::is_paused

use std::sync::Arc;

use grapevine_broker::{Topic, Wakes};
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Aspect, Entry, HomeRole, PauseScope, Queue, Value};
use grapevine_storage::Disk;
use tracing::info;

use crate::host::DiskOf;
use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    /// Pauses or resumes a topic, or one of its channels, at this node alone, as nsqd's routes do.
    /// Returns `false` if there is no such channel.
    pub fn pause_here(
        self,
        topic: &Arc<H::Topic>,
        channel: Option<&ChannelName>,
        is_paused: bool,
    ) -> bool {
        let queue = Queue::new(topic.name().clone(), channel.cloned());
        let exists = self.change(topic, |core, _, wakes| {
            let exists = is_paused_here(core, &queue).is_some();
            if exists && !queue.is_ephemeral() {
                self.record_pause_here(&queue, is_paused);
            }
            self.switch(core, &queue, is_paused, wakes);
            exists
        });
        if exists {
            topic.stored().save(self.host().now(), &self.host().owner(topic));
            self.save_cluster_settings();
        }
        exists
    }

    fn record_pause_here(self, queue: &Queue, is_paused: bool) {
        let subject = queue.subject(Aspect::Pause);
        let of_cluster = self.host().replicator().settings().get(&subject).cloned();
        match of_cluster.filter(|entry| *entry.value() == Value::Paused) {
            Some(_) if is_paused => return,
            // Tools of NSQ resume a queue at each node, and a later node must not begin paused.
            Some(pause) => drop(self.insert(&subject, &pause.amended(Value::Released))),
            // Most queues that a script resumes were never paused.
            None if !is_paused && self.decide_pause(queue, PauseScope::AnyNode).is_none() => return,
            None => {}
        }
        let value = if is_paused { Value::Paused } else { Value::Resumed };
        self.record(&queue.subject(Aspect::NodePause), value);
    }

    /// Ends the pauses at single nodes of a queue that is deleted at this one, and of its channels.
    /// Otherwise a failover or a drain would pause a new queue of that name.
    pub fn queue_deleted(self, queue: &Queue) {
        // A topic whose home is another node goes on there.
        let follows = matches!(self.home_role(queue.topic()), HomeRole::Follows(_));
        if follows && queue.channel().is_none() {
            return;
        }
        let replicator = self.host().replicator();
        let settings = replicator.settings();
        let paused = settings.within(queue).filter(|(of, aspect, _)| {
            *aspect == Aspect::NodePause
                && settings.is_paused(of, PauseScope::AnyNode) == Some(true)
        });
        let subjects = Vec::from_iter(paused.map(|(of, aspect, _)| of.subject(aspect)));
        drop(replicator);
        for subject in subjects {
            self.record(&subject, Value::Resumed);
        }
    }

    /// Applies the settings to a new topic and its channels, before any client gets it.
    pub fn begin_topic(self, topic: &Arc<H::Topic>, scope: PauseScope) {
        self.host().with_topic(topic, |core, _, wakes| {
            for queue in queues_of(topic.name(), core) {
                self.begin_queue(core, &queue, scope, wakes);
            }
        });
    }

    /// Applies the settings to new channels, under the lock with which they were `created`.
    pub fn begin_channels(
        self,
        topic: &TopicName,
        core: &mut Topic<DiskOf<H>>,
        created: &[ChannelName],
        scope: PauseScope,
        wakes: &mut Wakes,
    ) {
        for channel in created {
            self.begin_queue(core, &Queue::new(topic.clone(), Some(channel.clone())), scope, wakes);
        }
    }

    fn begin_queue(
        self,
        core: &mut Topic<DiskOf<H>>,
        queue: &Queue,
        scope: PauseScope,
        wakes: &mut Wakes,
    ) {
        self.note_existing(queue);
        if self.decide_pause(queue, scope) == Some(true) && !mutant!(NewQueueIgnoresPause) {
            self.switch(core, queue, true, wakes);
        }
    }

    /// Brings a topic from the disk and the table in line with each other. Its journal may lack a
    /// pause after a power failure. And it may have a pause from nsqd or from an earlier version,
    /// which becomes a request that loses against all others.
    pub fn adopt_topic(self, topic: &Arc<H::Topic>) {
        self.host().with_topic(topic, |core, _, wakes| {
            for queue in queues_of(topic.name(), core) {
                self.begin_queue(core, &queue, PauseScope::Cluster, wakes);
                if is_paused_here(core, &queue) == Some(true)
                    && self.decide_pause(&queue, PauseScope::AnyNode).is_none()
                {
                    let oldest = Entry::new(1, self.state().me(), Value::Paused);
                    self.insert(&queue.subject(Aspect::NodePause), &oldest);
                }
            }
        });
    }

    /// Pauses or resumes a topic and its channels, as the table says.
    pub(crate) fn follow_pauses(self, topic: &Arc<H::Topic>) {
        let queues = queues_of(topic.name(), &topic.stored().lock());
        for queue in queues {
            self.follow_pause(&queue, None);
        }
    }

    /// The same for one queue, if this node has it. It gets `otherwise` if the table says nothing.
    pub(super) fn follow_pause(self, queue: &Queue, otherwise: Option<bool>) {
        // A topic that is being created may have read the table before the change.
        let Some(topic) = self.host().topic_after_creation(queue.topic()) else { return };
        let scope = self.scope_of(queue.topic());
        let applied = self.change(&topic, |core, _, wakes| {
            let is_paused = self.decide_pause(queue, scope).or(otherwise);
            is_paused.filter(|it| self.switch(core, queue, *it, wakes))
        });
        if let Some(is_paused) = applied {
            let channel = queue.channel().map(ChannelName::as_str);
            info!(topic = %queue.topic(), channel, is_paused, "pause of the cluster applied");
            self.save_topic(&topic);
        }
    }

    /// Resumes a queue that has outlived its deletion, unless it was paused since.
    pub(super) fn end_pause(self, core: &mut Topic<DiskOf<H>>, queue: &Queue, wakes: &mut Wakes) {
        let is_paused = self.decide_pause(queue, self.scope_of(queue.topic()));
        self.switch(core, queue, is_paused.unwrap_or(false), wakes);
    }

    /// Resumes the queues within `deleted` that the cluster had paused before it deleted them. A
    /// node may have joined in between, on the side of a partition that knew only of the pause.
    pub(super) fn end_cluster_pauses(self, topic: &Arc<H::Topic>, deleted: &Queue) {
        let was_paused = |queue: &Queue| {
            let replicator = self.host().replicator();
            let entry = replicator.settings().get(&queue.subject(Aspect::Pause));
            // A node that deletes a queue releases the pause, if it knows of that.
            entry.is_some_and(|it| matches!(it.value(), Value::Paused | Value::Released))
        };
        let mut queues = queues_of(topic.name(), &topic.stored().lock());
        queues.retain(|queue| deleted.contains(queue) && was_paused(queue));
        for queue in &queues {
            self.change(topic, |core, _, wakes| self.end_pause(core, queue, wakes));
        }
        if !queues.is_empty() {
            self.save_topic(topic);
        }
    }

    pub(super) fn has_home(self, topic: &TopicName) -> bool {
        self.home_role(topic) != HomeRole::NoHome
    }

    fn scope_of(self, topic: &TopicName) -> PauseScope {
        if self.has_home(topic) { PauseScope::AnyNode } else { PauseScope::Node(self.state().me()) }
    }

    fn decide_pause(self, queue: &Queue, scope: PauseScope) -> Option<bool> {
        self.host().replicator().settings().is_paused(queue, scope)
    }

    /// Pauses or resumes a queue. Returns whether that has changed it.
    fn switch(
        self,
        core: &mut Topic<DiskOf<H>>,
        queue: &Queue,
        is_paused: bool,
        wakes: &mut Wakes,
    ) -> bool {
        if is_paused_here(core, queue) != Some(!is_paused) {
            return false;
        }
        match queue.channel() {
            Some(channel) => drop(core.set_channel_paused(channel, is_paused, wakes)),
            None => core.set_paused(is_paused, self.host().now(), wakes),
        }
        true
    }
}

/// The state that a queue has at this node; `None` if the topic lacks the channel.
fn is_paused_here<D: Disk>(core: &Topic<D>, queue: &Queue) -> Option<bool> {
    match queue.channel() {
        Some(channel) => core.is_channel_paused(channel),
        None => Some(core.is_paused()),
    }
}

/// A topic and its channels, without ephemeral ones.
fn queues_of<D: Disk>(name: &TopicName, core: &Topic<D>) -> Vec<Queue> {
    let channels = core.channel_names().cloned().map(Some);
    let all = [None].into_iter().chain(channels).map(|it| Queue::new(name.clone(), it));
    all.filter(|queue| !queue.is_ephemeral()).collect()
}
