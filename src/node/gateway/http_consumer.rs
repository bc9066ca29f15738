//! The long-lived consumer that owns a channel's messages while callers over HTTP have them.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use grapevine_broker::{
    ConsumerId, ConsumerSettings, Delivery, DiskReads, Listener, Locality, MessageState,
    PeekLimits, Pull, PullLimits, Pulled, Seen, Signal, SubscribeError,
};
use grapevine_executor::HostedTopic as _;
use grapevine_net::task;
use grapevine_protocol::{
    ChannelName, ClientSettings, ClientState, Moment, ServerSettings, TopicName,
};
use grapevine_storage::Lock;
use tokio::sync::{Mutex, Notify, Semaphore, SemaphorePermit};

use super::deliveries::Deliveries;
use super::receipt::Receipt;
use crate::client::{Client, Wake, next_consumer_id};
use crate::registry::Registry;
use crate::topic::Topic;

/// The consumer's name in `/stats`.
const NAME: &str = "http";

/// How long the consumer stays after its last use. An ephemeral channel stays as long.
const LINGER: Duration = Duration::from_secs(60);

/// Most takes that wait at one node.
pub(crate) const WAITING_MAX: usize = 1_000;

/// By how much `-max-msg-timeout` may shorten the timeout that a touch names. Without that, the
/// longest timeout would be refused even right after the take.
pub(crate) const SHORTENED_MAX: Duration = Duration::from_secs(1);

type Names = (TopicName, ChannelName);

/// What a caller does with a message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict<'a> {
    Finish,
    Requeue(Duration),
    /// Requeues a message that came too late for its take, without counting the attempt.
    Unseen,
    /// Begins the timeout anew. `None`: with the length that it had.
    Touch(Option<Duration>),
    /// Sets the message aside with this text. The caller stores the dead letter.
    Reject(&'a str),
}

/// Why an answer changed nothing.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AnswerError {
    /// The delivery that the receipt names is over.
    NotInFlight,
    /// The named timeout would end later than `-max-msg-timeout` after the delivery.
    TimeoutTooLong,
}

/// The consumers of a node, and the takes that wait.
pub(crate) struct HttpConsumers {
    open: Arc<Lock<HashMap<Names, Arc<HttpConsumer>>>>,
    permits: Semaphore,
    queues: parking_lot::Mutex<HashMap<Names, Weak<Mutex<()>>>>,
}

impl Default for HttpConsumers {
    fn default() -> Self {
        let open = Arc::new(Lock::new(HashMap::new()));
        Self { open, permits: Semaphore::new(WAITING_MAX), queues: Default::default() }
    }
}

impl HttpConsumers {
    /// The consumer of a channel, if there is one.
    pub(crate) fn find(
        &self,
        topic: &TopicName,
        channel: &ChannelName,
    ) -> Option<Arc<HttpConsumer>> {
        let http_consumer = self.open.lock().get(&(topic.clone(), channel.clone())).cloned();
        http_consumer.filter(|http_consumer| !http_consumer.client.wake.is_closed())
    }

    /// The consumer of a channel. Makes both if necessary. `is_shared`: another node has recorded
    /// the channel for the cluster.
    ///
    /// # Errors
    ///
    /// The channel has too many consumers, or is being deleted.
    pub(crate) async fn open(
        &self,
        registry: &Arc<Registry>,
        topic: Arc<Topic>,
        channel: &ChannelName,
        is_shared: bool,
    ) -> Result<Arc<HttpConsumer>, SubscribeError> {
        if let Some(http_consumer) = self.find(topic.name(), channel) {
            http_consumer.topic.unlocked().await;
            return Ok(http_consumer);
        }
        topic.channels().create_for_consumer(channel).await;
        // Each record of the channel would make all nodes exchange their settings once more.
        if !is_shared {
            topic.channels().share(channel).await;
        }
        let names = (topic.name().clone(), channel.clone());
        let mut open = self.open.lock();
        if let Some(http_consumer) =
            open.get(&names).filter(|http_consumer| !http_consumer.client.wake.is_closed())
        {
            return Ok(Arc::clone(http_consumer));
        }
        let http_consumer = Arc::new(HttpConsumer::subscribe(registry, topic, channel)?);
        open.insert(names, Arc::clone(&http_consumer));
        task::spawn(Arc::clone(&http_consumer).run(Arc::clone(&self.open)));
        Ok(http_consumer)
    }

    /// A permit for a take that waits; `None` if all are taken.
    pub(crate) fn wait_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.permits.try_acquire().ok()
    }

    /// The queue of a channel's waiting takes. Only the first one listens, so that a message does
    /// not send all of them to all nodes.
    pub(crate) fn queue(&self, topic: &TopicName, channel: &ChannelName) -> Arc<Mutex<()>> {
        let mut queues = self.queues.lock();
        if queues.len() > 2 * WAITING_MAX {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }
        let known = queues.entry((topic.clone(), channel.clone())).or_default();
        let queue = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&queue);
        queue
    }
}

