//! Makes a plan from a scenario and a seed: draws open values and expands shorthands.
//!
//! An error never depends on the seed. So a file that makes one plan makes all of them.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::drawn::{Drawn, PlanRng, When};
use super::error::Checked;
use super::key::Key;
use super::nodes::{NodeSet, Nodes};
use super::{broker, chaos, faults, links, span, timing};
use crate::plan::{Expect, Fault, Knobs, Link, LinkRule, Plan, TimedFault, Workload};

/// The newest version of the format.
const VERSION: u32 = 2;
/// Default number of topics.
const TOPICS: usize = 10;
/// Default start of chaos. The cluster has formed by then.
const CHAOS_BEGINS: Duration = Duration::from_secs(5);
/// Default end of chaos.
const CHAOS_ENDS: Duration = Duration::from_secs(35);
/// Default time from the healing to the end of the run.
const AFTER_HEAL: Duration = Duration::from_secs(30);
/// Default time for which publishers go on after the last fault. A node that this fault has
/// brought gets messages only then.
const LOAD_AFTER_HEAL: Duration = Duration::from_secs(20);
/// Assumed duration of a fault without an end, if the file has no time of healing. A dead node is
/// given up and forgotten within this time.
const FAULT_LASTS: Duration = Duration::from_secs(30);
/// Default time of client activity in a run without faults.
const ACTIVE_WITHOUT_FAULTS: Duration = Duration::from_secs(30);
/// By default, nodes start within this time.
const STARTS: Duration = Duration::from_millis(200);

/// Values that are drawn before the faults.
pub(super) struct Context {
    pub(super) node_set: NodeSet,
    /// The first must not leave for good: a node without its disk finds others only by seeds.
    pub(super) seeds: Vec<usize>,
    /// Default quality of all links, and links with another quality.
    pub(super) link: Link,
    pub(super) rules: Vec<LinkRule>,
    /// Number of topics, and the least that a seed may draw.
    pub(super) topics: usize,
    pub(super) topics_least: u64,
    /// Start and end of chaos.
    pub(super) window: (Duration, Duration),
    /// Latest time for repetitions, if the file sets one.
    pub(super) repeat_until: Option<Duration>,
    /// Latest time for parts of longer faults, if the file sets one.
    pub(super) limit: Option<Duration>,
}

/// Makes the plan for a file that the schema allows.
pub(super) fn plan(file: &toml::Value, name: &str, rng: PlanRng) -> Checked<Plan> {
    let file = Key::root(file, rng);
    let version = file.get("schema");
    let cluster = file.get("cluster");
    let run = file.get("run");
    let file_version = version.exact().unwrap_or(u32::MAX);
    version.require(
        (1..=VERSION).contains(&file_version),
        format!("there is no version {file_version}; write schema = {VERSION}"),
    )?;
    let context = context(&file, NodeSet::of(&cluster, rng)?)?;
    let node_set = &context.node_set;
    let heals = heals(&run)?;
    let starts = starts(&cluster, node_set)?;
    let mut faults = listed_faults(&file, &context)?;
    let brokers = file.get("broker");
    let broker = file.has("broker").then(|| broker::checked(&brokers, node_set, file_version));
    let mut broker = broker.transpose()?;
    timing::shorten_forestalled(&mut faults);
    let over = faults.iter().map(|it| it.at + length(it).unwrap_or(FAULT_LASTS)).max();
    let drawn = chaos::draw(&context, &file.get("chaos"))?;
    faults.extend(drawn.faults);
    faults.sort_by_key(|fault| fault.at);
    // A random fault without a duration ends with the window of chaos.
    let over = over.max(faults.iter().map(|it| it.at + length(it).unwrap_or_default()).max());
    let over = over.max(file.has("chaos").then_some(context.window.1));
    let heal_at = heals.then(|| heal_at(&run, over, &starts));
    let end = run.get("end").time(heal_at.unwrap_or_default());
    let core = run.get("liveness").get("core");
    let is_random = core.value().map(Nodes::of) == Some(Ok(Nodes::Random));
    let core = node_set.select_some(&core)?;
    let core = core.map(|core| if is_random { with_a_seed(core, &context.seeds) } else { core });
    if let Some(broker) = broker.as_mut().filter(|_| file_version > 1 && !faults.is_empty()) {
        broker.load_after_heal = load_after_heal(&run, heal_at, end);
    }

    // With the timeouts of a real node, a short run would end before its messages can be checked.
    let settle_time = broker.as_ref().and_then(|broker| match broker.deployment {
        Some(_) => Some(broker.catch_up_time()),
        None => (file_version > 1).then(|| broker.settle_time()),
    });
    let after_heal = settle_time.unwrap_or_default().max(AFTER_HEAL);
    Ok(Plan {
        name: name.to_owned(),
        seed: rng.seed,
        nodes: node_set.nodes,
        has_balancer: cluster.get("balancer").flag().unwrap_or(false) || drawn.has_balancer,
        starts,
        strangers: node_set.select(&cluster.get("strangers"))?.unwrap_or_default(),
        wan_nodes: wan_nodes(&file, node_set)?,
        change_key: cluster.get("change_key").draw(),
        regions: node_set.regions.clone().into_iter().collect(),
        zones: node_set.zones.clone().into_iter().collect(),
        names: node_set.names.clone(),
        knobs: knobs(&file.get("knobs"), &drawn.knobs),
        topics: context.topics,
        workload: workload(&file.get("workload"), drawn.foreign),
        faults,
        heal_at,
        core: core.or(drawn.core).filter(|_| heals),
        end: end.unwrap_or(heal_at.unwrap_or(context.window.1) + after_heal),
        broker,
        expect: expect(&file.get("expect"), heals, file.has("broker"))?,
        seeds: context.seeds,
        link: context.link,
        link_rules: context.rules,
    })
}

