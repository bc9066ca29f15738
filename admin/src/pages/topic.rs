//! One topic over all its nodes.

use maud::{Markup, html};

use super::form::{Question, button, paused};
use super::frame::{Frame, Tab};
use super::graphs::{Kind, graphs};
use super::list::Wanted;
use super::numbers::{ACTION, cells, columns, head, row_head, table, text};
use super::words::{count, counted, latency};
use crate::nsqadmin::{ChannelSums, Figure, Key, LatencySums, TopicSums, row};

/// Figures of the topic.
const HEAD: [Figure; 3] = [Figure::Messages, Figure::Waiting, Figure::Held];

/// Figures of each channel.
pub(super) const CHANNEL: [Figure; 7] = [
    Figure::Waiting,
    Figure::InFlight,
    Figure::Deferred,
    Figure::Requeued,
    Figure::TimedOut,
    Figure::Messages,
    Figure::Consumers,
];

/// Figures of the topic on each node.
const NODE: [Figure; 4] = [Figure::Held, Figure::OnDisk, Figure::Messages, Figure::Channels];

/// The figures that have a curve on this page.
pub(super) fn moving(sums: &TopicSums) -> Vec<(Key, i64)> {
    let channels = sums.channels.iter();
    let channels = channels.flat_map(|channel| row(&channel.channel_name, channel, &CHANNEL));
    row("", sums, &HEAD).into_iter().chain(channels).collect()
}

/// The page of topic `name`. `sums` is `None` if no node has it.
pub(super) fn topic(
    frame: &Frame,
    name: &str,
    sums: Option<&TopicSums>,
    wanted: &Wanted,
) -> String {
    let to = frame.link(&["topics", name]);
    let body = html! {
        (frame.trail(&[]))
        @match sums {
            Some(sums) => (found(frame, name, &to, sums, wanted)),
            None => {
                h1 { (name) }
                p { "No node has this topic. It comes into being with its first message or \
                     consumer." }
                @if frame.may_change { div class="actions" { (delete(&to, name, 0)) } }
            }
        }
    };
    frame.page(Tab::Topics, name, &body)
}

fn found(frame: &Frame, name: &str, to: &str, sums: &TopicSums, wanted: &Wanted) -> Markup {
    let (nodes, channels) = (sums.nodes.len(), sums.channels.len());
    html! {
        h1 { (name) (paused(sums.paused)) }
        (head(frame, &HEAD, sums))
        (latencies(&sums.e2e_processing_latency))
        section {
            h2 { (counted(channels, "channel")) }
            @if channels == 0 {
                p { "The topic keeps its messages for its first channel, which a consumer makes." }
            } @else { (channel_table(frame, name, sums, wanted)) }
        }
        section {
            h2 { (counted(nodes, "node")) }
            (node_table(frame, name, sums, wanted))
        }
        (wanted.pager(nodes.max(channels)))
        (graphs(frame, &format!("topic.{name}"), &[
            ("Messages per second", "message_count", Kind::Total),
            ("Held in the topic", "depth", Kind::Level),
        ]))
        @if frame.may_change { (actions(to, name, sums)) }
    }
}

fn channel_table(frame: &Frame, name: &str, sums: &TopicSums, wanted: &Wanted) -> Markup {
    let row = |channel: &ChannelSums| {
        html! { tr data-row=(channel.channel_name) {
            (row_head(frame, &["topics", name, &channel.channel_name], channel.paused))
            (cells(frame, &channel.channel_name, &CHANNEL, channel))
        } }
    };
    table(&columns(&[text("Channel")], &CHANNEL, None), wanted.part(&sums.channels).iter().map(row))
}

fn node_table(frame: &Frame, name: &str, sums: &TopicSums, wanted: &Wanted) -> Markup {
    let row = |node: &TopicSums| {
        html! { tr data-row=(node.node) {
            (row_head(frame, &["nodes", &node.node], node.paused))
            td { (node.hostname) }
            (cells(frame, &node.node, &NODE, node))
            @if frame.may_change { td { (tombstone(frame, name, &node.node)) } }
        } }
    };
    let columns = columns(&[text("Node"), text("Host")], &NODE, frame.may_change.then_some(ACTION));
    table(&columns, wanted.part(&sums.nodes).iter().map(row))
}

