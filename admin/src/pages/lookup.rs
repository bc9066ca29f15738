//! Lookups, topics that no node has, and a form for new ones.

use maud::html;

use super::frame::{Frame, Tab};
use super::list::Wanted;
use super::topics::new_topic;
use super::troubles::About;
use crate::words::{count, counted};

/// The page of the lookups: `host:port` of each, whether a node shows the page, and topics that no
/// node has.
pub(super) fn lookup(
    frame: &Frame,
    lookups: &[String],
    is_gossip: bool,
    inactive: &[String],
    wanted: &Wanted,
) -> String {
    let body = html! {
        @if is_gossip {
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
        @if is_gossip || !lookups.is_empty() {
            section {
                h2 { "Topics without a node: " (count(inactive.len())) }
                p class="small" {
                    "Lookups remember these, but list no node for them. Consumers with a pattern \
                     still find them. To delete a topic, open its page."
                }
                (frame.left_out(None))
                @if !inactive.is_empty() {
                    ul class="plain" {
                        @for topic in wanted.part(inactive) {
                            li { a href=(frame.link(&["topics", topic])) { (topic) } }
                        }
                    }
                    (wanted.pager(inactive.len()))
                }
            }
        }
    };
    frame.page(Tab::Topics, About::Nothing, "Lookup", &body)
}
