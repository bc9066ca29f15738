//! One node and its queues.

use grapevine_protocol::documents::StatsTotals;
use maud::{Html, html};

use super::form::paused;
use super::frame::{Frame, Tab, headline};
use super::history::history;
use super::list::{Listed, Wanted};
use super::nodes::{actions, facts, place, state};
use super::numbers::{ACTION, TOTALS, cells, columns, head, number, numbers, table, text};
use super::topic::{CHANNEL, tombstone};
use super::troubles::About;
use crate::health::{LastQueue, NodeHealth};
use crate::sums::{ChannelSums, Key, Metric, MetricSource, NodeRow, TopicSums};
use crate::words::{count, counted};

/// The metrics that have a curve on this page.
pub(super) fn moving(totals: &StatsTotals) -> Vec<(Key, i64)> {
    crate::sums::row("", totals, &TOTALS)
}

/// A topic with the sums of its channels, or one of these.
struct Row<'a> {
    topic: &'a TopicSums,
    channel: Option<&'a ChannelSums>,
}

impl MetricSource for Row<'_> {
    fn metric(&self, metric: Metric) -> i64 {
        self.channel.map_or_else(|| self.topic.metric(metric), |channel| channel.metric(metric))
    }
}

impl Listed for Row<'_> {
    fn name(&self) -> String {
        let topic = &self.topic.topic_name;
        self.channel.map_or_else(|| topic.clone(), |it| format!("{topic}/{}", it.channel_name))
    }

    fn number(&self, column: &str) -> Option<i64> {
        self.column(column)
    }
}

/// The page of a node. `own` is the node's own stats; `None` if it does not answer.
pub(super) fn node(
    frame: &Frame,
    row: &NodeRow,
    own: Option<&(Vec<TopicSums>, StatsTotals)>,
    wanted: &Wanted,
) -> String {
    let producer = &row.producer;
    let health = frame.health.as_ref().and_then(|health| health.node(&row.address));
    let body = html! {
        p class="eyebrow" { a href=(frame.link(&["nodes"])) { "Nodes" } }
        h1 { (row.address) @if let Some(health) = health { (state(health)) } }
        p class="small" {
            @if producer.tcp_port != 0 {
                "On " (producer.hostname) (place(producer)) ", version " (producer.version)
                ". Clients connect to " (producer.tcp_address()) ". "
            }
            @if let Some(health) = health {
                @let [_, _, disk, up] = facts(health);
                @if health.uptime.is_some() { "Up for " (up) ". " }
                @if health.disk.is_some() { (disk) " are free. " }
                @if health.is_uncounted() { (health.cost_of_forgetting()) "." }
                @else if let Some(backlog) = health.backlog {
                    "Losing its disk would lose " (counted(backlog.only_here, "message")) "."
                }
            }
        }
        div class="actions" {
            @if let Some(health) = health.filter(|_| frame.may_change) { (actions(frame, health)) }
        }
        @match own {
            Some((topics, totals)) => {
                (head(frame, &TOTALS, totals))
                (history(frame, wanted))
                section {
                    h2 { (headline(topics.len(), "topic")) }
                    @if !topics.is_empty() { (queues(frame, &row.address, topics, wanted)) }
                }
            }
            None => {
                @if let Some(health) = health { (last_queues(frame, health)) }
                p { "All its topics and its history are shown when it answers." }
            }
        }
    };
    frame.page(Tab::Nodes, About::Node(&row.address), &row.address, &body)
}

/// The queues in which a node that is down had messages.
fn last_queues(frame: &Frame, node: &NodeHealth) -> Html {
    let queues = &node.last_queues;
    let row = |queue: &LastQueue| {
        let path = Vec::from_iter(std::iter::once("topics").chain(queue.name().split('/')));
        html! { tr data-row=(queue.name()) {
            th scope="row" { a href=(frame.link(&path)) { (queue.name()) } }
            (numbers(queue.counts().map(count)))
        } }
    };
    let columns = [text("Topic, channel"), number("Unfinished"), number("Dead letters")];
    let age = node.backlog.and_then(|it| it.age()).unwrap_or_default();
    html! { @if !queues.is_empty() { section {
        h2 { "Its queues at its last report, " (age) }
        (table(&columns, queues.listed().iter().map(row)))
        @if queues.more() > 0 {
            p { "It had fewer messages in " (counted(queues.more(), "more queue")) "." }
        }
    } } }
}

fn queues(frame: &Frame, node: &str, topics: &[TopicSums], wanted: &Wanted) -> Html {
    let rows = topics.iter().flat_map(|topic| {
        std::iter::once(None)
            .chain(topic.channels.iter().map(Some))
            .map(|channel| Row { topic, channel })
    });
    let draw = |row @ Row { topic, channel }: &Row<'_>| {
        let mut path = vec!["topics", &topic.topic_name];
        path.extend(channel.map(|it| it.channel_name.as_str()));
        html! { tr data-row=(row.name()) {
            th scope="row" class=[channel.map(|_| "inner")] {
                a href=(frame.link(&path)) { (row.name()) }
                (paused(channel.map_or(topic.paused, |it| it.paused)))
            }
            (cells(frame, &row.name(), &CHANNEL, row))
            @if frame.may_change {
                td { @if channel.is_none() { (tombstone(frame, topic, node)) } }
            }
        } }
    };
    let columns = columns(&[text("Topic, channel")], &CHANNEL, frame.may_change.then_some(ACTION));
    wanted.list("topic or channel", &columns, &Vec::from_iter(rows), draw)
}