fn wan_nodes(file: &Key<'_>, node_set: &NodeSet) -> Checked<Vec<usize>> {
    if file.get("broker").get("gossip_profile").string() == Some("wan") {
        return Ok((0..node_set.nodes).collect());
    }
    Ok(node_set.select(&file.get("cluster").get("wan_nodes"))?.unwrap_or_default())
}

/// The faults of the `[[fault]]` tables, without those of other variants than the run's.
fn listed_faults(file: &Key<'_>, context: &Context) -> Checked<Vec<TimedFault>> {
    let tables = file.get("fault");
    let variants = BTreeSet::from_iter(tables.items().filter_map(|it| it.get("variant").string()));
    let key = file.get("run").get("variant");
    let is_known = key.string().is_some_and(|name| variants.contains(name));
    key.only_if(is_known, format!("no fault has this variant; there are {variants:?}"))?;
    let drawn = || variants.iter().nth(key.pick(variants.len().max(1))).copied();
    let chosen = key.string().or_else(drawn);
    let mut all = Vec::new();
    let mut repairs = Vec::new();
    for (table, index) in tables.items().zip(0..) {
        let expansion = faults::expand(context, &table, index)?;
        if table.get("variant").string().is_none_or(|name| Some(name) == chosen) {
            all.extend(expansion.faults);
            repairs.extend(expansion.repairs);
        }
    }
    for repair in repairs {
        repair.shorten(&mut all);
    }
    Ok(all)
}

fn context(file: &Key<'_>, node_set: NodeSet) -> Checked<Context> {
    let cluster = file.get("cluster");
    let net = file.get("net");
    let run = file.get("run");
    let topics = file.get("topics");
    let is_wan = cluster.get("profile").string() == Some("wan");
    let link = links::link(&net, if is_wan { &links::WAN } else { &Link::LAN });
    let heal = fixed(&run.get("heal"));
    let end = fixed(&run.get("end"));
    let window = window(&file.get("chaos"), &run.get("heal"))?;
    let limit = heal.or(end.filter(|_| run.get("heal").when() == Some(When::Never)));
    let repeat_until = limit.or(file.has("chaos").then_some(window.1));
    let seeds = node_set.select(&cluster.get("seeds"))?;
    Ok(Context {
        seeds: seeds.unwrap_or_else(|| (0..node_set.nodes.min(2)).collect()),
        rules: links::rules(&net, &link, &node_set)?,
        link,
        topics: topics.count("count", TOPICS),
        topics_least: topics.get("count").range().map_or(TOPICS as u64, |(least, _)| least),
        window,
        repeat_until: repeat_until.or(end.map(|end| end.saturating_sub(AFTER_HEAL))),
        limit,
        node_set,
    })
}

