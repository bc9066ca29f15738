//! Which nodes have replicas of each topic's messages, and how many replicas are missing.

use std::collections::BTreeSet;

use maud::{Html, html};

use super::frame::{Frame, Tab};
use super::list::{Listed, Wanted};
use super::numbers::{Column, number, row_head, text};
use super::troubles::About;
use crate::sums::{Replicas, ReplicasRow, signed};
use crate::words::{count, counted, counted_are, listed};

/// Most nodes named in one cell. The others are only counted.
const NODES_MAX: usize = 8;

const COLUMNS: [Column; 6] = [
    text("Topic"),
    number("Messages").means("counted from the oldest message that a channel has not finished"),
    number("Nodes wanted").means(
        "the replication factor: how many nodes should store each \
        message",
    ),
    text("Delivered by"),
    text("Also on").means("nodes with replicas, which deliver the messages after a failover"),
    number("To be copied").means(
        "under-replicated messages, which are still to be sent to another \
        node",
    ),
];

impl Listed for ReplicasRow {
    fn name(&self) -> String {
        self.topic.clone()
    }

    fn number(&self, column: &str) -> Option<i64> {
        Some(signed(match column {
            "messages" => self.messages,
            "nodes_wanted" => self.replication_factor,
            "to_be_copied" => self.behind,
            _ => return None,
        }))
    }
}

/// The page of replicas.
pub(super) fn replicas(frame: &Frame, found: &Replicas, wanted: &Wanted) -> String {
    let rows = &found.rows;
    let body = html! {
        (verdict(found))
        (frame.views_of_nodes("copies"))
        (frame.left_out(None))
        @if !rows.is_empty() {
            (wanted.list("topic", &COLUMNS, rows, |row| table_row(frame, row)))
        }
    };
    frame.page(Tab::Nodes, About::Nodes, "Replicas", &body)
}

fn verdict(found: &Replicas) -> Html {
    let behind: u64 = found.rows.iter().map(|row| row.behind).sum();
    let old: u64 = found.rows.iter().map(|row| row.old).sum();
    html! {
        @if found.rows.is_empty() {
            h1 { "No replicated messages" }
            p {
                "None of " (counted(found.nodes, "node")) " has unfinished replicated messages. \
                    You can set the replication factor on the page of a topic."
            }
        } @else if behind == 0 {
            h1 { "All messages are fully replicated" }
        } @else {
            h1 class="bad" { (counted_are(behind, "message")) " under-replicated" }
        }
        @if old > 0 {
            p class="bad" {
                "An operator must decide about " (counted(old, "message"))
                ". Their topic was deleted, or their node was offline for so long that it cannot \
                 know which are finished. To deliver them all, send POST /replicas/serve?node=ID \
                 to that node, with its own id."
            }
        }
    }
}

fn table_row(frame: &Frame, row: &ReplicasRow) -> Html {
    html! {
        tr data-row=(row.topic) {
            (row_head(frame, &["topics", &row.topic], html! {}))
            td class="n" { (count(row.messages)) }
            td class="n" { (row.replication_factor) }
            td { (nodes(&row.primaries)) }
            td { (nodes(&row.replicas)) }
            td class=(if row.behind > 0 { "n bad" } else { "n" }) { (count(row.behind)) }
        }
    }
}

fn nodes(names: &BTreeSet<String>) -> String {
    if names.is_empty() { "\u{2013}".to_owned() } else { listed(names, NODES_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(rows: Vec<ReplicasRow>) -> String {
        replicas(&Frame::default(), &Replicas { nodes: 3, rows }, &Wanted::default())
    }

    #[test]
    fn the_headline_says_what_lacks_replicas() {
        let row = ReplicasRow {
            topic: "<t>".to_owned(),
            replication_factor: 2,
            messages: 1_200,
            primaries: ["a:1".to_owned()].into(),
            replicas: (0..10).map(|number| format!("n{number}:1")).collect(),
            ..ReplicasRow::default()
        };
        assert!(show(Vec::new()).contains("None of 3 nodes has"));
        let whole = show(vec![row.clone()]);
        assert!(whole.contains("All messages are fully replicated"), "{whole}");
        assert!(whole.contains("n7:1 and 2 more") && whole.contains("&lt;t&gt;"), "{whole}");
        let behind = show(vec![ReplicasRow { behind: 7, old: 4, ..row }]);
        assert!(behind.contains("7 messages are under-replicated"), "{behind}");
        assert!(behind.contains("decide about 4 messages"), "{behind}");
    }
}
