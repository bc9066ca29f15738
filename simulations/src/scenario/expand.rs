//! Makes a plan from a scenario and a seed: draws open values and expands shorthands.

use std::time::Duration;

use grapevine_engine::POLICIES;

use crate::plan::{BrokerPlan, Expect, Fault, Knobs, Link, LinkRule, Plan, TimedFault, Workload};
use crate::scenario::chaos;
use crate::scenario::drawn::{Dice, Drawn, Scalar};
use crate::scenario::fault_expand;
use crate::scenario::file::{self, File};
use crate::scenario::link_table::{Net, wan};
use crate::scenario::lives;
use crate::scenario::nodes::{Nodes, Roster};
use crate::scenario::rates::Rate;
use crate::scenario::words::When;

/// Default number of nodes.
pub(crate) const NODES: u64 = 5;
/// Default start of chaos. The cluster has formed by then.
pub(crate) const CHAOS_BEGINS: Duration = Duration::from_secs(5);
/// Default end of chaos.
pub(crate) const CHAOS_ENDS: Duration = Duration::from_secs(35);
/// Default time from the healing to the end of the run.
pub(crate) const AFTER_HEAL: Duration = Duration::from_secs(30);
/// Assumed duration of a fault without an end, if the file has no time of healing. A dead node is
/// given up and forgotten within this time.
pub(crate) const FAULT_LASTS: Duration = Duration::from_secs(30);
/// Default time of client activity in a run without faults.
const PEACE: Duration = Duration::from_secs(30);
/// By default, nodes start within this time.
pub(crate) const STARTS: Duration = Duration::from_millis(200);

/// Values that are drawn before the faults.
pub(crate) struct Ground<'a> {
    /// Nodes and random choices.
    pub roster: Roster<'a>,
    /// A seed that must not leave for good. A node without its disk finds others only by seeds.
    pub last_seed: Option<usize>,
    /// Default quality of all links.
    pub link: Link,
    /// Links with another quality.
    pub rules: Vec<LinkRule>,
    /// Number of topics.
    pub topics: usize,
    /// Start and end of chaos.
    pub window: (Duration, Duration),
    /// Latest time for repetitions, if the file sets one.
    pub bound: Option<Duration>,
    /// Latest time for parts of longer faults, if the file sets one.
    pub limit: Option<Duration>,
}

/// Makes the plan for a file.
pub(crate) fn plan(file: &File, name: &str, dice: Dice) -> Plan {
    let nodes = draw(&file.cluster.nodes, NODES, dice, "cluster.nodes") as usize;
    let roster = Roster { nodes, regions: &file.cluster.regions, dice };
    let ground = ground(file, roster);

    let mut faults = Vec::new();
    for (index, table) in file.fault.iter().enumerate() {
        faults.extend(fault_expand::expand(&ground, table, index));
    }
    lives::settle(&mut faults);
    let over = faults.iter().map(over_at).max();
    let mut knobs = knobs(&file.knobs, dice);
    let mut workload = workload(&file.workload, dice);
    let core_from_chaos = file.chaos.as_ref().and_then(|table| {
        let drawn = chaos::draw(&ground, table);
        faults.extend(drawn.faults);
        chaos::merge_knobs(&mut knobs, drawn.knobs);
        workload.foreign = workload.foreign.max(drawn.foreign);
        drawn.core
    });
    faults.sort_by_key(|fault| fault.at);

    let starts = starts(file, &roster);
    let heal_at = heal_at(file, &ground, over.max(faults.iter().map(said_over_at).max()), &starts);
    let end = match &file.run.end {
        Some(end) => end.draw(heal_at, dice, "run.end").unwrap_or_default(),
        None => heal_at.unwrap_or(ground.window.1) + AFTER_HEAL,
    };
    let core = match &file.run.liveness {
        Some(liveness) => Some(core(&liveness.core, &roster, &seeds(file, &roster))),
        None => core_from_chaos,
    };
    let change_key = file.cluster.change_key.as_ref();
    Plan {
        name: name.to_owned(),
        seed: dice.seed,
        nodes,
        seeds: seeds(file, &roster),
        starts,
        strangers: resolve(&file.cluster.strangers, &roster, "cluster.strangers"),
        change_key: change_key.map(|at| at.draw(dice, "cluster.change_key", &[])),
        regions: file.cluster.regions.iter().map(|(n, list)| (n.clone(), list.clone())).collect(),
        knobs,
        link: ground.link.clone(),
        link_rules: ground.rules.clone(),
        topics: ground.topics,
        workload,
        faults,
        heal_at,
        core: core.filter(|_| heal_at.is_some()),
        end,
        broker: file.broker.as_ref().map(|broker| broker_plan(broker, dice)),
        expect: expect(&file.expect, dice),
    }
}

