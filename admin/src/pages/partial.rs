//! What a page says when its view of the cluster is partial.

use maud::{Html, html};

use super::frame::Frame;
use super::numbers::{table, text};
use crate::health::{Cause, MissingNodes};
use crate::sums::{LookupAnswers, LookupRow};
use crate::words::listed;

/// Most nodes that a cell names.
const NAMES_MAX: usize = 8;

impl Frame {
    /// The expected nodes that pages do not ask. With a topic, also those that its lookup hides.
    pub(super) fn missing_nodes(&self, topic: Option<&str>) -> MissingNodes {
        let Some(health) = &self.health else { return MissingNodes::default() };
        let rows = health.nodes.iter().map(|node| &node.row);
        let hidden = rows.filter(|row| topic.is_some_and(|topic| row.is_tombstoned(topic)));
        health.missing.clone().with(Cause::Tombstoned, hidden.map(|row| &row.address))
    }

    /// Says which nodes a page lacks. `topic`: the one that it is about.
    pub(super) fn left_out(&self, topic: Option<&str>) -> Html {
        notice(self.missing_nodes(topic).sentence("This page leaves out"))
    }

    /// The same below sums, on a page that may show other things of those nodes.
    pub(super) fn left_out_of_sums(&self, topic: Option<&str>) -> Html {
        notice(self.missing_nodes(topic).sentence("These statistics leave out"))
    }

    /// The warning before a change that drops messages on all nodes, if a page cannot count them
    /// all. A node that is away applies the change when it is back.
    pub fn uncounted(&self, topic: Option<&str>) -> Option<String> {
        let nodes = match self.health {
            Some(_) => self.missing_nodes(topic).with(Cause::NoAnswer, &self.silent).in_words()?,
            None => "any node that is down or unreachable".to_owned(),
        };
        Some(format!(
            "The change also applies to the messages on {nodes}. They are not counted here."
        ))
    }

    /// The `consequence` of such a change. That warning comes first, because it puts each count in
    /// doubt.
    pub(super) fn with_uncounted(&self, topic: &str, consequence: &str) -> String {
        match self.uncounted(Some(topic)) {
            Some(warning) => format!("{warning} {consequence}"),
            None => consequence.to_owned(),
        }
    }

    /// Whether a network partition is reported.
    pub(super) fn is_partitioned(&self) -> bool {
        self.health.as_ref().is_some_and(|health| health.is_partitioned())
    }
}

fn notice(text: Option<String>) -> Html {
    // An element of its own, so that the others keep their places when a node goes.
    html! { div { @if let Some(text) = text { p class="notice bad" { (text) } } } }
}

/// Each node's answer to the lookup of a topic, unless all agree.
pub(super) fn lookup_answers(answers: &LookupAnswers) -> Html {
    let columns = [text("Asked at"), text("Reaches"), text("Finds the topic on"), text("Reason")];
    html! { div id="lookups" {
        @if let Some(verdict) = answers.verdict() {
            section {
                h2 { (verdict) }
                (table(&columns, answers.table().iter().map(answer)))
            }
        }
    } }
}

fn answer(row: &LookupRow) -> Html {
    let cell = |names: Option<&[String]>| match names {
        None => "(no answer)".to_owned(),
        Some([]) => "no node".to_owned(),
        Some(names) => listed(names, NAMES_MAX),
    };
    html! { tr {
        th scope="row" { (row.node()) }
        td { (cell(row.reached())) }
        td { (cell(row.producers())) }
        td { (row.reasons()) }
    } }
}
