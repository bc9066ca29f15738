//! Messages of a channel, from all nodes that have it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::Members;
use grapevine_net::task::Tasks;
use grapevine_protocol::{ChannelName, TopicName};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing::{error, info, warn};

use crate::connect::Dialer;
use crate::core::nodes::Nodes;
use crate::discovery::{Found, watch_lookup};
use crate::flow::Flow;
use crate::inbox::Inbox;
use crate::link::Link;
use crate::{ClientError, Delivery, Lookup, Options};

/// How long a stop waits for messages to be answered. Source: `Stop`, consumer.go (go-nsq v1.1.0).
const STOP_MAX: Duration = Duration::from_secs(30);

/// How long a node may take to confirm that it sends no more.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

/// Lookup answers that may be queued.
const FOUND_MAX: usize = 16;

/// The channel that a consumer reads, and where its nodes are.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The topic.
    pub topic: TopicName,
    /// Its channel, which is made if there is none.
    pub channel: ChannelName,
    /// `host:port` of nodes, for TCP.
    pub nodes: Vec<String>,
    /// `host:port` or URLs of lookups, for HTTP. All are asked, and some may be down.
    pub lookups: Vec<String>,
    /// Options of its connections.
    pub options: Options,
    /// Whether [`Consumer::start`] fails when one of [`nodes`](Self::nodes) is down or refuses.
    /// Otherwise the consumer retries.
    pub must_reach_nodes: bool,
}

/// Reads a channel from all nodes that have it, until it is dropped.
///
/// Each connection is a task. It receives messages, and sends answers and heartbeats, while the
/// owner does other work. The owner must not block the runtime.
#[derive(Debug)]
pub struct Consumer {
    /// Messages taken from the inbox, to be returned next.
    taken: VecDeque<Delivery>,
    inbox: Arc<Inbox>,
    flow: Arc<Flow>,
    stopper: Stopper,
    failures: watch::Receiver<Option<ClientError>>,
    /// Tasks that end with the consumer.
    _tasks: Tasks<()>,
}

/// Stops a consumer.
#[derive(Clone, Debug)]
pub struct Stopper(Arc<watch::Sender<bool>>);

impl Stopper {
    /// Asks the nodes to send no more. The consumer ends once every message is answered or dropped,
    /// or after 30 seconds.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }
}

impl Consumer {
    /// Connects to the named nodes, and to those that lookups find now and later.
    ///
    /// # Errors
    ///
    /// Invalid options or addresses. With [`must_reach_nodes`](Subscription::must_reach_nodes) also
    /// a node that is down or refuses.
    pub async fn start(subscription: Subscription) -> Result<Self, ClientError> {
        Self::start_among(subscription, None).await
    }

    /// The same, but only `members` get the secret, and only their [`failures`](Self::failures)
    /// are reported. With `None`, every node counts as one, as in NSQ's clients.
    ///
    /// # Errors
    ///
    /// As [`start`](Self::start).
    pub async fn start_among(
        subscription: Subscription,
        members: Option<Members>,
    ) -> Result<Self, ClientError> {
        let dialer = Dialer::new(subscription.options.clone())?.with_ready_notifications();
        let lookup = |address: &String| {
            let lookup = Lookup::new(address, &subscription.options)?;
            // An ephemeral channel only looks, and must not create a topic that was mistyped.
            Ok(if subscription.channel.is_ephemeral() { lookup } else { lookup.of_consumer() })
        };
        let lookups: Result<Vec<_>, ClientError> =
            subscription.lookups.iter().map(lookup).collect();
        let (stop, is_stopping) = watch::channel(false);
        let flow = Flow::new(&subscription.options);
        let inbox = Arc::new(Inbox::default());
        let nodes = Nodes::new(&subscription.nodes, subscription.options.lookupd_poll_interval);
        let shared = ConsumerShared { subscription, dialer, members, flow, inbox, is_stopping };
        let shared = Arc::new(shared);
        let flow = Arc::clone(&shared.flow);
        let inbox = Arc::clone(&shared.inbox);
        let (failed, failures) = watch::channel(None);
        let losses = watch::Sender::new(());
        let mut connector = Connector { shared, nodes, links: Tasks::default(), losses, failed };
        if connector.shared.subscription.must_reach_nodes {
            connector.reach_all().await?;
        }
        let mut tasks = Tasks::default();
        tasks.spawn(connector.run(lookups?));
        let stopper = Stopper(Arc::new(stop));
        Ok(Self { taken: VecDeque::new(), inbox, flow, stopper, failures, _tasks: tasks })
    }

    /// Returns the next message. `None`: the consumer was stopped, and every connection has closed.
    /// If the future is dropped, no message is lost.
    pub async fn next(&mut self) -> Option<Delivery> {
        self.wait().await;
        self.taken.pop_front()
    }

    /// Takes all messages that are here, at most `max`, and waits for one if there is none. Returns
    /// their number, or 0 at the end, as [`next`](Self::next). The future may be dropped.
    pub async fn next_batch(&mut self, into: &mut Vec<Delivery>, max: usize) -> usize {
        self.wait().await;
        let count = self.taken.len().min(max);
        into.extend(self.taken.drain(..count));
        count
    }

    /// Returns when there is a message, or when no more will come.
    async fn wait(&mut self) {
        if self.taken.is_empty() {
            poll_fn(|cx| self.inbox.poll_take(cx, &mut self.taken)).await;
        }
    }

    /// Returns a handle that stops this consumer from elsewhere.
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// Follows the error of the latest attempt to subscribe at a node that has failed. The consumer
    /// tries again by itself.
    pub fn failures(&self) -> watch::Receiver<Option<ClientError>> {
        self.failures.clone()
    }