fn ground<'a>(file: &'a File, roster: Roster<'a>) -> Ground<'a> {
    let dice = roster.dice;
    let link = base_link(file, dice);
    let window = match file.chaos.as_ref().and_then(|chaos| chaos.window.as_ref()) {
        Some((from, to)) => {
            let from = from.draw(dice, "chaos.window.from", &[]);
            (from, to.draw(dice, "chaos.window.to", &[]).max(from))
        }
        None => (CHAOS_BEGINS, fixed_heal(file, dice).unwrap_or(CHAOS_ENDS).max(CHAOS_BEGINS)),
    };
    let (heal, end) = (fixed_heal(file, dice), fixed_end(file, dice));
    let is_mended = file.run.heal != Some(When::Never);
    let limit = heal.or(end.filter(|_| !is_mended));
    let bound = limit.or(file.chaos.as_ref().map(|_| window.1));
    let bound = bound.or(end.map(|end| end.saturating_sub(AFTER_HEAL)));
    let rules = rules(&file.net, &link, &roster);
    let topics = draw(&file.topics.count, 10, dice, "topics.count") as usize;
    let last_seed = seeds(file, &roster).first().copied();
    Ground { roster, last_seed, link, rules, topics, window, bound, limit }
}

/// Time of the healing, if the file sets it.
fn fixed_heal(file: &File, dice: Dice) -> Option<Duration> {
    fixed(&file.run.heal, dice, "run.heal")
}

/// End of the run, if the file sets it.
fn fixed_end(file: &File, dice: Dice) -> Option<Duration> {
    fixed(&file.run.end, dice, "run.end")
}

fn fixed(when: &Option<When>, dice: Dice, place: &str) -> Option<Duration> {
    let Some(When::At(at)) = when else { return None };
    Some(at.draw(dice, place, &[]))
}

/// Time of the healing: from the file, or after the last fault.
fn heal_at(
    file: &File,
    ground: &Ground<'_>,
    over: Option<Duration>,
    starts: &[Option<Duration>],
) -> Option<Duration> {
    if file.run.heal == Some(When::Never) {
        return None;
    }
    let dice = ground.roster.dice;
    if let Some(heal) = fixed_heal(file, dice) {
        return Some(heal);
    }
    let started = starts.iter().flatten().max().copied().unwrap_or_default();
    let chaos = file.chaos.as_ref().map(|_| ground.window.1);
    let peace = || fixed_end(file, dice).map_or(PEACE, |end| end - AFTER_HEAL.min(end / 2));
    Some(started.max(over.max(chaos).unwrap_or_else(peace)))
}

/// End of a fault. Faults without an end last [`FAULT_LASTS`].
fn over_at(timed: &TimedFault) -> Duration {
    timed.at + said_length(timed).unwrap_or(FAULT_LASTS)
}

/// End of a random fault. Without a duration, it ends with the window of chaos.
fn said_over_at(timed: &TimedFault) -> Duration {
    timed.at + said_length(timed).unwrap_or_default()
}

/// Duration of a fault, if set.
fn said_length(timed: &TimedFault) -> Option<Duration> {
    let length = match &timed.fault {
        Fault::Crash { restart, .. } | Fault::Leave { restart, .. } => *restart,
        Fault::Burst { delete_after, .. } => *delete_after,
        _ => timed.lasts,
    };
    length.filter(|length| !length.is_zero())
}

fn base_link(file: &File, dice: Dice) -> Link {
    let profile = if file.cluster.profile == Some(file::Profile::Wan) { wan() } else { Link::LAN };
    file.net.draw(&profile, dice, "net", &[])
}

fn rules(net: &Net, link: &Link, roster: &Roster<'_>) -> Vec<LinkRule> {
    let tables = net.between.iter().flatten().enumerate();
    tables
        .map(|(i, between)| {
            let ids = [i as u64];
            LinkRule {
                from: side(&between.from, roster, "net.between.from", &ids),
                to: side(&between.to, roster, "net.between.to", &ids),
                both: between.both.unwrap_or(true),
                link: between.draw(link, roster.dice, "net.between", &ids),
            }
        })
        .collect()
}

