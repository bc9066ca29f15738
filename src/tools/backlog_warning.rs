//! What `nsq_tail` and `grapevine sub` do before their channel would take a backlog.
//!
//! A topic keeps its messages for its first channel. If that is ephemeral, they are gone with it.
//! Grapevine's nodes spare the backlog from the channel of a tail, but a stock nsqd does not.

use std::io::IsTerminal as _;
use std::time::Duration;

use grapevine_admin::words::counted;
use grapevine_broker::{DEAD_SUFFIX, only_watches};
use grapevine_client::{Lookup, Subscription};
use grapevine_net::task::Tasks;
use grapevine_protocol::documents::{LookupDocument, Producer, TopicStats};
use grapevine_protocol::is_ephemeral;
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::servers::{Servers, escaped};
use serde::Deserialize;
use tracing::warn;

use super::client_flags::ClientFlags;

/// Longest wait for a lookup, and then for the nodes. It delays the first message.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// How long a person at a terminal has to stop the tool before messages are lost.
const TIME_TO_STOP: Duration = Duration::from_secs(5);

/// The part of `/stats` that tells of a backlog.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeStats {
    topics: Option<Vec<TopicStats>>,
    /// Only a node of Grapevine has this field.
    draining: Option<bool>,
}

/// What a new channel would take from a topic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Backlog {
    Nothing,
    Messages(u64),
    /// No durable channel is known, and the nodes do not say how many messages wait.
    Unknown,
}

/// Logs a warning for each subscription that would take a backlog. If that would lose messages and
/// a person is watching, waits so that they can stop the tool.
pub(super) async fn warn_of_backlogs(
    tool: &str,
    subscriptions: &[Subscription],
    client: &ClientFlags,
) {
    let mut searches = Tasks::default();
    for subscription in subscriptions.iter().cloned() {
        let servers = servers_of(&subscription, client);
        searches.spawn(async move { (backlog_of(&subscription, &servers).await, subscription) });
    }
    let mut loses_messages = false;
    while let Some(Ok((backlog, subscription))) = searches.join_next().await {
        if let Some(warning) = warning(tool, &subscription, backlog) {
            warn!("{warning}");
        }
        loses_messages |=
            subscription.channel.is_ephemeral() && matches!(backlog, Backlog::Messages(_));
    }
    if loses_messages && std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        warn!("press Ctrl-C within {TIME_TO_STOP:?} to keep the messages");
        tokio::time::sleep(TIME_TO_STOP).await;
    }
}

/// Fails if a subscription that only watches its topic might take a backlog.
pub(super) async fn refuse_backlog(
    subscription: &Subscription,
    client: &ClientFlags,
) -> Result<(), String> {
    let topic = &subscription.topic;
    let found = match backlog_of(subscription, &servers_of(subscription, client)).await {
        Backlog::Nothing => return Ok(()),
        Backlog::Messages(count) => format!("has a backlog of {}", counted(count, "message")),
        Backlog::Unknown => "may have a backlog".to_owned(),
    };
    Err(format!(
        "topic {topic} {found} for its first channel, and watching the topic would drop that; \
         `grapevine peek {topic}` shows the messages, and `grapevine sub {topic}/CHANNEL` consumes \
         them"
    ))
}

fn servers_of(subscription: &Subscription, client: &ClientFlags) -> Servers {
    let named = Vec::from_iter(lookups(subscription).map(|(host, _)| host));
    client.servers(ANSWER_TIME_MAX, ANSWER_TIME_MAX).among_members_of(move || named.clone())
}

