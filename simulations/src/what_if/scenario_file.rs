//! Writes the scenario of a cluster in an outage, as a file that people can read and change.

use std::time::Duration;

use toml::Value;

use super::cluster::{Backlog, Cluster, Topic};
use super::outage::{Kind, Outage};
use crate::plan::{Durability, STOCK_POLL};
use crate::scenario::span;

/// The scenario file.
pub(super) fn text(cluster: &Cluster, outage: &Outage) -> String {
    let description = Value::from(outage.description());
    let mut text = format!("schema = 2\ndescription = {description}\n\n");
    text += &of_nodes(cluster);
    text += "[workload]\nchurn = 0\nlookups = 1\ninitial = 0\n\n";
    text += &of_broker(cluster, outage);
    text + &outage.tables(cluster, &selection(cluster, outage.nodes()).to_string())
}

/// The word of `-durability`.
pub(crate) const fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::Memory => "memory",
        Durability::Kernel => "os",
        Durability::Fsync => "fsync",
    }
}

/// The name by which the file refers to a node. A zone of that name would be found first.
fn reference(cluster: &Cluster, node: usize) -> String {
    let name = &cluster.nodes[node].name;
    if cluster.zones().contains_key(name.as_str()) { node.to_string() } else { name.clone() }
}

/// Names some nodes. In a list, no name can be mistaken for a word such as `any`.
fn selection(cluster: &Cluster, nodes: &[usize]) -> Value {
    match cluster.zones().into_iter().find(|(_, all)| all == nodes && nodes.len() > 1) {
        Some((zone, _)) => vec![zone].into(),
        None => Vec::from_iter(nodes.iter().map(|node| reference(cluster, *node))).into(),
    }
}

fn of_nodes(cluster: &Cluster) -> String {
    let names_of = |nodes: &[usize]| {
        Value::from(Vec::from_iter(nodes.iter().map(|it| cluster.nodes[*it].name.clone())))
    };
    let all = Vec::from_iter(0..cluster.nodes.len());
    let mut text = format!("[cluster]\nnames = {}\n", names_of(&all));
    let zones =
        cluster.zones().into_iter().map(|(zone, nodes)| (zone.to_owned(), names_of(&nodes)));
    let zones = toml::Table::from_iter(zones);
    if !zones.is_empty() {
        text += &format!("zones = {}\n", Value::from(zones));
    }
    let wan = Vec::from_iter(all.into_iter().filter(|node| cluster.nodes[*node].is_wan));
    if !wan.is_empty() {
        text += &format!("wan_nodes = {}\n", selection(cluster, &wan));
    }
    text + "\n"
}

/// The value that most of `values` have.
fn most_common<T: Copy + PartialEq>(values: &[T]) -> T {
    let count = |value: &&T| values.iter().filter(|other| other == value).count();
    *values.iter().rev().max_by_key(count).expect("a cluster has a node and a topic")
}

