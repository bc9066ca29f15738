//! Formats numbers, nodes, times and faults as text.

use std::time::Duration;

use crate::plan::{DiskFate, DiskTrouble, Fault, Link, Partition, Plan, TimedFault};
pub(super) use crate::text::count;
use crate::text::{self, trimmed};

/// Lists with more ranges than this are shortened.
const RUNS_MAX: usize = 6;
/// Number of ranges in a shortened list.
const RUNS_SHOWN: usize = 3;

/// The name of a node that its scenario does not name. A bare number would read as a count.
fn usual_name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// The plan with a name for each node.
pub(super) fn with_names(plan: &Plan) -> Plan {
    let mut named = plan.clone();
    if named.names.is_empty() {
        named.names = (0..plan.nodes).map(usual_name).collect();
    }
    named
}

/// `n1-n3, n5 and n7-n9`, or `n1-n3, n5, n7-n9 and 31 more`. Other names make no ranges.
pub(super) fn nodes(plan: &Plan, list: &[usize]) -> String {
    let is_usual = |(node, name): (usize, &String)| *name == usual_name(node);
    let (mut parts, sizes) = match plan.names.iter().enumerate().all(is_usual) {
        true => runs(list, usual_name),
        false => list.iter().map(|node| (plan.name_of(*node), 1)).unzip(),
    };
    if parts.len() > RUNS_MAX {
        let more: usize = sizes[RUNS_SHOWN..].iter().sum();
        parts.truncate(RUNS_SHOWN);
        parts.push(format!("{more} more"));
    }
    join(&parts)
}

/// The numbers of all nodes of a list, never shortened. The page's script reads them.
pub(super) fn all_nodes(list: &[usize]) -> String {
    runs(list, |node| node.to_string()).0.join(", ")
}

/// Ranges of consecutive nodes as text, with their sizes.
fn runs(list: &[usize], name: fn(usize) -> String) -> (Vec<String>, Vec<usize>) {
    let mut sorted = list.to_vec();
    sorted.sort_unstable();
    sorted.dedup();
    let runs = sorted.chunk_by(|one, next| one + 1 == *next).map(|run| match run {
        [first, .., last] => (format!("{}\u{2013}{}", name(*first), name(*last)), run.len()),
        _ => (name(run[0]), 1),
    });
    runs.unzip()
}

/// `node n4`, `nodes n1-n3`, or `zone b (nodes n4-n5)`.
pub(super) fn the_nodes(plan: &Plan, list: &[usize]) -> String {
    let text = format!("node{} {}", if list.len() == 1 { "" } else { "s" }, nodes(plan, list));
    group(plan, list).map_or(text.clone(), |group| format!("{group} ({text})"))
}

/// `zone b` or `region b`, if that has exactly these nodes.
pub(super) fn group(plan: &Plan, list: &[usize]) -> Option<String> {
    let find = |kind: &str, groups: &[(String, Vec<usize>)]| {
        let is_same =
            |nodes: &[usize]| nodes.len() == list.len() && nodes.iter().all(|it| list.contains(it));
        groups.iter().find(|(_, nodes)| is_same(nodes)).map(|(name, _)| format!("{kind} {name}"))
    };
    find("zone", &plan.zones).or_else(|| find("region", &plan.regions))
}

