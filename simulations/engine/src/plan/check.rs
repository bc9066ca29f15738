//! Finds plans that cannot be executed. Used for scenarios and for plans in files.

use std::time::Duration;

use grapevine_protocol::{TopicName, is_ephemeral};

use super::{BrokerPlan, Delay, Deployment, DiskTrouble, Fault, Link, Plan, StockConsumers};
use crate::plan::renumber::nodes_of;
use crate::span;

/// Maximum number of nodes. Larger runs would take more than a day.
pub const NODES_MAX: usize = 10_000;

/// Allowed events per second, apart from 0. Lower rates mean no event in 30 years. Higher rates
/// keep a run at one instant for hours.
const RATES: std::ops::RangeInclusive<f64> = 1e-9..=1e6;

/// Allowed periods of the protocol. A shorter one would keep nodes busy with nothing else; no run
/// lasts a year.
const PERIODS: (Duration, Duration) = (Duration::from_millis(1), RETENTIONS.1);
const RETENTIONS: (Duration, Duration) = (Duration::ZERO, Duration::from_secs(365 * 24 * 3600));

/// Maximum number of topics in a run, and in a burst at one node.
const TOPICS_MAX: usize = 100_000;
/// Maximum number of channels of a topic.
const CHANNELS_MAX: usize = 10_000;
/// Maximum number of named topics, and of channels in each. Each of them has steady traffic.
const NAMED_TOPICS_MAX: usize = 100;
const NAMED_CHANNELS_MAX: usize = 100;
/// Maximum number of channels in all topics of a burst together.
const BURST_MAX: usize = 1_000_000;
/// Maximum number of stock nsqds at one node, and of consumers of a channel.
const CLIENTS_MAX: usize = 1_000;
/// Maximum number of replicas of a message.
const REPLICAS_MAX: usize = 10;
/// nsqd's `--max-msg-size`.
const BODY_BYTES_MAX: usize = 1_048_576;
/// nsqd's `--max-req-timeout`, the longest deferral.
const DEFERRALS: (Duration, Duration) = (Duration::ZERO, Duration::from_secs(3600));
/// nsqd's `--max-msg-timeout`.
const MSG_TIMEOUTS: (Duration, Duration) = (PERIODS.0, Duration::from_secs(15 * 60));

/// The key in the scenario and the error message.
pub type Problem = (String, String);

/// A value with its allowed range.
enum Amount {
    /// A share from 0 to 1.
    Share(f64),
    /// Events per second, within [`RATES`].
    Rate(f64),
    /// A count and its maximum.
    Count(usize, usize),
    /// A time with its minimum and maximum.
    Span(Duration, (Duration, Duration)),
}

impl Amount {
    fn problem(&self) -> Option<String> {
        match *self {
            Self::Share(share) if !(0.0..=1.0).contains(&share) => {
                Some(format!("{share} is not from 0 to 1"))
            }
            Self::Rate(rate) if rate != 0.0 && !RATES.contains(&rate) => {
                let least = RATES.start();
                let most = RATES.end();
                Some(format!("{rate:?} per second is not 0, nor from {least:?} to {most}"))
            }
            Self::Count(count, most) if count > most => {
                Some(format!("{count} is more than {most}, the most there may be"))
            }
            Self::Span(time, (least, most)) if time < least || time > most => {
                let time = span::format(time);
                let least = span::format(least);
                let most = span::format(most);
                Some(format!("{time} is not from {least} to {most}"))
            }
            _ => None,
        }
    }
}