/// The nodes at one end of links; empty: all.
pub(crate) fn side(
    nodes: &Option<Nodes>,
    roster: &Roster<'_>,
    place: &str,
    ids: &[u64],
) -> Vec<usize> {
    match nodes {
        None | Some(Nodes::All) => Vec::new(),
        Some(nodes) => nodes.resolve(roster, place, ids),
    }
}

fn seeds(file: &File, roster: &Roster<'_>) -> Vec<usize> {
    match &file.cluster.seeds {
        Some(seeds) => seeds.resolve(roster, "cluster.seeds", &[]),
        None => (0..roster.nodes.min(2)).collect(),
    }
}

fn starts(file: &File, roster: &Roster<'_>) -> Vec<Option<Duration>> {
    let dice = roster.dice;
    if let Some(starts) = &file.cluster.starts {
        return starts.iter().map(|at| at.draw(None, dice, "cluster.starts")).collect();
    }
    let within = Drawn::Range(Duration::ZERO, STARTS);
    let start = file.cluster.start.as_ref().unwrap_or(&within);
    let absent = resolve(&file.cluster.absent, roster, "cluster.absent");
    (0..roster.nodes)
        .map(|node| {
            (!absent.contains(&node)).then(|| start.draw(dice, "cluster.start", &[node as u64]))
        })
        .collect()
}

fn resolve(nodes: &Option<Nodes>, roster: &Roster<'_>, place: &str) -> Vec<usize> {
    nodes.as_ref().map(|nodes| nodes.resolve(roster, place, &[])).unwrap_or_default()
}

/// Nodes of the core. A random core always has a seed, so that new nodes can find the others.
pub(crate) fn core(nodes: &Nodes, roster: &Roster<'_>, seeds: &[usize]) -> Vec<usize> {
    let mut core = nodes.resolve(roster, "run.liveness.core", &[]);
    if *nodes == Nodes::Random && !seeds.iter().any(|seed| core.contains(seed)) {
        core.extend(seeds.first());
        core.sort_unstable();
    }
    core
}

fn draw<T: Scalar>(value: &Option<Drawn<T>>, otherwise: T, dice: Dice, place: &str) -> T {
    value.as_ref().map_or(otherwise, |value| value.draw(dice, place, &[]))
}

fn knobs(table: &file::Knobs, dice: Dice) -> Knobs {
    let span = |value: &Option<Drawn<Duration>>, name: &str| {
        value.as_ref().map(|value| value.draw(dice, &format!("knobs.{name}"), &[]))
    };
    Knobs {
        probe_period: span(&table.probe_period, "probe_period"),
        probe_rtt: span(&table.probe_rtt, "probe_rtt"),
        suspicion: span(&table.suspicion, "suspicion"),
        spread_period: span(&table.spread_period, "spread_period"),
        digest_period: span(&table.digest_period, "digest_period"),
        reconnect_period: span(&table.reconnect_period, "reconnect_period"),
        deletions_kept: span(&table.deletions_kept, "deletions_kept"),
        detached_kept: span(&table.detached_kept, "detached_kept"),
        buggify: draw(&table.buggify, 0.0, dice, "knobs.buggify"),
    }
}

fn workload(table: &file::Workload, dice: Dice) -> Workload {
    let (churn, register, bursts, channels) = match &table.churn {
        None => (2.0, 0.6, 0.0, 3),
        Some(Rate::Alone(rate)) => (rate.draw(dice, "workload.churn", &[]), 0.6, 0.0, 3),
        Some(Rate::Table(churn)) => (
            churn.rate.draw(dice, "workload.churn", &[]),
            draw(&churn.register, 0.6, dice, "workload.churn.register"),
            draw(&churn.bursts, 0.0, dice, "workload.churn.bursts"),
            draw(&churn.channels, 3, dice, "workload.churn.channels") as usize,
        ),
    };
    let lookups = match &table.lookups {
        None => 5.0,
        Some(Rate::Alone(rate)) => rate.draw(dice, "workload.lookups", &[]),
        Some(Rate::Table(lookups)) => lookups.rate.draw(dice, "workload.lookups", &[]),
    };
    Workload {
        churn,
        register,
        bursts,
        channels,
        lookups,
        foreign: draw(&table.foreign, 0, dice, "workload.foreign") as usize,
        initial: draw(&table.initial, 2, dice, "workload.initial") as usize,
    }
}

