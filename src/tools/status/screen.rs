//! A cluster as text.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use grapevine_admin::health::{Kind, Level, NodeState, TopicHome, Trouble};
use grapevine_admin::words::{counted, counted_are, counted_have, plain};
use grapevine_broker::DEAD_SUFFIX;
use grapevine_format::lasted_briefly;
use grapevine_process::node_names::with_names;

use super::cluster::{ChannelStatus, ClusterDocument, Mistake, NodeStatus};
use crate::table::table;

/// Maximum number of nodes in the table. Those that need attention come first.
const NODES_MAX: usize = 20;

/// Maximum number of homes in the table.
const HOMES_MAX: usize = 10;

/// Maximum number of disagreements in the list.
const DISAGREEMENTS_MAX: usize = 10;

/// Maximum number of troubles in the list.
const TROUBLES_MAX: usize = 10;

/// The whole screen; `now` in unix seconds.
pub(super) fn text(cluster: &ClusterDocument, now: i64) -> String {
    let versions: BTreeSet<&str> = cluster
        .nodes
        .iter()
        .map(|node| node.version.as_str())
        .filter(|version| !version.is_empty())
        .collect();
    let mut text = troubles(cluster);
    text += &format!("{}\n", verdict(cluster));
    if !cluster.survives.is_empty() {
        text += &format!("{}\n", cluster.survives);
    }
    text += "\n";
    text += &nodes(&cluster.nodes, versions.len() > 1, now);
    let notices = cluster.troubles.iter().filter(|it| it.level == Level::Notice);
    let notices = Vec::from_iter(notices);
    if !notices.is_empty() {
        text += &format!("\n{}", sentences(&notices));
    }
    if !cluster.channels.is_empty() {
        text += &format!("\n{}", channels(&cluster.channels));
    }
    if let Some(sentence) = cluster.missing.sentence("These counts leave out") {
        text += &format!("\n{}\n", plain(&sentence));
    }
    if !cluster.homes.is_empty() {
        text += &format!("\n{}", homes(&cluster.homes));
    }
    if !cluster.disagreements.is_empty() {
        text += "\nThe nodes disagree:\n";
        for disagreement in cluster.disagreements.iter().take(DISAGREEMENTS_MAX) {
            let node = &disagreement.node;
            let about = &disagreement.about;
            text += &match disagreement.what {
                Mistake::Missing => format!("  {node} does not see {about}.\n"),
                Mistake::Outdated => {
                    format!("  {node} has an outdated list of the topics of {about}.\n")
                }
            };
        }
        text += &more(cluster.disagreements.len(), DISAGREEMENTS_MAX, "disagreement");
    }
    text += &format!("\nThe cluster was reached through {}.", cluster.asked);
    if !versions.is_empty() {
        let products = Vec::from_iter(versions.into_iter().map(product));
        text += &format!(" It runs {}.", products.join(" and "));
    }
    with_names(&text) + "\n"
}

/// `Grapevine 0.5.0` or `NSQ 1.3.0`. A node's version begins with that of NSQ, for its clients.
fn product(version: &str) -> String {
    match version.split_once("+grapevine.") {
        Some((_, own)) => format!("Grapevine {own}"),
        None => format!("NSQ {version}"),
    }
}

fn verdict(cluster: &ClusterDocument) -> String {
    let size = format!("The cluster has {}", counted(cluster.nodes.len(), "node"));
    let unwell = cluster.nodes.iter().filter(|node| !node.state.is_well());
    let down = unwell.clone().filter(|node| node.state == NodeState::Down).count() as u64;
    let others = unwell.count() as u64 - down;
    let are_down = format!("{} down", counted_are(down, "node"));
    let have_problems = format!("{} a problem", counted_have(others, "node"));
    match (down, others) {
        (0, 0) if cluster.is_well => format!("{size}, all well."),
        (0, 0) if cluster.disagreements.is_empty() => {
            format!("{size}, and the problems above need attention.")
        }
        (0, 0) => format!("{size}, which disagree about each other."),
        (_, 0) => format!("{size}, of which {are_down}."),
        (0, _) => format!("{size}, of which {have_problems}."),
        (_, _) => format!("{size}, of which {are_down} and {have_problems}."),
    }
}

