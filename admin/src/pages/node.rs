//! One node and its topics.

use grapevine_protocol::documents::StatsTotals;
use maud::{Markup, html};

use super::channel::NODE;
use super::form::paused;
use super::frame::{Frame, Tab};
use super::list::Wanted;
use super::numbers::{ACTION, cells, columns, grouped_table, head, numbers, text};
use super::topic::tombstone;
use super::words::{count, counted};
use crate::nsqadmin::{Figure, Key, NodeRow, TopicSums};

/// Figures over all topics of the node.
const HEAD: [Figure; 5] =
    [Figure::Messages, Figure::Waiting, Figure::InFlight, Figure::Deferred, Figure::Consumers];

/// The figures that have a curve on this page.
pub(super) fn moving(totals: &StatsTotals) -> Vec<(Key, i64)> {
    crate::nsqadmin::row("", totals, &HEAD)
}

/// The page of a node. `own` is the node's own stats; `None` if it does not answer.
pub(super) fn node(
    frame: &Frame,
    row: &NodeRow,
    own: Option<&(Vec<TopicSums>, StatsTotals)>,
    wanted: &Wanted,
) -> String {
    let producer = &row.producer;
    let body = html! {
        p class="eyebrow" { a href=(frame.link(&["nodes"])) { "Nodes" } }
        h1 { (row.address) }
        p class="small" {
            "On " (producer.hostname) ", version " (producer.version) ". Clients connect to "
            (producer.tcp_address()) "."
        }
        @match own {
            Some((topics, totals)) => {
                (head(frame, &HEAD, totals))
                section {
                    h2 { (counted(topics.len(), "topic")) }
                    @if !topics.is_empty() { (table(frame, row, wanted.part(topics))) }
                    (wanted.pager(topics.len()))
                }
            }
            None => p { "It does not answer, so only what lookups know of it is shown: "
                (counted(row.live_topics().count(), "topic")) "." }
        }
    };
    frame.page(Tab::Nodes, &row.address, &body)
}

fn table(frame: &Frame, row: &NodeRow, topics: &[TopicSums]) -> Markup {
    let bodies = html! {
        @for topic in topics {
            @let name = &topic.topic_name;
            tbody {
                tr class="group" data-row=(name) {
                    th scope="rowgroup" {
                        a href=(frame.link(&["topics", name])) { (name) }
                        (paused(topic.paused))
                    }
                    (numbers([count(topic.depth), count(topic.backend_depth)]))
                    td {} td {} td {} td {}
                    (numbers([count(topic.message_count)]))
                    td {}
                    @if frame.may_change { td { (tombstone(frame, name, &row.address)) } }
                }
                @for channel in &topic.channels {
                    tr data-row=(format!("{name} {}", channel.channel_name)) {
                        th scope="row" class="inner" {
                            a href=(frame.link(&["topics", name, &channel.channel_name])) {
                                (channel.channel_name)
                            }
                            (paused(channel.paused))
                        }
                        (cells(frame, &channel.channel_name, &NODE, channel))
                        @if frame.may_change { td {} }
                    }
                }
            }
        }
    };
    let action = frame.may_change.then_some(ACTION);
    grouped_table(&columns(&[text("Topic, channel")], &NODE, action), &bodies)
}
