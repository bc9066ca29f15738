//! The list of topics on the first page.

use maud::{Html, html};

use super::content::TopicList;
use super::form::{folded, name_field, paused};
use super::frame::Frame;
use super::list::Wanted;
use super::numbers::{TOTALS, cells, columns, number, row_head, text};

use crate::health::NodeState;
use crate::sums::{Key, Metric, TopicRow, row};
use crate::words::count;

/// Metrics of each topic.
const COLUMNS: [Metric; 4] =
    [Metric::Waiting, Metric::InFlight, Metric::Messages, Metric::Channels];

/// The section about all topics, or about those that match the search.
pub(super) fn topics(frame: &Frame, list: &TopicList, wanted: &Wanted) -> Html {
    html! { section id="topics" {
        h2 { "Topics" }
        div class="actions" { @if frame.may_change { (new_topic(frame)) } }
        @if list.all == 0 {
            p { "The first message creates a topic:" }
            pre {
                "curl -d 'hello' 'http://" (any_node(frame)) "/pub?topic=greetings'"
            }
        } @else { (topic_table(frame, list, wanted)) }
        p class="small" {
            a href=(frame.link(&["lookup"])) { "Lookups" } " \u{b7} "
            a href=(frame.link(&["counter"])) { "Count of all messages" }
            @if !list.is_sortable { " \u{b7} With this many topics, the list can be sorted by name \
                only." }
        }
        @if list.all > 0 && list.totals.is_none() {
            p class="small" {
                "These nodes run stock nsqd and have too many topics to list with statistics. Open \
                 a topic to see its statistics."
            }
        }
    } }
}

/// A node that takes messages.
pub(super) fn any_node(frame: &Frame) -> &str {
    let mut nodes = frame.health.iter().flat_map(|health| &health.nodes);
    nodes.find(|it| it.state == NodeState::Ok).map_or("127.0.0.1:4151", |it| &it.row.address)
}

/// The form that creates a topic.
pub(super) fn new_topic(frame: &Frame) -> Html {
    let fields = html! {
        (name_field("topic", "Name of the topic", true))
        (name_field("channel", "Its first channel (optional)", false))
        p class="small" { "A channel that exists before the first message is published receives \
            all messages." }
    };
    folded(&frame.link(&["lookup"]), "create", "New topic", "Create", &fields)
}

/// The metrics that have a curve on this page.
pub(super) fn moving(list: &TopicList) -> Vec<(Key, i64)> {
    let totals = list.totals.iter().flat_map(|totals| row("", totals, &TOTALS));
    let rows = list.rows.iter().filter_map(|topic| {
        topic.metrics.as_ref().map(|metrics| row(&topic.name, metrics, &COLUMNS[..3]))
    });
    totals.chain(rows.flatten()).collect()
}

fn topic_table(frame: &Frame, list: &TopicList, wanted: &Wanted) -> Html {
    let metrics =
        if list.rows.iter().any(|row| row.metrics.is_some()) { &COLUMNS[..] } else { &[] };
    let row = |row @ TopicRow { name, metrics, .. }: &TopicRow| {
        let tags = html! {
            (paused(row.is_paused)) (frame.tag_of(name, None))
            @if row.has_paused_channel { " " span class="tag paused" { "channel paused" } }
        };
        html! { tr data-row=(name) {
            (row_head(frame, &["topics", name], tags))
            @if let Some(metrics) = metrics { (cells(frame, name, &COLUMNS, metrics)) }
            td class="n" { @if row.nodes == 0 { "none" } @else { (count(row.nodes)) } }
        } }
    };
    let columns = columns(&[text("Topic")], metrics, Some(number("Nodes")));
    wanted.at("#topics").found("topic", &columns, list.found, list.rows.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;
    use grapevine_http::Query;
    use grapevine_protocol::documents::StatsTotals;

    #[test]
    fn a_list_says_how_much_there_is_and_what_was_not_found() {
        let metrics = Some(StatsTotals { depth: 1_234, ..StatsTotals::default() });
        let row = TopicRow { name: "orders".to_owned(), nodes: 1, metrics, ..TopicRow::default() };
        let list =
            TopicList { rows: vec![row], found: 1, all: 3, nodes: 2, ..TopicList::default() };
        let show = |list: &TopicList, query| {
            let wanted = Wanted::of(&Query::parse(Some(query)).unwrap());
            crate::pages::overview::overview(&Frame::default(), list, &wanted)
        };
        let page = show(&list, "q=order");
        assert!(page.contains("href=\"/topics/orders\"") && page.contains(">1,234</td>"), "{page}");
        assert!(page.contains("3 topics on 2 nodes"), "{page}");
        let none = TopicList { rows: Vec::new(), found: 0, ..list };
        assert!(show(&none, "q=%3Cb%3E").contains("No topic matches <b>&lt;b&gt;</b>"));
    }
}
