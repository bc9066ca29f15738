//! One topic over all its nodes.

use maud::{Html, html};

use super::form::{Question, confirm, folded, name_field, pause, paused};
use super::frame::{Frame, Tab, headline};
use super::graphs::{Kind, graphs};
use super::history::history;
use super::list::{Listed, Wanted};
use super::numbers::{ACTION, cells, columns, head, row_head, text};
use super::outcome::unknown;
use super::partial::lookup_answers;
use super::publishers::publishers;
use super::troubles::About;
use crate::health::{Queue, TopicHome};
use crate::sums::{
    ChannelSums, ClientRow, Key, LatencySums, LookupAnswers, Metric, MetricSource, TopicSums, row,
};
use crate::words::{count, counted, latency, listed};

/// Metrics of the topic.
const HEAD: [Metric; 3] = [Metric::Waiting, Metric::Held, Metric::Messages];

/// Most channels that a sentence names.
const NAMED_MAX: usize = 10;

/// A topic as its page has it.
#[derive(Clone, Debug, Default)]
pub struct TopicPage {
    /// Its name.
    pub name: String,
    /// `None` if no node has it.
    pub sums: Option<TopicSums>,
    /// If no node has it but lookups know its name, its channels.
    pub known: Option<Vec<String>>,
    /// Its settings; `None` on stock nsqds.
    pub queue: Option<Queue>,
    /// The connections that have published to it.
    pub publishers: Vec<ClientRow>,
    /// What each member answers to its lookup.
    pub lookups: LookupAnswers,
}

impl Listed for TopicSums {
    fn name(&self) -> String {
        self.node.clone()
    }

    fn number(&self, column: &str) -> Option<i64> {
        self.column(column)
    }
}

/// Metrics of each channel.
pub(super) const CHANNEL: [Metric; 7] = [
    Metric::Waiting,
    Metric::InFlight,
    Metric::Deferred,
    Metric::Requeued,
    Metric::TimedOut,
    Metric::Messages,
    Metric::Consumers,
];

/// Metrics of the topic on each node.
const NODE: [Metric; 4] = [Metric::Waiting, Metric::Held, Metric::Messages, Metric::Channels];

/// The metrics that have a curve on this page.
pub(super) fn moving(sums: &TopicSums) -> Vec<(Key, i64)> {
    let channels = sums.channels.iter();
    let channels = channels.flat_map(|channel| row(&channel.channel_name, channel, &CHANNEL));
    row("", sums, &HEAD).into_iter().chain(channels).collect()
}

pub(super) fn topic(frame: &Frame, page: &TopicPage, wanted: &Wanted) -> String {
    let name = &page.name;
    let to = frame.link(&["topics", name]);
    let is_partial = !frame.missing_nodes(Some(name)).is_empty();
    let body = html! {
        (frame.trail(&[]))
        @match (&page.sums, &page.known) {
            (Some(sums), _) => (found(frame, &to, sums, page, wanted)),
            (None, Some(channels)) => {
                h1 { (name) }
                @if frame.may_change {
                    div class="actions" {
                        (publish(&to)) (new_channel(&to)) (delete(frame, &to, name, None))
                    }
                }
                (frame.left_out(Some(name)))
                p {
                    "This topic is registered, with " (counted(channels.len(), "channel"))
                    @if !channels.is_empty() { ": " (listed(channels, NAMED_MAX)) }
                    @if is_partial { ". The nodes that are left out may have its messages." }
                    @else { ". It will exist on the node that receives the first message." }
                }
                (lookup_answers(&page.lookups))
            }
            (None, None) if is_partial || page.lookups.verdict().is_some() => {
                h1 { (name) }
                (frame.left_out(Some(name)))
                p { "This topic is not known here, but another node may have it." }
                (lookup_answers(&page.lookups))
            }
            (None, None) => (unknown(frame, name, "No node has this topic. Its first message or \
                consumer creates it.")),
        }
    };
    frame.page(Tab::Topics, About::Queue(name, None), name, &body)
}

