//! The messages of a channel with `in_order` that hold back others of their keys.

use maud::{Html, html};

use super::form::Question;
use super::frame::Frame;
use super::numbers::{number, numbers, table, text};
use crate::health::{Blocking, Queue};
use crate::words::{count, counted, escaped, lasted};

/// The section about them; empty if there are none.
pub(super) fn blocking(frame: &Frame, queue: Option<&Queue>) -> Html {
    let Some(queue) = queue.filter(|it| !it.blocking.is_empty()) else { return html! {} };
    let to = &frame.link(&["topics", &queue.topic, &queue.channel]);
    let mut columns = vec![
        text("Message"),
        text("Key"),
        number("Behind it"),
        number("Attempts"),
        number("Blocking for"),
    ];
    columns.extend(frame.may_change.then(|| text("Action")));
    let row = |it: &Blocking| {
        let consequence = &format!(
            "Moves message {} to the dead letters. This unblocks {} with its key.",
            it.id,
            counted(it.behind, "message")
        );
        let fields = &[("action", "make"), ("id", &it.id)];
        let label = "Make it a dead letter";
        let yes = "Move it";
        html! { tr data-row=(it.id) {
            th scope="row" { a href=(format!("{to}/messages?id={}", escaped(&it.id))) { (it.id) } }
            td {
                @if it.key_hidden { "hidden" }
                @else if it.key.is_empty() { "not in the body" }
                @else { (it.key) }
            }
            (numbers([count(it.behind), count(it.attempts), lasted(it.seconds)]))
            @if frame.may_change {
                td { (Question { to, fields, label, of: &it.id, consequence, yes }.ask()) }
            }
        } }
    };
    html! { section {
        h2 { "Blocked keys" }
        p {
            "The policy in_order delivers one message per key at a time. A key is unblocked when \
             that message is finished or becomes a dead letter."
            @if queue.blocks_all { " So many messages are waiting that other keys are blocked \
                too." }
        }
        (table(&columns, queue.blocking.iter().map(row)))
    } }
}
