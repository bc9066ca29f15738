//! All members, those that are down, draining or cut off included.

use grapevine_protocol::documents::Producer;
use maud::{Html, html};

use super::form::{button, confirm};
use super::frame::{Frame, Tab, headline};
use super::list::{Listed, Wanted};
use super::numbers::{ACTION, number, numbers, past_cell, text};
use super::troubles::About;
use crate::health::{Disk, Health, KnownBacklog, NodeHealth, NodeState};
use crate::sums::{Key, Metric, signed};
use crate::words::{count, counted, lasted, size};

impl Listed for NodeHealth {
    fn name(&self) -> String {
        let producer = &self.row.producer;
        let place = format!("{} {}", producer.topology_region, producer.topology_zone);
        format!("{} {} {place} {}", self.row.address, producer.hostname, self.state.words())
    }

    fn number(&self, column: &str) -> Option<i64> {
        Some(signed(match column {
            "unfinished" => self.backlog?.unfinished,
            "only_here" => self.backlog?.only_here,
            "disk_free" => self.disk?.free,
            "up_for" => self.uptime?,
            "topics" => self.row.topics.len() as u64,
            "lookups" => self.row.remote_addresses.len() as u64,
            _ => return None,
        }))
    }
}

/// The metrics that have a curve on this page.
pub(super) fn moving(health: &Health) -> Vec<(Key, i64)> {
    let backlog = |it: &NodeHealth| {
        Some(((it.row.address.clone(), Metric::Waiting), it.number("unfinished")?))
    };
    health.nodes.iter().filter(|it| !it.is_uncounted()).filter_map(backlog).collect()
}

/// The page of all members; `lookups` is how many were asked.
pub(super) fn nodes(frame: &Frame, health: &Health, lookups: usize, wanted: &Wanted) -> String {
    let rows = &health.nodes;
    let mut columns =
        vec![
        text("Node").means("the address of its HTTP port"),
        number("Unfinished").means(
            "messages that are waiting, in flight or deferred, counted once for each channel; for \
             a node that is down, those of its last report that have not failed over",
        ),
        number("Only here").means("messages without a replica on another node, which would be lost \
            with this disk"),
        number("Disk free"),
        number("Up for"),
        number("Topics").means("topics for which lookups return this node"),
    ];
    let known = number("Lookups").means("how many of the queried lookups know this node");
    columns.extend((lookups > 0).then_some(known));
    columns.push(text("Version"));
    columns.extend(frame.may_change.then_some(ACTION));
    let unwell = rows.iter().filter(|it| !it.state.is_well()).count();
    let old = rows.iter().filter(|it| it.row.out_of_date).count();
    let stopped = health.missing.only(|it| rows.iter().all(|row| row.id != it.id()));
    let body = html! {
        h1 {
            (headline(rows.len(), "node"))
            @if unwell > 0 { ", " (counted(unwell, "node")) " unhealthy" }
            @if old > 0 { ", " (count(old)) " with an old version" }
        }
        (frame.views_of_nodes("nodes"))
        div { @if let Some(text) = stopped.sentence("This list leaves out") { p { (text) } } }
        @if rows.is_empty() {
            p { "No nsqd is registered. Each node registers by itself when it starts." }
        } @else { (wanted.list("node", &columns, rows, |it| row(frame, it, lookups))) }
        p class="small" {
            "What would the loss of a node or a zone cost? "
            a href={ (frame.link(&["manual"])) "#what-if" } { "grapevine simulate what-if" }
            " tells you, without touching the cluster."
        }
    };
    frame.page(Tab::Nodes, About::Nodes, "Nodes", &body)
}

fn row(frame: &Frame, node: &NodeHealth, lookups: usize) -> Html {
    let row = &node.row;
    let producer = &node.row.producer;
    let [unfinished, others @ ..] = facts(node);
    let known = row.remote_addresses.len();
    // Lookups name no topics for such a node, though it has some.
    let is_hidden = node.is_draining
        || matches!(node.state, NodeState::Down | NodeState::CutOff | NodeState::Unknown);
    html! { tr data-row=(row.address) {
        th scope="row" {
            a href=(frame.link(&["nodes", &row.address])) { (row.address) } (state(node))
            div class="small" { (producer.hostname) (place(producer)) }
        }
        @if node.is_uncounted() { (numbers([unfinished])) }
        @else { (past_cell(frame, &row.address, Metric::Waiting, &unfinished)) }
        (numbers(others))
        td class="n" { @if is_hidden { "\u{2013}" } @else { (count(row.live_topics().count())) } }
        @if lookups > 0 {
            @let is_missed = known < lookups && node.state == NodeState::Ok;
            td class=(if is_missed { "n bad" } else { "n" }) { (known) " of " (lookups) }
        }
        td { (producer.version) @if row.out_of_date { " " span class="tag warning" { "old" } } }
        @if frame.may_change { td { (actions(frame, node)) } }
    } }
}

