//! Reads the keys of `[broker]` that describe a real cluster: topics by name, policies and nodes.

use std::time::Duration;

use grapevine_broker::Policies;

use super::error::Checked;
use super::expand::variant;
use super::key::Key;
use super::node_config::{NEEDS_TOPICS, NodeConfig};
use super::nodes::NodeSet;
use crate::plan::{
    BrokerPlan, ClientPlaces, Deployment, Durability, Everything, NamedTopic, NodeSettings,
};

/// The keys of the random load, with what takes their place.
const OF_RANDOM_LOAD: [(&str, &str); 22] = [
    ("everything", "it draws a topic and its policies itself"),
    ("publish", "give each topic a rate"),
    ("channels", "name the channels of each topic"),
    ("body_bytes", "set it for each topic"),
    ("policy", "write policies = \"\"\"...\"\"\" with the text of a policy file"),
    ("homes", "write policies = \"\"\"...\"\"\" with the text of a policy file"),
    ("retention", "write policies = \"\"\"...\"\"\" with the text of a policy file"),
    ("deferred", "their messages are not deferred"),
    ("defer_max", "their messages are not deferred"),
    ("operations", "no operator changes them"),
    ("cluster_requests", "no operator changes them"),
    ("procedures", "use [[fault]] for what an operator does"),
    ("week", "use [[fault]] for what an operator does"),
    ("reject", "their consumers reject nothing"),
    ("burst", "their messages come at a steady rate"),
    ("poison", "their consumers do not crash"),
    ("backoff", "their deliveries are not paced"),
    ("max_rate", "their deliveries are not paced"),
    ("max_in_flight", "their deliveries are not paced"),
    ("fixed_consumers", "their consumers ask a lookup"),
    ("services", "their consumers run from the start"),
    ("hands_over", "draining nodes always hand them over"),
];

/// The keys that need named topics.
const OF_NAMED_TOPICS: [&str; 9] = [
    "policies",
    "node",
    "consumer_lag",
    "replication_timeout",
    "mem_queue_size",
    "stop_wait",
    "publishers_at",
    "local_publishers",
    "consumers_at",
];

/// The keys that `everything` draws itself, or that its rules cannot judge.
const NOT_WITH_EVERYTHING: [&str; 14] = [
    "safety",
    "policy",
    "homes",
    "retention",
    "backoff",
    "max_rate",
    "max_in_flight",
    "replicas",
    "min_replicas",
    "durability",
    "defer_max",
    "cluster_requests",
    "week",
    "poison",
];

/// Default time by which consumers stay behind.
pub(crate) const CONSUMER_LAG: Duration = Duration::from_secs(1);

/// Replaces the random load of `broker` with the named topics of its `table`, if there are any.
pub(super) fn add(table: &Key<'_>, node_set: &NodeSet, broker: BrokerPlan) -> Checked<BrokerPlan> {
    if table.get("topic").items().next().is_none() {
        for name in OF_NAMED_TOPICS {
            table.get(name).only_if(false, NEEDS_TOPICS)?;
        }
        let safety = table.get("safety");
        safety.require(safety.string().is_none_or(|it| it == "sometimes"), NEEDS_TOPICS)?;
        return with_everything(table, node_set, broker);
    }
    for (name, instead) in OF_RANDOM_LOAD {
        table.get(name).only_if(false, format!("it does not go with named topics: {instead}"))?;
    }
    let config = NodeConfig::of(table)?;
    let broker = config.apply_to(broker);
    let message = "a gateway follows the nodes itself: leave this key out";
    for name in ["consumer_poll", "consumer_max_in_flight"] {
        table.get(name).only_if(!broker.gateway, message)?;
    }
    let text = table.get("policies").string().unwrap_or_default();
    let policies = grapevine_syntax::parse_policies(text);
    let policies = policies.or_else(|why| table.get("policies").refuse(why))?;
    let topics = table.get("topic");
    let topics = topics.items().map(|it| {
        let by_rules = config.replicas_of(it.get("name").string().unwrap_or_default());
        topic(&it, node_set, &policies, by_rules.unwrap_or(broker.replicas))
    });
    let deployment = Deployment {
        topics: topics.collect::<Checked<_>>()?,
        policies: text.to_owned(),
        nodes: nodes(&table.get("node"), node_set, &broker)?,
        consumer_lag: table.or("consumer_lag", CONSUMER_LAG),
        replication_timeout: config
            .get("replication_timeout", |it| it.replication_timeout)
            .unwrap_or_else(|| table.or("replication_timeout", Duration::from_secs(1))),
        mem_queue_size: config
            .get("mem_queue_size", |it| it.mem_queue_size)
            .unwrap_or_else(|| table.or("mem_queue_size", 10_000)),
        stop_wait: config
            .get("stop_wait", |it| it.stop_wait)
            .unwrap_or_else(|| table.of("stop_wait")),
        places: places(table, node_set)?,
        ignored: config.ignored(),
    };
    Ok(BrokerPlan {
        publish: 0.0,
        deferred: 0.0,
        requeue: table.or("requeue", 0.0),
        timeout: table.or("timeout", 0.0),
        deployment: Some(deployment),
        ..broker
    })
}

