//! One channel over all its nodes, with its consumers.

use maud::{Markup, html};

use super::form::{Question, button, paused};
use super::frame::{Frame, Tab};
use super::graphs::{Kind, graphs};
use super::list::Wanted;
use super::numbers::{cells, columns, head, number, numbers, row_head, table, text};
use super::topic::latencies;
use super::words::{count, counted, lasted};
use crate::nsqadmin::{ChannelSums, ClientRow, Figure, Key, row};

/// Figures of the channel.
const HEAD: [Figure; 6] = [
    Figure::Waiting,
    Figure::InFlight,
    Figure::Deferred,
    Figure::Messages,
    Figure::Requeued,
    Figure::TimedOut,
];

/// Figures of the channel on each node.
pub(super) const NODE: [Figure; 8] = [
    Figure::Waiting,
    Figure::OnDisk,
    Figure::InFlight,
    Figure::Deferred,
    Figure::Requeued,
    Figure::TimedOut,
    Figure::Messages,
    Figure::Consumers,
];

/// The figures that have a curve on this page.
pub(super) fn moving(sums: &ChannelSums) -> Vec<(Key, i64)> {
    let nodes = sums.nodes.iter().flat_map(|node| row(&node.node, node, &NODE));
    row("", sums, &HEAD).into_iter().chain(nodes).collect()
}

/// The page of channel `name` of `topic`. `sums` is `None` if no node has it.
pub(super) fn channel(
    frame: &Frame,
    (topic, name): (&str, &str),
    sums: Option<&ChannelSums>,
    wanted: &Wanted,
) -> String {
    let to = frame.link(&["topics", topic, name]);
    let body = html! {
        (frame.trail(&[topic]))
        @match sums {
            Some(sums) => (found(frame, &to, sums, wanted)),
            None => {
                h1 { (name) }
                p { "No node has this channel. A consumer that subscribes makes it, or the page of \
                     its topic." }
            }
        }
    };
    frame.page(Tab::Topics, &format!("{topic} / {name}"), &body)
}

fn found(frame: &Frame, to: &str, sums: &ChannelSums, wanted: &Wanted) -> Markup {
    let (nodes, clients) = (sums.nodes.len(), sums.clients.len());
    html! {
        h1 { (sums.channel_name) (paused(sums.paused)) }
        (head(frame, &HEAD, sums))
        (latencies(&sums.e2e_processing_latency))
        section {
            h2 { (counted(clients, "consumer")) }
            @if clients == 0 { p { "Nothing is delivered until a consumer subscribes." } }
            @else { (client_table(frame, wanted.part(&sums.clients))) }
        }
        section {
            h2 { (counted(nodes, "node")) }
            (node_table(frame, wanted.part(&sums.nodes)))
        }
        (wanted.pager(nodes.max(clients)))
        (graphs(frame, &format!("topic.{}.channel.{}", sums.topic_name, sums.channel_name), &[
            ("Waiting", "depth", Kind::Level),
            ("In flight", "in_flight_count", Kind::Level),
            ("Messages per second", "message_count", Kind::Total),
            ("Requeued per second", "requeue_count", Kind::Total),
            ("Timed out per second", "timeout_count", Kind::Total),
        ]))
        @if frame.may_change { (actions(to, sums)) }
    }
}

fn client_table(frame: &Frame, clients: &[ClientRow]) -> Markup {
    let columns = [
        text("Consumer"),
        text("Node"),
        number("In flight").means("messages that it has and has not answered"),
        number("Ready").means("messages that it takes at the same time: its RDY"),
        number("Finished").means("messages that it is done with"),
        number("Requeued"),
        number("Messages").means("messages that were delivered to it"),
        text("Connected"),
        text("Connection"),
    ];
    let row = |client @ ClientRow { stats, node, .. }: &ClientRow| {
        html! { tr data-row=(format!("{node} {}", stats.remote_address)) {
            th scope="row" {
                (stats.client_id)
                div class="small" {
                    (stats.hostname) " "
                    @if !stats.origin.is_empty() { (stats.origin) " through the gateway " }
                    (stats.remote_address)
                }
                div class="small" { (stats.user_agent) }
            }
            td { a href=(frame.link(&["nodes", node])) { (node) } }
            (numbers([stats.in_flight_count, stats.ready_count].map(count)))
            (numbers([stats.finish_count, stats.requeue_count, stats.message_count].map(count)))
            td { (lasted(client.connected)) }
            td { (settings(client)) }
        } }
    };
    table(&columns, clients.iter().map(row))
}

