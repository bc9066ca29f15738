//! The publishers and consumers of a scenario, connected to real nodes.
//!
//! [`RealClients`] decides what they send and counts what they see. This file connects them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_client::{ClientError, Connection, Message, Options, Producer};
use grapevine_net::task::Tasks;
use grapevine_net::{HttpClient, Limits};
use grapevine_protocol::{ChannelName, MessageId, TopicName};
use grapevine_simulations::plan::Plan;
use grapevine_simulations::real_clients::{Attempt, Consumer, RETRY_PAUSE, RealClients};
use grapevine_simulations::results::Results;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::rest::Rest;
use crate::cli::cluster::local_cluster::LocalCluster;
use crate::cli::cluster::lookups::NodeSet;
use crate::cli::cluster::ports::Service;

/// Time between two attempts of a consumer to connect.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// The limits of a consumer's lookup.
const LOOKUP_LIMITS: Limits = Limits {
    connect_timeout: Duration::from_secs(1),
    request_timeout: Duration::from_secs(1),
    body_bytes_max: 1 << 20,
};

/// Most bytes of a body. Nodes refuse larger ones by default.
const BODY_BYTES_MAX: u64 = 1 << 20;

/// Clients that run until they are ended or dropped.
pub(super) struct Clients {
    shared: Arc<Shared>,
    tasks: Tasks<()>,
    rest: Rest,
}

struct Shared {
    core: Mutex<RealClients>,
    start: Instant,
    topics: Vec<Topic>,
    /// The TCP address of each node.
    nodes: Vec<String>,
    /// That of its gateway, if consumers use it.
    gateways: Vec<Option<String>>,
    /// Its HTTP address, if consumers behave like libraries that ask a lookup.
    lookups: Vec<Option<String>>,
    /// Like simulated clients, these know at once which nodes run.
    running: Mutex<NodeSet>,
    /// Tells each publisher of new messages.
    wakes: Vec<Notify>,
}

struct Topic {
    name: TopicName,
    channels: Vec<ChannelName>,
    body_bytes: usize,
}

impl Clients {
    /// Starts the clients of a plan whose time begins at `start`. `None`: it has no named topics.
    pub(super) fn start(
        plan: &Plan,
        cluster: &LocalCluster,
        start: Instant,
    ) -> io::Result<Option<Self>> {
        let Some((core, broker)) = RealClients::new(plan).zip(plan.broker.as_ref()) else {
            return Ok(None);
        };
        let mut topics = Vec::new();
        for topic in core.topics() {
            let channels = topic.channels.iter().map(ChannelName::new);
            topics.push(Topic {
                name: TopicName::new(&topic.name).map_err(io::Error::other)?,
                channels: channels.collect::<Result<_, _>>().map_err(io::Error::other)?,
                body_bytes: topic.body_bytes.min(BODY_BYTES_MAX) as usize,
            });
        }
        let address = |node: usize, service| cluster.nodes()[node].address(service).to_string();
        let gateway =
            |node| broker.has_gateway_at(node).then(|| address(node, Service::GatewayTcp));
        let lookup = |node| broker.stock.map(|_| address(node, Service::Http));
        let consumers = core.consumers().to_vec();
        let rest = Rest::new(core.topics());
        let shared = Arc::new(Shared {
            wakes: (0..core.publisher_count()).map(|_| Notify::new()).collect(),
            core: Mutex::new(core),
            start,
            topics,
            nodes: (0..plan.nodes).map(|node| address(node, Service::Tcp)).collect(),
            gateways: (0..plan.nodes).map(gateway).collect(),
            lookups: (0..plan.nodes).map(lookup).collect(),
            running: Mutex::new(cluster.running()),
        });

        let mut tasks = Tasks::default();
        tasks.spawn(Arc::clone(&shared).make_backlogs());
        for topic in 0..shared.topics.len() as u32 {
            tasks.spawn(Arc::clone(&shared).make_messages(topic, plan.load_ends_at()));
        }
        for publisher in 0..shared.wakes.len() as u32 {
            tasks.spawn(Arc::clone(&shared).publish(publisher));
        }
        for (index, consumer) in consumers.into_iter().enumerate() {
            if broker.gateway {
                tasks.spawn(Arc::clone(&shared).consume_at_gateways(consumer, index));
                continue;
            }
            let lost_connection = Arc::new(Notify::new());
            for node in 0..plan.nodes {
                let lost_connection = Arc::clone(&lost_connection);
                tasks.spawn(Arc::clone(&shared).consume_at_node(consumer, node, lost_connection));
            }
        }
        Ok(Some(Self { shared, tasks, rest }))
    }

