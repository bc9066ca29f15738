//! Dead letters of a channel.

use std::cmp::Reverse;

use grapevine_protocol::documents::{DetailedLetter, LetterKey, LettersPage};
use maud::{Html, html};

use super::body::body;
use super::form::{Question, folded, hidden};
use super::frame::{Frame, Tab};
use super::messages::Filter;
use super::numbers::{Column, number, table, text};
use crate::words::{count, counted, escaped};

/// Most letters on a page. Nodes send more, which shows whether there is a next page.
const ROWS_MAX: usize = 50;

/// Characters of a body or a reason in a row.
const START_CHARS_MAX: usize = 80;

const COLUMNS: [Column; 5] =
    [text("Message"), text("Given up"), text("Reason"), number("Attempts"), text("Body")];

/// The letters of one page, the newest first. A page begins after a letter, and not at a number,
/// so that new letters do not shift it.
struct Rows<'a> {
    letters: Vec<(&'a str, &'a DetailedLetter)>,
    /// The number of letters on earlier pages.
    newer: u64,
    has_older: bool,
}

impl<'a> Rows<'a> {
    fn of(nodes: &'a [(String, LettersPage)], before: Option<LetterKey>) -> Self {
        let mut letters = Vec::new();
        let mut newer = 0;
        for (node, page) in nodes {
            newer += page.newer;
            for letter in &page.letters {
                if before.is_none_or(|before| letter.key() < before) {
                    letters.push((node.as_str(), letter));
                } else {
                    newer += 1;
                }
            }
        }
        letters.sort_by_key(|(_, letter)| Reverse(letter.key()));
        let has_older = letters.len() > ROWS_MAX;
        letters.truncate(ROWS_MAX);
        Self { letters, newer, has_older }
    }

    fn pager(&self, all: u64, filter: &Filter<'_>) -> Html {
        let [contains, reason, id] = [filter.contains, filter.kind, filter.id].map(escaped);
        let first_page = format!("?contains={contains}&reason={reason}&id={id}");
        html! {
            @if self.newer > 0 || self.has_older {
                nav class="pager" aria-label="Pages of this list" {
                    @if self.newer > 0 { a href=(first_page) { "Newest" } }
                    @if let Some((_, last)) = self.letters.last() {
                        span {
                            (count(self.newer + 1)) "\u{2013}"
                            (count(self.newer + self.letters.len() as u64)) " of " (count(all))
                        }
                        @if self.has_older {
                            a rel="next" href={ (first_page) "&before=" (last.key()) } { "Older" }
                        }
                    }
                }
            }
        }
    }
}

/// The page with the dead letters of channel `name` of `topic` that are older than `before`.
/// `is_deleted`: the channel is gone, so none can be returned.
pub fn letters(
    frame: &Frame,
    topic: &str,
    name: &str,
    nodes: &[(String, LettersPage)],
    filter: &Filter<'_>,
    before: Option<LetterKey>,
    is_deleted: bool,
) -> String {
    let to = frame.link(&["topics", topic, name]);
    let rows = Rows::of(nodes, before);
    let drawn = rows.letters.iter().map(|(node, letter)| row(frame, node, letter, filter));
    let all: u64 = nodes.iter().map(|(_, of)| of.count.max(of.letters.len() as u64)).sum();
    let lacks_newest = |of: &LettersPage| !of.newest_first && of.count > of.letters.len() as u64;
    // Letters that die while the page is open must not go with those that it counts.
    let until = &LettersPage::until(nodes.iter().map(|(_, page)| page));
    let Filter { contains, kind, id } = *filter;
    let selection = [("contains", contains), ("reason", kind), ("id", id), ("until", until)];
    let page = html! {
        (frame.trail(&[topic, name]))
        h1 { "Dead letters of " (name) }
        p { "Messages that used up their attempts, that a worker rejected, or that an operator \
            gave up." }
        @for (node, of) in nodes.iter().filter(|(_, of)| lacks_newest(of)) {
            p class="notice bad" {
                "Only the oldest " (count(of.letters.len())) " letters of " (node) " are listed. \
                It has not read all of them in time."
            }
        }
        @if let Some((_, of)) = nodes.iter().find(|(_, of)| !of.channels.is_empty()) {
            p { "Consumers can read them from "
                a href=(frame.link(&["topics", &of.topic])) { (of.topic) } "." }
        }
        (frame.left_out(Some(topic)))
        @if is_deleted && all > 0 {
            p class="notice bad" {
                "The channel was deleted. To return its dead letters, create it again."
            }
        }
        (filter.form("reason", &["max_attempts", "expired", "rejected", "given_up"]))
        @if all == 0 {
            p {
                @if !frame.missing_nodes(Some(topic)).is_empty() { "The other nodes have none." }
                @else if filter.is_empty() { "This channel has none." }
                @else { "None matches." }
            }
        } @else {
            section {
                h2 { (counted(all, "dead letter")) ", the newest first" }
                (for_all(&to, all, &selection, is_deleted))
                form method="post" action=(to) {
                    (hidden(&[("only", "ticked")])) (hidden(&selection))
                    div class="actions sticky" {
                        @if !is_deleted {
                            button name="action" value="return" { "Return selected" }
                        }
                        button name="action" value="drop" { "Drop selected\u{2026}" }
                    }
                    div class="letters" { (table(&COLUMNS, drawn)) }
                }
                (rows.pager(all, filter))
            }
        }
    };
    frame.still_page(Some(Tab::Channels), &format!("Dead letters of {topic} / {name}"), &page)
}

