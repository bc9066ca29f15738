//! The events of a timeline: their symbols in the charts, and the list that explains them.

use maud::{Html, html};

use crate::history::{Event, EventKind};
use crate::words::{Clock, counted};

/// Most events that are listed without a click.
const SHOWN_MAX: usize = 5;

/// A symbol around the origin. Each kind has its own shape, so that colour is not needed.
pub(super) fn symbol(kind: EventKind) -> Html {
    let (class, shape) = match kind {
        EventKind::Started | EventKind::Up => ("came", "M0-4.5L5 4H-5Z"),
        EventKind::Down => ("failed", "M0 4.5L5-4H-5Z"),
        EventKind::Left => ("stopped", "M-4-4H4V4H-4Z"),
        EventKind::Paused => ("changed", "M-4-4h3v8h-3ZM1-4h3v8h-3Z"),
        EventKind::Resumed => ("changed", "M-3-4.5L5 0L-3 4.5Z"),
        EventKind::Policies | EventKind::Other => ("policies", "M0-5L5 0L0 5L-5 0Z"),
    };
    html! { path class={ "symbol " (class) } d=(shape) {} }
}

/// The events, the newest first.
pub(super) fn list(events: &[Event], clock: &Clock) -> Html {
    let (earlier, newest) = events.split_at(events.len().saturating_sub(SHOWN_MAX));
    let items = |events: &[Event]| {
        html! { ul class="events" {
            @for event in events.iter().rev() {
                li data-at=(event.at) data-note=(event.words()) {
                    svg viewBox="-6 -6 12 12" aria-hidden="true" { (symbol(event.kind)) }
                    time { (clock.second(event.at)) }
                    " " span { (event.words()) }
                }
            }
        } }
    };
    html! { div {
        @if !newest.is_empty() { (items(newest)) }
        @if !earlier.is_empty() {
            details class="legend" {
                summary { (counted(earlier.len(), "earlier event")) }
                (items(earlier))
            }
        }
    } }
}