/// The zone and region of a node, to follow the name of its host.
pub(super) fn place(producer: &Producer) -> Html {
    html! {
        @if !producer.topology_zone.is_empty() { ", zone " (producer.topology_zone) }
        @if !producer.topology_region.is_empty() { ", region " (producer.topology_region) }
    }
}

/// Unfinished messages, those without a replica, free disk space, and time since the start.
pub(super) fn facts(node: &NodeHealth) -> [String; 4] {
    let dash = || "\u{2013}".to_owned();
    [
        messages(node, |it| it.unfinished),
        messages(node, |it| it.only_here),
        node.disk.map_or_else(dash, disk_free),
        node.uptime.map_or_else(dash, lasted),
    ]
}

/// A number of messages for a table. That of a node that does not answer comes with its age.
pub(super) fn messages(node: &NodeHealth, number: fn(&KnownBacklog) -> u64) -> String {
    match node.backlog.map(|it| (count(number(&it)), it.age())) {
        Some((number, None)) => number,
        Some((number, Some(age))) => format!("{number} ({age})"),
        None if node.is_uncounted() => "unknown".to_owned(),
        None => "\u{2013}".to_owned(),
    }
}

pub(super) fn disk_free(disk: Disk) -> String {
    format!("{} of {}", size(disk.free), size(disk.size))
}

/// Tags for a node that is not simply well.
pub(super) fn state(node: &NodeHealth) -> Html {
    html! {
        @if !matches!(node.state, NodeState::Ok | NodeState::Draining) {
            " " span class=(if node.state.is_well() { "tag" } else { "tag error" }) {
                (node.state.words())
            }
        }
        @if node.is_draining {
            " " span class="tag paused" {
                @match node.backlog.unwrap_or_default().unfinished {
                    0 => "drained, nothing left",
                    left => { "draining, " (counted(left, "message")) " left" }
                }
            }
        }
    }
}

/// What a visitor must know before a node is forgotten.
pub(super) fn forgetting(node: &NodeHealth) -> String {
    format!(
        "Use this for a node that will never return, and not for one that is only unreachable. The \
         other nodes stop waiting for {}, and rebuild its replicas. {}.",
        node.row.address,
        node.cost_of_forgetting()
    )
}

/// The button that fits the state of a member.
pub(super) fn actions(frame: &Frame, node: &NodeHealth) -> Html {
    let name = &node.row.address;
    let to = &frame.link(&["nodes", name]);
    let unfinished = node.backlog.unwrap_or_default().unfinished;
    match node.state {
        // It probably runs on the other side.
        NodeState::Down if frame.is_partitioned() => html! {},
        NodeState::Down => confirm(to, "forget", "Forget", name, &forgetting(node)),
        _ if node.uptime.is_none() || !node.row.is_grapevine() => html! {},
        _ if node.is_draining => button(to, "undrain", "End the drain"),
        _ => {
            let consequence = format!(
                "{name} refuses all publishes until the drain is ended, even after a restart. It \
                 has {} to deliver, or to hand over to other nodes.",
                counted(unfinished, "message")
            );
            confirm(to, "drain", "Drain", name, &consequence)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{Report, SurveyedNode};
    use crate::sums::NodeRow;

    #[test]
    fn a_node_that_a_lookup_does_not_know_stands_out() {
        let row = NodeRow {
            remote_addresses: vec!["l:1/r:1".to_owned()],
            out_of_date: true,
            ..NodeRow::new("n:1".to_owned(), Producer::default(), vec!["t".to_owned()])
        };
        let heard =
            SurveyedNode { row, answer: Some(Ok(Report::default())), ..SurveyedNode::default() };
        let health = Health::of(&[heard], &Default::default());
        let page = nodes(&Frame::default(), &health, 2, &Wanted::default());
        assert!(page.contains("<td class=\"n bad\">1 of 2</td>"), "{page}");
        assert!(page.contains("1 node, 1 with an old version"), "{page}");
        assert!(page.contains("href=\"/nodes/n:1\""), "{page}");
    }
}