    /// Call this before each fault, which may end a process and its counters.
    pub(super) async fn note_drops(&mut self, cluster: &LocalCluster) {
        self.rest.read_drops(cluster).await;
    }

    /// Call this after each fault.
    pub(super) fn note_running(&self, cluster: &LocalCluster) {
        *self.shared.running.lock() = cluster.running();
    }

    /// Ends all clients, and finds out what has become of the messages that they have not finished.
    /// Failovers may bring some of these until `deadline`.
    pub(super) async fn end(
        mut self,
        cluster: &mut LocalCluster,
        deadline: Instant,
    ) -> io::Result<Results> {
        self.tasks.shutdown().await;
        let end = self.shared.now();
        self.rest.explain(cluster, &self.shared.core, deadline).await?;
        Ok(self.shared.core.lock().results(end))
    }
}

impl Shared {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// The running nodes in the order in which a client tries them.
    fn running_from(&self, first: usize) -> Vec<usize> {
        let running = self.running.lock();
        let all = (0..self.nodes.len()).map(|step| (first + step) % self.nodes.len());
        all.filter(|node| running.contains(node)).collect()
    }

    async fn make_backlogs(self: Arc<Self>) {
        sleep_until(self.start + RealClients::backlogs_begin()).await;
        self.core.lock().make_backlogs(self.now());
        self.wakes.iter().for_each(Notify::notify_one);
    }

    async fn make_messages(self: Arc<Self>, topic: u32, until: Duration) {
        for turn in 0.. {
            let due = self.core.lock().message_due(topic, turn);
            let Some(due) = due.filter(|due| *due < until) else { return };
            sleep_until(self.start + due).await;
            let publisher = self.core.lock().make_message(topic, turn, self.now());
            self.wakes[publisher as usize].notify_one();
        }
    }