fn of_broker(cluster: &Cluster, outage: &Outage) -> String {
    let nodes = cluster.nodes.iter();
    let durability = most_common(&Vec::from_iter(nodes.clone().map(|it| it.durability)));
    let min_replicas = most_common(&Vec::from_iter(nodes.clone().map(|it| it.min_replicas)));
    let factors = cluster.topics.iter().flat_map(|topic| &topic.replicas);
    let replicas = most_common(&Vec::from_iter(factors.copied()));
    let settings = cluster.settings;
    let time = |time: Duration| Value::from(span::format(time));
    let mut text = "[broker]\n".to_owned();
    let mut add = |key: &str, value: Value| text += &format!("{key} = {value}\n");
    add("durability", durability_name(durability).into());
    add("replicas", number(replicas));
    add("min_replicas", number(min_replicas));
    add("takeover_after", time(settings.takeover_after));
    add("repair_after", time(settings.repair_after));
    add("replication_timeout", time(settings.replication_timeout));
    add("drain_on_stop", time(settings.drain_on_stop));
    add("mem_queue_size", number(settings.mem_queue_size));
    add("stop_wait", time(settings.stop_wait));
    add("publishers_at", "all".into());
    add("consumers_at", selection(cluster, &cluster.places_of_consumers()));
    add("consumers", 1.into());
    if cluster.has_gateway() {
        add("gateway", true.into());
    } else {
        add("consumer_poll", time(STOCK_POLL));
    }
    if !cluster.policies.trim().is_empty() {
        add("policies", cluster.policies.as_str().into());
    }
    for (index, node) in nodes.enumerate() {
        if (node.durability, node.min_replicas) != (durability, min_replicas) {
            text += &format!(
                "\n[[broker.node]]\nnode = {}\ndurability = \"{}\"\nmin_replicas = {}\n",
                selection(cluster, &[index]),
                durability_name(node.durability),
                node.min_replicas
            );
        }
    }
    let all = 0..cluster.nodes.len();
    let without_gateway = Vec::from_iter(all.filter(|node| !cluster.nodes[*node].has_gateway));
    if cluster.has_gateway() && !without_gateway.is_empty() {
        let nodes = selection(cluster, &without_gateway);
        text += &format!("\n[[broker.node]]\nnode = {nodes}\ngateway = false\n");
    }
    let policies = grapevine_syntax::parse_policies(&cluster.policies).unwrap_or_default();
    for topic in &cluster.topics {
        let usual = policies.replicas(&topic.name).map_or(replicas, usize::from);
        text += &of_topic(cluster, topic, usual, outage);
    }
    text + "\n"
}

/// `replicas`: the replication factor that the topic gets without a key of its own.
fn of_topic(cluster: &Cluster, topic: &Topic, replicas: usize, outage: &Outage) -> String {
    let mut text = "\n[[broker.topic]]\n".to_owned();
    let mut add = |key: &str, value: Value| text += &format!("{key} = {value}\n");
    add("name", topic.name.as_str().into());
    add("rate", ((topic.rate * 100.0).ceil() / 100.0).into());
    add("body_bytes", number(topic.body_bytes));
    if !topic.channels.is_empty() {
        add("channels", topic.channels.clone().into());
    }
    if topic.count > 1 {
        add("count", number(topic.count));
    }
    if topic.unfinished() > 0 {
        let backlog = Vec::from_iter(topic.backlog.iter().map(|it| it.messages));
        add("backlog", by_node(cluster, &backlog, 0));
    }
    // A run would put replicas into another zone. Those lost with their zone count as none.
    let in_zone = |it: &Backlog| if outage.kind() == Kind::LoseZone { it.in_one_zone } else { 0 };
    let unreplicated =
        topic.backlog.iter().map(|it| it.unreplicated.saturating_add(in_zone(it)).min(it.messages));
    if unreplicated.clone().any(|messages| messages > 0) {
        add("unreplicated", by_node(cluster, &Vec::from_iter(unreplicated), 0));
    }
    if let Some(home) = topic.home {
        add("home", selection(cluster, &[home]));
    }
    let first = topic.replicas[0];
    if topic.replicas.iter().any(|factor| *factor != first) {
        add("replicas", by_node(cluster, &topic.replicas, replicas));
    } else if first != replicas {
        add("replicas", number(first));
    }
    text
}

/// A table of the nodes whose values are not the `usual` one.
fn by_node<T: Copy + PartialEq + TryInto<i64>>(cluster: &Cluster, values: &[T], usual: T) -> Value {
    let others = values.iter().enumerate().filter(|(_, value)| **value != usual);
    toml::Table::from_iter(others.map(|(node, it)| (reference(cluster, node), number(*it)))).into()
}

/// The greatest count that a scenario may have.
const COUNT_MAX: i64 = 999_999_999_999_999;

fn number(number: impl TryInto<i64>) -> Value {
    number.try_into().unwrap_or(COUNT_MAX).min(COUNT_MAX).into()
}
