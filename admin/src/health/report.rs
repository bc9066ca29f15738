//! `GET /health/report`: what one node knows about itself.
//!
//! Times are ages, so that they hold although the node's clock is wrong.

use std::collections::BTreeMap;

use grapevine_protocol::documents::StatsDocument;
use serde::{Deserialize, Serialize};

use super::{Kind, LastQueues, Protection, Stop};

/// The report of a node.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Report {
    /// Its id; empty for a stock nsqd.
    pub node: String,
    /// Its clock in Unix nanoseconds; 0 for a stock nsqd.
    pub now: i64,
    /// Its start in Unix seconds.
    pub start_time: i64,
    /// What is wrong with the node itself, and whether it starts or drains.
    pub troubles: Vec<OwnTrouble>,
    /// The disk space for its messages.
    pub disk: Option<Disk>,
    /// What its process uses; `None` where the system does not tell.
    pub resources: Option<Resources>,
    /// Its messages.
    pub backlog: Backlog,
    /// Its messages with fewer replicas than configured.
    pub under_replicated: u64,
    /// Whether they lack nodes for their replicas, so that waiting does not help.
    pub lacks_nodes: bool,
    /// The nodes that it expects back, and has no replication stream to.
    pub absent: Vec<Absent>,
    /// The ids of those absent nodes whose messages all have their replicas again.
    pub rebuilt: Vec<String>,
    /// The nodes that it has stopped waiting for after their `forget_after`. Until an operator
    /// forgets them too, they keep it from acknowledging alone under `safety`.
    pub forgotten: Vec<Absent>,
    /// The members that it regards as down.
    pub down: Vec<Down>,
    /// A hash of what it knows of the members that are up. Nodes that agree have the same one.
    pub members_hash: u64,
    /// The last backlogs of some other members.
    pub neighbours: Vec<ReportedBacklog>,
    /// The members that have just said that they load their topics.
    pub loading: Vec<Loading>,
    /// Some of its channels whose consumers are at long jobs, as `topic/channel`.
    pub long_jobs: Vec<String>,
    /// The last clean stops of nodes.
    pub stops: Vec<Stop>,
    /// The replication factors of its topics.
    pub replicas: ReplicationFactors,
    /// How it protects its messages; `None` for a stock nsqd.
    pub protection: Option<Protection>,
    /// The lookup address of its gateway; empty if it has none.
    pub gateway: String,
    /// Some of its channels that have consumers, as `topic/channel`.
    pub consumed: Vec<String>,
    /// The topics whose home it is, or the first of them by name if there are very many.
    pub home_of: Vec<String>,
    /// Some of its topics whose home waits for a node, or has gone on without one.
    pub homes: Vec<HomeState>,
    /// The names of the members that are older than release 0.6.0.
    pub older_builds: Vec<String>,
    /// Whether members are down, and running nodes deliver all messages of its replicas.
    pub has_failed_over: bool,
    /// The highest values of [`Queue::oldest_due`], by `topic/channel`.
    pub oldest_due: BTreeMap<String, u64>,
    /// Number of queues that the request selects.
    pub found: usize,
    /// The first of them.
    pub queues: Vec<Queue>,
}

/// A member that loads its topics. Gossip has none of its ports yet, so it cannot be asked.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Loading {
    /// Its id.
    pub node: String,
    /// Its HTTP address.
    pub name: String,
    /// Its start in Unix seconds.
    pub start_time: i64,
    /// Its progress, and whether it keeps crashing.
    pub troubles: Vec<OwnTrouble>,
}

/// The number of replicas that a node gives to new messages.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct ReplicationFactors {
    /// For the topics that are not listed; `None` if that is not known.
    pub usual: Option<u8>,
    /// The topics with another number.
    pub topics: BTreeMap<String, u8>,
}

/// Something that a node says about itself.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct OwnTrouble {
    /// What it is.
    pub kind: Kind,
    /// A sentence without the node's name.
    pub text: String,
}

/// Bytes of a node's file system, or of `-max-disk-bytes` if less is left of that.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Disk {
    /// All of them.
    pub size: u64,
    /// Those that are left.
    pub free: u64,
}

/// What the process of a node uses.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Resources {
    /// Resident memory, in bytes.
    pub memory: u64,
    /// Open files and connections.
    pub open_files: u64,
    /// Their limit (`ulimit -n`).
    pub open_files_max: u64,
}

/// The unfinished messages of a node. Each counts once for each channel.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Backlog {
    /// All of them.
    pub unfinished: u64,
    /// Those that no other node has.
    pub only_here: u64,
}

/// A node that was neither drained, replaced nor forgotten, and is away.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Absent {
    /// Its id.
    pub node: String,
    /// Its HTTP address; empty if that is not known.
    pub name: String,
}

impl Absent {
    /// What an operator knows it by.
    pub fn name_or_id(&self) -> &str {
        if self.name.is_empty() { &self.node } else { &self.name }
    }
}