    /// Sends a publisher's messages one by one, and repeats each until it gets its `OK`.
    async fn publish(self: Arc<Self>, publisher: u32) {
        // On a shared connection, one publisher's wait or error would be that of all.
        let producers = self.nodes.iter().map(|address| Producer::new(address, Options::default()));
        let producers = Vec::from_iter(producers);
        loop {
            let attempt = self.core.lock().begin_attempt(publisher, self.now());
            let Some(attempt) = attempt else {
                self.wakes[publisher as usize].notified().await;
                continue;
            };
            let is_acknowledged = self.send(&producers, publisher, attempt).await;
            self.core.lock().end_attempt(publisher, is_acknowledged, self.now());
            if !is_acknowledged {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Sends a message to the first node that takes a connection. Returns whether it got `OK`.
    async fn send(&self, producers: &[Producer], publisher: u32, attempt: Attempt) -> bool {
        let Attempt { topic, number, first_choice } = attempt;
        let Topic { name, body_bytes, .. } = &self.topics[topic as usize];
        let mut body = number.to_string().into_bytes();
        body.resize(body.len().max(*body_bytes), b' ');
        let message =
            Message::new(body).with_key(publisher.to_string()).with_id(number.to_string());
        for node in self.running_from(first_choice) {
            match producers[node].publish_message(name, message.clone()).await {
                // The process has begun, but does not listen yet.
                Err(ClientError::Io { source, .. })
                    if source.kind() == io::ErrorKind::ConnectionRefused => {}
                answer => return answer.is_ok(),
            }
        }
        false
    }

    async fn wait_for_begin(&self, consumer: Consumer) {
        let begins = self.core.lock().consumer_begins(consumer);
        sleep_until(self.start + begins).await;
    }

    /// Works at one gateway for as long as that lets it, and then at the next one.
    async fn consume_at_gateways(self: Arc<Self>, consumer: Consumer, mut first: usize) {
        self.wait_for_begin(consumer).await;
        loop {
            let mut nodes = self.running_from(first).into_iter();
            let found = nodes.find_map(|node| Some((node, self.gateways[node].as_ref()?)));
            if let Some((node, address)) = found {
                // The figures show what the end of a connection has cost.
                if let Ok(connection) = self.connect(consumer, address, None).await {
                    let _ = self.work(consumer, connection).await;
                }
                first = node + 1;
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Works at one node whenever it runs. Like go-nsq, it returns to that node with the consumer's
    /// next poll, or when the consumer loses another connection.
    async fn consume_at_node(
        self: Arc<Self>,
        consumer: Consumer,
        node: usize,
        lost_connection: Arc<Notify>,
    ) {
        self.wait_for_begin(consumer).await;
        let mut poll_at = self.now();
        loop {
            let lookup = self.lookups[node].as_deref();
            let runs = self.running.lock().contains(&node);
            if runs && let Ok(connection) = self.connect(consumer, &self.nodes[node], lookup).await
            {
                let _ = self.work(consumer, connection).await;
                lost_connection.notify_waiters();
            }
            while poll_at <= self.now() {
                poll_at += self.core.lock().slow_poll(poll_at).unwrap_or(RECONNECT_PAUSE);
            }
            tokio::select! {
                () = sleep_until(self.start + poll_at) => {}
                () = lost_connection.notified() => {}
            }
        }
    }

    async fn connect(
        &self,
        consumer: Consumer,
        address: &str,
        lookup: Option<&str>,
    ) -> Result<Connection, ClientError> {
        let topic = &self.topics[consumer.topic as usize];
        let mut connection = Connection::open(address, &Options::default()).await?;
        connection.subscribe(&topic.name, &topic.channels[consumer.channel as usize]).await?;
        if let Some(lookup) = lookup {
            // This makes it a lookup consumer. Only now is the node sure to list itself.
            let url = format!("http://{lookup}/lookup?topic={}", topic.name.replace('#', "%23"));
            // Without an answer it gets no legs, and the figures show what that has cost.
            let _ = HttpClient::new(LOOKUP_LIMITS, None).of_consumer().get(&url, &[]).await;
        }
        connection.note_ready(consumer.ready as usize);
        Ok(connection)
    }

    /// Takes messages and finishes each after its time, until the connection ends.
    async fn work(
        &self,
        consumer: Consumer,
        mut connection: Connection,
    ) -> Result<(), ClientError> {
        // The end of each job, with the number and the id of its message.
        let mut jobs: BTreeSet<(Instant, u64, MessageId)> = BTreeSet::new();
        loop {
            let next_end = jobs.first().map(|(end, ..)| *end);
            tokio::select! {
                biased;
                message = connection.message() => match message {
                    Ok(message) => {
                        // The user's own clients may publish to the same topic.
                        let number = number_in(&message.body).unwrap_or(u64::MAX);
                        let work = self.core.lock().delivered(consumer, number, self.now());
                        jobs.insert((Instant::now() + work, number, message.id));
                    }
                    // The message has moved or timed out, and the connection goes on.
                    Err(error) if error.code() == Some("E_FIN_FAILED") => {}
                    Err(error) => return Err(error),
                },
                () = sleep_until(next_end.unwrap_or(self.start)), if next_end.is_some() => {
                    let Some((_, number, id)) = jobs.pop_first() else { continue };
                    connection.note_finish(&id);
                    connection.flush().await?;
                    self.core.lock().finished(consumer, number, self.now());
                }
            }
        }
    }
}

fn number_in(body: &[u8]) -> Option<u64> {
    std::str::from_utf8(body).ok()?.trim_end().parse().ok()
}
