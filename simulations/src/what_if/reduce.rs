//! Makes a cluster small enough for quick runs, and notes how. Rates are scaled by the run itself.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_broker::{Policies, Rules};
use grapevine_format::counted;
use grapevine_protocol::{ChannelName, TopicName};

use super::cluster::{Backlog, Cluster, Topic};
use crate::scenario::CONSUMER_LAG;
use crate::text;

/// Most nodes of a simulated cluster: three zones of three, and more than any replication factor.
const NODES_MAX: usize = 9;

/// Most zones. Each keeps a node, also beyond `NODES_MAX`, so that its loss can be played.
const ZONES_MAX: usize = 32;

/// Most topics that are simulated by themselves. The others are merged with similar ones.
const TOPICS_MAX: usize = 4;

/// Most channels of a topic. Channels with the same rules fare alike, so one of them is enough.
const CHANNELS_MAX: usize = 3;

/// Longest drain. A simulated node waits for all of it, although it hands over its few messages
/// at once.
pub(super) const DRAIN_MAX: Duration = Duration::from_secs(5);

/// Longest `-repair-after` that a plan may have. No outage lasts longer.
const REPAIR_AFTER_MAX: Duration = Duration::from_secs(3600);

/// Longest `-takeover-after`. A run lasts longer than it.
const TAKEOVER_AFTER_MAX: Duration = Duration::from_secs(600);

/// Returns the cluster that is simulated. It keeps the nodes in `wanted`, up to its size limit.
pub(crate) fn reduce(mut cluster: Cluster, wanted: &[usize]) -> Result<Cluster, String> {
    let policies = grapevine_syntax::parse_policies(&cluster.policies)?;
    check_min_replicas(&cluster)?;
    let most = cluster.topics.iter().flat_map(|topic| &topic.replicas).copied().max();
    if let Some(factor) = most.filter(|factor| *factor > cluster.nodes.len()) {
        cluster
            .notes
            .push(format!("{factor} replicas need {factor} nodes, so all messages have too few."));
    }
    let zones = cluster.zones().len();
    if zones > ZONES_MAX {
        return Err(format!(
            "the cluster has {zones} zones, and at most {ZONES_MAX} are simulated"
        ));
    }
    for topic in &mut cluster.topics {
        keep_distinct_channels(topic, &policies);
        leave_out_lag(topic);
    }
    keep_few_nodes(&mut cluster, wanted);
    merge_topics(&mut cluster, &policies);
    let settings = &mut cluster.settings;
    if settings.takeover_after > TAKEOVER_AFTER_MAX {
        settings.takeover_after = TAKEOVER_AFTER_MAX;
        let time = text::time(TAKEOVER_AFTER_MAX);
        cluster.notes.push(format!("Failovers begin after {time}, so real messages wait longer."));
    }
    settings.drain_on_stop = settings.drain_on_stop.min(DRAIN_MAX);
    settings.stop_wait = settings.stop_wait.min(DRAIN_MAX);
    settings.repair_after = settings.repair_after.min(REPAIR_AFTER_MAX);
    Ok(cluster)
}

/// Refuses a cluster that acknowledges nothing, because it would pass every check.
fn check_min_replicas(cluster: &Cluster) -> Result<(), String> {
    let nodes = cluster.nodes.len();
    for topic in &cluster.topics {
        let mut needed = cluster
            .nodes
            .iter()
            .zip(&topic.replicas)
            .map(|(node, factor)| node.min_replicas.min(*factor));
        if needed.all(|needed| needed > nodes) {
            return Err(format!(
                "min_replicas asks for more than {}, so every publish to {} is refused",
                counted(nodes, "node"),
                topic.name
            ));
        }
    }
    Ok(())
}

/// Takes those messages out of a backlog by which simulated consumers are behind anyway.
fn leave_out_lag(topic: &mut Topic) {
    let lag = (topic.rate * CONSUMER_LAG.as_secs_f64()).ceil() as u64;
    // A home has all messages of its topic.
    let share = if topic.home.is_some() { lag } else { lag.div_ceil(topic.backlog.len() as u64) };
    for backlog in &mut topic.backlog {
        let at_risk = backlog.unreplicated.saturating_add(backlog.in_one_zone);
        backlog.messages = backlog.messages.saturating_sub(share).max(at_risk);
    }
}

fn rules(policies: &Policies, topic: &str, channel: Option<&String>) -> Rules {
    let channel = channel.and_then(|name| ChannelName::new(name).ok());
    TopicName::new(topic).map(|topic| policies.rules(&topic, channel.as_ref())).unwrap_or_default()
}

fn is_ordered(policies: &Policies, topic: &str, channel: &String) -> bool {
    rules(policies, topic, Some(channel)).in_order == Some(true)
}

