//! Creates topics and channels at a node, as `src/node/registry` does, and checks the rule M6.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_executor::{Executor, Host as _, HostedTopic as _};
use grapevine_gossip::ProducerId;
use grapevine_gossip::cluster::Cluster;
use grapevine_hooks::mutant;
use grapevine_replication::PauseScope;

use super::settings::queue;
use super::{BrokerEvent, Result};
use crate::broker::process::WaitingRequest;
use crate::broker::{Brokers, KNOWN_AFTER, LocalTopic, NameChange, names};
use crate::trace::What;
use crate::world::{World, nanos};

/// Time between two requests that have waited for the same thing.
const REQUEST_TIME: Duration = Duration::from_micros(1);

impl World<'_> {
    /// Creates a topic at a node, with every channel that the cluster knows. False: it failed.
    pub(super) fn create_topic(
        &mut self,
        b: &mut Brokers,
        index: usize,
        topic: u32,
    ) -> Result<bool> {
        let now = self.broker_now(index);
        let host = &mut b.hosts[index];
        let Some(process) = &mut host.process else { return Ok(false) };
        if process.create_topic(&mut host.store, topic, now).is_err() {
            return Ok(false);
        }
        self.topic_created(b, index, topic);
        self.on_topic(b, index, topic, |machine, topic| {
            Executor::new(machine).begin_topic(topic, PauseScope::Cluster);
            Executor::new(machine).topic_created(topic)
        });
        let Some(cluster) = self.nodes[index].cluster.as_ref() else { return Ok(false) };
        let known = Vec::from_iter(channels_for(cluster, topic).into_iter().map(names::channel));
        let left = self.on_machine(b, index, |machine| {
            Executor::new(machine)
                .channels_of_cluster(&names::topic(topic), known.clone(), |_| true)
        });
        for channel in left.unwrap_or(known).iter().filter_map(|it| names::channel_number(it)) {
            self.create_channel(b, index, topic, channel);
        }
        let Some(process) = &b.hosts[index].process else { return Ok(false) };
        // Requests to the cluster delete channels, which this rule does not follow.
        if process.is_synced
            && !b.plan.has_cluster_settings()
            && let Some(cluster) = self.nodes[index].cluster.as_ref()
        {
            let mut known = channels_held(cluster, topic);
            let quiet = self.quiet_since.max(b.hosts[index].up_since);
            let then = self.now.saturating_sub(nanos(KNOWN_AFTER));
            if quiet < then && !self.nodes[index].is_stranger {
                known.extend(b.ledger.channels_between(topic, quiet, then));
            }
            b.ledger.topic_began(index, topic, &known)?;
        }
        Ok(true)
    }

    /// Creates a channel for a subscription, if the node lacks it. It then comes to the nodes that
    /// are away, too.
    pub(super) fn create_for_consumer(&mut self, b: &mut Brokers, at: LocalTopic, channel: u32) {
        let process = b.hosts[at.node].process.as_ref();
        if process.is_some_and(|it| !it.channels(at.topic).contains(&channel)) {
            b.name_changes.push((at.node, at.topic, Some(channel), NameChange::Subscribed));
        }
        self.create_channel(b, at.node, at.topic, channel);
    }

    pub(super) fn create_channel(
        &mut self,
        b: &mut Brokers,
        index: usize,
        topic: u32,
        channel: u32,
    ) {
        let now = self.broker_now(index);
        self.restore_channels(b, LocalTopic { node: index, topic });
        let Some(process) = &mut b.hosts[index].process else { return };
        if process.create_channel(topic, &names::channel(channel), now) {
            self.on_topic(b, index, topic, |machine, topic| {
                let executor = Executor::new(machine);
                let created = [names::channel(channel)];
                executor.change(topic, |core, _, wakes| {
                    executor.begin_channels(
                        topic.name(),
                        core,
                        &created,
                        PauseScope::Cluster,
                        wakes,
                    );
                });
            });
            self.channel_created(b, index, topic, channel);
        }
    }

    /// Gives all known channels to a topic that has lost its own in a crash. Otherwise its first
    /// channel would get the backlog alone.
    pub(super) fn restore_channels(&mut self, b: &mut Brokers, at: LocalTopic) {
        let LocalTopic { node, topic } = at;
        let now = self.broker_now(node);
        let Some(process) = &mut b.hosts[node].process else { return };
        if !process.topic(topic).is_some_and(|it| it.takes_lack_of_channels()) {
            return;
        }
        if process.replication.is_some() {
            self.on_topic(b, node, topic, |machine, topic| machine.create_known_channels(topic));
        } else if let Some(cluster) = &self.nodes[node].cluster {
            for channel in process.create_channels(topic, &channels_for(cluster, topic), now) {
                self.channel_created(b, node, topic, channel);
            }
        }
    }

    /// Tells the ledgers and the cluster of a new topic.
    pub(super) fn topic_created(&self, b: &mut Brokers, index: usize, topic: u32) {
        b.ledger.topic_created(index, topic);
        b.hosts[index].deleted_topics.remove(&topic);
        b.promises.topic_created(topic);
        if let Some(process) = b.hosts[index].process.as_mut().filter(|it| !it.is_synced) {
            process.topics_before_contact.push(topic);
        }
        b.requests.topic_created(LocalTopic { node: index, topic }, self.now);
        b.name_changes.push((index, topic, None, NameChange::Created));
    }

    /// Tells the ledger and the cluster of a new channel.
    pub(super) fn channel_created(
        &mut self,
        b: &mut Brokers,
        index: usize,
        topic: u32,
        channel: u32,
    ) {
        let now = self.broker_now(index);
        let line = format!("creates the channel {}", queue(topic, Some(channel)));
        self.record(Some(index), What::Decision { line });
        let Some(process) = &b.hosts[index].process else { return };
        b.ledger.channel_created(index, topic, channel, self.now);
        b.promises.channel_created(LocalTopic { node: index, topic }, channel, self.now);
        b.jobs.channel_created(LocalTopic { node: index, topic }, channel);
        b.name_changes.push((index, topic, Some(channel), NameChange::Created));
        // Creating a channel saves the whole topic, unless the save fails.
        if process.is_saved(topic) {
            b.ledger.saved(index, topic, now);
        } else {
            b.ledger.may_have_saved(index, topic);
        }
        if !process.primary_chapters(topic).is_empty() {
            b.hosts[index].syncs.channel_created(topic);
        }
    }

    /// Resumes publishes and subscriptions that waited for the cluster or the grace.
    pub(super) fn broker_may_create(
        &mut self,
        b: &mut Brokers,
        index: usize,
        is_heard: bool,
    ) -> Result {
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        process.is_synced |= is_heard;
        process.is_grace_over |= !is_heard;
        self.resume_request(b, index)?;
        if is_heard {
            self.note_first_contact(b, index);
        }
        self.create_named_topics(b, index)
    }

    /// Resumes the oldest request that has waited. The next one comes a moment later, because a
    /// real clock does not stand still, and a node tells by it which messages a channel has missed.
    pub(super) fn resume_request(&mut self, b: &mut Brokers, index: usize) -> Result {
        let process = b.hosts[index].process.as_mut();
        let Some(waiting) = process.map(|it| &mut it.waiting_requests).filter(|it| !it.is_empty())
        else {
            return Ok(());
        };
        let request = waiting.remove(0);
        if !waiting.is_empty() {
            self.broker_later(REQUEST_TIME, index, BrokerEvent::ResumeRequest);
        }
        match request {
            WaitingRequest::Publish(number) => self.publish_at(b, index, number),
            WaitingRequest::Subscribe(consumer) => self.subscribe(b, consumer, index),
        }
    }
}

