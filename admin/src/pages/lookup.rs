//! Lookups, what they answer in a partition, and topics that no node has.

use std::collections::BTreeMap;

use maud::{Html, html};

use super::frame::{Frame, Tab};
use super::list::Wanted;
use super::numbers::{table, text};
use super::topics::new_topic;
use super::troubles::About;
use crate::sums::{Side, Sides};
use crate::words::{count, counted, listed};

/// Most nodes that a cell names.
const NAMES_MAX: usize = 8;

/// What the page of the lookups shows.
#[derive(Clone, Debug, Default)]
pub struct LookupPage {
    /// `host:port` of each lookup; empty if the nodes were named instead.
    pub lookups: Vec<String>,
    /// Whether a node shows the page. It needs no lookups.
    pub is_gossip: bool,
    /// Topics for which lookups list no node.
    pub inactive: Vec<String>,
    /// Who reaches whom.
    pub sides: Sides,
}

pub(super) fn lookup(frame: &Frame, page: &LookupPage, wanted: &Wanted) -> String {
    let LookupPage { lookups, is_gossip, sides, .. } = page;
    let body = html! {
        @if *is_gossip {
            h1 { "Every node answers lookups" }
            p { "Consumers find topics at " code { "/lookup" } " of any node." }
        } @else if lookups.is_empty() {
            h1 { "No lookup" }
            p { "The nodes were listed on the command line, so no lookup is used." }
        } @else {
            h1 { (counted(lookups.len(), "lookup")) }
            ul class="plain" { @for lookup in lookups { li { (lookup) } } }
        }
        div class="actions" { @if frame.may_change { (new_topic(frame)) } }
        @if sides.may_differ() {
            (reach(sides))
            (differences(frame, page, wanted))
        } @else if *is_gossip || !lookups.is_empty() {
            (inactive(frame, &page.inactive, wanted))
        }
    };
    frame.page(Tab::Topics, About::Nothing, "Lookup", &body)
}

fn reach(sides: &Sides) -> Html {
    let row = |asked: String, reached: String| {
        html! { tr { th scope="row" { (asked) } td { (reached) } } }
    };
    let reached = |side: &Side| match side.nodes() {
        nodes if side.reached().len() > nodes.len() => listed(side.reached(), NAMES_MAX),
        [_] => "only itself".to_owned(),
        _ => "only each other".to_owned(),
    };
    let answered = sides.all().iter().map(|it| row(listed(it.nodes(), NAMES_MAX), reached(it)));
    let silent = (!sides.unreachable().is_empty())
        .then(|| row(listed(sides.unreachable(), NAMES_MAX), "(no answer)".to_owned()));
    html! { section id="reach" class="prose" {
        h2 { "Who reaches whom" }
        p class="small" { "The lookups of a node list only the nodes that it reaches." }
        (table(&[text("Asked at"), text("Reaches")], answered.chain(silent)))
    } }
}

fn differences(frame: &Frame, page: &LookupPage, wanted: &Wanted) -> Html {
    let mut reasons = of_unreachable_nodes(frame, page);
    reasons.extend(page.sides.differences());
    let reasons = Vec::from_iter(reasons);
    let row = |(topic, reason): &(String, String)| {
        html! { tr data-row=(topic) {
            th scope="row" { a href=(frame.link(&["topics", topic])) { (topic) } }
            td { (reason) }
        } }
    };
    html! { section id="differences" class="prose" {
        h2 { "Topics whose answers differ: " (count(reasons.len())) }
        @if !page.sides.unreachable().is_empty() {
            p class="small" {
                "Nodes that cannot be asked from here may have other topics too. If they run, \
                 their lookups lack the nodes of this side."
            }
        }
        @if !reasons.is_empty() {
            (table(&[text("Topic"), text("Reason")], wanted.part(&reasons).iter().map(row)))
            (wanted.pager(reasons.len()))
        }
    } }
}

/// The topics that nodes are known or likely to have which cannot be asked, each with the reason.
fn of_unreachable_nodes(frame: &Frame, page: &LookupPage) -> BTreeMap<String, String> {
    let unreachable = page.sides.unreachable();
    let mut reasons = BTreeMap::new();
    for topic in page.inactive.iter().filter(|_| !unreachable.is_empty()) {
        let nodes = listed(unreachable, NAMES_MAX);
        reasons
            .insert(topic.clone(), format!("No node of this side has it. It may be on {nodes}."));
    }

    let mut holders = BTreeMap::<&str, Vec<&String>>::new();
    let nodes = frame.health.iter().flat_map(|health| &health.nodes);
    for node in nodes.filter(|node| unreachable.contains(&node.row.address)) {
        for queue in node.last_queues.listed() {
            holders.entry(queue.topic()).or_default().push(&node.row.address);
        }
    }
    for (topic, mut nodes) in holders {
        nodes.dedup();
        let nodes = listed(nodes, NAMES_MAX);
        let reason = format!("It had messages on {nodes}, which the lookups of this side lack.");
        reasons.insert(topic.to_owned(), reason);
    }
    reasons
}

fn inactive(frame: &Frame, topics: &[String], wanted: &Wanted) -> Html {
    html! { section {
        h2 { "Topics without a node: " (count(topics.len())) }
        p class="small" {
            "Lookups remember these, but list no node for them. Consumers with a pattern still \
             find them."
            @if frame.missing_nodes(None).is_empty() { " To delete a topic, open its page." }
        }
        (frame.left_out(None))
        @if !topics.is_empty() {
            ul class="plain" {
                @for topic in wanted.part(topics) {
                    li { a href=(frame.link(&["topics", topic])) { (topic) } }
                }
            }
            (wanted.pager(topics.len()))
        }
    } }
}