/// What needs an operator, and an empty line after it.
fn troubles(cluster: &ClusterDocument) -> String {
    match Vec::from_iter(cluster.troubles.iter().filter(|it| it.level < Level::Notice))[..] {
        [] => String::new(),
        ref bad => sentences(bad) + "\n",
    }
}

fn sentences(troubles: &[&Trouble]) -> String {
    let is_alike = |a: &&Trouble, b: &&Trouble| a.kind == b.kind && a.advice == b.advice;
    let mut text = String::new();
    for of_kind in troubles[..troubles.len().min(TROUBLES_MAX)].chunk_by(is_alike) {
        text.extend(of_kind.iter().map(|it| plain(&it.text) + "\n"));
        if of_kind[0].level < Level::Notice
            || matches!(of_kind[0].kind, Kind::Paused | Kind::Draining | Kind::UnevenHomes)
        {
            text += &format!("  {}\n", plain(&of_kind[0].advice));
        }
    }
    text + &more(troubles.len(), TROUBLES_MAX, "problem")
}

fn nodes(nodes: &[NodeStatus], has_versions: bool, now: i64) -> String {
    let mut sorted: Vec<&NodeStatus> = nodes.iter().collect();
    if sorted.len() > NODES_MAX {
        sorted.sort_by_key(|node| (node.state, Reverse(node.depth)));
    }
    let head = [
        "node",
        "state",
        "up for",
        "topics",
        "channels",
        "waiting",
        "in flight",
        "deferred",
        "connections",
    ];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for node in sorted.iter().take(NODES_MAX) {
        // A node may send its short report and not its statistics, if large packets are lost.
        let has_reported = matches!(
            node.state,
            NodeState::Ok | NodeState::Draining | NodeState::Unwell | NodeState::CutOff
        );
        let is_known = has_reported && node.start_time != 0;
        let cell =
            |value: i64| if is_known { grapevine_format::count(value) } else { "-".to_owned() };
        let count = |value: usize| cell(i64::try_from(value).unwrap_or(i64::MAX));
        let mut row = vec![node.node.clone(), node.state.words().to_owned()];
        row.push(if is_known { lasted_briefly(now - node.start_time) } else { "-".to_owned() });
        row.extend([count(node.topics), count(node.channels), cell(node.depth)]);
        row.extend([node.in_flight, node.deferred, node.clients].map(cell));
        if has_versions {
            row.push(node.version.clone());
        }
        // What a node says about itself stands among the problems and the notices.
        let is_told = has_reported || node.state == NodeState::Starting;
        row.push(if is_told { String::new() } else { node.reason.clone() });
        rows.push(row);
    }
    if has_versions {
        rows[0].push("version".to_owned());
    }
    table(&rows, |column| (2..9).contains(&column)) + &more(nodes.len(), NODES_MAX, "node")
}