/// The channels that a node creates before a topic's first message, by the core's rule.
pub(super) fn channels_for(cluster: &Cluster, topic: u32) -> Vec<u32> {
    if mutant!(IgnoresClusterChannels) {
        return Vec::new();
    }
    if mutant!(IgnoresChannelsOfDeadNodes) {
        return of_the_living(cluster, topic);
    }
    let row = cluster.catalogue().row(&names::topic(topic)).unwrap_or_default();
    let channels = row.channels_for_new_topic();
    channels.iter().filter_map(|name| names::channel_number(name)).collect()
}

/// A planted bug: ignores channels of nodes that are down.
fn of_the_living(cluster: &Cluster, topic: u32) -> Vec<u32> {
    let name = names::topic(topic);
    let active = cluster.membership().active();
    let catalogue = cluster.catalogue();
    let alive = catalogue.remote_states().filter(|(owner, _)| active.contains_key(owner));
    let keys = alive.flat_map(|(_, replica)| replica.node_state.topic(&name));
    let keys = keys.filter(|(key, _)| key.producer != ProducerId::NAMES);
    let channels = keys.filter_map(|(key, _)| names::channel_number(&key.channel));
    BTreeSet::from_iter(channels).into_iter().collect()
}

/// The channels of a topic in all node states that a node holds.
pub(super) fn channels_held(cluster: &Cluster, topic: u32) -> BTreeSet<u32> {
    let name = names::topic(topic);
    let catalogue = cluster.catalogue();
    let replicas = catalogue.remote_states().map(|(_, replica)| &replica.node_state);
    let keys = replicas.chain([catalogue.own()]).flat_map(|node_state| node_state.topic(&name));
    let live = keys.filter(|(_, entry)| entry.value.is_some());
    live.filter_map(|(key, _)| names::channel_number(&key.channel)).collect()
}
