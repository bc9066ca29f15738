//! The node's link to its cluster. Registers topics and channels with gossip and with stock
//! nsqlookupds, and reads the cluster's view.

pub(crate) mod lookupd;
mod source;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::{Handle, LookupView};
use grapevine_net::task;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::Queue;
use tracing::warn;

use self::lookupd::{Lookupds, Registrations};

/// The gossip agent's handle, and the nsqlookupds to register with, if any. Methods only queue a
/// change; only `async` methods wait.
#[derive(Clone)]
pub struct ClusterLink {
    handle: Handle,
    lookupds: Option<Arc<Lookupds>>,
    name_listener: Option<NameListener>,
    started: tokio::time::Instant,
}

/// Hears of the names that are deleted at a lookup port.
type NameListener = Arc<dyn Fn(&Queue) + Send + Sync>;

impl ClusterLink {
    /// A link over a running agent.
    pub fn new(handle: Handle) -> Self {
        Self { handle, lookupds: None, name_listener: None, started: tokio::time::Instant::now() }
    }

    /// Adds stock nsqlookupds that get the same registrations.
    pub fn with_lookupds(self, lookupds: Arc<Lookupds>) -> Self {
        Self { lookupds: Some(lookupds), ..self }
    }

    /// Has `listener` called for each name that is deleted at a lookup port.
    pub(crate) fn with_name_listener(
        self,
        listener: impl Fn(&Queue) + Send + Sync + 'static,
    ) -> Self {
        Self { name_listener: Some(Arc::new(listener)), ..self }
    }

    fn name_deleted(&self, topic: &str, channel: Option<&str>) {
        if let Some(listener) = &self.name_listener
            && let Some(queue) = Queue::parse(topic, channel)
        {
            listener(&queue);
        }
    }

    /// The handle of the gossip agent.
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// What this node knows of the cluster.
    pub fn view(&self) -> Arc<LookupView> {
        self.handle.view()
    }

    pub(crate) fn topic_created(&self, topic: &TopicName) {
        self.handle.write(|own| own.register_new_topic(topic));
        self.tell_lookupds(|wanted| wanted.topic_created(topic));
    }

    pub(crate) fn topic_loaded(&self, topic: &TopicName, channels: &[ChannelName]) {
        self.handle.write(|own| own.register_loaded_topic(topic, channels));
        self.tell_lookupds(|wanted| {
            wanted.topic_created(topic);
            for channel in channels {
                wanted.channel_created(topic, channel);
            }
        });
    }

    pub(crate) fn topic_deleted(&self, topic: &TopicName) {
        self.handle.topic_deleted(topic);
        self.tell_lookupds(|wanted| wanted.topic_deleted(topic));
    }

    pub(crate) fn channel_created(
        &self,
        topic: &TopicName,
        channel: &ChannelName,
        lacks_before: Option<i64>,
    ) {
        self.handle.write(|own| own.register_new_channel(topic, channel, lacks_before));
        self.tell_lookupds(|wanted| wanted.channel_created(topic, channel));
    }

    pub(crate) fn channel_deleted(&self, topic: &TopicName, channel: &str) {
        self.handle.channel_deleted(topic, channel);
        self.tell_lookupds(|wanted| wanted.channel_deleted(topic, channel));
    }

    fn tell_lookupds(&self, change: impl FnOnce(&mut Registrations)) {
        if let Some(lookupds) = &self.lookupds {
            lookupds.change(change);
        }
    }

    /// Why lookups cannot be trusted yet. A node that no other one answers waits only for `grace`.
    pub(crate) fn why_catching_up(&self, grace: Duration) -> Option<String> {
        let reason = "JOINING: this node does not know the cluster's topics yet";
        self.handle.is_catching_up(grace).then(|| reason.to_owned())
    }

    /// Channels a new topic must have before its first message.
    pub(crate) fn channels_for_new_topic(&self, topic: &TopicName) -> Vec<String> {
        self.handle.view().channels_for_new_topic(topic)
    }

    /// The same from the stock nsqlookupds. Waits for their answers, at most as long as the
    /// timeouts of HTTP clients.
    pub(crate) async fn channels_at_lookupds(&self, topic: &TopicName) -> BTreeSet<ChannelName> {
        match &self.lookupds {
            Some(lookupds) => lookupds.channels(topic).await,
            None => BTreeSet::new(),
        }
    }

    /// Has the stock nsqlookupds forget the channels of a queue that the cluster deletes.
    pub(crate) async fn delete_at_lookupds(&self, queue: &Queue) {
        /// One that hangs must not hold the deletion up. Its request goes on.
        const WAIT_MAX: Duration = Duration::from_secs(1);
        let Some(lookupds) = self.lookupds.clone() else { return };
        let (topic, channel) = (queue.topic().clone(), queue.channel().cloned());
        let deleting = task::spawn(async move { lookupds.delete_channels(&topic, channel).await });
        drop(tokio::time::timeout(WAIT_MAX, deleting).await);
    }

    /// Waits for the first answer of the cluster, and of the stock nsqlookupds if there are any.
    /// Returns at `grace` after the start at the latest. Otherwise a node without contact would
    /// delay every new topic.
    pub(crate) async fn first_sync(&self, grace: Duration) {
        let lookupds = async {
            if let Some(lookupds) = &self.lookupds {
                lookupds.first_answer(grace).await;
            }
        };
        tokio::join!(self.first_sync_of_gossip(grace), lookupds);
    }

    async fn first_sync_of_gossip(&self, grace: Duration) {
        if tokio::time::timeout_at(self.started + grace, self.handle.first_sync()).await.is_err() {
            warn!("no other node answered yet; a new topic starts with the channels known here");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_partitioned_node_waits_once_and_not_for_every_new_topic() {
        let config = grapevine_gossip::agent::Config {
            bind: ([127, 0, 0, 1], 0).into(),
            seeds: vec!["127.0.0.1:1".to_owned()],
            ..grapevine_gossip::agent::Config::default()
        };
        let link = ClusterLink::new(grapevine_gossip::agent::start(config).await.unwrap());
        let grace = Duration::from_millis(300);
        link.first_sync(grace).await;
        assert!(link.started.elapsed() >= grace, "its seed never answers");

        // From here on, only waiting advances the clock.
        tokio::time::pause();
        let asked = tokio::time::Instant::now();
        for _ in 0..100 {
            link.first_sync(grace).await;
        }
        assert!(asked.elapsed() < grace, "a hundred topics took {:?}", asked.elapsed());
    }
}
