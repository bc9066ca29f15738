//! The part of a page that explains a broken rule or a missed expectation.

use maud::{Html, html};

use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::render::describe::{self, time};
use crate::render::recording::Recording;
use crate::{expect, rules, text};

/// Empty if the run has passed.
pub(super) fn section(recording: &Recording, plan: &Plan, outcome: &Outcome) -> Html {
    let Some(violation) = &outcome.violation else { return html! {} };
    let fields: Vec<(&str, &str)> =
        violation.what.split_whitespace().filter_map(|field| field.split_once('=')).collect();
    html! {
        section class="wide broken-box" {
            h2 {
                (if violation.is_promise() { "Expectation " } else { "Rule " })
                (violation.rule) ": " (violation.name.replace('-', " "))
            }
            @if let Some(rule) = rules::all().find(|rule| rule.id == violation.rule) {
                p { (rule.meaning) }
            }
            p { code { (violation.line(&plan.names)) } }
            @if let Some(miss) = expect::miss(plan, outcome) {
                @for line in miss.text(plan).lines() { p { (line) } }
                p { button type="button" id="close" { "Show the moment" } }
                // Those events are of gossip.
                @if miss.incident().is_none() { (why(recording, plan)) }
            } @else if !violation.is_promise() {
                p {
                    @match violation.node {
                        Some(node) => { "At node " (plan.name_of(node)) ", after " }
                        None => { "At an unknown node, after " }
                    }
                    (time(violation.at.as_nanos() as u64)) ". "
                    button type="button" id="close" { "Show the moment" }
                }
                @if let Some(node) = violation.node {
                    (two_views(recording, plan, node, &fields))
                }
                (why(recording, plan))
            }
        }
    }
}

/// A table of the node's view beside the true state, where both differ.
fn two_views(recording: &Recording, plan: &Plan, node: usize, fields: &[(&str, &str)]) -> Html {
    if recording.applied.is_empty() || node >= recording.nodes {
        return html! {};
    }
    let owner = |name: &str| fields.iter().any(|(key, value)| *key == "owner" && *value == name);
    let is_right = |other: usize| {
        recording.views.lists(node, other) == recording.views.runs(other)
            && recording.applied[node * recording.nodes + other].1 == recording.written[other]
    };
    let others = (0..recording.nodes).filter(|other| *other != node);
    let (rows, right): (Vec<usize>, Vec<usize>) =
        others.partition(|other| !is_right(*other) || owner(&other.to_string()));
    let more = rows.len().saturating_sub(ROWS_MAX);
    let name = plan.name_of(node);
    html! {
        h2 { "The view of node " (name) " and the actual state" }
        div class="scroll" tabindex="0" role="group" aria-label="View of the node" { table {
            thead { tr {
                th { "Node" } th { "Node " (name) " saw it as" } th { "Actual state" }
                th class="n" { "Version held" } th class="n" { "Version written" }
            } }
            tbody {
                @for other in rows.into_iter().take(ROWS_MAX) {
                    @let held = recording.views.lists(node, other);
                    @let runs = recording.views.runs(other);
                    @let version = recording.applied[node * recording.nodes + other].1;
                    tr {
                        td class=[owner(&other.to_string()).then_some("bad")] {
                            (plan.name_of(other))
                        }
                        td class=[(held != runs).then_some("bad")] {
                            (if held { "a member" } else { "not a member" })
                        }
                        td { (if runs { "running" } else { "not running" }) }
                        td class=(if version == recording.written[other] { "n" } else { "n bad" }) {
                            (version)
                        }
                        td class="n" { (recording.written[other]) }
                    }
                }
            }
        } }
        p class="small" {
            @if more > 0 { (describe::count(more as u64)) " more differ. " }
            @if !right.is_empty() {
                "Its view of " (describe::the_nodes(plan, &right)) " was correct."
            }
        }
    }
}

/// Maximum number of rows in that table. Further ones are only counted.
const ROWS_MAX: usize = 40;

fn why(recording: &Recording, plan: &Plan) -> Html {
    let Some(history) = recording.history.as_ref().filter(|it| !it.why.is_empty()) else {
        return html! {};
    };
    html! {
        h2 { "What led to it" }
        p class="small" {
            "These are the last events that may have contributed, oldest first. Their packets are \
             drawn thick in the diagram."
        }
        div class="scroll" tabindex="0" role="group" aria-label="Events" { table {
            thead { tr { th { "Time" } th { "Node" } th { "Event" } } }
            tbody {
                @for record in &history.why {
                    tr {
                        td {
                            button type="button" class="jump" data-t=(record.t as f64 / 1e6) {
                                (format!("{:.3} s", record.t as f64 / 1e9))
                            }
                        }
                        td { @if let Some(node) = record.n { (plan.name_of(node as usize)) } }
                        td { (text::event(&record.what, plan)) }
                    }
                }
            }
        } }
    }
}
