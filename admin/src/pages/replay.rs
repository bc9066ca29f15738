//! Replay: the question where to begin, and what that would do.

use grapevine_protocol::documents::SeekDocument;
use maud::{Markup, html};

use super::form::hidden;
use super::frame::{Frame, Tab};
use crate::words::count;

/// The form that asks for a place. `place`: the last input.
pub(super) fn replay_form(to: &str, place: &str) -> Markup {
    html! {
        form method="post" action=(to) {
            (hidden(&[("action", "seek"), ("preview", "true")]))
            p { "Consumers get all messages from a point in the past again. You see the numbers \
                 before anything changes." }
            p { label { "Replay from " input name="to" value=(place) required placeholder="90m"; } }
            p class="small" {
                "How long ago (90m, 2d), yesterday, a time (2026-01-15 08:00), oldest, or the id \
                 of a message. newest drops all that waits."
            }
            button type="submit" { "Count first" }
        }
    }
}

/// The page before a channel moves to `place`: what that would do, or why it is refused. `oldest`:
/// the time of the oldest message that any node has, in Unix nanoseconds.
pub fn replay(
    frame: &Frame,
    (topic, channel): (&str, &str),
    place: &str,
    preview: Result<&SeekDocument, &str>,
    oldest: Option<i64>,
) -> String {
    let back = frame.link(&["topics", topic, channel]);
    let title = format!("Replay {topic} / {channel} from {place}?");
    let body = html! {
        (frame.trail(&[topic, channel]))
        h1 { (title) }
        @match preview {
            Err(why) => p class="notice bad" role="alert" { (why) },
            Ok(counts) => {
                p { "Finished messages that come again: " (count(counts.again)) }
                p { "Unfinished messages that are dropped for good: " (count(counts.dropped)) }
                p { "Messages that wait afterwards: " (count(counts.waiting)) }
                form method="post" action=(back) {
                    (hidden(&[("action", "seek"), ("to", place)]))
                    button type="submit" class=[(counts.dropped > 0).then_some("danger")] {
                        @if counts.dropped > 0 { "Drop them" } @else { "Replay" }
                    }
                }
            }
        }
        p {
            @match oldest {
                Some(at) => { "The nodes have messages back to " (frame.clock.time(at)) ". " }
                None => "The nodes have no old messages. ",
            }
            "A policy with retention keeps finished ones."
        }
        section { h2 { "From another point" } (replay_form(&back, place)) }
        p { a href=(back) { "Leave the channel where it is" } }
    };
    frame.still_page(Some(Tab::Channels), &title, &body)
}