fn broker_plan(table: &file::Broker, dice: Dice) -> BrokerPlan {
    let all = ["memory", "kernel", "fsync"];
    let durability = match table.durability {
        Some(file::Durability::Memory) => all[0],
        Some(file::Durability::Kernel) | None => all[1],
        Some(file::Durability::Fsync) => all[2],
        Some(file::Durability::Any) => all[dice.index(all.len(), "broker.durability", &[])],
    };
    let (two_seconds, three_seconds) = (Duration::from_secs(2), Duration::from_secs(3));
    BrokerPlan {
        durability: durability.to_owned(),
        publish: draw(&table.publish, 20.0, dice, "broker.publish"),
        deferred: draw(&table.deferred, 0.1, dice, "broker.deferred"),
        defer_max: draw(&table.defer_max, two_seconds, dice, "broker.defer_max"),
        consumers: draw(&table.consumers, 2, dice, "broker.consumers") as usize,
        channels: draw(&table.channels, 2, dice, "broker.channels") as usize,
        requeue: draw(&table.requeue, 0.05, dice, "broker.requeue"),
        timeout: draw(&table.timeout, 0.02, dice, "broker.timeout"),
        msg_timeout: draw(&table.msg_timeout, two_seconds, dice, "broker.msg_timeout"),
        body_bytes: draw(&table.body_bytes, 100, dice, "broker.body_bytes") as usize,
        policy: table.policy.map_or("", |policy| policy_name(policy, dice)).to_owned(),
        replicas: draw(&table.replicas, 1, dice, "broker.replicas") as usize,
        min_replicas: draw(&table.min_replicas, 1, dice, "broker.min_replicas") as usize,
        takeover_after: draw(&table.takeover_after, three_seconds, dice, "broker.takeover_after"),
        drain_on_stop: draw(&table.drain_on_stop, Duration::ZERO, dice, "broker.drain_on_stop"),
        disk_delay: draw(&table.disk_delay, Duration::ZERO, dice, "broker.disk_delay"),
    }
}

fn policy_name(policy: file::PolicyName, dice: Dice) -> &'static str {
    let [reject, drop_oldest, message_ttl, retention, max_attempts] = POLICIES;
    match policy {
        file::PolicyName::Reject => reject,
        file::PolicyName::DropOldest => drop_oldest,
        file::PolicyName::MessageTtl => message_ttl,
        file::PolicyName::Retention => retention,
        file::PolicyName::MaxAttempts => max_attempts,
        file::PolicyName::Any => POLICIES[dice.index(POLICIES.len(), "broker.policy", &[])],
    }
}

fn expect(table: &file::Expect, dice: Dice) -> Expect {
    let after = |when: &Option<When>, place: &str| match when {
        Some(When::Heal(after)) => Some(after.draw(dice, place, &[])),
        Some(When::At(_) | When::Never) | None => None,
    };
    let span = |value: Option<&Drawn<Duration>>, place: &str| {
        value.map(|value| value.draw(dice, place, &[]))
    };
    let staleness = table.staleness.as_ref();
    let bytes = table.bytes_per_node_s.as_ref();
    Expect {
        membership_agree: after(&table.membership_agree, "expect.membership_agree"),
        lookups_agree: after(&table.lookups_agree, "expect.lookups_agree"),
        staleness_p50: span(staleness.and_then(|s| s.p50.as_ref()), "expect.staleness.p50"),
        staleness_p99: span(staleness.and_then(|s| s.p99.as_ref()), "expect.staleness.p99"),
        staleness_max: span(staleness.and_then(|s| s.max.as_ref()), "expect.staleness.max"),
        phantom_max: span(table.phantom_max.as_ref(), "expect.phantom_max"),
        false_down: table.false_down,
        bytes_idle: bytes.and_then(|b| b.idle),
        bytes_p99: bytes.and_then(|b| b.p99),
        sometimes: table.sometimes.iter().map(|point| point.0.clone()).collect(),
        sometimes_runs: table.sometimes_runs.unwrap_or(0),
    }
}
