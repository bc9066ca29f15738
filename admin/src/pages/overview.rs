//! The first page: the state of the cluster, its last hour, its nodes and its topics.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Html, html};

use super::content::TopicList;
use super::frame::{Frame, Tab};
use super::history::main_charts;
use super::list::Wanted;
use super::nodes::{disk_free, messages, state};
use super::numbers::{TOTALS, number, numbers, plain_head, row_head, table, text};
use super::topics::topics;
use super::troubles::About;
use crate::health::{Health, NodeHealth, NodeState};
use crate::words::{count, counted, lasted, size};

/// Most nodes in the table. Those that need attention come first.
const NODES_MAX: usize = 10;

/// Most nodes with the same state in the table of a larger cluster. The others share a row.
const ALIKE_MAX: usize = 3;

/// The page. `list` has the topics that match the search.
pub(super) fn overview(frame: &Frame, list: &TopicList, wanted: &Wanted) -> String {
    let away = frame.missing_nodes(None).nodes().len();
    let body = html! {
        h1 {
            @if list.all == 0 { "No topics yet" } @else { (counted(list.all, "topic")) }
            " on " @if away > 0 { (count(list.nodes)) " of " } (counted(list.nodes + away, "node"))
        }
        p class="survives" { @if let Some(health) = &frame.health { (health.survives) } }
        div {
            @if let Some(totals) = list.totals.as_ref().filter(|_| list.all > 0) {
                (plain_head(frame, &TOTALS, totals))
            }
        }
        (frame.left_out_of_sums(None))
        div { @if list.all > 0 { (main_charts(frame, wanted)) } }
        section id="nodes" { @if let Some(health) = &frame.health { (nodes(frame, health)) } }
        (topics(frame, list, wanted))
    };
    frame.page(Tab::Overview, About::All, "Overview", &body)
}

fn nodes(frame: &Frame, health: &Health) -> Html {
    let rows = match health.nodes.len() {
        ..=NODES_MAX => health.nodes.iter().map(|node| row(frame, node)).collect(),
        _ => rows_by_state(frame, &health.nodes),
    };
    let columns = [
        text("Node"),
        number("Unfinished"),
        number("Memory"),
        number("Disk free"),
        number("Open files"),
        number("Up for"),
    ];
    html! {
        div class="heading" {
            h2 { "Nodes" }
            @if health.nodes.len() > NODES_MAX {
                a href=(frame.link(&["nodes"])) { "All " (counted(health.nodes.len(), "node")) }
            }
        }
        (table(&columns, rows))
    }
}

/// For each state, the nodes with the most messages, and one row for the others.
fn rows_by_state(frame: &Frame, nodes: &[NodeHealth]) -> Vec<Html> {
    let mut by_state = BTreeMap::<NodeState, Vec<&NodeHealth>>::new();
    for node in nodes {
        by_state.entry(node.state).or_default().push(node);
    }
    let mut rows = Vec::new();
    for (state, mut alike) in by_state {
        alike.sort_by_key(|node| Reverse(node.backlog.map(|it| it.unfinished)));
        let shown = if alike.len() > ALIKE_MAX + 1 { ALIKE_MAX } else { alike.len() };
        let (shown, others) = alike.split_at(shown);
        rows.extend(shown.iter().map(|node| row(frame, node)));
        if !others.is_empty() {
            rows.push(shared_row(frame, state, others));
        }
    }
    rows
}

fn shared_row(frame: &Frame, state: NodeState, nodes: &[&NodeHealth]) -> Html {
    let unfinished = match nodes.iter().any(|node| node.is_uncounted()) {
        true => "unknown".to_owned(),
        false => {
            count(nodes.iter().filter_map(|it| it.backlog).map(|it| it.unfinished).sum::<u64>())
        }
    };
    html! { tr data-row=(state.words()) {
        th scope="row" {
            a href=(frame.link(&["nodes"])) { (counted(nodes.len(), "more node")) }
            " " span class=(if state.is_well() { "tag" } else { "tag error" }) { (state.words()) }
        }
        (numbers([unfinished]))
        td colspan="4" {}
    } }
}

fn row(frame: &Frame, node: &NodeHealth) -> Html {
    let facts = [
        Some(messages(node, |it| it.unfinished)),
        node.resources.map(|it| size(it.memory)),
        node.disk.map(disk_free),
        node.resources
            .map(|it| format!("{} of {}", count(it.open_files), count(it.open_files_max))),
        node.uptime.map(lasted),
    ];
    html! { tr data-row=(node.row.address) {
        (row_head(frame, &["nodes", &node.row.address], state(node)))
        (numbers(facts.map(|fact| fact.unwrap_or_else(|| "\u{2013}".to_owned()))))
    } }
}
