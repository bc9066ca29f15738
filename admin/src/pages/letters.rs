//! Dead letters of a channel.

use grapevine_protocol::documents::{LetterView, LettersDocument};
use maud::{Markup, html};

use super::form::Question;
use super::frame::Frame;
use super::numbers::{Column, number, table, text};
use super::words::{count, counted, lasted};

const COLUMNS: [Column; 5] = [
    text("Letter"),
    text("Reason"),
    number("Attempts").means("how often it was delivered"),
    text("Published").means("when its producer sent it"),
    text("Body").means("its beginning; in base64 if it is no text"),
];

/// The page with the dead letters of channel `name` of `topic`, by node. `now`: Unix nanoseconds.
pub fn letters(
    frame: &Frame,
    (topic, name): (&str, &str),
    nodes: &[(String, LettersDocument)],
    now: i64,
) -> String {
    let to = frame.link(&["topics", topic, name]);
    let all = || nodes.iter().flat_map(|(node, of)| of.letters.iter().map(move |it| (node, it)));
    let with_channels = nodes.iter().find(|(_, of)| !of.channels.is_empty());
    let shown = all().count();
    let body = html! {
        (frame.trail(&[topic, name]))
        h1 { "Dead letters of " (name) }
        p { "Messages that were delivered as often as a policy allows, and never finished." }
        @if let Some((_, of)) = with_channels {
            p { "Consumers take them from "
                a href=(frame.link(&["topics", &of.topic])) { (of.topic) } "." }
        }
        section {
            h2 { (counted(shown, "letter")) }
            @if shown > 0 {
                (table(&COLUMNS, all().map(|(node, letter)| row(node, letter, now))))
                @if frame.may_change {
                    div class="actions" { (Question {
                        to: &to,
                        fields: &[("action", "return")],
                        label: "Give them back\u{2026}",
                        name: "Give the dead letters back\u{2026}",
                        consequence: "The channel gets them again, on every node, also those that \
                                      are not shown. Other channels do not.",
                        yes: "Give them back",
                    }.ask()) }
                }
            }
        }
    };
    frame.still_page(&format!("Dead letters of {topic} / {name}"), &body)
}

fn row(node: &str, letter: &LetterView, now: i64) -> Markup {
    html! { tr {
        th scope="row" {
            (letter.id)
            @if !letter.was.is_empty() { div class="small" { "was " (letter.was) } }
            div class="small" { (node) }
        }
        td { (letter.reason.replace('_', " ")) }
        td class="n" { (count(letter.attempts)) }
        td { (lasted(now - letter.timestamp)) " ago" }
        td { code { (letter.body) } }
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
            ..LetterView::default()
        };
        let of = LettersDocument { letters: vec![letter], ..LettersDocument::default() };
        let frame = Frame { may_change: true, ..Frame::default() };
        let page = letters(&frame, ("t", "c"), &[("n:1".to_owned(), of)], 120_000_000_000);
        for text in ["1 letter", "max attempts", "2 min 0 s ago", "&lt;i&gt;", "Give them back"] {
            assert!(page.contains(text), "{text}: {page}");
        }
    }
}