/// Start and end of chaos.
fn window(chaos: &Key<'_>, heal: &Key<'_>) -> Checked<(Duration, Duration)> {
    let key = chaos.get("window");
    let ends = key.pair(key.place(), ["from", "to"]);
    let range = ends.as_ref().and_then(|[from, to]| from.range().zip(to.range()));
    if let Some(((_, from), (to, _))) = range.filter(|((_, from), (to, _))| to <= from) {
        let to = span::format(to);
        let from = span::format(from);
        return key.refuse(format!("it may end before it begins: {to} is not after {from}"));
    }
    let (from, to) = range.map_or((CHAOS_BEGINS, CHAOS_BEGINS), |(from, to)| (from.1, to.1));
    if let Some(When::At(heal)) = heal.when().filter(|_| chaos.is_there())
        && let (heal, _) = heal.range()
        && (from >= heal || to > heal)
    {
        let from = span::format(from);
        let to = span::format(to);
        let heal = span::format(heal);
        return key.refuse(format!(
            "it lasts from {from} to {to}, and all faults heal at {heal}: set chaos.window"
        ));
    }
    let usual = (CHAOS_BEGINS, fixed(heal).unwrap_or(CHAOS_ENDS).max(CHAOS_BEGINS));
    Ok(ends.and_then(|[from, to]| from.draw().zip(to.draw())).unwrap_or(usual))
}

/// A time that does not depend on the healing.
fn fixed(key: &Key<'_>) -> Option<Duration> {
    key.time(Duration::ZERO).filter(|_| matches!(key.when(), Some(When::At(_))))
}

/// Whether the run has a healing.
fn heals(run: &Key<'_>) -> Checked<bool> {
    let heal = run.get("heal");
    let end = run.get("end");
    let is_after_heal = |key: &Key<'_>| matches!(key.when(), Some(When::Heal(_)));
    let heals = heal.when() != Some(When::Never);
    heal.require(!is_after_heal(&heal), "write a time such as \"60s\", or \"never\"")?;
    end.require(end.when() != Some(When::Never), "a run must have an end")?;
    end.require(
        heals || !is_after_heal(&end),
        "faults never heal in this run: write a time such as \"90s\"",
    )?;
    run.get("liveness").only_if(heals, "the core must heal: set run.heal to a time")?;
    Ok(heals)
}

/// Time of the healing: from the file, or when the last fault is `over`.
fn heal_at(run: &Key<'_>, over: Option<Duration>, starts: &[Option<Duration>]) -> Duration {
    let started = starts.iter().flatten().max().copied().unwrap_or_default();
    let without_faults = || {
        fixed(&run.get("end")).map_or(ACTIVE_WITHOUT_FAULTS, |end| end - AFTER_HEAL.min(end / 2))
    };
    fixed(&run.get("heal")).unwrap_or_else(|| started.max(over.unwrap_or_else(without_faults)))
}

/// How long publishers go on after the last fault. With `run.heal`, the file says when they stop.
fn load_after_heal(run: &Key<'_>, heal_at: Option<Duration>, end: Option<Duration>) -> Duration {
    let Some(heal_at) = heal_at.filter(|_| !run.has("heal")) else { return Duration::ZERO };
    // Consumers need the other half of the time that is left.
    end.map_or(LOAD_AFTER_HEAL, |end| LOAD_AFTER_HEAL.min(end.saturating_sub(heal_at) / 2))
}

/// Duration of a fault, if set.
fn length(timed: &TimedFault) -> Option<Duration> {
    let length = match &timed.fault {
        Fault::Crash { restart, .. } | Fault::Leave { restart, .. } => *restart,
        Fault::Burst { delete_after, .. } => *delete_after,
        Fault::Replace { gap, .. } => Some(*gap),
        _ => timed.lasts,
    };
    length.filter(|length| !length.is_zero())
}

fn starts(cluster: &Key<'_>, node_set: &NodeSet) -> Checked<Vec<Option<Duration>>> {
    let start = cluster.get("start");
    let starts = cluster.get("starts");
    let absent = cluster.get("absent");
    let Some(all) = starts.value().and_then(toml::Value::as_array) else {
        let absent = node_set.select(&absent)?.unwrap_or_default();
        let usual = Drawn::Range(Duration::ZERO, STARTS);
        let time = |key: Key<'_>| key.draw().unwrap_or_else(|| key.draw_from(&usual));
        let of_node = |node| (!absent.contains(&node)).then(|| time(start.repetition(node as u64)));
        return Ok((0..node_set.nodes).map(of_node).collect());
    };
    let len = all.len() as u64;
    let is_one_each = cluster.get("nodes").range() == Some((len, len));
    starts.require(is_one_each, format!("it has {len} times; set nodes = {len}"))?;
    let is_alone = !start.is_there() && !absent.is_there();
    starts.require(is_alone, "it covers all nodes: leave out start and absent")?;
    let time = |item: Key<'_>| match item.when() {
        Some(When::At(at)) => Ok(Some(starts.draw_from(&at))),
        Some(When::Heal(_)) => starts.refuse("a node starts at a time, or never"),
        Some(When::Never) | None => Ok(None),
    };
    starts.items().map(time).collect()
}

