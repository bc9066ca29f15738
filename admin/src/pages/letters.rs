//! Dead letters of a channel.

use grapevine_protocol::documents::{LetterView, LettersDocument};
use maud::{Markup, html};

use super::body::body;
use super::form::{Question, folded, hidden};
use super::frame::{Frame, Tab};
use super::messages::{Filter, SHOWN_MAX, some_of};
use crate::words::{count, counted};

/// The page with the dead letters of channel `name` of `topic`, by node.
pub fn letters(
    frame: &Frame,
    topic: &str,
    name: &str,
    nodes: &[(String, LettersDocument)],
    filter: &Filter<'_>,
) -> String {
    let to = frame.link(&["topics", topic, name]);
    let found = nodes.iter().flat_map(|(node, of)| of.letters.iter().map(move |it| (node, it)));
    let mut found = Vec::from_iter(found);
    found.sort_by_key(|(_, it)| it.died);
    found.truncate(SHOWN_MAX);
    let all: u64 = nodes.iter().map(|(_, of)| of.count.max(of.letters.len() as u64)).sum();
    let page = html! {
        (frame.trail(&[topic, name]))
        h1 { "Dead letters of " (name) }
        p { "Messages that used up the delivery attempts that a policy allows, without being \
            finished." }
        @if let Some((_, of)) = nodes.iter().find(|(_, of)| !of.channels.is_empty()) {
            p { "Consumers can read them from "
                a href=(frame.link(&["topics", &of.topic])) { (of.topic) } "." }
        }
        (filter.form("reason", &["max_attempts", "given_up"]))
        @if all == 0 {
            p { @if filter.is_empty() { "This channel has none." } @else { "None matches." } }
        } @else {
            section {
                h2 { (some_of(found.len(), all, "dead letter")) ", the oldest first" }
                (for_all(&to, all, filter))
                form method="post" action=(to) {
                    (hidden(&[("only", "ticked")]))
                    div class="actions sticky" {
                        button name="action" value="return" { "Return selected" }
                        button name="action" value="drop" { "Drop selected\u{2026}" }
                    }
                    ol class="cards" {
                        @for (node, it) in found { (card(frame, node, it, filter)) }
                    }
                }
            }
        }
    };
    frame.still_page(Some(Tab::Channels), &format!("Dead letters of {topic} / {name}"), &page)
}

/// The buttons for all letters that match the filter.
fn for_all(to: &str, all: u64, filter: &Filter<'_>) -> Markup {
    let letters = counted(all, "dead letter");
    let Filter { contains, kind, id } = *filter;
    let fields = &[("action", "drop"), ("contains", contains), ("reason", kind), ("id", id)];
    let returning = html! {
        p { "The channel gets " (letters) " again, with the attempts reset. Other channels do \
            not." }
        (hidden(&fields[1..]))
    };
    let label = format!("Return all {}", count(all));
    html! {
        div class="actions" {
            (folded(to, "return", &label, "Return them", &returning))
            (Question {
                to,
                fields,
                label: &format!("Drop all {}", count(all)),
                of: "",
                consequence: &format!("Deletes {letters}. This cannot be undone."),
                yes: "Drop them",
            }.ask())
        }
    }
}

fn card(frame: &Frame, node: &str, letter: &LetterView, filter: &Filter<'_>) -> Markup {
    // After a replay, one message may have several letters. So the letter's own id selects it.
    let id = &letter.id;
    html! { li {
        p {
            label { input type="checkbox" name="id" value=(id); " " b { (id) } } " "
            span class="tag" { (letter.reason.replace('_', " ")) }
            " " (counted(letter.attempts, "attempt"))
        }
        p class="small" {
            @if !letter.was.is_empty() { "message " (letter.was) ", " }
            "published " (frame.clock.time(letter.timestamp)) " at " (node)
            @if letter.died != 0 { ", given up " (frame.clock.time(letter.died)) }
        }
        (body(&letter.body, &letter.encoding, letter.bytes, id, filter))
    } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_letter_shows_what_happened_to_it() {
        let letter = LetterView {
            attempts: 5,
            reason: "max_attempts".into(),
            body: "<i>".into(),
            died: 120_000_000_000,
            ..LetterView::default()
        };
        let of = LettersDocument { letters: vec![letter], count: 1_500, ..Default::default() };
        let nodes = [("n:1".to_owned(), of)];
        let page = letters(&Frame::default(), "t", "c", &nodes, &Filter::default());
        for text in
            ["1 of 1,500 dead letters", "5 attempts", "given up 00:02", "&lt;i&gt;", "all 1,500"]
        {
            assert!(page.contains(text), "{text}: {page}");
        }
    }
}