/// `a, b and c`.
pub(super) fn join(parts: &[String]) -> String {
    match parts {
        [] => "none".into(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// Formats a time in ns.
pub(super) fn time(ns: u64) -> String {
    text::time(Duration::from_nanos(ns))
}

/// Writes numbers up to twelve as words.
pub(super) fn number(count: usize) -> String {
    const WORDS: [&str; 13] = [
        "no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten",
        "eleven", "twelve",
    ];
    WORDS.get(count).map_or_else(|| self::count(count as u64), |word| (*word).to_owned())
}

/// Turns the first letter into upper case.
pub(crate) fn sentence(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

/// Describes a fault in the present tense: `node 3 is killed and stays away`.
pub(crate) fn fault(timed: &TimedFault, plan: &Plan) -> String {
    let node = timed.fault.node().map(|node| plan.name_of(node)).unwrap_or_default();
    match &timed.fault {
        Fault::Partition(partition) => self::partition(partition, plan, Tense::Present),
        Fault::Link { from, to, link } => bad_link(plan, from, to, link),
        Fault::Crash { disk: DiskFate::Destroyed, .. } => {
            format!("node {node} is lost for good, with its disk")
        }
        Fault::Crash { restart, disk, moves, .. } => {
            let then = restart.map(|after| format!("starts again {} later", text::time(after)));
            let then = then.as_deref().unwrap_or("stays down");
            let place = if *moves { ", at another address" } else { "" };
            format!("node {node} is killed and {then}{}{place}", self::disk(*disk, plan))
        }
        Fault::Start { .. } => format!("node {node} joins"),
        Fault::Leave { .. } => format!("node {node} stops"),
        Fault::Replace { is_graceful, gap, .. } => {
            let how = if *is_graceful { "stops" } else { "is lost with its disk" };
            format!("node {node} {how}, and a new machine replaces it {} later", text::time(*gap))
        }
        Fault::StaleDns { ttl } => {
            format!("the seeds' names give stale or partial answers for {}", text::time(*ttl))
        }
        Fault::Snapshot { age, .. } => {
            format!("node {node} goes back to a snapshot of {} ago", text::time(*age))
        }
        Fault::NewAddress { .. } => format!("node {node} gets another address"),
        Fault::Pause { .. } => format!("node {node} is frozen"),
        Fault::SlowCpu { per_input, .. } => {
            format!("node {node} is slow: {} for every input", text::time(*per_input))
        }
        Fault::Clock { wall_jump_ms, rate, .. } => {
            if *wall_jump_ms == 0 {
                format!("the clock of node {node} runs at {rate} times its speed")
            } else {
                format!("the clock of node {node} jumps by {wall_jump_ms} ms")
            }
        }
        Fault::Disk { trouble, .. } => format!("the disk of node {node} {}", broken(*trouble)),
        Fault::Wire { version, .. } => format!("node {node} speaks wire version {version}"),
        Fault::Firewall { .. } => format!("node {node} takes no connections from other brokers"),
        Fault::Junk { .. } => format!("node {node} receives random bytes"),
        Fault::Burst { topics, .. } => {
            format!("node {node} creates {} topics at once", count(*topics as u64))
        }
        Fault::Tombstone { at, of, topic } => {
            let [at, of] = [*at, *of].map(|node| plan.name_of(node));
            format!("node {at} is asked to hide node {of} as a producer of topic {topic}")
        }
    }
}

/// Whether a sentence tells what happens or what happened.
#[derive(Clone, Copy)]
pub(super) enum Tense {
    Present,
    Past,
}

/// Describes which nodes cannot reach each other.
pub(super) fn partition(partition: &Partition, plan: &Plan, tense: Tense) -> String {
    let (can, cannot) = match tense {
        Tense::Present => ("can", "cannot"),
        Tense::Past => ("could", "could not"),
    };
    let sides = super::partitions::sides(partition, plan.nodes);
    match partition {
        Partition::Split(_) if sides.len() == 2 => two_sides(plan, &sides[0], &sides[1], cannot),
        Partition::Split(_) => {
            let sides: Vec<String> = sides.iter().map(|side| the_nodes(plan, side)).collect();
            format!("{} {cannot} reach each other", join(&sides))
        }
        Partition::Oneway { from, to } => {
            format!("{} {cannot} receive from {}", the_nodes(plan, to), the_nodes(plan, from))
        }
        Partition::Bridge { bridge, .. } => {
            let bridge = plan.name_of(*bridge);
            format!("only node {bridge} {can} reach both sides of the cluster")
        }
        Partition::Ring { reach } => {
            format!("every node {can} reach only its {} nearest neighbours in a ring", reach * 2)
        }
        Partition::Chain => format!("every node {can} reach only the one before and after it"),
        Partition::Star { hub } => {
            format!("all nodes {can} reach node {} and no other node", plan.name_of(*hub))
        }
        Partition::Links(links) if links.len() == 1 => {
            format!(
                "nodes {} and {} {cannot} reach each other",
                plan.name_of(links[0].0),
                plan.name_of(links[0].1)
            )
        }
        Partition::Links(links) => {
            format!("{} pairs of nodes {cannot} reach each other", number(links.len()))
        }
    }
}

fn two_sides(plan: &Plan, one: &[usize], other: &[usize], cannot: &str) -> String {
    if group(plan, one).or_else(|| group(plan, other)).is_some() {
        return format!(
            "{} and {} {cannot} reach each other",
            the_nodes(plan, one),
            the_nodes(plan, other)
        );
    }
    let first = nodes(plan, one);
    let second = nodes(plan, other);
    if first.contains("more") || second.contains("more") {
        return if one.len() == other.len() {
            format!("two halves of {} nodes {cannot} reach each other", number(one.len()))
        } else {
            let (few, rest) = if one.len() < other.len() { (one, other) } else { (other, one) };
            let few = number(few.len());
            let rest = number(rest.len());
            format!("{few} nodes {cannot} reach the other {rest}")
        };
    }
    if !first.contains(' ') && !second.contains(' ') {
        return format!("{} and {second} {cannot} reach each other", the_nodes(plan, one));
    }
    let side = |nodes: &[usize], list: &str, before: &str, after: &str| {
        if nodes.len() == 1 {
            return the_nodes(plan, nodes);
        }
        let count = number(nodes.len());
        let list = list.replace(" and ", ", ");
        format!("{before}{count}{after} ({list})")
    };
    let one = side(one, &first, "", " nodes");
    let other = side(other, &second, "the other ", "");
    format!("{one} {cannot} reach {other}")
}

fn bad_link(plan: &Plan, from: &[usize], to: &[usize], link: &Link) -> String {
    let traits = [
        (link.loss > 0.0, &*format!("drop {} % of packets", trimmed(link.loss * 100.0))),
        (link.burst.is_some(), "drop packets in bursts"),
        (link.dup > 0.0, "duplicate packets"),
        (link.reorder > 0.0, "reorder packets"),
        (link.corrupt > 0.0 || link.truncate > 0.0, "corrupt packets"),
        (link.rate.is_some(), "have limited bandwidth"),
        (link.nat, "translate addresses"),
        (link.blocks_udp, "block UDP"),
        (link.mtu.is_some(), "drop large packets"),
    ];
    let traits = Vec::from_iter(traits.iter().filter(|it| it.0).map(|it| it.1.to_owned()));
    let traits = if traits.is_empty() { "are slower".to_owned() } else { join(&traits) };
    let which = match (from, to) {
        ([], []) => "all links".to_owned(),
        (from, []) => format!("links from {}", the_nodes(plan, from)),
        ([], to) => format!("links to {}", the_nodes(plan, to)),
        (from, to) => format!("links from {} to {}", the_nodes(plan, from), the_nodes(plan, to)),
    };
    format!("{which} {traits}")
}

fn disk(fate: DiskFate, plan: &Plan) -> String {
    match fate {
        DiskFate::Keep | DiskFate::Destroyed => String::new(),
        DiskFate::PowerLoss => ", as after a power failure".into(),
        DiskFate::Lose => ", with an empty disk".into(),
        DiskFate::Old(age) => format!(", with its disk rolled back by {}", text::time(age)),
        DiskFate::CloneOf(node) => format!(", with a copy of node {}'s disk", plan.name_of(node)),
    }
}

fn broken(trouble: DiskTrouble) -> String {
    match trouble {
        DiskTrouble::Slow(each) => {
            format!("is slow: {} for every write", text::time(each))
        }
        DiskTrouble::Full => "is full".into(),
        DiskTrouble::Hangs => "hangs".into(),
        DiskTrouble::TopicHangs => "hangs for one topic".into(),
        DiskTrouble::Torn(_) => "may tear writes".into(),
        DiskTrouble::FsyncLies => "ignores fsync".into(),
        DiskTrouble::Rot => "flips bits and zeroes blocks".into(),
        DiskTrouble::FsyncFails => "fails every second fsync".into(),
    }
}

/// Nodes that a fault affects; empty: all.
pub(super) fn touched(fault: &Fault) -> Vec<usize> {
    match fault {
        Fault::Partition(_) => Vec::new(),
        Fault::Link { from, to, .. } => from.iter().chain(to).copied().collect(),
        Fault::Tombstone { at, of, .. } => vec![*at, *of],
        other => other.node().into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_named_in_runs() {
        let plan = &Plan::calm(100, 0);
        assert_eq!(nodes(plan, &[0, 1, 2]), "n1\u{2013}n3");
        assert_eq!(nodes(plan, &[3, 4]), "n4\u{2013}n5");
        assert_eq!(nodes(plan, &[7, 0, 1, 2, 5]), "n1\u{2013}n3, n6 and n8");
        assert_eq!(the_nodes(plan, &[3]), "node n4");
        let odd: Vec<usize> = (0..100).filter(|node| node % 3 > 0).collect();
        assert_eq!(nodes(plan, &odd), "n2\u{2013}n3, n5\u{2013}n6, n8\u{2013}n9 and 60 more");
        assert!(all_nodes(&odd).ends_with("97\u{2013}98"));
    }

    #[test]
    fn nodes_and_zones_keep_their_names() {
        let plan = &Plan {
            names: ["a1", "b1", "b2"].map(str::to_owned).to_vec(),
            zones: vec![("b".to_owned(), vec![1, 2])],
            ..Plan::calm(3, 0)
        };
        assert_eq!(
            partition(&Partition::Split(vec![vec![1, 2]]), plan, Tense::Past),
            "zone b (nodes b1 and b2) and node a1 could not reach each other"
        );
    }
}