/// The first problem of a plan.
pub fn problem(plan: &Plan) -> Option<Problem> {
    let at_key = |key: &str, what: String| Some((key.to_owned(), what));
    let nodes = plan.nodes;
    if !(1..=NODES_MAX).contains(&nodes) {
        return at_key("cluster.nodes", format!("{nodes} is not from 1 to {NODES_MAX}"));
    }
    if plan.starts.len() != nodes {
        return at_key("cluster.starts", format!("{} times for {nodes} nodes", plan.starts.len()));
    }
    if ![0, nodes].contains(&plan.names.len()) {
        return at_key("cluster.names", format!("{} names for {nodes} nodes", plan.names.len()));
    }
    let wrong = |(key, amount): (String, Amount)| Some((key, amount.problem()?));
    stray(plan)
        .or_else(|| amounts(plan).into_iter().find_map(wrong))
        .or_else(|| unusable(plan.broker.as_ref()?.deployment.as_ref()?, nodes))
        .or_else(|| links(plan).find_map(|(key, link)| closed(&key, link)))
        .or_else(|| plan.faults.iter().find_map(|timed| useless(&timed.fault, key_of(timed))))
}

/// Checks a plan from a file.
pub fn check(plan: &Plan) -> Result<(), String> {
    problem(plan)
        .map_or(Ok(()), |(key, what)| Err(format!("its plan cannot be run: {key}: {what}")))
}

/// The key of a fault's table in the scenario.
fn key_of(timed: &super::TimedFault) -> String {
    format!("fault.{}.{}", timed.group, timed.fault.name())
}

/// The first node number that does not exist.
fn stray(plan: &Plan) -> Option<Problem> {
    let mut named = vec![
        ("cluster.seeds".to_owned(), plan.seeds.clone()),
        ("cluster.strangers".to_owned(), plan.strangers.clone()),
        ("cluster.wan_nodes".to_owned(), plan.wan_nodes.clone()),
        ("run.liveness.core".to_owned(), plan.core.clone().unwrap_or_default()),
    ];
    for places in plan.broker.iter().flat_map(|it| &it.deployment).map(|it| &it.places) {
        named.push(("broker.publishers_at".to_owned(), places.publishers.clone()));
        named.push(("broker.consumers_at".to_owned(), places.consumers.clone()));
    }
    let regions = plan.regions.iter();
    named.extend(regions.map(|(name, all)| (format!("cluster.regions.{name}"), all.clone())));
    named.extend(
        plan.zones.iter().map(|(name, all)| (format!("cluster.zones.{name}"), all.clone())),
    );
    let rules = plan.link_rules.iter().enumerate();
    named.extend(
        rules.map(|(at, rule)| (format!("net.between.{at}"), [&rule.from[..], &rule.to].concat())),
    );
    let faults = plan.faults.iter();
    named.extend(faults.map(|timed| (key_of(timed) + ".node", nodes_of(&timed.fault))));
    named.into_iter().find_map(|(key, all)| {
        let node = all.into_iter().find(|&node| node >= plan.nodes)?;
        Some((key, format!("there is no node {node}: nodes are 0 to {}", plan.nodes - 1)))
    })
}

