//! The buttons that retry or cancel jobs, and the page that counts the jobs first.

use grapevine_protocol::documents::SeekDocument;
use maud::{Html, html};

use super::form::{Question, form};
use super::frame::{Frame, Tab};
use super::{Action, Filter};
use crate::words::{counted, counted_are};

/// The button that retries all failed jobs of the channel at `to`.
pub(super) fn retry_button(to: &str) -> Html {
    form(to, &[("action", "retry"), ("preview", "1")], &html! {}, "Retry failed jobs\u{2026}")
}

/// The buttons for the jobs that a search has found.
pub(super) fn buttons(to: &str, filter: &Filter<'_>) -> Html {
    let button = |action, label| {
        let Filter { contains, id, .. } = *filter;
        let fields = [("action", action), ("preview", "1"), ("contains", contains), ("id", id)];
        form(to, &fields, &html! {}, label)
    };
    html! {
        section class="actions" aria-label="Actions on these jobs" {
            (button("retry", "Retry these jobs\u{2026}"))
            (button("cancel", "Cancel these jobs\u{2026}"))
        }
    }
}

/// The question before jobs are retried or cancelled. The running ones are in `counts.waiting`.
/// `ids` names the others, unless they are too many.
pub fn change_jobs(
    frame: &Frame,
    action: Action,
    [topic, channel]: [&str; 2],
    filter: &Filter<'_>,
    (counts, ids): (&SeekDocument, Option<&str>),
) -> String {
    let to = &frame.link(&["topics", topic, channel]);
    let (verb, consequence) = match action {
        Action::Retry => ("Retry", "They wait after a failure. This runs them now."),
        _ => ("Cancel", "They are waiting or deferred. This removes them, and cannot be undone."),
    };
    let count = counts.again + counts.dropped;
    let yes = &format!("{verb} {}", counted(count, "job"));
    let title = match count {
        0 => format!("{topic} / {channel} has no such jobs"),
        _ => format!("{yes} of {topic} / {channel}?"),
    };
    let number = if ids.is_some() { String::new() } else { count.to_string() };
    let fields = &[
        ("action", action.name()),
        ("contains", filter.contains),
        ("id", ids.unwrap_or(filter.id)),
        ("counted", &number),
    ];
    let body = html! {
        h1 { (title) }
        (frame.left_out(Some(topic)))
        @if !filter.contains.is_empty() { p { "Their bodies contain " code { (filter.contains) } } }
        @if counts.waiting > 0 {
            p { (counted_are(counts.waiting, "other job")) " running, and cannot be cancelled." }
        }
        @if count > 0 { (Question { to, fields, label: "", of: "", consequence, yes }.form()) }
        p { a href=(to) { "Back to the channel" } }
    };
    frame.still_page(Some(Tab::Channels), &title, &body)
}
