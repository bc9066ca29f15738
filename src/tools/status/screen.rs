//! A cluster as text.

use std::collections::BTreeSet;

use grapevine_admin::health::{Kind, Level, NodeState, Problem, TopicHome};
use grapevine_admin::words::{counted, counted_are, counted_have, plain};
use grapevine_broker::DEAD_SUFFIX;
use grapevine_format::lasted_briefly;
use grapevine_process::node_names::with_names;

use super::cluster::{ChannelStatus, ClusterDocument, Disagreement, Mistake, NodeStatus};
use super::nodes::{self, NODES_MAX};
use crate::table::table;

/// Maximum number of homes in the table.
const HOMES_MAX: usize = 10;

/// Maximum number of disagreements in the list.
const DISAGREEMENTS_MAX: usize = 10;

/// Maximum number of problems in the list.
const PROBLEMS_MAX: usize = 10;

/// Maximum number of consequences below a problem.
const CONSEQUENCES_MAX: usize = 5;

/// Maximum number of notices in a large cluster, where many nodes may have the same one.
const FLEET_NOTICES_MAX: usize = 3;

/// Most queues of nodes that are down.
const LAST_QUEUES_SHOWN_MAX: usize = 20;

/// The whole screen; `now` in unix seconds.
pub(super) fn text(cluster: &ClusterDocument, now: i64) -> String {
    let versions: BTreeSet<&str> = cluster
        .nodes
        .iter()
        .map(|node| node.version.as_str())
        .filter(|version| !version.is_empty())
        .collect();
    let is_large = cluster.nodes.len() > NODES_MAX;
    let (notices, problems): (Vec<_>, Vec<_>) = Problem::all_of(&cluster.troubles)
        .into_iter()
        .partition(|it| it.cause().level == Level::Notice);
    let mut text = String::new();
    if !problems.is_empty() {
        text += &format!("{}\n", sentences(&problems, PROBLEMS_MAX, "problem"));
    }
    text += &format!("{}\n", verdict(cluster));
    if !cluster.survives.is_empty() {
        text += &format!("{}\n", cluster.survives);
    }
    text += "\n";
    text += &nodes::text(&cluster.nodes, versions.len() > 1, now);
    if !notices.is_empty() {
        let most = if is_large { FLEET_NOTICES_MAX } else { PROBLEMS_MAX };
        text += &format!("\n{}", sentences(&notices, most, "notice"));
    }
    if !cluster.channels.is_empty() {
        text += &format!("\n{}", channels(&cluster.channels));
    }
    if let Some(sentence) = cluster.missing.sentence("These counts leave out") {
        text += &format!("\n{}\n", plain(&sentence));
    }
    text += &last_queues(&cluster.nodes);
    if !cluster.homes.is_empty() && !is_large {
        text += &format!("\n{}", homes(&cluster.homes));
    }
    // That the sides of a partition disagree says nothing new.
    if cluster.troubles.iter().all(|it| it.kind != Kind::Split) {
        text += &disagreements(&cluster.disagreements);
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

/// The first `most` problems, each with its advice and its consequences.
fn sentences(problems: &[Problem<'_>], most: usize, what: &str) -> String {
    let is_alike = |a: &Problem<'_>, b: &Problem<'_>| {
        a.cause().kind == b.cause().kind && a.cause().advice == b.cause().advice
    };
    let mut text = String::new();
    for alike in problems[..problems.len().min(most)].chunk_by(is_alike) {
        text.extend(alike.iter().map(|it| plain(&it.cause().text) + "\n"));
        let first = alike[0].cause();
        if first.level < Level::Notice
            || matches!(first.kind, Kind::Paused | Kind::Draining | Kind::UnevenHomes)
        {
            text += &format!("  {}\n", plain(&first.advice));
        }
        text.extend(alike.iter().map(consequences));
    }
    text + &more(problems.len(), most, what)
}

fn consequences(problem: &Problem<'_>) -> String {
    let count = problem.consequences().len();
    if count == 0 {
        return String::new();
    }
    let mut text = "  Likely consequences:\n".to_owned();
    for trouble in problem.some_consequences(CONSEQUENCES_MAX) {
        text += &format!("  - {}\n", plain(&trouble.text));
    }
    if count > CONSEQUENCES_MAX {
        text += &format!("  {}", more(count, CONSEQUENCES_MAX, "consequence"));
    }
    text
}

fn disagreements(all: &[Disagreement]) -> String {
    if all.is_empty() {
        return String::new();
    }
    let mut text = "\nThe nodes disagree:\n".to_owned();
    for Disagreement { node, about, what } in all.iter().take(DISAGREEMENTS_MAX) {
        text += &match what {
            Mistake::Missing => format!("  {node} does not see {about}.\n"),
            Mistake::Outdated => {
                format!("  {node} has an outdated list of the topics of {about}.\n")
            }
        };
    }
    text + &more(all.len(), DISAGREEMENTS_MAX, "disagreement")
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

/// The fullest queues of the nodes that are down. The JSON has all that are known.
fn last_queues(nodes: &[NodeStatus]) -> String {
    let mut queues = Vec::new();
    for node in nodes {
        queues.extend(node.last_queues.listed().iter().map(|queue| (node, queue)));
    }
    if queues.is_empty() {
        return String::new();
    }
    queues.sort_by_key(|(_, queue)| std::cmp::Reverse(queue.counts()));
    let head = ["last known queue", "node", "unfinished", "dead letters", "reported"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for (node, queue) in queues.iter().take(LAST_QUEUES_SHOWN_MAX) {
        let [unfinished, dead] = queue.counts().map(grapevine_format::count);
        let age = node.backlog.and_then(|it| it.age()).unwrap_or_default();
        rows.push(vec![plain(queue.name()), node.node.clone(), unfinished, dead, age]);
    }
    let all = queues.len() + nodes.iter().map(|it| it.last_queues.more()).sum::<usize>();
    let table = table(&rows, |column| column == 2 || column == 3);
    format!("\n{table}{}", more(all, LAST_QUEUES_SHOWN_MAX, "queue"))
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
    use grapevine_admin::health::Trouble;

    use super::*;
    use crate::status::cluster::NodeStatus;

    fn node(name: &str, state: NodeState, reason: &str) -> NodeStatus {
        NodeStatus {
            last_queues: Default::default(),
            node: name.to_owned(),
            state,
            reason: reason.to_owned(),
            version: "1.3.0".to_owned(),
            is_counted: state != NodeState::Down,
            backlog: None,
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
                advice: "Start it.".to_owned(),
                ..Trouble::of_nodes(Kind::Down, Vec::new(), "b:1 is down".to_owned())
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

    fn fleet(count: usize) -> ClusterDocument {
        let channel = |number| ChannelStatus { topic: format!("t{number}"), ..Default::default() };
        let home = |number| TopicHome { topic: format!("t{number}"), home: "n0".to_owned() };
        ClusterDocument {
            asked: "n0".to_owned(),
            is_well: true,
            survives: "New messages survive a crash.".to_owned(),
            troubles: Vec::new(),
            nodes: (0..count).map(|n| node(&format!("n{n}"), NodeState::Ok, "")).collect(),
            channels: (0..10).map(channel).collect(),
            homes: (0..10).map(home).collect(),
            disagreements: Vec::new(),
            missing: Default::default(),
        }
    }

    /// The lines, with single blanks between the columns.
    fn lines(cluster: &ClusterDocument) -> Vec<String> {
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        text(cluster, 1_000).lines().map(words).collect()
    }

    #[test]
    fn two_hundred_healthy_nodes_fit_a_screen_and_the_busiest_are_named() {
        let mut cluster = fleet(200);
        cluster.nodes[150].depth = 9_000;
        let lines = lines(&cluster);
        assert!(lines.len() <= 24, "{lines:#?}");
        assert!(lines[4].starts_with("n150 ok"), "{lines:#?}");
        assert_eq!(lines[7], "197 more nodes ok - - - 243,098 0 0 197");
    }

    #[test]
    fn nodes_that_need_attention_come_first_and_many_dead_ones_share_a_row() {
        for count in [2, 200] {
            let mut cluster = fleet(count);
            cluster.nodes.extend((0..12).map(|n| node(&format!("d{n}"), NodeState::Down, "why")));
            cluster.nodes.push(node("sick", NodeState::Unwell, "NOK"));
            let lines = lines(&cluster);
            assert!(lines[4].starts_with("sick unhealthy"), "{lines:#?}");
            assert_eq!(lines[5], "12 nodes down - - - - - - -");
        }
    }

    #[test]
    fn a_partition_has_one_advice_and_a_few_consequences_below_it() {
        let trouble = |kind: Kind| Trouble::of_nodes(kind, Vec::new(), kind.tag().to_owned());
        let consequence = |kind| Trouble { caused_by: Some(Kind::Split), ..trouble(kind) };
        let mut cluster = fleet(3);
        cluster.troubles.push(trouble(Kind::Split));
        cluster.troubles.extend(vec![consequence(Kind::Replicas); 100]);
        cluster.troubles.push(consequence(Kind::NoConsumer));
        let blind = Disagreement { node: "n0".into(), about: "n1".into(), what: Mistake::Missing };
        cluster.disagreements.push(blind);
        let lines = lines(&cluster);
        assert_eq!(lines[2..4], ["Likely consequences:", "- under-replicated"]);
        assert_eq!(lines[7..10], ["- no consumer", "-json lists 96 more consequences.", ""]);
        assert!(lines.iter().all(|line| !line.contains("does not see")), "{lines:#?}");
    }
}
