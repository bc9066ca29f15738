//! The list of nodes.

use maud::html;

use super::frame::{Frame, Tab};
use super::list::Wanted;
use super::numbers::{number, row_head, table, text};
use super::words::{count, counted};
use crate::nsqadmin::NodeRow;

/// The page of all nodes that lookups list; `lookups` is how many were asked.
pub(super) fn nodes(frame: &Frame, rows: &[NodeRow], lookups: usize, wanted: &Wanted) -> String {
    let old = rows.iter().filter(|row| row.out_of_date).count();
    let mut columns = vec![text("Node").means("where its HTTP is")];
    columns.extend(["Host", "Clients connect to", "Version", "Place"].map(text));
    let known = number("Lookups").means("how many of the lookups that were asked know it");
    columns.extend((lookups > 0).then_some(known));
    columns.push(number("Topics").means("topics that lookups name it for"));
    let row = |row @ NodeRow { producer, .. }: &NodeRow| {
        let known = row.remote_addresses.len();
        html! { tr data-row=(row.address) {
            (row_head(frame, &["nodes", &row.address], false))
            td { (producer.hostname) }
            td { (producer.tcp_address()) }
            td { (producer.version) @if row.out_of_date { " " span class="tag old" { "old" } } }
            td { (producer.topology_region) " " (producer.topology_zone) }
            @if lookups > 0 {
                td class=(if known < lookups { "n bad" } else { "n" }) { (known) " of " (lookups) }
            }
            td class="n" { (count(row.live_topics().count())) }
        } }
    };
    let body = html! {
        h1 {
            (counted(rows.len(), "node"))
            @if old > 0 { ", " (count(old)) " with an old version" }
        }
        @if rows.is_empty() {
            p { "No nsqd is registered. Each node registers by itself when it starts." }
        } @else {
            (table(&columns, wanted.part(rows).iter().map(row)))
            (wanted.pager(rows.len()))
        }
    };
    frame.page(Tab::Nodes, "Nodes", &body)
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::Producer;

    use super::*;

    #[test]
    fn a_node_that_a_lookup_does_not_know_stands_out() {
        let row = NodeRow {
            remote_addresses: vec!["l:1/r:1".to_owned()],
            out_of_date: true,
            ..NodeRow::new("n:1".to_owned(), Producer::default(), vec!["t".to_owned()])
        };
        let page = nodes(&Frame::default(), &[row], 2, &Wanted::default());
        assert!(page.contains("<td class=\"n bad\">1 of 2</td>"), "{page}");
        assert!(page.contains("1 node, 1 with an old version"), "{page}");
        assert!(page.contains("href=\"/nodes/n:1\""), "{page}");
    }
}
