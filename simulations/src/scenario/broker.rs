//! Reads `[broker]`. `deployment` has its keys for topics by name.

use std::time::Duration;

use super::deployment;
use super::error::Checked;
use super::expand::variant;
use super::key::Key;
use super::nodes::NodeSet;
use crate::plan::{BrokerPlan, Durability, HomePolicy, QueuePolicy, STOCK_POLL, StockConsumers};

/// Reads `[broker]`, and refuses keys that contradict each other.
pub(super) fn checked(table: &Key<'_>, node_set: &NodeSet, version: u32) -> Checked<BrokerPlan> {
    let message = "it names the policy itself: leave out broker.policy";
    table.get("homes").only_if(!table.has("policy"), message)?;
    let message = "cluster.zones has the zones already: leave this key out";
    table.get("zones").only_if(node_set.zones.is_empty(), message)?;
    check_replays(table)?;
    let max_in_flight = table.get("consumer_max_in_flight");
    let is_positive = max_in_flight.range::<u64>().is_none_or(|(least, _)| least > 0);
    max_in_flight.require(is_positive, "a consumer with 0 would get no message")?;
    deployment::add(table, node_set, broker(table, version))
}

/// Refuses replays without a retention, and beside keys whose rules do not know replays.
fn check_replays(table: &Key<'_>) -> Checked {
    let has_retention = table.has("retention");
    table.get("retention").must_last()?;
    for name in ["retention_at", "seeks", "late_channels", "disk_size"] {
        table.get(name).only_if(has_retention, "it needs broker.retention")?;
    }
    for name in ["policy", "week", "cluster_requests", "reject", "poison", "backoff"] {
        let message = "the rules of replays do not know this: leave it or broker.retention out";
        table.get(name).only_if(!has_retention, message)?;
    }
    Ok(())
}

/// Whether a key says `"sometimes"`, and the seed is in the half for which that means yes.
fn is_sometimes(key: &Key<'_>) -> bool {
    key.string() == Some("sometimes") && key.repetition(0).pick(2) == 1
}

fn homes(key: &Key<'_>) -> Option<HomePolicy> {
    if is_sometimes(key) {
        return Some(HomePolicy::ANY[key.pick(HomePolicy::ANY.len())]);
    }
    variant(key, &HomePolicy::ANY)
}

/// `None`: the consumers are fast ones, which is the default of version 1.
fn stock_consumers(table: &Key<'_>, version: u32) -> Option<StockConsumers> {
    let poll = table.or("consumer_poll", if version == 1 { Duration::ZERO } else { STOCK_POLL });
    let max_in_flight = table.count("consumer_max_in_flight", 0);
    (!poll.is_zero()).then(|| StockConsumers {
        poll,
        max_in_flight: (max_in_flight > 0).then_some(max_in_flight),
        fixed: table.or("fixed_consumers", 0.0),
        has_services: table.get("services").flag().unwrap_or(false),
    })
}

/// `version`: that of the file. Version 1 has shorter timeouts than a node.
fn broker(table: &Key<'_>, version: u32) -> BrokerPlan {
    let seconds = Duration::from_secs;
    let (msg_timeout, takeover_after, repair_after) = match version {
        1 => (seconds(2), seconds(3), BrokerPlan::FIRST_REPAIR_AFTER),
        _ => crate::plan::node_timeouts(),
    };
    let week = table.or("week", seconds(0));
    let replicas = table.count("replicas", 1);
    let gateway = table.get("gateway");
    let has_gateway = gateway.flag().unwrap_or_else(|| is_sometimes(&gateway));
    let safety = table.get("safety");
    let has_safety = replicas > 1 && safety.flag().unwrap_or_else(|| is_sometimes(&safety));
    BrokerPlan {
        durability: variant(&table.get("durability"), &Durability::ANY)
            .unwrap_or(Durability::Kernel),
        publish: table.or("publish", 20.0),
        deferred: table.or("deferred", 0.1),
        defer_max: table.or("defer_max", seconds(2)),
        consumers: table.count("consumers", 2),
        channels: table.count("channels", 2),
        requeue: table.or("requeue", 0.05),
        timeout: table.or("timeout", 0.02),
        msg_timeout: table.or("msg_timeout", msg_timeout),
        body_bytes: table.count("body_bytes", 100),
        policy: variant(&table.get("policy"), &QueuePolicy::ANY).unwrap_or_default(),
        replicas,
        min_replicas: match table.get("min_replicas").string() {
            Some("all") => replicas,
            _ => table.count("min_replicas", 1).max(if has_safety { 2 } else { 0 }),
        },
        has_safety,
        forget_after: table.get("forget_after").draw(),
        takeover_after: table.or("takeover_after", takeover_after),
        drain_on_stop: table.or("drain_on_stop", seconds(0)),
        disk_delay: table.or("disk_delay", seconds(0)),
        sync_time: table.or("sync_time", seconds(0)),
        repair_after: table.or("repair_after", repair_after),
        zones: table.count("zones", 0),
        operations: table.or("operations", 0.0),
        cluster_requests: table.or("cluster_requests", 0.0),
        hands_over: table.get("hands_over").flag().unwrap_or(false),
        procedures: table.get("procedures").flag().unwrap_or(false) || !week.is_zero(),
        week,
        homes: homes(&table.get("homes")),
        gateway: has_gateway,
        stock: stock_consumers(table, version).filter(|_| !has_gateway),
        load_after_heal: Duration::ZERO,
        jobs: crate::plan::JobPlan {
            reject: table.or("reject", 0.0),
            poison: table.or("poison", 0.0),
            burst: table.count("burst", 0),
            backoff: table.or("backoff", seconds(0)),
            max_rate: table.count("max_rate", 0),
            max_in_flight: table.count("max_in_flight", 0),
        },
        replays: crate::plan::ReplayPlan {
            retention: table.or("retention", seconds(0)),
            retention_at: table.or("retention_at", seconds(0)),
            seeks: table.or("seeks", 0.0),
            late_channels: table.count("late_channels", 0),
            disk_size: table.or("disk_size", 0),
        },
        deployment: None,
        everything: None,
    }
}