fn amounts(plan: &Plan) -> Vec<(String, Amount)> {
    use Amount::{Count, Rate, Share, Span};
    let work = &plan.workload;
    let knobs = &plan.knobs;
    let mut all = vec![
        ("topics.count", Count(plan.topics, TOPICS_MAX)),
        ("workload.churn.rate", Rate(work.churn)),
        ("workload.churn.register", Share(work.register)),
        ("workload.churn.bursts", Share(work.bursts)),
        ("workload.churn.ephemeral", Share(work.ephemeral)),
        ("workload.churn.channels", Count(work.channels, CHANNELS_MAX)),
        ("workload.lookups", Rate(work.lookups)),
        ("workload.foreign", Count(work.foreign, CLIENTS_MAX)),
        ("workload.initial", Count(work.initial, TOPICS_MAX)),
        ("knobs.buggify", Share(knobs.buggify)),
    ];
    for (key, time, limits) in [
        ("knobs.probe_period", knobs.probe_period, PERIODS),
        ("knobs.probe_rtt", knobs.probe_rtt, PERIODS),
        ("knobs.suspicion", knobs.suspicion, PERIODS),
        ("knobs.spread_period", knobs.spread_period, PERIODS),
        ("knobs.digest_period", knobs.digest_period, PERIODS),
        ("knobs.reconnect_period", knobs.reconnect_period, PERIODS),
        ("knobs.deletions_kept", knobs.deletions_kept, RETENTIONS),
        ("knobs.detached_kept", knobs.detached_kept, RETENTIONS),
        ("knobs.id_draw_after", knobs.id_draw_after, RETENTIONS),
    ] {
        all.extend(time.map(|time| (key, Span(time, limits))));
    }
    all.extend(plan.broker.iter().flat_map(amounts_of_broker));
    all.extend(plan.broker.iter().flat_map(|it| it.stock).flat_map(amounts_of_consumers));
    let mut all: Vec<_> = all.into_iter().map(|(key, it)| (key.to_owned(), it)).collect();
    all.extend(plan.broker.iter().flat_map(|it| &it.deployment).flat_map(amounts_of_deployment));
    for (table, link) in links(plan) {
        let mut add = |key: &str, share| all.push((format!("{table}.{key}"), Share(share)));
        add("loss", link.loss);
        add("dup", link.dup);
        add("reorder", link.reorder);
        add("corrupt", link.corrupt);
        add("truncate", link.truncate);
        if let Some(burst) = link.burst {
            for it in [burst.enter, burst.exit, burst.loss] {
                add("burst", it);
            }
        }
        if let Delay::Bimodal { p_slow, .. } = link.delay {
            add("delay.bimodal.p_slow", p_slow);
        }
    }
    for timed in &plan.faults {
        let mut add = |key: &str, it| all.push((format!("{}.{key}", key_of(timed)), it));
        match timed.fault {
            Fault::Disk { trouble: DiskTrouble::Torn(share), .. } => add("torn", Share(share)),
            Fault::Junk { per_second, .. } => add("per_second", Rate(per_second)),
            Fault::Burst { topics, channels, .. } => {
                add("topics", Count(topics, TOPICS_MAX));
                add("channels", Count(channels, CHANNELS_MAX));
            }
            _ => {}
        }
    }
    all
}

/// The highest `max_rate` and `max_in_flight`.
const DELIVERY_LIMIT_MAX: usize = 1_000_000;

/// Limits of `broker.week`. A shorter week would be over before its restarts.
const WEEKS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(7 * 24 * 3600));

