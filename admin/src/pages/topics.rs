//! The list of topics, which is the first page.

use maud::{Markup, html};

use super::content::TopicList;
use super::form::paused;
use super::frame::{Frame, Tab};
use super::list::Wanted;
use super::numbers::{cells, columns, head, number, table, text};
use super::words::{count, counted};
use crate::nsqadmin::{Figure, Key, TopicRow, row};

/// Figures over all topics.
const HEAD: [Figure; 5] =
    [Figure::Messages, Figure::Waiting, Figure::InFlight, Figure::Deferred, Figure::Consumers];

/// Figures of each topic.
const COLUMNS: [Figure; 4] =
    [Figure::Waiting, Figure::InFlight, Figure::Messages, Figure::Channels];

/// The page of all topics, or of those that match the search.
pub(super) fn topics(frame: &Frame, list: &TopicList, wanted: &Wanted) -> String {
    let body = html! {
        h1 { (counted(list.all, "topic")) " on " (counted(list.nodes, "node")) }
        @if let Some(totals) = list.totals.as_ref().filter(|_| list.all > 0) {
            (head(frame, &HEAD, totals))
        }
        form class="search" method="get" action=(frame.home()) role="search" {
            label for="q" { "Find a topic" }
            input id="q" name="q" type="search" value=(wanted.search) autocomplete="off";
            button type="submit" { "Find" }
            @if list.is_sortable {
                @if wanted.is_deepest_first { a href=(wanted.sorted(false)) { "By name" } }
                @else { a href=(wanted.sorted(true)) { "Deepest first" } }
            }
        }
        @if list.all == 0 {
            p { "A topic comes into being with its first message or consumer, or on the "
                a href=(frame.link(&["lookup"])) { "lookup page" } "." }
        } @else if list.found == 0 {
            p { "No topic has " b { (wanted.search) } " in its name. "
                a href=(frame.home()) { "Show all" } }
        } @else {
            (topic_table(frame, list))
            (wanted.pager(list.found))
        }
        @if list.all > 0 && list.totals.is_none() {
            p class="small" {
                "These nodes are NSQ's own and have too many topics to ask all of them for a list; \
                 each topic's page has its figures."
            }
        }
    };
    frame.page(Tab::Topics, "Topics", &body)
}

/// The figures that have a curve on this page.
pub(super) fn moving(list: &TopicList) -> Vec<(Key, i64)> {
    let totals = list.totals.iter().flat_map(|totals| row("", totals, &HEAD));
    let rows = list.rows.iter().filter_map(|topic| {
        topic.figures.as_ref().map(|figures| row(&topic.name, figures, &COLUMNS[..3]))
    });
    totals.chain(rows.flatten()).collect()
}

fn topic_table(frame: &Frame, list: &TopicList) -> Markup {
    let figures =
        if list.rows.iter().any(|row| row.figures.is_some()) { &COLUMNS[..] } else { &[] };
    let row = |row @ TopicRow { name, figures, .. }: &TopicRow| {
        html! { tr data-row=(name) {
            th scope="row" {
                a href=(frame.link(&["topics", name])) { (name) }
                (paused(figures.is_some_and(|it| it.is_paused)))
                @if figures.is_some_and(|it| it.has_paused_channel) {
                    " " span class="tag paused" { "channel paused" }
                }
            }
            @if let Some(figures) = figures { (cells(frame, name, &COLUMNS, figures)) }
            td class="n" { @if row.nodes == 0 { "none" } @else { (count(row.nodes)) } }
        } }
    };
    table(&columns(&[text("Topic")], figures, Some(number("Nodes"))), list.rows.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nsqadmin::{TopicFigures, TopicRow};
    use grapevine_http::Query;

    #[test]
    fn a_list_says_how_much_there_is_and_what_was_not_found() {
        let figures = Some(TopicFigures { waiting: 1_234, ..TopicFigures::default() });
        let row = TopicRow { name: "orders".to_owned(), nodes: 1, figures };
        let list =
            TopicList { rows: vec![row], found: 1, all: 3, nodes: 2, ..TopicList::default() };
        let show = |list: &TopicList, query| {
            let wanted = Wanted::of(&Query::parse(Some(query)).unwrap());
            topics(&Frame::default(), list, &wanted)
        };
        let page = show(&list, "q=order");
        assert!(page.contains("href=\"/topics/orders\"") && page.contains(">1,234</td>"), "{page}");
        assert!(page.contains("3 topics on 2 nodes"), "{page}");
        let none = TopicList { rows: Vec::new(), found: 0, ..list };
        assert!(show(&none, "q=%3Cb%3E").contains("No topic has <b>&lt;b&gt;</b>"));
    }
}