fn keep_distinct_channels(topic: &mut Topic, policies: &Policies) {
    topic.channels.sort_by_cached_key(|channel| !is_ordered(policies, &topic.name, channel));
    let mut seen = Vec::new();
    topic.channels.retain(|channel| {
        let rules = rules(policies, &topic.name, Some(channel));
        let is_kept = seen.len() < CHANNELS_MAX && !seen.contains(&rules);
        seen.extend(is_kept.then_some(rules));
        is_kept
    });
}

/// Keeps some nodes of each zone with their share of the load. Those that can lose most come first.
fn keep_few_nodes(cluster: &mut Cluster, wanted: &[usize]) {
    let all = cluster.nodes.len();
    let room = NODES_MAX.max(cluster.zones().len());
    if all <= room {
        return;
    }
    let mut order = Vec::from_iter(0..all);
    order.sort_by_cached_key(|&node| {
        let topics = cluster.topics.iter();
        let replicas: usize = topics.clone().map(|it| it.replicas[node]).sum();
        let mut backlog = Backlog::default();
        for topic in topics {
            backlog.add(topic.backlog[node]);
        }
        let is_synced = cluster.nodes[node].durability == crate::plan::Durability::Fsync;
        (replicas, !backlog.lacks_replicas(), is_synced, std::cmp::Reverse(backlog.messages))
    });
    // Without a gateway, the consumers of the model would be of another kind than the real ones.
    let gateway = order.iter().copied().find(|node| cluster.nodes[*node].has_gateway);
    let has_gateway = wanted.iter().any(|node| cluster.nodes[*node].has_gateway);
    let wanted = Vec::from_iter(wanted.iter().copied().chain(gateway.filter(|_| !has_gateway)));
    order.sort_by_key(|node| !wanted.contains(node));
    let mut taken: BTreeMap<&str, usize> = BTreeMap::new();
    let mut with_turns = Vec::from_iter(order.into_iter().map(|node| {
        let turn = taken.entry(&cluster.nodes[node].zone).or_default();
        *turn += 1;
        (*turn, node)
    }));
    with_turns.sort_by_key(|(turn, node)| (*turn > 1, !wanted.contains(node), *turn));
    let mut kept = Vec::from_iter(with_turns.into_iter().take(room).map(|(_, node)| node));
    kept.sort_unstable();
    cluster.nodes = kept.iter().map(|&node| cluster.nodes[node].clone()).collect();
    for topic in &mut cluster.topics {
        topic.rate *= room as f64 / all as f64;
        topic.backlog = kept.iter().map(|&node| topic.backlog[node]).collect();
        topic.home = kept.iter().position(|node| Some(*node) == topic.home);
        topic.replicas = kept.iter().map(|&node| topic.replicas[node]).collect();
    }
    cluster.notes.push(format!(
        "{room} of the {} nodes are simulated, from each zone in turn, with their own \
         backlogs and their share of the publishes. The figures are those of these nodes, and \
         --outage or --survive can name others.",
        text::count(all as u64)
    ));
}

/// What decides how a topic fares in an outage.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct Likeness {
    replicas: Vec<usize>,
    has_home: bool,
    is_ordered: bool,
    has_once: bool,
}

/// Keeps the busiest topics, and merges the others into one for each kind.
fn merge_topics(cluster: &mut Cluster, policies: &Policies) {
    let load = |topic: &Topic| topic.rate + topic.unfinished() as f64;
    cluster.topics.sort_by(|one, other| load(other).total_cmp(&load(one)));
    let rest = cluster.topics.split_off(TOPICS_MAX.min(cluster.topics.len()));
    let mut kinds: BTreeMap<Likeness, Topic> = BTreeMap::new();
    for topic in rest {
        let likeness = Likeness {
            replicas: topic.replicas.clone(),
            has_home: policies.needs_home(&topic.name),
            is_ordered: topic.channels.iter().any(|it| is_ordered(policies, &topic.name, it)),
            has_once: rules(policies, &topic.name, None).once.is_some(),
        };
        let Some(first) = kinds.get_mut(&likeness) else {
            kinds.insert(likeness, topic);
            continue;
        };
        first.count += topic.count;
        first.rate += topic.rate;
        for (sum, backlog) in first.backlog.iter_mut().zip(topic.backlog) {
            sum.add(backlog);
        }
    }
    for topic in kinds.values().filter(|topic| topic.count > 1) {
        cluster.notes.push(format!(
            "{} also stands for {} with the same replicas and ordering, under its own limits.",
            topic.name,
            counted(topic.count - 1, "quieter topic")
        ));
    }
    cluster.topics.extend(kinds.into_values());
}
