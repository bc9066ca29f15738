//! `partition = ...` in a scenario file: a word, or a table with a shape.

use std::time::Duration;

use super::error::Checked;
use super::faults::{Piece, Repetition};
use super::key::Key;
use super::nodes::{NodeSet, Nodes};
use crate::plan::{Fault, Partition};

/// Place of the random choices for single links.
const RANDOM_LINKS: &str = "fault.partition.random";

/// The shape of a partition that a table describes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Shape {
    Split,
    Groups,
    Minority,
    CutOff,
    Isolate,
    Oneway,
    Bridge,
    Ring,
    Star,
    Random,
    Links,
}

impl Shape {
    const ALL: [Self; 11] = [
        Self::Split,
        Self::Groups,
        Self::Minority,
        Self::CutOff,
        Self::Isolate,
        Self::Oneway,
        Self::Bridge,
        Self::Ring,
        Self::Star,
        Self::Random,
        Self::Links,
    ];

    /// The key that names this shape.
    const fn key(self) -> &'static str {
        match self {
            Self::Split => "split",
            Self::Groups => "groups",
            Self::Minority => "minority",
            Self::CutOff => "cut_off",
            Self::Isolate => "isolate",
            Self::Oneway => "from",
            Self::Bridge => "bridge",
            Self::Ring => "ring",
            Self::Star => "star",
            Self::Random => "random",
            Self::Links => "links",
        }
    }

    /// Its name for display.
    const fn label(self) -> &'static str {
        match self {
            Self::Split | Self::Groups => "split",
            Self::Minority => "minority",
            Self::CutOff => "cut off",
            Self::Isolate => "isolated",
            Self::Oneway => "one way",
            Self::Bridge => "bridge",
            Self::Ring => "ring",
            Self::Star => "star",
            Self::Random => "random cuts",
            Self::Links => "cut links",
        }
    }
}

/// The shapes that a table names. A valid table has exactly one; `from` and `to` count as one.
fn shapes(table: &Key<'_>) -> Vec<Shape> {
    let is_named =
        |shape: &Shape| table.has(shape.key()) || (*shape == Shape::Oneway && table.has("to"));
    Shape::ALL.into_iter().filter(is_named).collect()
}

/// Name for display.
pub(super) fn label<'a>(key: &Key<'a>) -> &'a str {
    match key.string() {
        Some(word) if word.starts_with("random") => "random cuts",
        Some(word) => word,
        None => shapes(key).first().map_or("", |shape| shape.label()),
    }
}

/// The faults of one repetition.
pub(super) fn pieces(repetition: &Repetition<'_>) -> Checked<Vec<Piece>> {
    let key = &repetition.action;
    let node_set = &repetition.context.node_set;
    let partition = match key.string() {
        Some(word) => of_word(key, word, node_set)?,
        None => of_table(key, node_set)?,
    };
    let staged = key.get("staged");
    let has_groups = (key.has("split") || key.has("groups")) && repetition.lasts.is_some();
    staged.only_if(has_groups, "it goes with split or groups, and with \"for\"")?;
    staged.only_if(!repetition.table.has("flap"), "a flapping partition cannot heal in steps")?;
    Ok(match (partition, staged.draw()) {
        (Partition::Split(groups), Some(gap)) => in_stages(repetition, groups, gap),
        (partition, _) => vec![(repetition.at, repetition.lasts, Fault::Partition(partition))],
    })
}

fn of_word(key: &Key<'_>, word: &str, node_set: &NodeSet) -> Checked<Partition> {
    let nodes = node_set.nodes;
    let ids = key.ids();
    let random = word.strip_prefix("random(").and_then(|rest| rest.strip_suffix(')'));
    let share = random.and_then(|p| p.trim().parse().ok()).filter(|p| (0.0..=1.0).contains(p));
    Ok(match (word, share) {
        ("halves", _) => Partition::Split(vec![node_set.some(nodes / 2, "halves", ids)]),
        // Each node reaches just enough neighbours for a majority.
        ("ring", _) => Partition::Ring { reach: nodes.div_ceil(4) },
        ("chain", _) => Partition::Chain,
        ("bridge", _) => with_bridge(key, key.get("bridge").pick(nodes), node_set),
        ("star", _) => Partition::Star { hub: key.get("star").pick(nodes) },
        (_, Some(share)) => node_set.block_links(share, RANDOM_LINKS, ids),
        (_, None) => key.refuse(format!(
            "\"{word}\" is not a partition: they are halves, ring, chain, bridge, star, \
             random(0.3), or a table"
        ))?,
    })
}

