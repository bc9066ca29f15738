//! The publishers and consumers of a scenario, connected to real nodes.
//!
//! [`RealClients`] decides what they send and counts what they see. This file connects them.

mod consumers;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_client::{ClientError, Message, Options, Producer};
use grapevine_net::task::Tasks;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_simulations::plan::Plan;
use grapevine_simulations::real_clients::{Attempt, RETRY_PAUSE, RealClients};
use grapevine_simulations::results::Results;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::rest::Rest;
use super::steps::Surroundings;
use crate::cli::cluster::local_cluster::LocalCluster;
use crate::cli::cluster::lookups::NodeSet;
use crate::cli::cluster::ports::Service;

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
    /// Its HTTP address.
    lookups: Vec<String>,
    /// Whether consumers without a gateway behave like NSQ's libraries.
    are_consumers_stock: bool,
    surroundings: Mutex<Surroundings>,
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
        let consumers = core.consumers().to_vec();
        let rest = Rest::new(core.topics());
        let shared = Arc::new(Shared {
            wakes: (0..core.publisher_count()).map(|_| Notify::new()).collect(),
            core: Mutex::new(core),
            start,
            topics,
            nodes: (0..plan.nodes).map(|node| address(node, Service::Tcp)).collect(),
            gateways: (0..plan.nodes).map(gateway).collect(),
            lookups: (0..plan.nodes).map(|node| address(node, Service::Http)).collect(),
            are_consumers_stock: broker.stock.is_some(),
            surroundings: Mutex::default(),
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
            } else {
                tasks.spawn(Arc::clone(&shared).consume_at_nodes(consumer, index));
            }
        }
        Ok(Some(Self { shared, tasks, rest }))
    }

    /// Call this before each fault, which may end a process and its counters.
    pub(super) async fn note_drops(&mut self, cluster: &LocalCluster) {
        self.rest.read_drops(cluster).await;
    }

    /// Call this when a fault begins or ends.
    pub(super) fn note_surroundings(&self, surroundings: &Surroundings) {
        self.shared.surroundings.lock().clone_from(surroundings);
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

    /// Whether no partition lies between a client at `place` and a node.
    fn reaches(&self, place: Option<usize>, node: usize) -> bool {
        place.is_none_or(|place| {
            place == node || self.surroundings.lock().cuts.connects(place, node)
        })
    }

    fn is_usable(&self, place: Option<usize>, node: usize) -> bool {
        self.running.lock().contains(&node) && self.reaches(place, node)
    }

    /// The nodes that a client at `place` can use, in turn from `first` on.
    fn reached_from(&self, place: Option<usize>, first: usize) -> Vec<usize> {
        let all = (0..self.nodes.len()).map(|step| (first + step) % self.nodes.len());
        all.filter(|node| self.is_usable(place, *node)).collect()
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
            // A local publisher goes with its machine.
            let own_node = self.core.lock().only_node_of(topic, turn);
            if own_node.is_some_and(|node| self.surroundings.lock().gone.contains(&node)) {
                continue;
            }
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
        let Attempt { topic, number, choices, place } = attempt;
        let Topic { name, body_bytes, .. } = &self.topics[topic as usize];
        let mut body = number.to_string().into_bytes();
        body.resize(body.len().max(*body_bytes), b' ');
        let message =
            Message::new(body).with_key(publisher.to_string()).with_id(number.to_string());
        for node in choices.into_iter().filter(|node| self.is_usable(place, *node)) {
            match producers[node].publish_message(name, message.clone()).await {
                // The process has begun, but does not listen yet.
                Err(ClientError::Io { source, .. })
                    if source.kind() == io::ErrorKind::ConnectionRefused => {}
                answer => return answer.is_ok(),
            }
        }
        false
    }
}
