//! One channel over all its nodes.

use maud::{Html, html};

use super::blocking::blocking;
use super::channels::{FLOW, flow};
use super::consumers::{self, consumers};
use super::form::{confirm, pause, paused};
use super::frame::{Frame, Tab};
use super::graphs::{Kind as Graph, graphs};
use super::history::history;
use super::list::{Listed, Wanted};
use super::numbers::{cells, columns, head_with, row_head, text};
use super::outcome::unknown;
use super::publishers::publishers;
use super::replay::replay_form;
use super::topic::{CHANNEL, latencies, settings};
use super::troubles::About;
use crate::health::Queue;
use crate::sums::{ChannelSums, ClientRow, Key, Metric, MetricSource, row};
use crate::words::{count, counted};

/// Metrics of the channel.
const HEAD: [Metric; 5] =
    [Metric::Waiting, Metric::InFlight, Metric::Deferred, Metric::Requeued, Metric::TimedOut];

/// A channel as its page has it.
#[derive(Clone, Debug, Default)]
pub struct ChannelPage {
    /// The topic's name.
    pub topic: String,
    /// Its name.
    pub name: String,
    /// `None` if no node has it.
    pub sums: Option<ChannelSums>,
    /// Whether lookups know its name.
    pub is_known: bool,
    /// Its rates and settings; `None` on stock nsqds.
    pub queue: Option<Queue>,
    /// The connections that have published to its topic.
    pub publishers: Vec<ClientRow>,
}

impl Listed for ChannelSums {
    /// The node for the part of one node, else the channel.
    fn name(&self) -> String {
        if self.nodes.is_empty() { &self.node } else { &self.channel_name }.clone()
    }

    fn number(&self, column: &str) -> Option<i64> {
        self.column(column)
    }
}

/// The metrics that have a curve on this page.
pub(super) fn moving(sums: &ChannelSums) -> Vec<(Key, i64)> {
    let nodes = sums.nodes.iter().flat_map(|node| row(&node.node, node, &CHANNEL));
    row("", sums, &HEAD).into_iter().chain(consumers::moving(&sums.clients)).chain(nodes).collect()
}

pub(super) fn channel(frame: &Frame, page: &ChannelPage, wanted: &Wanted) -> String {
    let ChannelPage { topic, name, .. } = page;
    let dead = page.queue.as_ref().map_or(0, |queue| queue.dead);
    let body = html! {
        (frame.trail(&[topic]))
        @match &page.sums {
            Some(sums) => (found(frame, sums, page, wanted)),
            None if !frame.missing_nodes(Some(topic)).is_empty() => {
                h1 { (name) }
                (frame.left_out(Some(topic)))
                p { "None of the other nodes has this channel." }
            }
            None if dead > 0 && !page.is_known => {
                h1 { (name) }
                p { "This channel was deleted, and has left "
                    a href=(frame.link(&["topics", topic, name, "dead"])) {
                        (counted(dead, "dead letter"))
                    } "." }
            }
            None if page.is_known => {
                h1 { (name) }
                p { "This channel is registered. It will exist on the node that receives the first \
                    message." }
            }
            None => (unknown(frame, name, "No node has this channel. It is created when a consumer \
                subscribes.")),
        }
    };
    frame.page(Tab::Channels, About::Queue(topic, Some(name)), &format!("{topic} / {name}"), &body)
}

fn found(frame: &Frame, sums: &ChannelSums, page: &ChannelPage, wanted: &Wanted) -> Html {
    let queue = page.queue.as_ref();
    let node = |node: &ChannelSums| {
        html! { tr data-row=(node.node) {
            (row_head(frame, &["nodes", &node.node], paused(node.paused)))
            td { (node.hostname) }
            (cells(frame, &node.node, &CHANNEL, node))
        } }
    };
    let flow = Vec::from_iter(queue.into_iter().flat_map(|it| FLOW.into_iter().zip(flow(it))));
    let columns = columns(&[text("Node"), text("Host")], &CHANNEL, None);
    html! {
        h1 { (sums.channel_name) (paused(sums.paused)) }
        (head_with(frame, &HEAD, sums, &flow))
        @if frame.may_change { (actions(frame, sums, queue.map_or(0, |it| it.dead))) }
        (frame.left_out_of_sums(Some(&page.topic)))
        div { (latencies(&sums.e2e_processing_latency)) (settings(frame, queue)) }
        div { (blocking(frame, queue)) }
        (history(frame, wanted))
        (consumers(frame, &sums.clients, wanted))
        (publishers(&page.publishers, page.queue.as_ref()))
        section {
            h2 { (counted(sums.nodes.len(), "node")) }
            (wanted.beside(&columns, &sums.nodes, node))
        }
        (graphs(frame, &format!("topic.{}.channel.{}", sums.topic_name, sums.channel_name), &[
            ("Waiting", "depth", Graph::Level),
            ("In flight", "in_flight_count", Graph::Level),
            ("Messages per second", "message_count", Graph::Total),
            ("Requeued per second", "requeue_count", Graph::Total),
            ("Timed out per second", "timeout_count", Graph::Total),
        ]))
    }
}

fn actions(frame: &Frame, sums: &ChannelSums, dead: u64) -> Html {
    let topic = &sums.topic_name;
    let name = &sums.channel_name;
    let to = &frame.link(&["topics", topic, name]);
    let emptied = format!(
        "Drops {} waiting, {} in flight and {} deferred, and all that arrive until you confirm. \
         Other channels keep their messages.",
        count(sums.depth),
        count(sums.in_flight_count),
        count(sums.deferred_count)
    );
    let letters = match dead {
        0 => String::new(),
        _ => format!(" It leaves {} to be returned or dropped.", counted(dead, "dead letter")),
    };
    let deleted = format!(
        "Deletes {name} with {} on every node, and disconnects {}.{letters} A consumer that \
         reconnects creates the channel again. This cannot be undone.",
        counted(sums.depth + sums.in_flight_count + sums.deferred_count, "message"),
        counted(sums.client_count, "connection"),
    );
    html! {
        section class="actions" aria-label="Actions on all nodes" {
            a class="button" href=(format!("{to}/messages")) { "Look at messages" }
            a class="button" href=(format!("{to}/dead")) {
                "Dead letters (" (count(dead)) ")"
            }
            @if sums.deferred_count > 0 { (super::jobs::retry_button(to)) }
            (pause(to, sums.paused))
            details class="ask" { summary { "Replay\u{2026}" } (replay_form(to, "")) }
            (confirm(to, "empty", "Empty", "the channel", &frame.with_uncounted(topic, &emptied)))
            (confirm(to, "delete", "Delete", "the channel", &frame.with_uncounted(topic, &deleted)))
        }
    }
}