fn of_table(table: &Key<'_>, node_set: &NodeSet) -> Checked<Partition> {
    let shape = match shapes(table)[..] {
        [] => table.refuse("the partition has no nodes: write minority = 2, split = ...")?,
        [shape] => shape,
        [first, second, ..] => table.get(second.key()).refuse(format!(
            "{} and {} are two partitions: choose one",
            first.key(),
            second.key()
        ))?,
    };
    let key = table.get(shape.key());
    let side = table.get("side");
    let oneway = table.get("oneway");
    side.only_if(shape == Shape::Bridge, "a side belongs to a bridge")?;
    let is_few = matches!(shape, Shape::Minority | Shape::CutOff | Shape::Isolate);
    oneway.only_if(is_few, "it goes with minority, cut_off or isolate; or set from and to")?;
    let node = || node_set.one(&key);
    Ok(match shape {
        Shape::Split => split(&key, node_set)?,
        Shape::Groups => groups(&key, node_set)?,
        Shape::Minority | Shape::CutOff | Shape::Isolate => {
            few_and_rest(&key, shape, oneway.string(), node_set)?
        }
        Shape::Oneway => one_way(table, node_set)?,
        Shape::Bridge if side.is_there() => {
            Partition::Bridge { bridge: node()?, side: node_set.select(&side)?.unwrap_or_default() }
        }
        Shape::Bridge => with_bridge(table, node()?, node_set),
        Shape::Ring => Partition::Ring { reach: key.exact().unwrap_or(0) },
        Shape::Star => Partition::Star { hub: node()? },
        Shape::Random => key
            .must_be_share()
            .map(|()| node_set.block_links(table.of(shape.key()), RANDOM_LINKS, key.ids()))?,
        Shape::Links => {
            let links = key.items().map(|ends| link(&key, &ends, node_set));
            Partition::Links(links.collect::<Checked<_>>()?)
        }
    })
}

/// `cut = ["n1", "n3"]` for both directions, or `cut = { from = "n1", to = "n3" }` for one.
pub(super) fn cut(repetition: &Repetition<'_>) -> Checked<Vec<Piece>> {
    let key = &repetition.action;
    let node_set = &repetition.context.node_set;
    let partition = if key.has("from") {
        one_way(key, node_set)?
    } else {
        Partition::Links(vec![link(key, key, node_set)?])
    };
    Ok(vec![(repetition.at, repetition.lasts, Fault::Partition(partition))])
}

fn one_way(table: &Key<'_>, node_set: &NodeSet) -> Checked<Partition> {
    let side =
        |name| node_set.select(&table.get(name)).map(|some| some.unwrap_or_else(|| node_set.all()));
    Ok(Partition::Oneway { from: side("from")?, to: side("to")? })
}

/// The two nodes in the list `ends`. If they are the same, the error points at `key`.
fn link(key: &Key<'_>, ends: &Key<'_>, node_set: &NodeSet) -> Checked<(usize, usize)> {
    let ends = ends.items().map(|end| node_set.one(&end)).collect::<Checked<Vec<_>>>()?;
    let message = format!("node {} has no link to itself", node_set.name_of(ends[0]));
    key.require(ends[0] != ends[1], message).map(|()| (ends[0], ends[1]))
}

fn with_bridge(key: &Key<'_>, bridge: usize, node_set: &NodeSet) -> Partition {
    node_set.bridge(bridge, (node_set.nodes - 1) / 2, "fault.partition.side", key.ids())
}

fn split(key: &Key<'_>, node_set: &NodeSet) -> Checked<Partition> {
    let group = |group: Key<'_>| match group.string() {
        Some(name) => node_set.named(&group, name),
        None if group.items().any(|it| it.string().is_some()) => {
            node_set.select(&group).map(Option::unwrap_or_default)
        }
        None => Ok(group.list()),
    };
    let groups = key.items().map(group).collect::<Checked<Vec<_>>>()?;
    node_set.check(key, &groups.concat())?;
    let has_nodes = !groups.is_empty() && groups.iter().all(|group| !group.is_empty());
    key.require(has_nodes, "a group has at least one node: [[0, 1], [2]]")?;
    let is_one = matches!(&groups[..], [all] if all.len() > 1 && all.len() >= node_set.least);
    key.require(!is_one, "all are in one group, so no node is partitioned: leave some out")?;
    Ok(Partition::Split(groups))
}

