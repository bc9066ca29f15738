//! A measured server: its addresses, its process, and the topics that the bench makes there.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use grapevine_client::{Connection, Options};
use grapevine_protocol::documents::{InfoDocument, StatsDocument};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_remote::servers::{Servers, Unanswered, escaped};
use parking_lot::Mutex;
use tokio::net::lookup_host;

use super::flags::BenchFlags;
use super::process::{Process, Usage};
use super::{Broken, Halt};
use crate::tls_probe::requires_tls;

const CONNECT_MAX: Duration = Duration::from_secs(5);

/// Timeout of an HTTP request. Removing a topic can take long, since its files are removed.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// Time for messages to move from a topic to its channels after the last publish.
const SETTLE_MAX: Duration = Duration::from_secs(120);

/// Time between two checks whether they have moved.
const SETTLE_PAUSE: Duration = Duration::from_millis(20);

/// A server, and the topics that the bench has made there.
#[derive(Debug)]
pub(super) struct Target {
    /// HTTP address as it was given, `host:port`.
    pub(super) address: String,
    /// TCP address for clients.
    pub(super) tcp_address: String,
    /// Options of the clients' connections.
    pub(super) options: Options,
    pub(super) version: String,
    /// `None` if the process is on another machine, in a container, or another user's.
    pub(super) process: Option<Process>,
    /// Prefix of the names of all topics that the bench makes.
    pub(super) prefix: String,
    servers: Servers,
    topics: Mutex<Vec<TopicName>>,
    /// Number of topics made, including removed ones, so that no name is used twice.
    made: AtomicU64,
}

impl Target {
    /// Asks the server for its version and, if `tcp` is empty, for its TCP port.
    ///
    /// # Errors
    ///
    /// The server is down, or is not an nsqd.
    pub(super) async fn find(http: &str, tcp: &str, flags: &BenchFlags) -> Result<Self, Broken> {
        let servers = flags.client.servers(CONNECT_MAX, ANSWER_MAX);
        let info: InfoDocument = servers.get(http, "/info").await?;
        let (host, _) = http.rsplit_once(':').unwrap_or((http, ""));
        let tcp_address = match tcp {
            "" => format!("{host}:{}", info.tcp_port),
            tcp => tcp.to_owned(),
        };
        let mut target = Self {
            address: http.to_owned(),
            options: flags.options.clone(),
            version: info.version,
            process: process(&[http, &tcp_address]).await,
            tcp_address,
            prefix: format!("grapevine_bench_{:08x}_", rand::random::<u32>()),
            servers,
            topics: Mutex::default(),
            made: AtomicU64::new(0),
        };
        if tcp.is_empty() && info.tcp_port <= 0 {
            return Err(target.unfit("this is no nsqd, or it has no TCP port"));
        }
        if !target.options.tls_v1 {
            // The next connection reports a port that does not answer.
            target.options.tls_v1 = requires_tls([target.tcp_address.clone()]).await == Ok(true);
        }
        target.check_tcp().await?;
        Ok(target)
    }

    /// Checks that both addresses lead to the same server. A port may be forwarded to another one,
    /// which must get no load. The topic for this check is ephemeral.
    async fn check_tcp(&self) -> Result<(), Broken> {
        let topic = TopicName::new(format!("{}#ephemeral", self.prefix)).expect("a short name");
        let channel = ChannelName::new("check#ephemeral").expect("a short name");
        let mut connection = Connection::open(&self.tcp_address, &self.options).await?;
        connection.subscribe(&topic, &channel).await?;
        match self.stats(Some(&topic)).await?.topics {
            Some(topics) if !topics.is_empty() => Ok(()),
            _ => Err(self.unfit(format!(
                "{} leads to another server; name its TCP address",
                self.tcp_address
            ))),
        }
    }

    /// An error that names this server.
    pub(super) fn unfit(&self, what: impl Into<String>) -> Broken {
        Broken::Unfit { address: self.address.clone(), what: what.into() }
    }

    /// Makes a topic with these channels. [`remove_topics`](Self::remove_topics) removes it.
    pub(super) async fn make_topic(&self, channels: &[ChannelName]) -> Result<TopicName, Broken> {
        let number = self.made.fetch_add(1, Ordering::Relaxed);
        let topic = TopicName::new(format!("{}{number}", self.prefix)).expect("a short name");
        self.topics.lock().push(topic.clone());
        self.servers.post(&self.address, &format!("/topic/create?topic={topic}")).await?;
        for channel in channels {
            let path = format!("/channel/create?topic={topic}&channel={channel}");
            self.servers.post(&self.address, &path).await?;
        }
        Ok(topic)
    }

    /// Removes all topics that the bench has made, with their messages.
    ///
    /// # Errors
    ///
    /// The server refuses or does not answer. The next call tries the remaining topics again.
    pub(super) async fn remove_topics(&self) -> Result<(), Unanswered> {
        loop {
            let Some(topic) = self.topics.lock().last().cloned() else { return Ok(()) };
            let path = format!("/topic/delete?topic={topic}");
            match self.servers.post(&self.address, &path).await {
                Err(refused) if refused.status != Some(404) => return Err(refused),
                _ => self.topics.lock().pop(),
            };
        }
    }

    /// Waits until every message is in the channels of its topic. nsqd moves messages there after
    /// it has acknowledged them, which is part of their cost. Returns the usage of the process
    /// before the last check.
    pub(super) async fn wait_until_quiet(&self, halt: &Halt) -> Result<Option<Usage>, Broken> {
        let topics = self.topics.lock().clone();
        let only = if let [topic] = &topics[..] { Some(topic) } else { None };
        let started = Instant::now();
        loop {
            halt.check()?;
            let usage = self.usage();
            let stats = self.stats(only).await?.topics.unwrap_or_default();
            let own = stats.iter().filter(|topic| topic.topic_name.starts_with(&self.prefix));
            if own.map(|topic| topic.depth).sum::<i64>() == 0 {
                return Ok(usage);
            }
            if started.elapsed() > SETTLE_MAX {
                let what = "messages are not in their channels yet; want fewer -messages";
                return Err(self.unfit(format!("after {SETTLE_MAX:?} {what}")));
            }
            tokio::time::sleep(SETTLE_PAUSE).await;
        }
    }

    async fn stats(&self, topic: Option<&TopicName>) -> Result<StatsDocument, Unanswered> {
        let topic = topic.map(|topic| format!("&topic={}", escaped(topic.as_str())));
        let path = "/stats?format=json&include_clients=false&include_mem=false";
        self.servers.get(&self.address, &format!("{path}{}", topic.unwrap_or_default())).await
    }

    /// Usage of the process so far, if the process is visible.
    pub(super) fn usage(&self) -> Option<Usage> {
        self.process?.usage()
    }
}

/// The process that listens at all of these addresses, if it is on this machine.
async fn process(addresses: &[&str]) -> Option<Process> {
    let mut places: Vec<Vec<SocketAddr>> = Vec::new();
    for address in addresses {
        places.push(lookup_host(address).await.ok()?.collect());
    }
    Process::listening(&places)
}
