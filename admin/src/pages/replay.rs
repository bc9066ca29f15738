//! Replay: the question where to begin, and what that would do.

use grapevine_protocol::documents::SeekDocument;
use maud::{Html, html};

use super::form::{form, hidden};
use super::frame::{Frame, Tab};
use crate::words::{count, counted};

/// The form that asks for a place. `place`: the last input.
pub(super) fn replay_form(to: &str, place: &str) -> Html {
    let fields = html! {
        p { "Redelivers all messages from a point in the past. You see a preview before anything \
            changes." }
        p { label { "Replay from " input name="to" value=(place) required placeholder="90m"; } }
        p class="small" {
            "How long ago (" code { "90m" } ", " code { "2d" } ", " code { "yesterday" }
            "), a time (" code { "2026-01-15 08:00" } "), " code { "oldest" }
            ", or the id of a message. " code { "newest" } " drops all waiting messages."
        }
    };
    form(to, &[("action", "seek"), ("preview", "true")], &fields, "Preview")
}

/// The page before a channel moves to `place`: what that would do, or why it is refused. `oldest`:
/// the time of the oldest message that any node has, in Unix nanoseconds.
pub fn replay(
    frame: &Frame,
    topic: &str,
    channel: &str,
    place: &str,
    preview: Result<&SeekDocument, &str>,
    oldest: Option<i64>,
) -> String {
    let back = frame.link(&["topics", topic, channel]);
    let title = format!("Replay {topic} / {channel} from {place}?");
    let uncounted = frame.uncounted(Some(topic));
    let is_newest = place.trim().eq_ignore_ascii_case("newest");
    let drops_uncounted = uncounted.is_some() && is_newest;
    let body = html! {
        (frame.trail(&[topic, channel]))
        h1 { (title) }
        @match preview {
            Err(why) => p class="notice bad" role="alert" { (why) },
            Ok(counts) => {
                ul {
                    li { "Finished messages to be redelivered: " (count(counts.again)) }
                    li class=[(counts.dropped > 0).then_some("bad")] {
                        "Unfinished messages to be dropped permanently: " (count(counts.dropped))
                    }
                    li { "Messages waiting afterwards: " (count(counts.waiting)) }
                }
                @if let Some(warning) = &uncounted { p class="notice bad" { (warning) } }
                @if is_newest { p { "Messages that arrive until you confirm are dropped too." } }
                @let drops = drops_uncounted || counts.dropped > 0;
                form class="actions" method="post" action=(back) {
                    (hidden(&[("action", "seek"), ("to", place)]))
                    button type="submit" class=[drops.then_some("danger")] {
                        @if drops_uncounted { "Drop all unfinished messages and continue" }
                        @else if counts.dropped == 0 { "Replay" }
                        @else { "Drop " (counted(counts.dropped, "message")) " and continue" }
                    }
                    a class="button" href=(back) { "Cancel" }
                }
            }
        }
        p {
            @match oldest {
                Some(at) => { "The nodes have messages back to " (frame.clock.time(at)) ". " }
                None => "The nodes have no old messages. ",
            }
            "A policy with retention keeps finished messages."
        }
        section { h2 { "From another point" } (replay_form(&back, place)) }
    };
    frame.still_page(Some(Tab::Channels), &title, &body)
}