fn found(frame: &Frame, to: &str, sums: &TopicSums, page: &TopicPage, wanted: &Wanted) -> Html {
    let queue = page.queue.as_ref();
    let name = &sums.topic_name;
    let homes = frame.health.iter().flat_map(|health| &health.homes);
    html! {
        h1 { (name) (paused(sums.paused)) }
        (head(frame, &HEAD, sums))
        @if frame.may_change { (actions(frame, to, sums, queue.is_some())) }
        (frame.left_out_of_sums(Some(name)))
        (lookup_answers(&page.lookups))
        div {
            (latencies(&sums.e2e_processing_latency)) (settings(frame, queue))
            @for TopicHome { home, .. } in homes.filter(|it| it.topic == *name) {
                p class="small" {
                    "Its home is " a href=(frame.link(&["nodes", home])) { (home) }
                    ", which stores and delivers all its messages."
                }
            }
        }
        section {
            h2 { (headline(sums.channels.len(), "channel")) }
            @if sums.channels.is_empty() {
                p { "The topic keeps its messages until a consumer creates the first channel." }
            } @else { (channel_table(frame, sums, wanted)) }
        }
        (history(frame, wanted))
        (publishers(&page.publishers, page.queue.as_ref()))
        section {
            h2 { (counted(sums.nodes.len(), "node")) }
            (node_table(frame, sums, wanted))
        }
        (graphs(frame, &format!("topic.{name}"), &[
            ("Messages per second", "message_count", Kind::Total),
            ("Held in the topic", "depth", Kind::Level),
        ]))
    }
}

fn channel_table(frame: &Frame, sums: &TopicSums, wanted: &Wanted) -> Html {
    let row = |channel: &ChannelSums| {
        let topic = &sums.topic_name;
        let name = &channel.channel_name;
        let tags = html! { (paused(channel.paused)) (frame.tag_of(topic, Some(name))) };
        html! { tr data-row=(name) {
            (row_head(frame, &["topics", topic, name], tags))
            (cells(frame, name, &CHANNEL, channel))
        } }
    };
    wanted.list("channel", &columns(&[text("Channel")], &CHANNEL, None), &sums.channels, row)
}

fn node_table(frame: &Frame, sums: &TopicSums, wanted: &Wanted) -> Html {
    let row = |node: &TopicSums| {
        html! { tr data-row=(node.node) {
            (row_head(frame, &["nodes", &node.node], paused(node.paused)))
            td { (node.hostname) }
            (cells(frame, &node.node, &NODE, node))
            @if frame.may_change { td { (tombstone(frame, node, &node.node)) } }
        } }
    };
    let columns = columns(&[text("Node"), text("Host")], &NODE, frame.may_change.then_some(ACTION));
    wanted.beside(&columns, &sums.nodes, row)
}

/// The policies and replicas that apply to a queue.
pub(super) fn settings(frame: &Frame, queue: Option<&Queue>) -> Html {
    html! {
        @if let Some(queue) = queue {
            p class="small" {
                a href=(frame.link(&["policies"])) { "Policies" } ": "
                (queue.settings.join(", ")) "."
            }
        }
    }
}

/// A question whose button deletes the topic on one node. `sums`: its part there.
pub(super) fn tombstone(frame: &Frame, sums: &TopicSums, node: &str) -> Html {
    let topic = &sums.topic_name;
    Question {
        to: &frame.link(&["nodes", node]),
        fields: &[("action", "tombstone"), ("topic", topic)],
        label: "Delete here",
        of: &format!("({topic} on {node})"),
        consequence: &format!(
            "Deletes {topic} on {node} only, with {}. The next publish to that node creates the \
             topic again.",
            counted(unfinished(sums), "unfinished message")
        ),
        yes: "Delete it on this node",
    }
    .ask()
}

fn actions(frame: &Frame, to: &str, sums: &TopicSums, is_replicated: bool) -> Html {
    let replicas = html! {
        p { label {
            "Replication factor of the topic "
            input name="n" type="number" min="0" max="7" placeholder="2" required;
        } }
        p class="small" { "With 0, policies and flags decide." }
    };
    let held = counted(sums.depth, "message");
    let emptied = format!(
        "Drops {held} that the topic holds, and all that arrive until you confirm. Its channels \
         keep theirs."
    );
    let emptied = frame.with_uncounted(&sums.topic_name, &emptied);
    html! {
        section class="actions" aria-label="Actions on all nodes" {
            (publish(to))
            (new_channel(to))
            @if is_replicated { (folded(to, "copies", "Replicas", "Set replicas", &replicas)) }
            // A stock nsqd can no more show messages than copy them.
            @if is_replicated {
                a class="button" href=(frame.link(&["messages", &sums.topic_name])) { "Messages" }
            }
            (pause(to, sums.paused))
            (confirm(to, "empty", "Empty", "the topic", &emptied))
            (delete(frame, to, &sums.topic_name, Some(sums)))
        }
    }
}