/// A member that is down.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Down {
    /// Its id.
    pub node: String,
    /// Since when; `None` if the node that reports has not seen it go.
    pub seconds: Option<u64>,
}

/// What a member has last said about its backlog.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct ReportedBacklog {
    /// Its id.
    pub node: String,
    /// What it has said.
    pub backlog: Backlog,
    /// How long ago.
    pub milliseconds: u64,
    /// Its queues, if it is down.
    #[serde(skip_serializing_if = "LastQueues::is_empty")]
    pub queues: LastQueues,
}

/// What a node knows about the home of one of its topics.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct HomeState {
    /// Name of the topic.
    pub topic: String,
    /// For how many seconds its publishes or channels have waited.
    pub seconds: u64,
    /// The names of the nodes that they wait for.
    pub awaited: Vec<String>,
    /// The names of the nodes without which this node has gone on as the home.
    pub missing: Vec<String>,
}

/// A message that was delivered again and again.
#[derive(Clone, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(default)]
pub struct Failing {
    /// Its deliveries.
    pub attempts: u16,
    /// Its id.
    pub id: String,
}

/// A message of a channel with `in_order` that has held back others of its key for a while.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Blocking {
    /// Its id.
    pub id: String,
    /// The beginning of its key; empty if the body does not have it, or if it is hidden.
    pub key: String,
    /// Whether the key is left out, because the caller may not see messages.
    #[serde(skip_serializing_if = "is_default")]
    pub key_hidden: bool,
    /// Its deliveries.
    pub attempts: u16,
    /// For how long it has had its turn.
    pub seconds: u64,
    /// The messages behind it.
    pub behind: u64,
}

impl Blocking {
    /// `key "42"`, or other words if the key's text is not known.
    pub fn key_in_words(&self) -> String {
        if self.key.is_empty() { "its key".to_owned() } else { format!("key {:?}", self.key) }
    }
}

/// A client that has lately published to a topic over HTTP, at one node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct HttpPublisher {
    /// The IP address that its requests come from.
    pub host: String,
    /// The beginning of its `User-Agent`.
    pub user_agent: String,
    /// The messages that it has published.
    pub messages: u64,
}

