//! Messages of a topic or a channel, as its nodes have them at this moment.

use grapevine_protocol::documents::{MessageView, SearchDocument};
use maud::{Html, html};

use super::body::body;
use super::frame::{Frame, Tab, headline};
use crate::words::{count, counted};

/// Most messages on a page.
const SHOWN_MAX: usize = 100;

/// The messages or dead letters that a visitor asks for. An empty field selects all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Filter<'a> {
    /// Text that a body must have.
    pub contains: &'a str,
    /// The state of messages, or the reason of dead letters.
    pub kind: &'a str,
    /// The id of one message, whose whole body is shown.
    pub id: &'a str,
}

impl Filter<'_> {
    /// Whether it selects all.
    pub(super) const fn is_empty(&self) -> bool {
        self.contains.is_empty() && self.kind.is_empty() && self.id.is_empty()
    }

    /// Whether it names a text or an id, for which nodes search all their messages.
    pub const fn is_search(&self) -> bool {
        !self.contains.is_empty() || !self.id.is_empty()
    }

    /// The form for the filter. `field` is the name of `kind`, and `kinds` are its values.
    pub(super) fn form(&self, field: &str, kinds: &[&str]) -> Html {
        html! {
            form class="search" method="get" role="search" {
                label for="q" { "Body contains" }
                input id="q" name="contains" type="search" value=(self.contains) autocomplete="off";
                label for="kind" { "and the " (field) " is" }
                select id="kind" name=(field) {
                    option value="" { "any" }
                    @for kind in kinds {
                        option value=(kind) selected[*kind == self.kind] {
                            (kind.replace('_', " "))
                        }
                    }
                }
                label for="id" { "and the id is" }
                input id="id" name="id" type="search" value=(self.id) autocomplete="off"
                    pattern=" *[0-9a-f]{16} *" title="An id has 16 hexadecimal digits.";
                button type="submit" { "Filter" }
            }
        }
    }
}

/// The page with messages of channel `name` of `topic`, by node. `all`: its unfinished ones.
/// With an empty `name` it is about the whole topic.
pub fn messages(
    frame: &Frame,
    topic: &str,
    name: &str,
    nodes: &[(String, SearchDocument)],
    all: i64,
    filter: &Filter<'_>,
) -> String {
    let found = nodes.iter().flat_map(|(node, of)| of.messages.iter().map(move |it| (node, it)));
    let mut found = Vec::from_iter(found);
    // Those that are tried, then the oldest: where a channel is stuck, the cause is among them.
    found.sort_by_key(|(_, it)| (std::cmp::Reverse(it.attempts), it.timestamp));
    found.truncate(SHOWN_MAX);
    let names = if name.is_empty() { &[topic][..] } else { &[topic, name] };
    let page = html! {
        (frame.trail(names))
        h1 { "Messages of " (if name.is_empty() { topic } else { name }) }
        p { "The first messages in each state on each node. A filter searches all of them. \
            Viewing messages does not consume them." }
        (frame.left_out(Some(topic)))
        (filter.form("state", &["waiting", "in_flight", "deferred"]))
        @if frame.may_change && !name.is_empty() {
            @if filter.is_search() && filter.kind.is_empty() {
                (super::jobs::buttons(&frame.link(&["topics", topic, name]), filter))
            } @else {
                p class="small" {
                    "To retry or cancel jobs, filter by a text or an id, in any state."
                }
            }
        }
        section {
            h2 { (some_of(found.len(), all, "message")) }
            @if !frame.missing.is_empty() { p { "Not all messages were searched." } }
            ol class="cards" { @for (node, it) in found { (card(frame, node, it, filter)) } }
        }
    };
    let tab = if name.is_empty() { Tab::Topics } else { Tab::Channels };
    frame.still_page(Some(tab), &format!("Messages of {}", names.join(" / ")), &page)
}

/// `100 of 1,500 messages`, or `6 messages` if all are shown.
fn some_of(shown: usize, all: impl TryInto<usize>, what: &str) -> String {
    match all.try_into() {
        Ok(all) if all > shown => format!("{} of {}", count(shown), counted(all, what)),
        _ => headline(shown, what),
    }
}

fn card(frame: &Frame, node: &str, message: &MessageView, filter: &Filter<'_>) -> Html {
    let due = if message.state == "deferred" { "due " } else { "times out " };
    html! { li {
        p {
            b { (message.id) } " " span class="tag" { (message.state.replace('_', " ")) }
            @if message.attempts > 0 { " " (counted(message.attempts, "attempt")) }
        }
        p class="small" {
            "published " (frame.clock.time(message.timestamp)) " at " (node)
            @if message.due != 0 { ", " (due) (frame.clock.time(message.due)) }
            @if !message.client.is_empty() { ", held by the consumer at " (message.client) }
        }
        (body(&message.body, &message.encoding, message.bytes, &message.id, filter))
    } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_is_a_page_stays_text_and_the_count_is_of_all() {
        let message = MessageView {
            state: "deferred".into(),
            due: 3_600_000_000_000,
            body: "<script>alert(1)</script>".into(),
            ..MessageView::default()
        };
        let found = SearchDocument { messages: vec![message], ..SearchDocument::default() };
        let nodes = [("n:1".to_owned(), found)];
        let page = messages(&Frame::default(), "t", "c", &nodes, 3_688, &Filter::default());
        assert!(page.contains("&lt;script&gt;alert(1)") && !page.contains("<script>alert"));
        assert!(page.contains("due 01:00:00") && page.contains("1 of 3,688 messages"), "{page}");
    }
}