/// The signal of a consumer that is ready only during takes.
struct Polling {
    wake: Arc<Wake>,
    deliveries: Arc<parking_lot::Mutex<Deliveries>>,
}

impl Signal for Polling {
    fn wake(&self) {
        self.wake.wake();
    }

    fn close(&self) {
        self.wake.close();
    }

    fn polls(&self) -> bool {
        true
    }

    fn receipt(&self, id: u64) -> Option<(u32, Duration)> {
        self.deliveries.lock().latest(id)
    }
}

/// Removes a listener from its channel when its request ends.
struct Listening {
    consumer: Arc<HttpConsumer>,
    id: ConsumerId,
}

impl Drop for Listening {
    fn drop(&mut self) {
        let consumer = Arc::clone(&self.consumer);
        let id = self.id;
        // The topic may be waiting for its disk.
        task::spawn(async move {
            consumer.topic.unlocked().await;
            consumer.topic.stored().lock().stop_listening(&consumer.channel, id);
        });
    }
}

/// The consumer of one channel.
pub(crate) struct HttpConsumer {
    registry: Arc<Registry>,
    topic: Arc<Topic>,
    channel: ChannelName,
    client: Arc<Client>,
    ready_notification: Notify,
    /// Locked only under the topic's lock, so that it agrees with the messages in flight.
    deliveries: Arc<parking_lot::Mutex<Deliveries>>,
    /// No message is in flight after this moment.
    needed_until: AtomicU64,
}

impl HttpConsumer {
    fn subscribe(
        registry: &Arc<Registry>,
        topic: Arc<Topic>,
        channel: &ChannelName,
    ) -> Result<Self, SubscribeError> {
        let settings = ClientSettings::new(NAME, &ServerSettings::default());
        let client = Client::connected(NAME.to_owned(), settings);
        let deliveries = Arc::new(Deliveries::new(rand::random()).into());
        let consumer = ConsumerSettings {
            id: client.id,
            signal: Arc::new(Polling {
                wake: Arc::clone(&client.wake),
                deliveries: Arc::clone(&deliveries),
            }),
            msg_timeout: LINGER, // each take sets its own
            sample_rate: 0,
            locality: Locality::Global,
            is_topology_aware: false,
            seed: 0,
        };
        topic.channels().subscribe(channel, consumer)?;
        client.set_subscription(topic.name().clone(), channel.clone());
        client.set_state(ClientState::Subscribed);
        registry.add_client(&client);
        let registry = Arc::clone(registry);
        let channel = channel.clone();
        let needed_until = AtomicU64::new((registry.clock().moment() + LINGER).as_nanos());
        Ok(Self {
            registry,
            topic,
            channel,
            client,
            ready_notification: Notify::new(),
            deliveries,
            needed_until,
        })
    }

    /// Passes the ready notification on, until the channel is gone or the consumer is not needed.
    async fn run(self: Arc<Self>, open: Arc<Lock<HashMap<Names, Arc<Self>>>>) {
        let names = (self.topic.name().clone(), self.channel.clone());
        loop {
            let _ = tokio::time::timeout(LINGER / 10, self.client.wake.wait()).await;
            self.ready_notification.notify_waiters();
            let mut open = open.lock();
            // This task and the map have it. Any other owner is a request.
            let is_unused = Arc::strong_count(&self) <= 2
                && self.registry.clock().moment()
                    > Moment(self.needed_until.load(Ordering::Relaxed));
            if is_unused || self.client.wake.is_closed() {
                if open.get(&names).is_some_and(|http_consumer| Arc::ptr_eq(http_consumer, &self)) {
                    open.remove(&names);
                }
                break;
            }
        }
        self.topic.channels().unsubscribe(&self.channel, self.client.id);
        self.registry.remove_client(self.client.id);
    }

    pub(crate) const fn topic(&self) -> &Arc<Topic> {
        &self.topic
    }

    fn need_for(&self, time: Duration, now: Moment) {
        self.needed_until.fetch_max((now + time.max(LINGER)).as_nanos(), Ordering::Relaxed);
    }

    /// Takes at most one message for `timeout`. Returns whether more may be waiting.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub(crate) fn take_one(
        &self,
        timeout: Duration,
        mut take: impl FnMut(Receipt, Delivery<'_>),
    ) -> io::Result<bool> {
        let mut reads = DiskReads::default();
        loop {
            let pulled = self.pull_one(timeout, &mut reads, &mut take)?;
            if pulled.count > 0 || !reads.wants_block() {
                return Ok(pulled.has_more);
            }
            self.topic.stored().read_block(&mut reads);
        }
    }