fn amounts_of_broker(broker: &BrokerPlan) -> [(&'static str, Amount); 30] {
    use Amount::{Count, Rate, Share, Span};
    let BrokerPlan { publish, deferred, requeue, timeout, .. } = *broker;
    // Named topics have replication factors of their own.
    let min_replicas_max = if broker.deployment.is_some() { REPLICAS_MAX } else { broker.replicas };
    [
        ("broker.publish", Rate(publish)),
        ("broker.deferred", Share(deferred)),
        ("broker.requeue", Share(requeue)),
        ("broker.timeout", Share(timeout)),
        ("broker.reject", Share(broker.jobs.reject)),
        ("broker.poison", Share(broker.jobs.poison)),
        ("broker.backoff", Span(broker.jobs.backoff, DEFERRALS)),
        ("broker.burst", Count(broker.jobs.burst, CLIENTS_MAX)),
        ("broker.max_rate", Count(broker.jobs.max_rate, DELIVERY_LIMIT_MAX)),
        ("broker.max_in_flight", Count(broker.jobs.max_in_flight, DELIVERY_LIMIT_MAX)),
        ("broker.defer_max", Span(broker.defer_max, DEFERRALS)),
        ("broker.msg_timeout", Span(broker.msg_timeout, MSG_TIMEOUTS)),
        ("broker.consumers", Count(broker.consumers, CLIENTS_MAX)),
        ("broker.channels", Count(broker.channels, CHANNELS_MAX)),
        ("broker.body_bytes", Count(broker.body_bytes, BODY_BYTES_MAX)),
        ("broker.replicas", Count(broker.replicas, REPLICAS_MAX)),
        ("broker.min_replicas", Count(broker.min_replicas, min_replicas_max)),
        ("broker.takeover_after", Span(broker.takeover_after, DEFERRALS)),
        ("broker.repair_after", Span(broker.repair_after, DEFERRALS)),
        ("broker.forget_after", Span(broker.forget_after.unwrap_or(PERIODS.0), PERIODS)),
        ("broker.sync_time", Span(broker.sync_time, DEFERRALS)),
        ("broker.week", Span(broker.week, if broker.has_weeks() { WEEKS } else { DEFERRALS })),
        ("broker.zones", Count(broker.zones, CLIENTS_MAX)),
        ("broker.operations", Rate(broker.operations)),
        ("broker.cluster_requests", Rate(broker.cluster_requests)),
        ("broker.drain_on_stop", Span(broker.drain_on_stop, DEFERRALS)),
        ("broker.retention", Span(broker.replays.retention, RETENTIONS)),
        ("broker.retention_at", Span(broker.replays.retention_at, RETENTIONS)),
        ("broker.seeks", Rate(broker.replays.seeks)),
        ("broker.late_channels", Count(broker.replays.late_channels, CHANNELS_MAX)),
    ]
}

fn amounts_of_consumers(stock: StockConsumers) -> [(&'static str, Amount); 3] {
    /// nsqd's `--max-rdy-count`.
    const IN_FLIGHT_MAX: usize = 2_500;
    let max_in_flight = stock.max_in_flight.unwrap_or(1);
    [
        ("broker.consumer_poll", Amount::Span(stock.poll, (PERIODS.0, DEFERRALS.1))),
        ("broker.consumer_max_in_flight", Amount::Count(max_in_flight, IN_FLIGHT_MAX)),
        ("broker.fixed_consumers", Amount::Share(stock.fixed)),
    ]
}

fn amounts_of_deployment(deployment: &Deployment) -> Vec<(String, Amount)> {
    use Amount::{Count, Rate, Span};
    let mut all = vec![
        ("broker.topic".to_owned(), Count(deployment.topics.len(), NAMED_TOPICS_MAX)),
        ("broker.consumer_lag".to_owned(), Span(deployment.consumer_lag, DEFERRALS)),
        (
            "broker.replication_timeout".to_owned(),
            Span(deployment.replication_timeout, MSG_TIMEOUTS),
        ),
    ];
    for node in &deployment.nodes {
        all.push(("broker.min_replicas".to_owned(), Count(node.min_replicas, REPLICAS_MAX)));
    }
    for (index, topic) in deployment.topics.iter().enumerate() {
        let mut add = |key: &str, it| all.push((format!("broker.topic.{index}.{key}"), it));
        // A run publishes only a part of these messages, so their rate has no maximum.
        add("rate", Rate(topic.rate.min(*RATES.end())));
        add("channels", Count(topic.channels.len(), NAMED_CHANNELS_MAX));
        add("replicas", Count(topic.replicas.iter().copied().max().unwrap_or(1), REPLICAS_MAX));
    }
    all
}

/// A part of a deployment that is missing or cannot be read.
fn unusable(deployment: &Deployment, nodes: usize) -> Option<Problem> {
    if let Err(why) = grapevine_syntax::parse_policies(&deployment.policies) {
        return Some(("broker.policies".to_owned(), why));
    }
    if deployment.topics.is_empty() || deployment.nodes.len() != nodes {
        return Some((
            "broker".to_owned(),
            "it needs a topic, and settings for each node".to_owned(),
        ));
    }
    deployment.topics.iter().enumerate().find_map(|(index, topic)| {
        let at_key = |key: &str, what: String| Some((format!("broker.topic.{index}.{key}"), what));
        let is_wrong = |name: &&String| TopicName::new(name).is_err() || is_ephemeral(name);
        let no_name = |name: &String| {
            format!("{name:?} is not 1 to 64 characters out of letters, digits, ., _ and -")
        };
        if is_wrong(&&topic.name) {
            return at_key("name", no_name(&topic.name));
        }
        if deployment.topics[..index].iter().any(|other| other.name == topic.name) {
            return at_key("name", format!("topic {} is named twice", topic.name));
        }
        if let Some(channel) = topic.channels.iter().find(is_wrong) {
            return at_key("channels", no_name(channel));
        }
        let least = [
            ("channels", topic.channels.len() as u64),
            ("count", topic.count),
            ("body_bytes", topic.body_bytes),
            ("replicas", topic.replicas.iter().copied().min().unwrap_or(0) as u64),
        ];
        if let Some((key, _)) = least.iter().find(|(_, number)| *number == 0) {
            return at_key(key, "there must be at least one".to_owned());
        }
        if topic.unreplicated.iter().zip(&topic.backlog).any(|(part, all)| part > all) {
            return at_key(
                "unreplicated",
                "it is a part of the backlog, and cannot be more".to_owned(),
            );
        }
        let is_whole =
            [topic.backlog.len(), topic.unreplicated.len(), topic.replicas.len()] == [nodes; 3];
        at_key("backlog", format!("it needs a number for each of {nodes} nodes"))
            .filter(|_| !is_whole)
    })
}

/// All links of the plan, with their keys in the scenario.
fn links(plan: &Plan) -> impl Iterator<Item = (String, &Link)> {
    let rules = plan.link_rules.iter().enumerate();
    let rules = rules.map(|(at, rule)| (format!("net.between.{at}"), &rule.link));
    let faults = plan.faults.iter().filter_map(|timed| match &timed.fault {
        Fault::Link { link, .. } => Some((key_of(timed), link)),
        _ => None,
    });
    std::iter::once(("net".to_owned(), &plan.link)).chain(rules).chain(faults)
}

/// A link that can send nothing or has an invalid delay.
fn closed(table: &str, link: &Link) -> Option<Problem> {
    let at_key = |key: &str, what: &str| Some((format!("{table}.{key}"), what.to_owned()));
    match link.delay {
        _ if link.mtu == Some(0) => at_key(
            "mtu",
            "no datagram is so small: use a partition, or write \"none\" for no limit",
        ),
        _ if link.rate == Some(0) => at_key(
            "rate",
            "nothing would ever pass: use a partition, or write \"none\" for no limit",
        ),
        Delay::Pareto { alpha, .. } if alpha <= 0.0 => {
            at_key("delay.pareto.alpha", &format!("{alpha} is not above 0"))
        }
        _ => None,
    }
}

fn useless(fault: &Fault, table: String) -> Option<Problem> {
    match *fault {
        Fault::Clock { rate, .. } if !(0.01..=100.0).contains(&rate) => {
            Some((table + ".rate", format!("a clock's rate is from 0.01 to 100, not {rate}")))
        }
        Fault::Burst { topics, channels, .. } if topics * channels > BURST_MAX => {
            let what = format!("at most {BURST_MAX} channels in all topics together");
            Some((table + ".channels", what))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::failing_plan;

    #[test]
    fn a_plan_that_cannot_be_run_is_refused_with_what_is_wrong() {
        type Change = fn(&mut Plan);
        let broken: [(Change, &str); 10] = [
            (|plan| plan.nodes = 0, "cluster.nodes: 0 is not from 1 to 10000"),
            (|plan| plan.nodes = 8, "cluster.starts: 9 times for 8 nodes"),
            (|plan| plan.seeds = vec![9], "cluster.seeds: there is no node 9: nodes are 0 to 8"),
            (|plan| plan.regions[0].1 = vec![99], "cluster.regions.a: there is no node 99"),
            (|plan| plan.faults[1].fault = Fault::Pause { node: 12 }, "pause.node: there is no"),
            (|plan| plan.link.loss = 1.5, "net.loss: 1.5 is not from 0 to 1"),
            (|plan| plan.workload.churn = -1.0, "workload.churn.rate: -1"),
            (|plan| plan.workload.lookups = 1e-300, "workload.lookups: 1e-300 per second"),
            (|plan| plan.topics = usize::MAX, "topics.count: "),
            (|plan| plan.knobs.probe_period = Some(Duration::ZERO), "knobs.probe_period: 0s is"),
        ];
        for (break_it, expected) in broken {
            let mut plan = failing_plan();
            break_it(&mut plan);
            let (key, what) = problem(&plan).expect(expected);
            assert!(format!("{key}: {what}").contains(expected), "{expected}: {key}: {what}");
        }
    }
}