/// A channel, the messages that a topic keeps back, or the dead letters of a channel.
///
/// JSON leaves out what is 0. Rates are messages a second, over the last ten seconds.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Queue {
    /// Name of the topic.
    pub topic: String,
    /// Name of the channel; empty for the topic itself.
    pub channel: String,
    /// Messages that no consumer has, without deferred ones.
    #[serde(skip_serializing_if = "is_default")]
    pub waiting: u64,
    /// Messages with consumers.
    #[serde(skip_serializing_if = "is_default")]
    pub in_flight: u64,
    /// Messages that wait for their time.
    #[serde(skip_serializing_if = "is_default")]
    pub deferred: u64,
    /// Subscribed connections.
    #[serde(skip_serializing_if = "is_default")]
    pub consumers: u64,
    /// Legs of lookup consumers, which count only where they are connected.
    #[serde(skip_serializing_if = "is_default")]
    pub legs: u64,
    /// Age of the first waiting message, in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub oldest: u64,
    /// The same, but at most the time since the queue was empty. A delay is no lag.
    #[serde(skip_serializing_if = "is_default")]
    pub lag: u64,
    /// For how many seconds the oldest waiting message has been due.
    #[serde(skip_serializing_if = "is_default")]
    pub oldest_due: u64,
    /// Seconds in which messages have waited and none was finished.
    #[serde(skip_serializing_if = "is_default")]
    pub standstill: u64,
    /// Rate of messages that come.
    #[serde(skip_serializing_if = "is_default")]
    pub rate_in: f64,
    /// Rate of messages that consumers finish.
    #[serde(skip_serializing_if = "is_default")]
    pub rate_out: f64,
    /// Rate at which `waiting` grows; below 0 if it shrinks.
    pub growth: f64,
    /// Rate of messages that its limit drops.
    #[serde(skip_serializing_if = "is_default")]
    pub overflow: f64,
    /// Rate of messages that its `message_ttl` drops.
    #[serde(skip_serializing_if = "is_default")]
    pub expired: f64,
    /// Whether consumers have messages, and none has timed out or was requeued in the standstill.
    #[serde(skip_serializing_if = "is_default")]
    pub working: bool,
    /// Whether a consumer takes messages over HTTP, and so is not ready between its requests.
    #[serde(skip_serializing_if = "is_default")]
    pub polled: bool,
    /// Whether its messages are late only because a restart has sent its consumers away.
    #[serde(skip_serializing_if = "is_default")]
    pub awaits_poll: bool,
    /// Whether its limit refuses publishers.
    #[serde(skip_serializing_if = "is_default")]
    pub full: bool,
    /// Whether it is paused.
    #[serde(skip_serializing_if = "is_default")]
    pub paused: bool,
    /// Whether its messages wait for `max_rate` or `max_in_flight`.
    #[serde(skip_serializing_if = "is_default")]
    pub throttled: bool,
    /// The seconds that its backlog needs at these limits; 0 if that is not known.
    #[serde(skip_serializing_if = "is_default")]
    pub throttled_for: u64,
    /// Waiting messages that are delivered alone, because one of them may crash its worker.
    #[serde(skip_serializing_if = "is_default")]
    pub suspects: u64,
    /// Whether its throttled backlog has kept growing in the last minutes.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_growing: bool,
    /// The requeues and timeouts since nearly all attempts have begun to fail; 0 if they do not.
    #[serde(skip_serializing_if = "is_default")]
    pub failed_attempts: u64,
    /// The messages that were finished in that time.
    #[serde(skip_serializing_if = "is_default")]
    pub good_attempts: u64,
    /// The ordering key that most of its backlog waits for.
    #[serde(skip_serializing_if = "is_default")]
    pub busy_key: Option<Blocking>,
    /// A message that fails.
    #[serde(skip_serializing_if = "is_default")]
    pub failing: Option<Failing>,
    /// The messages that have lately become dead letters, one after the other and with no FIN
    /// between them.
    #[serde(skip_serializing_if = "is_default")]
    pub dead_in_a_row: u64,
    /// Up to ten messages that block their keys, the one with the most behind it first.
    #[serde(skip_serializing_if = "is_default")]
    pub blocking: Vec<Blocking>,
    /// Whether so many wait behind busy keys that other keys wait too.
    #[serde(skip_serializing_if = "is_default")]
    pub blocks_all: bool,
    /// Number of dead letters. They have a row of their own, in which `oldest` is about them.
    #[serde(skip_serializing_if = "is_default")]
    pub dead: u64,
    /// Whether no dead letter has come lately.
    #[serde(skip_serializing_if = "is_default")]
    pub dead_are_old: bool,
    /// Whether those that have come lately are only rejections of a small share of the jobs.
    #[serde(skip_serializing_if = "is_default")]
    pub dead_are_few_rejections: bool,
    /// The settings that apply, each with its origin. Only in a report about one queue.
    #[serde(skip_serializing_if = "is_default")]
    pub settings: Vec<String>,
    /// The HTTP clients that publish to its topic. Only in a report about one queue.
    #[serde(skip_serializing_if = "is_default")]
    pub http_publishers: Vec<HttpPublisher>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Report {
    /// Most names in [`consumed`](Self::consumed).
    pub const CONSUMED_MAX: usize = 1_000;

    /// Removes the text of blocked keys, which is the only part of a message that a report has.
    pub fn hide_keys(&mut self) {
        for blocking in
            self.queues.iter_mut().flat_map(|it| it.blocking.iter_mut().chain(&mut it.busy_key))
        {
            blocking.key.clear();
            blocking.key_hidden = true;
        }
    }

    /// The report of a stock nsqd, as far as its `/stats` tell. They have no times and no rates.
    pub fn of_stats(stats: StatsDocument) -> Self {
        let mut queues = Vec::new();
        for topic in stats.topics.into_iter().flatten() {
            let of_topic = Queue { topic: topic.topic_name, ..Queue::default() };
            queues.extend(topic.channels.into_iter().map(|channel| Queue {
                channel: channel.channel_name,
                waiting: channel.depth.unsigned_abs(),
                in_flight: channel.in_flight_count.unsigned_abs(),
                deferred: channel.deferred_count.unsigned_abs(),
                consumers: channel.client_count.unsigned_abs(),
                paused: channel.paused,
                ..of_topic.clone()
            }));
            let waiting = topic.depth.unsigned_abs();
            let paused = topic.paused;
            queues.push(Queue { waiting, paused, ..of_topic });
        }
        // The age of a message is unknown, so each one that lacks a consumer counts as late.
        let deserted = queues.iter_mut().filter(|it| it.waiting > 0 && it.consumers == 0);
        let deserted = deserted.filter(|it| !it.channel.is_empty());
        for it in deserted {
            it.lag = super::queues::LAG_MIN;
        }
        let unfinished = queues.iter().map(|it| it.waiting + it.in_flight + it.deferred).sum();
        let storage = stats.health.strip_prefix("NOK - ").map(str::to_owned);
        Self {
            start_time: stats.start_time,
            troubles: Vec::from_iter(storage.map(|text| OwnTrouble { kind: Kind::Storage, text })),
            backlog: Backlog { unfinished, only_here: unfinished },
            found: queues.len(),
            consumed: Self::consumed_among(&queues),
            queues,
            ..Self::default()
        }
    }

    /// The names for [`consumed`](Self::consumed).
    pub fn consumed_among(queues: &[Queue]) -> Vec<String> {
        let consumed = queues.iter().filter(|queue| queue.consumers > 0);
        consumed.take(Self::CONSUMED_MAX).map(Queue::name).collect()
    }

    pub(super) fn says(&self, kind: Kind) -> bool {
        self.troubles.iter().any(|it| it.kind == kind)
    }
}
