//! Finds out whether a connection is a [lookup consumer](LookupConsumer), and follows the nodes of
//! its topic. Also subscribes the legs that other nodes open for such a consumer.

use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_broker::Signal as _;
use grapevine_gateway::{LookupConsumer, MemberId, leg_creates_channel};
use grapevine_net::task::Tasks;
use grapevine_protocol::{ChannelName, ClientError, Moment, TopicName};
use tokio::sync::watch;

use super::Session;
use crate::client::Client;
use crate::gateway::lookup_consumers::{Limit, LookupConsumers, Processes};
use crate::gateway::words::LookupLeg;

/// The nodes that the note has listed, and the topic's other nodes now.
type News = (Vec<MemberId>, Processes);

/// What one connection knows of its lookup. A task beside it waits for news, and wakes it.
pub(super) struct LookupWatch {
    consumers: Arc<LookupConsumers>,
    news: watch::Receiver<Option<News>>,
    /// `None` until a note has matched.
    consumer: Option<LookupConsumer>,
    ready: u64,
    due: Moment,
    /// Whether the metrics know that its topic is too large for its RDY.
    is_counted: bool,
    _task: Tasks<()>,
}

impl LookupWatch {
    /// Whether no note has matched in time, or the client may have no legs.
    pub(super) fn has_ended(&self) -> bool {
        self.news.has_changed().is_err()
    }

    /// Takes the news, and the client's RDY. Returns whether it may want other nodes now.
    pub(super) fn review(&mut self, ready: u64, now: Moment) -> bool {
        let has_news = self.news.has_changed().unwrap_or(false);
        if !has_news && ready == self.ready && now < self.due {
            return false;
        }
        self.ready = ready;
        let Some((listed, others)) = &*self.news.borrow_and_update() else { return false };
        let consumer =
            self.consumer.get_or_insert_with(|| LookupConsumer::new(listed, others, now));
        if has_news {
            consumer.note_nodes(others, now);
        }
        consumer.note_ready(ready, now);
        self.due = consumer.next_due(now);
        let is_limited = consumer.has_single_ready() && !consumer.is_topic_small();
        if is_limited && !std::mem::replace(&mut self.is_counted, true) {
            self.consumers.count(Limit::TopicNodes);
        }
        true
    }

    pub(super) const fn consumer(&self) -> Option<&LookupConsumer> {
        self.consumer.as_ref()
    }

    /// When [`review`](Self::review) is due although nothing has happened.
    pub(super) const fn next_due(&self) -> Moment {
        self.due
    }
}

async fn follow(
    consumers: Arc<LookupConsumers>,
    client: Arc<Client>,
    topic: TopicName,
    subscribed_at: Moment,
    news: watch::Sender<Option<News>>,
) {
    let Ok(address) = client.remote_address.parse::<SocketAddr>() else { return };
    let Some(listed) = consumers.note_of(&topic, address, subscribed_at).await else { return };
    if consumers.admit(client.protection()).is_err() {
        return;
    }
    let mut nodes = consumers.watch(&topic);
    loop {
        let others = nodes.borrow_and_update().clone();
        news.send_replace(others.map(|others| (listed.clone(), others)));
        client.wake.wake();
        if nodes.changed().await.is_err() {
            return;
        }
    }
}

impl Session {
    /// Begins to look for the note of the subscription, unless the client needs no legs.
    pub(super) fn watch_lookups(&self) -> Option<Box<LookupWatch>> {
        let consumers = self.port.to_other_nodes.as_ref()?.lookup_consumers()?;
        // Such a client moves its credits itself, and hears of new nodes at once.
        if self.settings.rings {
            return None;
        }
        let topic = self.subscription.as_ref()?.topic.name().clone();
        let client = Arc::clone(&self.client);
        let (sender, news) = watch::channel(None);
        let mut task = Tasks::default();
        task.spawn(follow(Arc::clone(consumers), client, topic, self.clock().moment(), sender));
        Some(Box::new(LookupWatch {
            consumers: Arc::clone(consumers),
            news,
            consumer: None,
            ready: 0,
            due: Moment::MAX,
            is_counted: false,
            _task: task,
        }))
    }

    /// Runs the SUB of a lookup consumer's leg. It creates no topic.
    pub(super) async fn subscribe_lookup_leg(
        &mut self,
        consumers: &LookupConsumers,
        leg: LookupLeg,
        topic: TopicName,
        channel: ChannelName,
    ) -> Result<(), ClientError> {
        let refusal = |limit: Limit| ClientError::sub_failed(format!("limit {}", limit.name()));
        let mut place = None;
        if self.port.behind.is_none() {
            consumers.admit(leg.protection).map_err(refusal)?;
            place = Some(consumers.place_for_incoming().map_err(refusal)?);
        }
        let registry = self.port.registry.as_ref();
        let found = registry.and_then(|registry| registry.existing_topic(&topic));
        let found = found.ok_or_else(|| ClientError::sub_failed("no such topic"))?;
        if leg_creates_channel(channel.is_ephemeral(), leg.is_first) {
            found.channels().create_for_consumer(&channel).await;
        }
        found.unlocked().await;
        self.client.wake.set_lookup_leg();
        let subscribed = found.channels().subscribe(&channel, self.consumer_settings());
        subscribed.map_err(|_| ClientError::sub_failed("no such channel"))?;
        self.keep_subscription(found, channel, place);
        Ok(())
    }
}