fn publish(to: &str) -> Html {
    let fields = html! {
        p { label { "Body of the message " textarea name="body" rows="4" required {} } }
        p class="small" { "Every channel receives it, and consumers process it like any other \
            message." }
    };
    folded(to, "publish", "Publish a test message", "Publish", &fields)
}

fn new_channel(to: &str) -> Html {
    folded(
        to,
        "create",
        "New channel",
        "Create",
        &name_field("channel", "Name of the channel", true),
    )
}

/// Messages in a topic and its channels.
fn unfinished(sums: &TopicSums) -> i64 {
    [Metric::Waiting, Metric::InFlight, Metric::Deferred].map(|it| sums.metric(it)).iter().sum()
}

fn delete(frame: &Frame, to: &str, name: &str, sums: Option<&TopicSums>) -> Html {
    let messages = match sums.map_or(0, unfinished) {
        0 if frame.uncounted(Some(name)).is_some() => "all their messages".to_owned(),
        known => counted(known, "unfinished message"),
    };
    let deleted = format!("Deletes {name} on every node, with its channels and {messages}.");
    let consequence = format!(
        "{} Consumer connections that will be closed: {}. This cannot be undone.",
        frame.with_uncounted(name, &deleted),
        count(sums.map_or(0, |sums| sums.metric(Metric::Consumers))),
    );
    confirm(to, "delete", "Delete", "the topic", &consequence)
}

/// Percentiles from publishing to FIN, if nodes measure them.
pub(super) fn latencies(sums: &LatencySums) -> Html {
    html! {
        @if sums.count > 0 && !sums.percentiles.is_empty() {
            p class="small" {
                "From published to finished: "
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
    use crate::sums::{self, HostStats};

    fn page(may_change: bool) -> String {
        let channel = ChannelStats { channel_name: "c#ephemeral".into(), ..Default::default() };
        let topic_stats =
            TopicStats { topic_name: "t".into(), channels: vec![channel], ..Default::default() };
        let host = StatsDocument { topics: Some(vec![topic_stats]), ..StatsDocument::default() };
        let host = HostStats::new("n:1".into(), "<i>".into(), host);
        let sums = sums::topic("t", &[host], 0);
        let frame = Frame { may_change, ..Frame::default() };
        topic(
            &frame,
            &TopicPage { name: "t".into(), sums, ..Default::default() },
            &Wanted::default(),
        )
    }

    #[test]
    fn only_who_may_change_sees_the_buttons() {
        let changing = page(true);
        let looking = page(false);
        for action in ["pause", "empty", "delete", "create", "publish", "tombstone"] {
            let field = format!("name=\"action\" value=\"{action}\"");
            assert!(changing.contains(&field), "{action}");
            assert!(!looking.contains(&field), "{action}");
        }
        assert!(looking.contains("href=\"/topics/t/c%23ephemeral\""));
        assert!(looking.contains("&lt;i&gt;"));
    }

    #[test]
    fn a_name_without_a_node_shows_its_channels_and_an_unknown_one_has_no_buttons() {
        let frame = Frame { may_change: true, ..Frame::default() };
        let show =
            |known| topic(&frame, &TopicPage { known, ..TopicPage::default() }, &Wanted::default());
        let page = show(Some(vec!["accounting".to_owned()]));
        assert!(page.contains("with 1 channel: accounting") && page.contains("value=\"delete\""));
        assert!(show(None).contains("No node has this topic") && !show(None).contains("delete"));
    }

    #[test]
    fn waiting_counts_what_the_topic_holds() {
        assert_eq!(TopicSums { depth: 3_458, ..Default::default() }.metric(Metric::Waiting), 3_458);
    }
}
