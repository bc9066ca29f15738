//! The consumers of a scenario: they find real nodes, connect, and work.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use grapevine_client::{ClientError, Connection, Options};
use grapevine_net::task::Tasks;
use grapevine_net::{HttpClient, Limits};
use grapevine_protocol::MessageId;
use grapevine_protocol::documents::LookupDocument;
use grapevine_remote::lookups::lookup_path;
use grapevine_simulations::plan::{CLIENT_STALL_MAX, next_retransmission};
use grapevine_simulations::real_clients::Consumer;
use tokio::time::{Instant, sleep, sleep_until};

use super::Shared;
use crate::cli::cluster::lookups::NodeSet;

/// Time between two attempts of a consumer to connect.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// The limits of a consumer's lookup.
const LOOKUP_LIMITS: Limits = Limits {
    connect_timeout: Duration::from_secs(1),
    request_timeout: Duration::from_secs(1),
    body_bytes_max: 1 << 20,
};

impl Shared {
    async fn wait_for_begin(&self, consumer: Consumer) {
        let begins = self.core.lock().consumer_begins(consumer);
        sleep_until(self.start + begins).await;
    }

    /// Works at one gateway for as long as that lets it, and then at the next one.
    pub(super) async fn consume_at_gateways(self: Arc<Self>, consumer: Consumer, index: usize) {
        self.wait_for_begin(consumer).await;
        let mut first = consumer.place.unwrap_or(index);
        loop {
            let mut nodes = self.reached_from(consumer.place, first).into_iter();
            let found = nodes.find_map(|node| Some((node, self.gateways[node].as_ref()?)));
            if let Some((node, address)) = found {
                self.work_at(consumer, node, address).await;
                first = node + 1;
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Works at the nodes that lookups list. Like go-nsq, it asks with each poll, and when it loses
    /// a connection.
    pub(super) async fn consume_at_nodes(self: Arc<Self>, consumer: Consumer, index: usize) {
        self.wait_for_begin(consumer).await;
        let mut connections = Tasks::default();
        let mut connected = NodeSet::new();
        let mut poll_at = self.now();
        for turn in index.. {
            for node in self.look_up(consumer, turn).await {
                if connected.insert(node) {
                    let this = Arc::clone(&self);
                    connections.spawn(async move {
                        (node, this.work_at(consumer, node, &this.nodes[node]).await)
                    });
                }
            }
            while poll_at <= self.now() {
                poll_at += self.core.lock().slow_poll(poll_at).unwrap_or(RECONNECT_PAUSE);
            }
            loop {
                tokio::select! {
                    () = sleep_until(self.start + poll_at) => break,
                    Some(Ok((node, was_connected))) = connections.join_next() => {
                        connected.remove(&node);
                        if was_connected {
                            break;
                        }
                    }
                }
            }
        }
    }

    /// The nodes that the first lookup lists which answers. `turn` says where to begin.
    async fn look_up(&self, consumer: Consumer, turn: usize) -> Vec<usize> {
        let client = HttpClient::new(LOOKUP_LIMITS, None);
        // Fast consumers get no legs in the simulator either.
        let client = if self.are_consumers_stock { client.of_consumer() } else { client };
        let path = lookup_path(&self.topics[consumer.topic as usize].name);
        for node in self.reached_from(consumer.place, turn) {
            let url = format!("http://{}{path}", self.lookups[node]);
            let Ok(answer) = client.get(&url, &[]).await else { continue };
            let listed: LookupDocument = serde_json::from_slice(&answer.body).unwrap_or_default();
            let node_at = |address: String| self.lookups.iter().position(|it| *it == address);
            return listed.producers.iter().filter_map(|it| node_at(it.http_address())).collect();
        }
        Vec::new()
    }

    /// Returns when the connection has ended, and says whether there was one.
    async fn work_at(&self, consumer: Consumer, node: usize, address: &str) -> bool {
        if !self.reaches(consumer.place, node) {
            return false;
        }
        let Ok(connection) = self.connect(consumer, address).await else { return false };
        // The figures show what the end of a connection has cost.
        let _ = self.work(consumer, node, connection).await;
        true
    }

    async fn connect(&self, consumer: Consumer, address: &str) -> Result<Connection, ClientError> {
        let topic = &self.topics[consumer.topic as usize];
        let mut connection = Connection::open(address, &Options::default()).await?;
        connection.subscribe(&topic.name, &topic.channels[consumer.channel as usize]).await?;
        connection.note_ready(consumer.ready as usize);
        Ok(connection)
    }

    /// Waits as TCP would while a partition cuts a connection. Returns whether that survives.
    async fn gets_through(&self, consumer: Consumer, node: usize) -> bool {
        let since = Instant::now();
        let mut stalled = Duration::ZERO;
        while !self.reaches(consumer.place, node) && stalled < CLIENT_STALL_MAX {
            stalled = next_retransmission(stalled);
            sleep_until(since + stalled).await;
        }
        stalled < CLIENT_STALL_MAX
    }

    /// Takes messages and finishes each after its time, until the connection ends.
    async fn work(
        &self,
        consumer: Consumer,
        node: usize,
        mut connection: Connection,
    ) -> Result<(), ClientError> {
        // The end of each job, with the number and the id of its message.
        let mut jobs: BTreeSet<(Instant, u64, MessageId)> = BTreeSet::new();
        loop {
            let next_end = jobs.first().map(|(end, ..)| *end);
            let message = tokio::select! {
                biased;
                message = connection.message() => match message {
                    Ok(message) => Some(message),
                    // The message has moved or timed out, and the connection goes on.
                    Err(error) if error.code() == Some("E_FIN_FAILED") => continue,
                    Err(error) => return Err(error),
                },
                () = sleep_until(next_end.unwrap_or(self.start)), if next_end.is_some() => None,
            };
            if !self.gets_through(consumer, node).await {
                return Ok(());
            }
            if let Some(message) = message {
                // The user's own clients may publish to the same topic.
                let number = number_in(&message.body).unwrap_or(u64::MAX);
                let work = self.core.lock().delivered(consumer, number, self.now());
                jobs.insert((Instant::now() + work, number, message.id));
            } else if let Some((_, number, id)) = jobs.pop_first() {
                connection.note_finish(&id);
                connection.flush().await?;
                self.core.lock().finished(consumer, number, self.now());
            }
        }
    }
}

fn number_in(body: &[u8]) -> Option<u64> {
    std::str::from_utf8(body).ok()?.trim_end().parse().ok()
}