fn warning(tool: &str, subscription: &Subscription, backlog: Backlog) -> Option<String> {
    let Subscription { topic, channel, .. } = subscription;
    let advice = format!("`grapevine peek {topic}` shows messages and leaves them there");
    match backlog {
        Backlog::Messages(count) => {
            let backlog = counted(count, "message");
            let loss = match channel.is_ephemeral() {
                true => format!("those that are not printed are lost when {tool} ends"),
                false => "channels that come later get none of them".to_owned(),
            };
            Some(format!(
                "topic {topic} has no channel and a backlog of {backlog}. Channel {channel} takes \
                 them all, and {loss}; {advice}"
            ))
        }
        Backlog::Unknown if only_watches(topic, channel) => Some(format!(
            "if topic {topic} has no channel at a stock nsqd, {tool} takes its whole backlog there \
             and drops what it does not print"
        )),
        Backlog::Unknown if channel.is_ephemeral() => Some(format!(
            "if topic {topic} has no channel, {tool} takes its whole backlog and drops what it \
             does not print; {advice}"
        )),
        Backlog::Unknown | Backlog::Nothing => None,
    }
}

async fn backlog_of(subscription: &Subscription, servers: &Servers) -> Backlog {
    let Subscription { topic, channel, .. } = subscription;
    let only_reads = only_watches(topic, channel);
    // Only Grapevine's nodes have dead letters. Any other topic may be at a stock nsqd.
    let is_safe = only_reads && topic.ends_with(DEAD_SUFFIX);
    let unknown = if is_safe { Backlog::Nothing } else { Backlog::Unknown };
    let Some(found) = look_up(subscription, servers).await else { return unknown };
    let mut nodes = Vec::from_iter(found.producers.iter().map(Producer::http_address));
    nodes.sort_unstable();
    nodes.dedup();
    let path = format!(
        "/stats?format=json&include_clients=false&include_mem=false&topic={}",
        escaped(topic)
    );
    let mut count = 0_u64;
    let mut has_silent_node = false;
    for (_, answer) in servers.get_all::<NodeStats>(&nodes, &path, Timeout::Brief).await {
        match answer {
            Ok(stats) if only_reads && stats.draining.is_some() => {}
            Ok(stats) => count = count.saturating_add(stats.backlog(topic)),
            Err(_) => has_silent_node = true,
        }
    }
    match count {
        0 if has_silent_node && found.channels.iter().all(|name| is_ephemeral(name)) => unknown,
        0 => Backlog::Nothing,
        count => Backlog::Messages(count),
    }
}

impl NodeStats {
    /// The messages that wait for the topic's first durable channel.
    fn backlog(&self, topic: &str) -> u64 {
        let found = self.topics.iter().flatten().find(|it| it.topic_name == topic);
        let found = found.filter(|it| it.channels.iter().all(|it| is_ephemeral(&it.channel_name)));
        found.map_or(0, |it| it.depth.try_into().unwrap_or(0))
    }
}

/// The `host:port` of each lookup, and its path for the topic. The consumer reports a bad address.
fn lookups(subscription: &Subscription) -> impl Iterator<Item = (String, String)> {
    subscription.lookups.iter().filter_map(|address| {
        let lookup = Lookup::new(address, &subscription.options).ok()?;
        let (_, host) = lookup.base().split_once("://")?;
        Some((host.to_owned(), lookup.url(&subscription.topic).split_off(lookup.base().len())))
    })
}

/// The answers of all lookups together. `None`: none has answered, or there is none.
async fn look_up(subscription: &Subscription, servers: &Servers) -> Option<LookupDocument> {
    let mut requests = Tasks::default();
    for (host, path) in lookups(subscription) {
        let servers = servers.clone();
        requests.spawn(async move { servers.get::<LookupDocument>(&host, &path).await });
    }
    let mut all: Option<LookupDocument> = None;
    while let Some(Ok(answer)) = requests.join_next().await {
        let found = match answer {
            Ok(found) => found,
            Err(error) if error.reason == "TOPIC_NOT_FOUND" => LookupDocument::default(),
            Err(_) => continue,
        };
        let all = all.get_or_insert_default();
        all.channels.extend(found.channels);
        all.producers.extend(found.producers);
    }
    all
}