    fn pull_one(
        &self,
        timeout: Duration,
        reads: &mut DiskReads,
        mut take: impl FnMut(Receipt, Delivery<'_>),
    ) -> io::Result<Pulled> {
        let channel = &self.channel;
        let by = self.client.id;
        let (node, _) = self.registry.replication().identity();
        let limits = PullLimits { messages_max: 1, bytes_max: 64 * 1024 };
        self.topic.with_at(self.registry.now(), |core, now, wakes| {
            self.need_for(timeout, now.mono);
            let mut deliveries = self.deliveries.lock();
            deliveries.sweep(|id| core.attempts(channel, id).is_some());
            let mut taken = None;
            core.set_ready(channel, by, u64::MAX);
            let pull = Pull { channel, consumer: by, limits, reads };
            let pulled = core.pull_with(pull, now, wakes, &mut |message| {
                let Delivery { id, attempts, .. } = message;
                let topic = self.topic.name().clone();
                let channel = channel.clone();
                taken = Some(id);
                let serial = deliveries.begin(id, now.mono, timeout);
                take(Receipt { node, topic, channel, id, attempts, serial }, message);
            });
            core.set_ready(channel, by, 0);
            taken.map(|id| core.touch(channel, by, id, Some(timeout), now));
            pulled
        })
    }

    /// The first `count` waiting messages, or as many as one peek reads. It takes none.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub(crate) fn peek(&self, count: usize) -> io::Result<Vec<Seen>> {
        let limits = PeekLimits { messages_max: count, body_bytes_max: usize::MAX };
        self.topic.with_at(self.registry.now(), |core, now, _| {
            Ok(core.peek(&self.channel, MessageState::Waiting, limits, now)?.unwrap_or_default())
        })
    }

    /// Returns when a message waits for this request, or the channel is gone. Takes nothing.
    /// `asker` is the place of another node that has sent the request.
    pub(crate) async fn notified(self: &Arc<Self>, asker: Option<Locality>) {
        let wake = Arc::new(Wake::default());
        wake.set_at_own_gateway(asker.is_none());
        let signal = Arc::clone(&wake);
        let id = next_consumer_id();
        let listener = Listener::new(id, signal, asker.unwrap_or_default(), rand::random());
        let _listening = Listening { consumer: Arc::clone(self), id };
        loop {
            self.topic.unlocked().await;
            let channel_changed = self.ready_notification.notified();
            let has_message = self.topic.with_at(self.registry.now(), |core, now, _| {
                self.need_for(LINGER, now.mono);
                core.listen_as(&self.channel, self.client.id, &listener)
            });
            if has_message || self.client.wake.is_closed() {
                return;
            }
            tokio::select! {
                () = channel_changed => {}
                () = wake.wait() => {}
            }
        }
    }

    /// Answers the delivery that a receipt names.
    ///
    /// # Errors
    ///
    /// [`AnswerError`]; nothing changed.
    pub(crate) async fn answer(
        &self,
        receipt: &Receipt,
        verdict: Verdict<'_>,
    ) -> Result<(), AnswerError> {
        self.topic.unlocked().await;
        let channel = &self.channel;
        let by = self.client.id;
        let id = receipt.id;
        self.topic.with_at(self.registry.now(), |core, now, wakes| {
            let mut deliveries = self.deliveries.lock();
            let is_in_flight = core.attempts(channel, id) == Some(receipt.attempts);
            let delivery = deliveries.find(id, receipt.serial).filter(|_| is_in_flight);
            let delivery = delivery.ok_or(AnswerError::NotInFlight)?;
            let answered = match verdict {
                Verdict::Finish => {
                    deliveries.end(id);
                    core.finish(channel, by, id, now)
                }
                Verdict::Requeue(delay) => {
                    deliveries.end(id);
                    core.requeue(channel, by, id, delay, now, wakes)
                }
                Verdict::Unseen => {
                    deliveries.end(id);
                    core.requeue_unseen(channel, by, id, now, wakes)
                }
                Verdict::Reject(detail) => {
                    deliveries.end(id);
                    // After a replay, another consumer may have the message at the same attempt.
                    // The touch fails then.
                    core.touch(channel, by, id, None, now).map(|()| {
                        core.reject(channel, id, detail, wakes);
                    })
                }
                Verdict::Touch(named) => {
                    if let Some(timeout) = named {
                        let latest =
                            delivery.delivered_at() + self.registry.settings().msg_timeout_max;
                        if now.mono + timeout > latest + SHORTENED_MAX {
                            return Err(AnswerError::TimeoutTooLong);
                        }
                        delivery.set_timeout(timeout);
                    }
                    self.need_for(delivery.timeout(), now.mono);
                    core.touch(channel, by, id, Some(delivery.timeout()), now)
                }
            };
            answered.map_err(|_| AnswerError::NotInFlight)
        })
    }
}