/// The buttons for `all` letters of a `selection`.
fn for_all(to: &str, all: u64, selection: &[(&str, &str)], is_deleted: bool) -> Html {
    let letters = counted(all, "dead letter");
    let fields = &[&[("action", "drop")], selection].concat();
    let returning = html! {
        p { "The channel gets " (letters) " again, with the attempts reset. Other channels do \
            not." }
        (hidden(selection))
    };
    let label = format!("Return all {}", count(all));
    html! {
        div class="actions" {
            @if !is_deleted { (folded(to, "return", &label, "Return them", &returning)) }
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

fn row(frame: &Frame, node: &str, letter: &DetailedLetter, filter: &Filter<'_>) -> Html {
    let DetailedLetter { view, detail } = letter;
    let is_open = !filter.id.is_empty();
    html! { tr {
        th scope="row" { label {
            // After a replay, one message may have several letters. So the letter's id selects it.
            input type="checkbox" name="ticked" value={ (view.id) " " (letter.delivered_id()) };
            " " code { (letter.delivered_id()) }
        } }
        td { @if view.died != 0 { (frame.clock.time(view.died)) } }
        td {
            span class="tag" { (view.reason.replace('_', " ")) } " "
            @if detail.chars().count() > START_CHARS_MAX {
                details open[is_open] { summary { (start_of(detail)) } pre { (detail) } }
            } @else { (detail) }
        }
        td class="n" { (view.attempts) }
        td { details open[is_open] {
            summary { span class="unseen" { "Body: " } code { (start_of(&view.body)) } }
            (body(&view.body, &view.encoding, view.bytes, &view.id, filter))
            p class="small" { "published " (frame.clock.time(view.timestamp)) ", kept at " (node) }
        } }
    } }
}

fn start_of(text: &str) -> String {
    match text.char_indices().nth(START_CHARS_MAX) {
        Some((end, _)) => format!("{}\u{2026}", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::LetterView;

    use super::*;

    fn node(times: impl Iterator<Item = i64>, count: u64) -> (String, LettersPage) {
        let letter = |died| DetailedLetter {
            view: LetterView { was: "seen".into(), body: "<i>".into(), died, ..Default::default() },
            detail: "<b>".into(),
        };
        let letters = times.map(letter).collect();
        ("n:1".to_owned(), LettersPage { letters, count, ..Default::default() })
    }

    #[test]
    fn a_letter_shows_what_happened_to_it() {
        let nodes = [node([120_000_000_000].into_iter(), 1_500)];
        let page = letters(&Frame::default(), "t", "c", &nodes, &Filter::default(), None, false);
        for text in [">seen<", "00:02", "&lt;i&gt;", "&lt;b&gt;", "all 1,500", "Only the oldest"] {
            assert!(page.contains(text), "{text}: {page}");
        }
    }

    #[test]
    fn the_pages_have_each_letter_of_all_nodes_once() {
        let nodes = [node((0..80).step_by(2), 40), node((1..80).step_by(2), 40)];
        let first = Rows::of(&nodes, None);
        let second = Rows::of(&nodes, first.letters.last().map(|(_, it)| it.key()));
        let times = first.letters.iter().chain(&second.letters).map(|(_, it)| it.view.died);
        assert!(times.eq((0..80).rev()));
        assert!(first.has_older && !second.has_older && second.newer == 50);
    }
}