/// Random groups of about equal size.
fn groups(key: &Key<'_>, node_set: &NodeSet) -> Checked<Partition> {
    let message = match node_set.least {
        1 => "two groups need at least 2 nodes".to_owned(),
        most => format!("from 2 to {most} groups"),
    };
    key.must_be_in(2..=node_set.least, message)?;
    let all = node_set.rng.shuffled(&node_set.all(), key.place(), key.ids());
    let count = key.clone().drawn_as("fault.partition.groups.count").draw().unwrap_or(2_u64);
    // Each group takes an equal share of the remaining nodes.
    let mut rest = all.as_slice();
    let groups = (1..=count as usize).rev().map(|left| {
        let (group, others) = rest.split_at(rest.len().div_ceil(left));
        rest = others;
        let mut group = group.to_vec();
        group.sort_unstable();
        group
    });
    Ok(Partition::Split(groups.collect()))
}

/// A minority, a group, or nodes that are each alone. `way`: only what goes `in` or `out` is lost.
fn few_and_rest(
    key: &Key<'_>,
    shape: Shape,
    way: Option<&str>,
    node_set: &NodeSet,
) -> Checked<Partition> {
    let groups = if shape == Shape::Minority {
        let message = match node_set.least - 1 {
            0 => "a minority needs a cluster of at least 2 nodes".to_owned(),
            most => format!("from 1 to {most} nodes"),
        };
        key.must_be_in(1..=node_set.least - 1, message)?;
        let count = key.draw().unwrap_or(1_u64) as usize;
        vec![node_set.some(count, "fault.partition.who", key.ids())]
    } else if shape == Shape::CutOff {
        let group = node_set.select_some(key)?.unwrap_or_default();
        let is_all = group.len() >= node_set.least;
        key.require(!is_all || !is_fixed(key), "these are all nodes, so none is cut off")?;
        vec![group]
    } else {
        node_set.select_some(key)?.into_iter().flatten().map(|node| vec![node]).collect()
    };
    let few = groups.concat();
    let rest = node_set.others(&groups.concat());
    Ok(match way {
        None => Partition::Split(groups),
        Some("in") => Partition::Oneway { from: rest, to: few },
        Some(_) => Partition::Oneway { from: few, to: rest },
    })
}

/// Whether a selection is the same for each seed.
fn is_fixed(key: &Key<'_>) -> bool {
    !matches!(
        key.value().map(Nodes::of),
        Some(Ok(Nodes::Any(_) | Nodes::Random | Nodes::Percent(_)))
    )
}

/// A warning if a fault isolates a zone or a region, which most likely should stay together.
pub(super) fn warning(file: &Key<'_>, fault: &Key<'_>) -> Option<String> {
    let partition = fault.get("partition");
    let key = partition.get("isolate");
    let name = key.string().filter(|_| !partition.has("oneway"))?;
    let size = |groups: &str| file.get("cluster").get(groups).get(name).items().count();
    (size("regions").max(size("zones")) > 1).then(|| {
        format!(
            "{}: this also separates the nodes of {name:?} from each other; \
             write cut_off = {name:?} to cut them off together",
            key.path()
        )
    })
}

/// A split that heals in steps: the first two groups merge, then the third joins them.
fn in_stages(
    repetition: &Repetition<'_>,
    mut groups: Vec<Vec<usize>>,
    gap: Duration,
) -> Vec<Piece> {
    let rest = repetition.context.node_set.others(&groups.concat());
    groups.extend(Some(rest).filter(|rest| !rest.is_empty()));
    let mut pieces = Vec::new();
    let mut at = repetition.at;
    let mut lasts = repetition.lasts.unwrap_or(gap);
    while groups.len() > 1 {
        pieces.push((at, Some(lasts), Fault::Partition(Partition::Split(groups.clone()))));
        at += lasts;
        lasts = gap;
        let second = groups.remove(1);
        groups[0].extend(second);
    }
    pieces
}