fn places(table: &Key<'_>, node_set: &NodeSet) -> Checked<ClientPlaces> {
    let are_publishers_local = table.get("local_publishers").flag().unwrap_or(false);
    let everywhere = are_publishers_local.then(|| Vec::from_iter(0..node_set.nodes));
    let publishers = node_set.select_some(&table.get("publishers_at"))?.or(everywhere);
    Ok(ClientPlaces {
        publishers: publishers.unwrap_or_default(),
        are_publishers_local,
        consumers: node_set.select_some(&table.get("consumers_at"))?.unwrap_or_default(),
    })
}

/// Draws a topic with all features, if the scenario asks for that.
fn with_everything(table: &Key<'_>, node_set: &NodeSet, broker: BrokerPlan) -> Checked<BrokerPlan> {
    let everything = table.get("everything");
    if everything.flag() != Some(true) {
        return Ok(broker);
    }
    for name in NOT_WITH_EVERYTHING {
        table.get(name).only_if(false, "it does not go with broker.everything: leave it out")?;
    }
    let seed = everything.pick(u32::MAX as usize) as u64;
    Ok(Everything::draw(seed, node_set.nodes, broker))
}

/// `replicas`: the replication factor unless the topic or a policy has another.
fn topic(
    table: &Key<'_>,
    node_set: &NodeSet,
    policies: &Policies,
    replicas: usize,
) -> Checked<NamedTopic> {
    let name = table.get("name").string().unwrap_or_default();
    let channels = table.get("channels");
    let channels = match channels.is_there() {
        true => channels.items().filter_map(|it| it.string().map(str::to_owned)).collect(),
        false => vec!["consumers".to_owned()],
    };
    let home = table.get("home");
    let homes = node_set.select_some(&home)?.unwrap_or_default();
    home.only_if(policies.needs_home(name), "no policy gives this topic a home")?;
    let replicas = policies.replicas(name).map_or(replicas, usize::from);
    let replicas = vec![table.get("replicas").exact().unwrap_or(replicas); node_set.nodes];
    Ok(NamedTopic {
        name: name.to_owned(),
        channels,
        count: table.or("count", 1),
        rate: table.or("rate", 20.0),
        body_bytes: table.or("body_bytes", 100),
        backlog: spread(&table.get("backlog"), node_set)?,
        unreplicated: spread(&table.get("unreplicated"), node_set)?,
        home: homes.first().copied(),
        replicas: by_node(&table.get("replicas"), node_set, replicas)?,
    })
}

/// A number of messages for each node: from a table, or an even share of one number.
fn spread(key: &Key<'_>, node_set: &NodeSet) -> Checked<Vec<u64>> {
    let nodes = node_set.nodes as u64;
    let all: u64 = key.exact().unwrap_or(0);
    let shares = (0..nodes).map(|node| all / nodes + u64::from(node < all % nodes));
    by_node(key, node_set, shares.collect())
}

/// Replaces the `values` of those nodes that `key` names, if it is a table.
fn by_node<T: Copy + TryFrom<i64>>(
    key: &Key<'_>,
    node_set: &NodeSet,
    mut values: Vec<T>,
) -> Checked<Vec<T>> {
    for name in key.names() {
        let entry = key.get(name);
        for node in node_set.named(&entry, name)? {
            values[node] = entry.exact().unwrap_or(values[node]);
        }
    }
    Ok(values)
}

fn nodes(tables: &Key<'_>, node_set: &NodeSet, broker: &BrokerPlan) -> Checked<Vec<NodeSettings>> {
    let usual = NodeSettings::new(broker.durability, broker.min_replicas);
    let mut nodes = vec![usual; node_set.nodes];
    for table in tables.items() {
        let gateway = table.get("gateway");
        gateway.only_if(broker.gateway, "consumers use no gateways: set broker.gateway = true")?;
        for node in node_set.select_some(&table.get("node"))?.unwrap_or_default() {
            let settings = &mut nodes[node];
            let durability = variant(&table.get("durability"), &Durability::ANY);
            settings.durability = durability.unwrap_or(settings.durability);
            settings.min_replicas = table.count("min_replicas", settings.min_replicas);
            settings.lacks_gateway = gateway.flag().map_or(settings.lacks_gateway, |has| !has);
        }
    }
    Ok(nodes)
}