/// A question whose button takes the topic from one node.
pub(super) fn tombstone(frame: &Frame, topic: &str, node: &str) -> Markup {
    Question {
        to: &frame.link(&["nodes", node]),
        fields: &[("action", "tombstone"), ("topic", topic)],
        label: "Take off\u{2026}",
        name: &format!("Take {topic} off {node}\u{2026}"),
        consequence: &format!(
            "Lookups stop naming {node} for {topic}, and the node deletes the topic with all \
             messages it has of it. If somebody publishes there again, the topic comes back."
        ),
        yes: "Take it off",
    }
    .ask()
}

fn actions(to: &str, name: &str, sums: &TopicSums) -> Markup {
    let channel = html! {
        form method="post" action=(to) {
            input type="hidden" name="action" value="create";
            label for="channel" { "New channel" }
            input id="channel" name="channel" required maxlength="64" autocomplete="off"
                pattern="[.a-zA-Z0-9_\\-]+(#ephemeral)?"
                title="Letters, digits, dots, dashes and underscores";
            button type="submit" { "Create" }
        }
    };
    html! {
        section aria-label="Actions" {
            h2 { "On all nodes" }
            div class="actions" {
                @if sums.paused { (button(to, "unpause", "End the pause")) }
                @else { (button(to, "pause", "Pause")) }
                (Question {
                    to,
                    fields: &[("action", "empty")],
                    label: "Empty\u{2026}",
                    name: "Empty the topic\u{2026}",
                    consequence: &format!(
                        "Drops the {} messages that the topic holds. Its channels keep theirs.",
                        count(sums.depth)
                    ),
                    yes: "Empty it",
                }.ask())
                (delete(to, name, unfinished(sums)))
                (channel)
            }
        }
    }
}

/// Messages in a topic and its channels.
fn unfinished(sums: &TopicSums) -> i64 {
    let channels = sums.channels.iter().map(|it| it.depth + it.in_flight_count + it.deferred_count);
    sums.depth + channels.sum::<i64>()
}

fn delete(to: &str, name: &str, messages: i64) -> Markup {
    Question {
        to,
        fields: &[("action", "delete")],
        label: "Delete\u{2026}",
        name: "Delete the topic\u{2026}",
        consequence: &format!(
            "Deletes {name} with its channels and {} unfinished messages, on every node. This \
             cannot be undone.",
            count(messages)
        ),
        yes: "Delete it",
    }
    .ask()
}

/// Percentiles from publishing to FIN, if nodes measure them.
pub(super) fn latencies(sums: &LatencySums) -> Markup {
    html! {
        @if sums.count > 0 && !sums.percentiles.is_empty() {
            p class="small" {
                "From publishing to FIN: "
                @for (index, found) in sums.percentiles.iter().enumerate() {
                    @if index > 0 { ", " }
                    (format!("{:.4}", found.quantile * 100.0).trim_end_matches('0')
                        .trim_end_matches('.'))
                    " % within " (latency(found.max))
                }
                "."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::{ChannelStats, StatsDocument, TopicStats};

    use super::*;
    use crate::nsqadmin::{self, HostStats};

    fn page(may_change: bool) -> String {
        let channel = ChannelStats { channel_name: "c#ephemeral".into(), ..Default::default() };
        let topic_stats =
            TopicStats { topic_name: "t".into(), channels: vec![channel], ..Default::default() };
        let host = StatsDocument { topics: Some(vec![topic_stats]), ..StatsDocument::default() };
        let host = HostStats::new("n:1".into(), "<i>".into(), host);
        let sums = nsqadmin::topic("t", &[host], 0);
        let frame = Frame { may_change, ..Frame::default() };
        topic(&frame, "t", sums.as_ref(), &Wanted::default())
    }

    #[test]
    fn only_who_may_change_sees_the_buttons() {
        let (changing, looking) = (page(true), page(false));
        for action in ["pause", "empty", "delete", "create", "tombstone"] {
            let field = format!("name=\"action\" value=\"{action}\"");
            assert!(changing.contains(&field), "{action}");
            assert!(!looking.contains(&field), "{action}");
        }
        assert!(looking.contains("href=\"/topics/t/c%23ephemeral\""));
        assert!(looking.contains("&lt;i&gt;"));
    }

    #[test]
    fn a_topic_that_no_node_has_can_still_be_deleted() {
        let frame = Frame { may_change: true, ..Frame::default() };
        let page = topic(&frame, "old", None, &Wanted::default());
        assert!(page.contains("No node has this topic") && page.contains("value=\"delete\""));
    }
}
