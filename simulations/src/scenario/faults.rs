//! Expands one `[[fault]]` into the faults of a plan.

use std::time::Duration;

use super::drawn::Jump;
use super::error::Checked;
use super::expand::Context;
use super::key::Key;
use super::nodes::Nodes;
use super::repairs::{self, Repair};
use super::{links, partition, span};
use crate::plan::{DiskFate, DiskTrouble, Fault, Partition, TimedFault};

/// Maximum number of repetitions. One more is made, so that the check notices it.
pub(super) const REPETITIONS_MAX: usize = 10_000;

/// Default time for repetitions if the file sets no end at all.
const REPEATS_FOR: Duration = Duration::from_secs(60);

/// The shortest time in a fault. With it as a pause, repetitions come to an end.
const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Start, duration and fault, without group and label.
pub(super) type Piece = (Duration, Option<Duration>, Fault);

/// How the table of an action becomes faults.
#[derive(Clone, Copy)]
enum Make {
    /// One fault for each node that `node` or `where` selects.
    AtNode(fn(&Key<'_>, usize) -> Checked<Fault>),
    /// Any faults; `where` may select their nodes.
    Where(fn(&Repetition<'_>) -> Checked<Vec<Piece>>),
    /// Any faults; the action itself says where.
    Itself(fn(&Repetition<'_>) -> Checked<Vec<Piece>>),
    /// No faults, but the end of earlier ones.
    Repairs(fn(&Repetition<'_>) -> Checked<Repair>),
}

/// What one `[[fault]]` stands for.
#[derive(Default)]
pub(super) struct Expansion {
    pub(super) faults: Vec<TimedFault>,
    pub(super) repairs: Vec<Repair>,
}

/// Whether an action takes `for`.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Length {
    Lasts,
    AtOnce,
}

/// Each action that a `[[fault]]` may have: its key, its length, and its faults.
const ACTIONS: [(&str, Length, Make); 25] = {
    use Length::{AtOnce, Lasts};
    use Make::{AtNode, Itself, Repairs, Where};
    [
        ("partition", Lasts, Itself(partition::pieces)),
        ("cut", Lasts, Itself(partition::cut)),
        ("heal", AtOnce, Repairs(repairs::heal)),
        ("swizzle", Lasts, Itself(swizzle)),
        ("link", Lasts, Where(link)),
        ("clock", Lasts, AtNode(clock)),
        ("pause", Lasts, AtNode(|_, node| Ok(Fault::Pause { node }))),
        ("resume", AtOnce, Repairs(repairs::resume)),
        ("firewall", Lasts, AtNode(|_, node| Ok(Fault::Firewall { node }))),
        ("crash", AtOnce, AtNode(|of, node| crash(of, node, of.get("restart").draw()))),
        ("restart", AtOnce, AtNode(|of, node| crash(of, node, Some(of.or("down", 100 * MS))))),
        ("leave", AtOnce, AtNode(leave)),
        ("replace", AtOnce, AtNode(replace)),
        ("stale_dns", Lasts, Itself(stale_dns)),
        ("start", AtOnce, AtNode(|_, node| Ok(Fault::Start { node }))),
        ("new_address", AtOnce, AtNode(|_, node| Ok(Fault::NewAddress { node }))),
        ("snapshot", AtOnce, AtNode(|of, node| Ok(Fault::Snapshot { node, age: of.of("age") }))),
        ("rolling_restart", AtOnce, Where(rolling_restart)),
        ("disk", Lasts, AtNode(disk)),
        ("slow_cpu", Lasts, AtNode(slow_cpu)),
        ("wire", Lasts, AtNode(|of, node| Ok(wire(of, node)))),
        ("upgrade", Lasts, Itself(upgrade)),
        ("junk", Lasts, AtNode(junk)),
        ("burst", AtOnce, AtNode(burst)),
        ("tombstone", AtOnce, Itself(tombstone)),
    ]
};

/// One repetition of a fault.
pub(super) struct Repetition<'a> {
    pub(super) context: &'a Context,
    /// The whole `[[fault]]`, and its action.
    pub(super) table: Key<'a>,
    pub(super) action: Key<'a>,
    pub(super) at: Duration,
    pub(super) lasts: Option<Duration>,
}

/// Makes all faults of a table, which is number `index` in the file.
pub(super) fn expand(context: &Context, table: &Key<'_>, index: u32) -> Checked<Expansion> {
    let mut actions = ACTIONS.into_iter().filter(|(name, ..)| table.has(name));
    let Some((name, length, make)) = actions.next() else {
        return table.refuse("no fault is named: add partition, kill, freeze, ...");
    };
    if let Some((second, ..)) = actions.next() {
        let second = table.get(second);
        let both = format!("{} and {}", table.get(name).name(), second.name());
        return second.refuse(format!("{both} are two faults: give each its own [[fault]] table"));
    }
    check_times(table, name, length)?;
    let label = match table.get("label").string() {
        Some(label) => label.to_owned(),
        None if name == "partition" && table.has("flap") => "flapping".to_owned(),
        None if name == "partition" => partition::label(&table.get(name)).to_owned(),
        None => name.replace('_', " "),
    };
    let group = table.get("group").exact().unwrap_or(index);
    // Flapping and staged faults end with the healing.
    let limit = context.limit.filter(|_| table.has("flap") || table.get(name).has("staged"));
    let mut expansion = Expansion::default();
    for (at, number) in begins(context, table).into_iter().zip(0..) {
        let table = table.repetition(number);
        let action = table.get(name);
        let lasts = table.get("for").draw();
        let repetition = Repetition { context, table, action, at, lasts };
        let pieces = match make {
            Make::AtNode(make) => repetition.at_each_node(make)?,
            Make::Where(make) => make(&repetition)?,
            Make::Itself(make) => {
                repetition.refuse_where()?;
                make(&repetition)?
            }
            Make::Repairs(make) => {
                expansion.repairs.push(make(&repetition)?);
                continue;
            }
        };
        for (at, lasts, fault) in repetition.flapping(pieces) {
            if limit.is_none_or(|limit| at < limit) {
                expansion.faults.push(TimedFault { at, lasts, fault, group, label: label.clone() });
            }
        }
    }
    Ok(expansion)
}

fn check_times(table: &Key<'_>, action: &str, length: Length) -> Checked {
    let [at, every, until, lasts, flap] =
        ["at", "every", "until", "for", "flap"].map(|name| table.get(name));
    let has_time = at.is_there() || every.is_there();
    table.require(has_time, "the fault has no time: add at = \"20s\", or every = \"10s\"")?;
    for time in [&lasts, &every, &flap.get("period")] {
        time.must_last()?;
    }
    let written = table.get(action);
    let verb = written.name();
    let at_once = match action {
        "crash" | "leave" => {
            format!("a {verb} happens at once: set {verb}.restart for the time it is down")
        }
        _ => "it happens at once and has no \"for\"".to_owned(),
    };
    lasts.only_if(length == Length::Lasts, at_once)?;
    flap.get("duty").must_be_share()?;
    flap.only_if(lasts.is_there(), "add \"for\": how long the fault flaps")?;
    until.only_if(every.is_there(), "\"until\" needs \"every\"")?;
    let Some(((_, at), (end, _))) = at.range::<Duration>().zip(until.range()) else {
        return Ok(());
    };
    let late = span::format(at);
    let early = span::format(end);
    until.require(at < end, format!("{early} is not after {late}, where it begins"))
}

/// When each repetition begins.
fn begins(context: &Context, table: &Key<'_>) -> Vec<Duration> {
    let mut at = table.or("at", Duration::ZERO);
    let until = table.get("until").draw().or(context.repeat_until).unwrap_or(at + REPEATS_FOR);
    let mut begins = vec![at];
    while let Some(pause) = table.get("every").repetition(begins.len() as u64).draw() {
        at += MS.max(pause);
        if at >= until || begins.len() > REPETITIONS_MAX {
            break;
        }
        begins.push(at);
    }
    begins
}

impl Repetition<'_> {
    fn at_each_node(&self, make: fn(&Key<'_>, usize) -> Checked<Fault>) -> Checked<Vec<Piece>> {
        let nodes = self.required_nodes()?;
        let original = self.cloned_node(&self.selection())?;
        let piece = |node| {
            let mut fault = make(&self.action, node)?;
            if let (Fault::Crash { disk, .. }, Some(of)) = (&mut fault, original) {
                *disk = DiskFate::CloneOf(of);
            }
            Ok((self.at, self.lasts, fault))
        };
        nodes.into_iter().map(piece).collect()
    }

    pub(super) fn refuse_where(&self) -> Checked {
        let message = format!("{} selects its own nodes: leave out \"where\"", self.action.name());
        self.table.get("where").only_if(false, message)
    }

    /// The nodes of an action that needs either `node` or `where`.
    pub(super) fn required_nodes(&self) -> Checked<Vec<usize>> {
        let name = self.action.name();
        let place = self.table.get("where");
        place.only_if(!self.action.has("node"), format!("{name} already says which node"))?;
        let message = format!("the fault has no node: write {name} = {{ node = 1 }}");
        self.nodes()?.map_or_else(|| self.action.refuse(message), Ok)
    }

    /// The key `node` of the action, or else `where`.
    fn selection(&self) -> Key<'_> {
        if self.action.has("node") { self.action.get("node") } else { self.table.get("where") }
    }

    /// The nodes that `node` or `where` selects.
    fn nodes(&self) -> Checked<Option<Vec<usize>>> {
        self.context.node_set.select_some(&self.selection().drawn_as("fault.node"))
    }

    /// The node in `disk = "clone(..)"`. It must not be among the selected `nodes`.
    fn cloned_node(&self, nodes: &Key<'_>) -> Checked<Option<usize>> {
        let node_set = &self.context.node_set;
        let disk = self.action.get("disk");
        let Some(name) = disk.value().and_then(cloned_name) else { return Ok(None) };
        let of = node_set.one_named(&disk, name)?;
        let is_listed = matches!(
            nodes.value().map(Nodes::of),
            Some(Ok(Nodes::List(_) | Nodes::Name(_) | Nodes::Several(_)))
        );
        let is_own = is_listed && node_set.select(nodes)?.is_some_and(|all| all.contains(&of));
        let message = format!("node {}'s disk would be a copy of itself", node_set.name_of(of));
        disk.require(!is_own, message).map(|()| Some(of))
    }

    /// With `flap`, repeats each piece while the fault lasts.
    fn flapping(&self, pieces: Vec<Piece>) -> Vec<Piece> {
        let flap = self.table.get("flap");
        let Some((period, lasts)) = flap.get("period").draw::<Duration>().zip(self.lasts) else {
            return pieces;
        };
        let on = period.mul_f64(flap.or("duty", 0.5)).max(MS);
        let mut all = Vec::new();
        let mut offset = Duration::ZERO;
        while offset < lasts && all.len() <= REPETITIONS_MAX {
            let length = Some(on.min(lasts - offset));
            all.extend(pieces.iter().map(|(at, _, fault)| (*at + offset, length, fault.clone())));
            offset += period.max(on);
        }
        all
    }
}

/// The name or the number in `clone(n2)`.
pub(super) fn cloned_name(value: &toml::Value) -> Option<&str> {
    value.as_str()?.strip_prefix("clone(")?.strip_suffix(')').map(str::trim)
}

/// Parses the state of a disk at a restart. A clone is read apart, because it names a node.
pub(super) fn disk_fate(value: &toml::Value) -> Result<DiskFate, String> {
    let text = value.as_str().unwrap_or_default();
    let inner = |word: &str| text.strip_prefix(word)?.strip_suffix(')').map(str::trim);
    let fate = match text {
        "keep" => Some(DiskFate::Keep),
        "power_loss" => Some(DiskFate::PowerLoss),
        "lose" => Some(DiskFate::Lose),
        "destroyed" => Some(DiskFate::Destroyed),
        _ => inner("old(").and_then(span::parse).map(DiskFate::Old),
    };
    fate.ok_or_else(|| {
        format!(
            "{value} is not what a disk can hold: \"keep\", \"power_loss\", \"lose\", \
             \"destroyed\", \"old(2s)\" or \"clone(3)\""
        )
    })
}

fn crash(of: &Key<'_>, node: usize, restart: Option<Duration>) -> Checked<Fault> {
    let disk = of.get("disk").value().and_then(|word| disk_fate(word).ok());
    let is_gone = disk == Some(DiskFate::Destroyed);
    let message = "a destroyed machine does not restart; write \"lose\" for an empty disk";
    of.get("disk").require(!is_gone || restart.is_none(), message)?;
    let moves = of.get("moves").flag().unwrap_or(false);
    Ok(Fault::Crash { node, restart, disk: disk.unwrap_or(DiskFate::Keep), moves })
}

fn leave(of: &Key<'_>, node: usize) -> Checked<Fault> {
    Ok(Fault::Leave { node, restart: of.get("restart").draw() })
}

fn replace(of: &Key<'_>, node: usize) -> Checked<Fault> {
    let is_graceful = of.get("graceful").flag().unwrap_or(true);
    let is_address_reused = of.get("address_reused").flag().unwrap_or(false);
    Ok(Fault::Replace { node, is_graceful, gap: of.or("gap", SECOND), is_address_reused })
}

fn stale_dns(Repetition { action, at, lasts, .. }: &Repetition<'_>) -> Checked<Vec<Piece>> {
    Ok(vec![(*at, *lasts, Fault::StaleDns { ttl: action.of("ttl") })])
}

fn clock(of: &Key<'_>, node: usize) -> Checked<Fault> {
    of.require(of.has("jump") || of.has("rate"), "set jump or rate")?;
    Ok(Fault::Clock { node, wall_jump_ms: of.or("jump", Jump(0)).0, rate: of.or("rate", 1.0) })
}

fn disk(of: &Key<'_>, node: usize) -> Checked<Fault> {
    let flag = |name, trouble| (of.get(name).flag() == Some(true)).then_some(trouble);
    let troubles = [
        of.get("latency").draw().map(DiskTrouble::Slow),
        of.get("torn").draw().map(DiskTrouble::Torn),
        flag("full", DiskTrouble::Full),
        flag("hangs", DiskTrouble::Hangs),
        flag("topic_hangs", DiskTrouble::TopicHangs),
        flag("fsync_lies", DiskTrouble::FsyncLies),
        flag("fsync_fails", DiskTrouble::FsyncFails),
        flag("rot", DiskTrouble::Rot),
    ];
    match Vec::from_iter(troubles.into_iter().flatten())[..] {
        [trouble] => Ok(Fault::Disk { node, trouble }),
        _ => of.refuse(
            "set one of latency, full = true, hangs = true, topic_hangs = true, torn, \
             fsync_lies = true, fsync_fails = true, rot = true",
        ),
    }
}

fn slow_cpu(of: &Key<'_>, node: usize) -> Checked<Fault> {
    Ok(Fault::SlowCpu { node, per_input: of.of("per_input") })
}

fn wire(of: &Key<'_>, node: usize) -> Fault {
    Fault::Wire { node, version: of.get("version").exact().unwrap_or(0) }
}

fn junk(of: &Key<'_>, node: usize) -> Checked<Fault> {
    Ok(Fault::Junk { node, per_second: of.of("per_second") })
}

fn burst(of: &Key<'_>, node: usize) -> Checked<Fault> {
    let topics = of.count("topics", 0);
    let channels = of.count("channels", 0);
    Ok(Fault::Burst { node, topics, channels, delete_after: of.get("delete_after").draw() })
}

fn tombstone(Repetition { context, action, at, .. }: &Repetition<'_>) -> Checked<Vec<Piece>> {
    let one = |name| {
        context.node_set.select_some(&action.get(name)).map(|all| all.map_or(0, |all| all[0]))
    };
    let topics = context.topics_least;
    let message = format!("topics are numbered from 0 to {}", topics.saturating_sub(1));
    let topic = action.get("topic");
    topic.require(topic.range().is_none_or(|(_, most): (u64, _)| most < topics), message)?;
    let fault =
        Fault::Tombstone { at: one("at")?, of: one("of")?, topic: action.count("topic", 0) };
    Ok(vec![(*at, None, fault)])
}

/// Isolates nodes one by one, and reconnects them in another order before `for` ends.
fn swizzle(repetition: &Repetition<'_>) -> Checked<Vec<Piece>> {
    let of = &repetition.action;
    let node_set = &repetition.context.node_set;
    let ids = repetition.action.ids();
    of.get("nodes")
        .must_be_in(1..=node_set.least, format!("from 1 to {} nodes", node_set.least))?;
    let all =
        node_set.some(of.count("nodes", node_set.nodes.div_ceil(2)), "fault.swizzle.who", ids);
    let there = node_set.rng.shuffled(&all, "fault.swizzle.cut", ids);
    let back = node_set.rng.shuffled(&all, "fault.swizzle.heal", ids);
    let gap = of.or("gap", SECOND);
    let last = all.len() as u32 - 1;
    let end = repetition.at + repetition.lasts.unwrap_or(gap * (2 * last + 4));
    let pieces = there.into_iter().zip(0..).map(|(node, number)| {
        let at = repetition.at + gap * number;
        let position = back.iter().position(|&other| other == node).unwrap_or(0) as u32;
        let lasts = end.saturating_sub(gap * (last - position)).saturating_sub(at).max(MS);
        (at, Some(lasts), Fault::Partition(Partition::Split(vec![vec![node]])))
    });
    Ok(pieces.collect())
}

fn rolling_restart(repetition: &Repetition<'_>) -> Checked<Vec<Piece>> {
    let of = &repetition.action;
    of.get("batch").must_be_in(1..=usize::MAX, "at least one node at a time".to_owned())?;
    let batch = of.count("batch", 1);
    let gap = of.or("gap", 5 * SECOND);
    let restart = Some(of.or("down", SECOND));
    let nodes = repetition.nodes()?.unwrap_or_else(|| repetition.context.node_set.all());
    let pieces = nodes.into_iter().enumerate().map(|(number, node)| {
        let fault = match of.get("graceful").flag() {
            Some(false) => Fault::Crash { node, restart, disk: DiskFate::Keep, moves: false },
            _ => Fault::Leave { node, restart },
        };
        (repetition.at + gap * (number / batch) as u32, None, fault)
    });
    Ok(pieces.collect())
}

/// Upgrades one node after the other. All have the new version when `for` ends.
fn upgrade(repetition: &Repetition<'_>) -> Checked<Vec<Piece>> {
    let gap = repetition.action.or("gap", 5 * SECOND);
    let pieces = (0..repetition.context.node_set.nodes).map(|node| {
        let after = gap * node as u32;
        let lasts = repetition.lasts.map(|lasts| lasts.saturating_sub(after).max(MS));
        (repetition.at + after, lasts, wire(&repetition.action, node))
    });
    Ok(pieces.collect())
}

fn link(repetition: &Repetition<'_>) -> Checked<Vec<Piece>> {
    let of = &repetition.action;
    let context = repetition.context;
    let is_plain = !of.has("from") && !of.has("to");
    repetition
        .table
        .get("where")
        .only_if(is_plain, "the link selects its own nodes: leave out \"where\"")?;
    let (from, to, both) = match repetition.nodes()? {
        Some(nodes) => (nodes, Vec::new(), true),
        None => {
            let from = context.node_set.side(&of.get("from"))?;
            let to = context.node_set.side(&of.get("to"))?;
            (from, to, of.get("both").flag().unwrap_or(false))
        }
    };
    let within = |some: &[usize], all: &[usize]| {
        all.is_empty() || (!some.is_empty() && some.iter().all(|node| all.contains(node)))
    };
    let piece = |from: &[usize], to: &[usize]| {
        // The last rule that covers all these links says what they are like without the fault.
        let rule = context.rules.iter().rfind(|rule| {
            (within(from, &rule.from) && within(to, &rule.to))
                || (rule.both && within(from, &rule.to) && within(to, &rule.from))
        });
        let link = links::link(of, rule.map_or(&context.link, |rule| &rule.link));
        (
            repetition.at,
            repetition.lasts,
            Fault::Link { from: from.to_vec(), to: to.to_vec(), link },
        )
    };
    let back = (both && from != to).then(|| piece(&to, &from));
    Ok([piece(&from, &to)].into_iter().chain(back).collect())
}