fn channels(channels: &[ChannelStatus]) -> String {
    let head =
        ["channel", "waiting", "in flight", "deferred", "connections", "nodes", "oldest due"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for channel in channels {
        let name = match &channel.channel {
            Some(name) => format!("{}/{name}", channel.topic),
            None if channel.topic.ends_with(DEAD_SUFFIX) => {
                format!("{} (dead letters)", channel.topic)
            }
            None => format!("{} (in no channel)", channel.topic),
        };
        let mut row = vec![name];
        row.extend(
            [channel.depth, channel.in_flight, channel.deferred, channel.clients]
                .map(grapevine_format::count),
        );
        row.push(channel.nodes.to_string());
        row.push(
            channel
                .oldest_due
                .map_or_else(|| "-".to_owned(), |it| lasted_briefly(it.cast_signed())),
        );
        row.push(if channel.paused { "paused".to_owned() } else { String::new() });
        rows.push(row);
    }
    table(&rows, |column| (1..7).contains(&column))
}

fn homes(homes: &[TopicHome]) -> String {
    let mut rows = vec![vec!["topic".to_owned(), "served by (home)".to_owned()]];
    rows.extend(homes.iter().take(HOMES_MAX).map(|it| vec![plain(&it.topic), plain(&it.home)]));
    table(&rows, |_| false) + &more(homes.len(), HOMES_MAX, "topic")
}

fn more(count: usize, max: usize, what: &str) -> String {
    match count.checked_sub(max) {
        None | Some(0) => String::new(),
        Some(rest) => format!("-json lists {}.\n", counted(rest, &format!("more {what}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::cluster::Disagreement;

    fn node(name: &str, state: NodeState, reason: &str) -> NodeStatus {
        NodeStatus {
            node: name.to_owned(),
            state,
            reason: reason.to_owned(),
            version: "1.3.0".to_owned(),
            start_time: 1_000,
            topics: 2,
            channels: 3,
            depth: 1_234,
            in_flight: 0,
            deferred: 0,
            clients: 1,
        }
    }

    #[test]
    fn the_screen_says_first_whether_all_is_well() {
        let cluster = ClusterDocument {
            asked: "a:1".to_owned(),
            is_well: false,
            missing: Default::default(),
            survives: String::new(),
            troubles: vec![Trouble {
                level: Level::Error,
                kind: grapevine_admin::health::Kind::Down,
                text: "b:1 is down".to_owned(),
                advice: "Start it.".to_owned(),
                nodes: vec!["b:1".to_owned()],
                topic: String::new(),
                channel: String::new(),
                messages: 0,
                message_id: String::new(),
            }],
            nodes: vec![node("a:1", NodeState::Ok, ""), node("b:1", NodeState::Down, "why")],
            channels: vec![ChannelStatus {
                topic: "t".to_owned(),
                channel: Some("c".to_owned()),
                depth: 1_234,
                paused: true,
                oldest_due: Some(5_000),
                nodes: 1,
                ..ChannelStatus::default()
            }],
            homes: vec![TopicHome { topic: "t".to_owned(), home: "a:1".to_owned() }],
            disagreements: vec![Disagreement {
                node: "a:1".to_owned(),
                about: "b:1".to_owned(),
                what: Mistake::Missing,
            }],
        };
        let lines = [
            "b:1 is down",
            "  Start it.",
            "",
            "The cluster has 2 nodes, of which 1 node is down.",
            "",
            "node  state  up for  topics  channels  waiting  in flight  deferred  connections",
            "a:1   ok     1h 23m       2         3    1,234          0         0            1",
            "b:1   down        -       -         -        -          -         -            -  why",
            "",
            "channel  waiting  in flight  deferred  connections  nodes  oldest due",
            "t/c        1,234          0         0            0      1      1h 23m  paused",
            "",
            "topic  served by (home)",
            "t      a:1",
            "",
            "The nodes disagree:",
            "  a:1 does not see b:1.",
            "",
            "The cluster was reached through a:1. It runs NSQ 1.3.0.",
            "",
        ];
        assert_eq!(text(&cluster, 6_000), lines.join("\n"));
    }

    #[test]
    fn of_many_nodes_those_that_need_attention_are_shown() {
        let mut many: Vec<_> = (0..99).map(|n| node(&format!("n{n}"), NodeState::Ok, "")).collect();
        many.push(node("sick", NodeState::Unwell, "NOK"));
        let text = nodes(&many, false, 0);
        assert!(text.lines().nth(1).is_some_and(|line| line.starts_with("sick")), "{text}");
        assert!(text.ends_with("-json lists 80 more nodes.\n"), "{text}");
    }
}
