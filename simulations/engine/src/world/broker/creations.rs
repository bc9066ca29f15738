//! Channels that consumers make for the whole cluster, and the rule R22 for those of one node.

use std::collections::BTreeMap;

use grapevine_executor::{Executor, Request};
use grapevine_replication::{Aspect, Entry};

use super::Result;
use super::settings::queue;
use crate::broker::{Brokers, LocalTopic, names};
use crate::oracle::violation;
use crate::world::World;

/// The channels that the topics of a node lack, each with the creation that the node knows of.
pub(super) struct MissingChannels(BTreeMap<(u32, u32), Option<Entry>>);

impl World<'_> {
    /// Does what a node does when a gateway subscribes there.
    pub(super) fn share_channel(&self, b: &mut Brokers, at: LocalTopic, channel: u32) {
        b.requests.subscribed_at_gateway(at.topic, channel);
        self.on_topic(b, at.node, at.topic, |machine, topic| {
            Executor::new(machine).share_channel(topic, &names::channel(channel));
        });
    }

    /// Lets a consumer subscribe at a gateway, and leave when only that node has answered.
    pub(super) fn subscribe_briefly(
        &mut self,
        b: &mut Brokers,
        at: LocalTopic,
        channel: u32,
    ) -> Result {
        // A node that has missed a deletion takes the channel for the old one, which then ends.
        let name = queue(at.topic, Some(channel));
        let is_new = self.on_machine(b, at.node, |it| Executor::new(it).is_unshared(&name));
        if is_new != Some(true) || !self.has_or_creates_topic(b, at)? {
            return Ok(());
        }
        b.requests.made(self.now, (at, Some(channel)), Request::Create, self.nodes.len());
        self.create_for_consumer(b, at, channel);
        self.share_channel(b, at, channel);
        Ok(())
    }
}

impl MissingChannels {
    pub(super) fn of(b: &Brokers, node: usize) -> Self {
        let mut missing = BTreeMap::new();
        for topic in 0..b.topics {
            let process = b.hosts[node].process.as_ref();
            let Some(process) = process.filter(|it| it.has_topic(topic)) else { continue };
            if process.topic(topic).is_some_and(|it| it.lacks_channels()) {
                continue; // its first channel brings all that gossip knows
            }
            let present = process.channels(topic);
            for channel in (0..b.plan.channels as u32).filter(|it| !present.contains(it)) {
                missing.insert((topic, channel), creation_at(b, node, topic, channel));
            }
        }
        Self(missing)
    }

    /// R22: an exchange of settings has added only channels that are new for the whole cluster.
    pub(super) fn check_after_exchange(self, b: &Brokers, node: usize) -> Result {
        let Some(process) = &b.hosts[node].process else { return Ok(()) };
        for ((topic, channel), known) in self.0 {
            let is_added = process.channels(topic).contains(&channel);
            let is_news = creation_at(b, node, topic, channel) != known;
            // A replay creates its channel, and `everything` keeps no ledger of replays.
            let is_wanted = b.workers.is_some()
                || is_news && b.requests.is_for_cluster(topic, channel)
                || b.replays.has_replay(topic, channel);
            if is_added && !is_wanted {
                let what = format!("queue={}", queue(topic, Some(channel)));
                return Err(violation("R22", "stays-local", node, what));
            }
        }
        Ok(())
    }
}

fn creation_at(b: &Brokers, node: usize, topic: u32, channel: u32) -> Option<Entry> {
    let replicator = b.hosts[node].process.as_ref()?.replicator()?;
    replicator.settings().get(&queue(topic, Some(channel)).subject(Aspect::Creation)).cloned()
}