    /// Sets how many messages of all nodes together may be in flight. 0 pauses the consumer.
    pub fn set_max_in_flight(&self, count: usize) {
        self.flow.allow(count);
    }

    /// Whether a node waits for answers before it sends more, or soon will: 85 % of the messages
    /// that it may send are unanswered.
    pub fn is_starved(&self) -> bool {
        self.flow.is_starved()
    }
}

/// State that all connections of a consumer share.
#[derive(Debug)]
struct ConsumerShared {
    subscription: Subscription,
    dialer: Dialer,
    members: Option<Members>,
    flow: Arc<Flow>,
    inbox: Arc<Inbox>,
    is_stopping: watch::Receiver<bool>,
}

impl ConsumerShared {
    /// Returns when the consumer must stop.
    async fn stopped(&self) {
        let mut is_stopping = self.is_stopping.clone();
        // An error means that the consumer is gone.
        let _ = is_stopping.wait_for(|is_stopping| *is_stopping).await;
    }

    async fn is_member(&self, address: &str) -> bool {
        match &self.members {
            Some(members) => members.may_get_secret(address, None).await,
            None => true,
        }
    }

    async fn open(&self, address: &str) -> Result<Link, ClientError> {
        let Subscription { topic, channel, .. } = &self.subscription;
        info!("[{topic}/{channel}] ({address}) connecting to nsqd");
        let mut dialer = self.dialer.clone();
        if !self.is_member(address).await {
            dialer = dialer.withholding_secret();
        }
        let (wire, terms) = dialer.connect(&Arc::from(address)).await?;
        Link::open(wire, terms, &self.subscription, &self.flow, &self.inbox).await
    }
}

/// How a connection ended.
enum End {
    /// It never subscribed.
    Failed { error: ClientError, is_member: bool },
    /// It had subscribed.
    Closed(Result<(), ClientError>),
    /// The consumer stopped before it was open.
    Stopped,
}

/// Keeps a connection to every node.
struct Connector {
    shared: Arc<ConsumerShared>,
    nodes: Nodes,
    /// Running connections. Each returns its node's address.
    links: Tasks<(String, End)>,
    /// Signals that a connection was lost.
    losses: watch::Sender<()>,
    /// For [`Consumer::failures`].
    failed: watch::Sender<Option<ClientError>>,
}

impl Connector {
    /// Connects to all named nodes at the same time.
    async fn reach_all(&mut self) -> Result<(), ClientError> {
        let mut opening = Tasks::default();
        for address in self.nodes.take_due(self.shared.flow.now()) {
            let shared = Arc::clone(&self.shared);
            opening.spawn(async move { (shared.open(&address).await, address) });
        }
        while let Some(opened) = opening.join_next().await {
            let Ok((link, address)) = opened else { continue };
            let link = link?;
            self.links.spawn(async move { (address, End::Closed(link.run().await)) });
        }
        Ok(())
    }

    /// Runs until the consumer was stopped and all connections are closed.
    async fn run(mut self, lookups: Vec<Lookup>) {
        let (found, mut finds) = mpsc::channel(FOUND_MAX);
        let mut watching = Tasks::default();
        for (index, lookup) in lookups.into_iter().enumerate() {
            let options = Arc::clone(&self.shared.dialer.options);
            let topic = self.shared.subscription.topic.clone();
            let found = found.clone();
            let losses = self.losses.subscribe();
            watching.spawn(watch_lookup(index, lookup, topic, options, found, losses));
        }
        let shared = Arc::clone(&self.shared);
        let flow = Arc::clone(&shared.flow);
        watching.spawn(async move { flow.run_timer().await });
        loop {
            self.connect();
            let due = self.nodes.next_due().map(|due| due.since(self.shared.flow.now()));
            tokio::select! {
                Some(Found { lookup, nodes }) = finds.recv() => self.nodes.found(lookup, &nodes),
                Some(Ok((address, end))) = self.links.join_next() => self.ended(&address, end),
                () = sleep_for(due) => {}
                () = shared.stopped() => break,
            }
        }
        drop(watching);
        shared.flow.stop();
        if timeout(CONFIRM_MAX, self.all_ended()).await.is_err() {
            shared.flow.stop_waiting();
            if timeout(STOP_MAX - CONFIRM_MAX, self.all_ended()).await.is_err() {
                warn!("unacknowledged messages will be redelivered by their nodes");
            }
        }
        self.shared.inbox.end();
    }

    async fn all_ended(&mut self) {
        while self.links.join_next().await.is_some() {}
    }

    /// Starts the connections that are due.
    fn connect(&mut self) {
        for address in self.nodes.take_due(self.shared.flow.now()) {
            let shared = Arc::clone(&self.shared);
            self.links.spawn(async move {
                let opened = tokio::select! {
                    opened = shared.open(&address) => opened,
                    () = shared.stopped() => return (address, End::Stopped),
                };
                let end = match opened {
                    Ok(link) => End::Closed(link.run().await),
                    Err(error) => {
                        End::Failed { error, is_member: shared.is_member(&address).await }
                    }
                };
                (address, end)
            });
        }
    }

    fn ended(&mut self, address: &str, end: End) {
        match end {
            End::Failed { error, is_member } => {
                error!("({address}) error connecting to nsqd - {}", error.cause());
                if is_member {
                    self.failed.send_replace(Some(error));
                }
            }
            End::Closed(Err(error)) => {
                error!("({address}) IO error - {}", error.cause());
                self.losses.send_replace(());
            }
            End::Closed(Ok(())) | End::Stopped => {}
        }
        let now = self.shared.flow.now();
        if let Some(pause) = self.nodes.ended(address, now, rand::random()) {
            info!("({address}) re-connecting in {pause:?}");
        }
    }
}

/// Sleeps for `time`, or for ever with `None`.
async fn sleep_for(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}
