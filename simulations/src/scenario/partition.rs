//! `partition = ...` in a scenario file: a word, or a table with a shape.

use std::time::Duration;

use super::error::Checked;
use super::faults::{Piece, Repetition};
use super::key::Key;
use super::nodes::NodeSet;
use crate::plan::{Fault, Partition};

/// Place of the random choices for single links.
const RANDOM_LINKS: &str = "fault.partition.random";

/// The keys that name a shape, and its label. A table has exactly one; `from` and `to` are one.
const SHAPES: [(&[&str], &str); 10] = [
    (&["split"], "split"),
    (&["groups"], "split"),
    (&["minority"], "minority"),
    (&["isolate"], "isolated"),
    (&["from", "to"], "one way"),
    (&["bridge"], "bridge"),
    (&["ring"], "ring"),
    (&["star"], "star"),
    (&["random"], "random cuts"),
    (&["links"], "cut links"),
];

/// The first key and the label of each shape in a table.
fn shapes(table: &Key<'_>) -> Vec<(&'static str, &'static str)> {
    let named = SHAPES.iter().filter(|(keys, _)| keys.iter().any(|key| table.has(key)));
    named.map(|(keys, label)| (keys[0], *label)).collect()
}

/// Name for display.
pub(super) fn label<'a>(key: &Key<'a>) -> &'a str {
    match key.string() {
        Some(word) if word.starts_with("random") => "random cuts",
        Some(word) => word,
        None => shapes(key).first().map_or("", |(_, label)| label),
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
        [(shape, _)] => shape,
        [(first, _), (second, _), ..] => table
            .get(second)
            .refuse(format!("{first} and {second} are two partitions: choose one"))?,
    };
    let key = table.get(shape);
    let side = table.get("side");
    let oneway = table.get("oneway");
    side.only_if(shape == "bridge", "a side belongs to a bridge")?;
    let is_few = shape == "minority" || shape == "isolate";
    oneway.only_if(is_few, "it goes with minority or isolate; or set from and to")?;
    let node = || node_set.check(&key, &Vec::from_iter(key.exact())).map(|all| all[0]);
    Ok(match shape {
        "split" => split(&key, node_set)?,
        "groups" => groups(&key, node_set)?,
        "minority" | "isolate" => few_and_rest(&key, oneway.string(), node_set)?,
        "from" => {
            let side = |name| {
                node_set.select(&table.get(name)).map(|some| some.unwrap_or_else(|| node_set.all()))
            };
            Partition::Oneway { from: side("from")?, to: side("to")? }
        }
        "bridge" if side.is_there() => {
            Partition::Bridge { bridge: node()?, side: node_set.check(&side, &side.list())? }
        }
        "bridge" => with_bridge(table, node()?, node_set),
        "ring" => Partition::Ring { reach: key.exact().unwrap_or(0) },
        "star" => Partition::Star { hub: node()? },
        "random" => key
            .must_be_share()
            .map(|()| node_set.block_links(table.of(shape), RANDOM_LINKS, key.ids()))?,
        _ => {
            let link = |link: Key<'_>| match link.list()[..] {
                [a, b] if a == b => key.refuse(format!("node {a} has no link to itself")),
                ref ends => node_set.check(&key, ends).map(|ends| (ends[0], ends[1])),
            };
            Partition::Links(key.items().map(link).collect::<Checked<_>>()?)
        }
    })
}

fn with_bridge(key: &Key<'_>, bridge: usize, node_set: &NodeSet) -> Partition {
    node_set.bridge(bridge, (node_set.nodes - 1) / 2, "fault.partition.side", key.ids())
}

fn split(key: &Key<'_>, node_set: &NodeSet) -> Checked<Partition> {
    let groups = Vec::from_iter(key.items().map(|group| group.list()));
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

/// A minority, or nodes that are each alone. `way`: only what goes `in` or `out` is lost.
fn few_and_rest(key: &Key<'_>, way: Option<&str>, node_set: &NodeSet) -> Checked<Partition> {
    let groups = if key.place().ends_with("minority") {
        let message = match node_set.least - 1 {
            0 => "a minority needs a cluster of at least 2 nodes".to_owned(),
            most => format!("from 1 to {most} nodes"),
        };
        key.must_be_in(1..=node_set.least - 1, message)?;
        let count = key.draw().unwrap_or(1_u64) as usize;
        vec![node_set.some(count, "fault.partition.who", key.ids())]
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
