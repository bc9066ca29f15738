//! The first page: the state of the cluster, its last hour, its nodes and its topics.

use maud::{Markup, html};

use super::content::TopicList;
use super::frame::{Frame, Tab};
use super::history::main_charts;
use super::list::Wanted;
use super::nodes::{disk_free, state};
use super::numbers::{TOTALS, number, numbers, plain_head, row_head, table, text};
use super::topics::topics;
use super::troubles::About;
use crate::health::{Health, NodeHealth};
use crate::words::{count, counted, lasted, size};

/// Most nodes in the table. Those that need attention come first.
const NODES_MAX: usize = 10;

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

fn nodes(frame: &Frame, health: &Health) -> Markup {
    let mut nodes = Vec::from_iter(&health.nodes);
    if nodes.len() > NODES_MAX {
        nodes.sort_by_key(|node| node.state);
        nodes.truncate(NODES_MAX);
    }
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
        (table(&columns, nodes.into_iter().map(|node| row(frame, node))))
    }
}

fn row(frame: &Frame, node: &NodeHealth) -> Markup {
    let facts = [
        node.backlog.map(|it| count(it.unfinished)),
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