/// Tags for the TLS, compression, sampling, identity and place of a connection.
fn settings(client: &ClientRow) -> Markup {
    let stats = &client.stats;
    let tls = if stats.tls_version.is_empty() { "TLS" } else { &stats.tls_version };
    let who = &client.auth_identity;
    let words = [
        (stats.tls, tls.to_owned()),
        (stats.snappy, "snappy".to_owned()),
        (stats.deflate, "deflate".to_owned()),
        (stats.sample_rate > 0, format!("{} % sample", stats.sample_rate)),
        (client.authed, if who.is_empty() { "authorized".to_owned() } else { format!("as {who}") }),
        (!stats.topology_region.is_empty(), stats.topology_region.clone()),
        (!stats.topology_zone.is_empty(), stats.topology_zone.clone()),
    ];
    html! { @for (is_so, word) in words { @if is_so { span class="tag" { (word) } " " } } }
}

fn node_table(frame: &Frame, nodes: &[ChannelSums]) -> Markup {
    let row = |node: &ChannelSums| {
        html! { tr data-row=(node.node) {
            (row_head(frame, &["nodes", &node.node], node.paused))
            td { (node.hostname) }
            (cells(frame, &node.node, &NODE, node))
        } }
    };
    table(&columns(&[text("Node"), text("Host")], &NODE, None), nodes.iter().map(row))
}

fn actions(to: &str, sums: &ChannelSums) -> Markup {
    html! {
        section aria-label="Actions" {
            h2 { "On all nodes" }
            div class="actions" {
                @if sums.paused { (button(to, "unpause", "End the pause")) }
                @else { (button(to, "pause", "Pause")) }
                a href=(format!("{to}/messages")) { "Look at messages" }
                a href=(format!("{to}/dead")) { "Dead letters" }
                (go_to(to))
                (Question {
                    to,
                    fields: &[("action", "empty")],
                    label: "Empty\u{2026}",
                    name: "Empty the channel\u{2026}",
                    consequence: &format!(
                        "Drops the {} messages that wait, {} in flight and {} deferred. Other \
                         channels keep theirs.",
                        count(sums.depth), count(sums.in_flight_count), count(sums.deferred_count)
                    ),
                    yes: "Empty it",
                }.ask())
                (Question {
                    to,
                    fields: &[("action", "delete")],
                    label: "Delete\u{2026}",
                    name: "Delete the channel\u{2026}",
                    consequence: &format!(
                        "Deletes {} with its {} messages on every node, and disconnects its \
                         consumers. Those that come back make a new one. This cannot be undone.",
                        sums.channel_name,
                        count(sums.depth + sums.in_flight_count + sums.deferred_count)
                    ),
                    yes: "Delete it",
                }.ask())
            }
        }
    }
}

/// The form that moves a channel to another place.
fn go_to(to: &str) -> Markup {
    html! {
        details class="ask" {
            summary aria-label="Replay or skip messages\u{2026}" { "Replay\u{2026}" }
            form method="post" action=(to) {
                p {
                    "Consumers get everything from this place on again, as far as the nodes have \
                     it. Unfinished messages stay, unless the place is newest."
                }
                input type="hidden" name="action" value="seek";
                input type="hidden" name="preview" value="true";
                p { label {
                    "oldest, newest, how long ago (90m), a time, or the id of a message "
                    input name="to" value="90m" required;
                } }
                button type="submit" { "Count first" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::{ChannelStats, ClientStats, TopicStats};

    use super::*;
    use crate::nsqadmin::{self, HostStats};

    #[test]
    fn a_consumer_that_calls_itself_a_script_is_text() {
        let evil = "<script>alert(1)</script>";
        let client = ClientStats {
            client_id: evil.into(),
            hostname: evil.into(),
            user_agent: evil.into(),
            auth_identity: evil.into(),
            authed: true,
            tls: true,
            ..ClientStats::default()
        };
        let stats = ChannelStats {
            channel_name: "c".into(),
            clients: Some(vec![client]),
            ..ChannelStats::default()
        };
        let topic =
            TopicStats { topic_name: "t".into(), channels: vec![stats], ..TopicStats::default() };
        let host = HostStats { node: "n:1".into(), topics: vec![topic], ..HostStats::default() };
        let sums = nsqadmin::channel("t", "c", &[host], 0);
        let page = channel(&Frame::default(), ("t", "c"), sums.as_ref(), &Wanted::default());
        assert!(!page.contains("<script>alert"), "{page}");
        assert_eq!(page.matches("&lt;script&gt;alert").count(), 4);
        assert!(page.contains(">TLS</span>") && page.contains("1 consumer"), "{page}");
    }
}