/// A random core always has a seed, so that new nodes can find the others.
pub(super) fn with_a_seed(mut core: Vec<usize>, seeds: &[usize]) -> Vec<usize> {
    if !seeds.iter().any(|seed| core.contains(seed)) {
        core.extend(seeds.first());
        core.sort_unstable();
    }
    core
}

/// The parameters of the file, and for the rest those that chaos has `drawn`.
fn knobs(table: &Key<'_>, drawn: &Knobs) -> Knobs {
    let or = |name, drawn| table.get(name).draw().or(drawn);
    Knobs {
        probe_period: or("probe_period", drawn.probe_period),
        probe_rtt: or("probe_rtt", drawn.probe_rtt),
        suspicion: or("suspicion", drawn.suspicion),
        spread_period: or("spread_period", drawn.spread_period),
        digest_period: or("digest_period", drawn.digest_period),
        reconnect_period: or("reconnect_period", drawn.reconnect_period),
        deletions_kept: or("deletions_kept", drawn.deletions_kept),
        detached_kept: or("detached_kept", drawn.detached_kept),
        id_draw_after: or("id_draw_after", drawn.id_draw_after),
        buggify: table.get("buggify").draw().filter(|it| *it != 0.0).unwrap_or(drawn.buggify),
    }
}

/// `foreign`: the stock nsqds that chaos has drawn.
fn workload(table: &Key<'_>, foreign: usize) -> Workload {
    // A rate stands alone, or in a table.
    let rate = |key: Key<'_>| key.draw().or(key.get("rate").drawn_as(key.place()).draw());
    let churn = table.get("churn");
    Workload {
        churn: rate(table.get("churn")).unwrap_or(2.0),
        register: churn.or("register", 0.6),
        bursts: churn.or("bursts", 0.0),
        channels: churn.count("channels", 3),
        ephemeral: churn.or("ephemeral", 0.0),
        lookups: rate(table.get("lookups")).unwrap_or(5.0),
        foreign: table.count("foreign", 0).max(foreign),
        initial: table.count("initial", 2),
    }
}

/// The variant of an enum that `key` names. For the value `any`, the seed picks one of `choices`.
pub(super) fn variant<T: Copy + DeserializeOwned>(key: &Key<'_>, choices: &[T]) -> Option<T> {
    match key.string()? {
        "any" => Some(choices[key.pick(choices.len())]),
        name => toml::Value::from(name).try_into().ok(),
    }
}

fn expect(table: &Key<'_>, heals: bool, has_messages: bool) -> Checked<Expect> {
    for key in crate::expect::keys_of_messages() {
        table
            .get(key)
            .only_if(has_messages, "the scenario has no messages: add [[broker.topic]]")?;
    }
    let after_heal = |key: Key<'_>| {
        key.only_if(matches!(key.when(), Some(When::Heal(_))), "write \"heal + 5s\"")?;
        key.only_if(heals, "faults never heal in this run").map(|()| key.time(Duration::ZERO))
    };
    let staleness = table.get("staleness");
    let bytes = table.get("bytes_per_node_s");
    let points = table.get("sometimes");
    Ok(Expect {
        membership_agree: after_heal(table.get("membership_agree"))?,
        lookups_agree: after_heal(table.get("lookups_agree"))?,
        staleness_p50: staleness.get("p50").draw(),
        staleness_p99: staleness.get("p99").draw(),
        staleness_max: staleness.get("max").draw(),
        staleness_during_faults: staleness.is_there()
            && staleness.get("when").string() != Some("fault_free"),
        phantom_max: table.get("phantom_max").draw(),
        false_down: table.get("false_down").exact(),
        bytes_idle: bytes.get("idle").exact(),
        bytes_p99: bytes.get("p99").exact(),
        lost: table.get("lost").exact(),
        delivered_twice: table.get("delivered_twice").exact(),
        out_of_order: table.get("out_of_order").exact(),
        refused: table.get("refused").exact(),
        publisher_wait: table.get("publisher_wait").draw(),
        message_wait: table.get("message_wait").draw(),
        sometimes: points.items().filter_map(|it| it.string().map(str::to_owned)).collect(),
        sometimes_runs: table.get("sometimes_runs").exact().unwrap_or(0),
    })
}
