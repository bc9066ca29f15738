//! The channels of all topics, the worst first.

use maud::{Markup, html};

use super::form::paused;
use super::frame::{Frame, Tab, headline};
use super::list::Wanted;
use super::numbers::{Column, number, numbers, text};
use super::troubles::{About, tag};
use crate::health::{ChannelRow, Queue};
use crate::words::{count, lasted, rate};

/// The figures of [`flow`].
pub(super) const FLOW: [Column; 4] = [
    number("Oldest").means("age of the first message that waits"),
    number("In per second").means("messages that came, over the last ten seconds"),
    number("Out per second").means("messages that consumers finished, over the last ten seconds"),
    number("Empty in").means("time until nothing waits, if it goes on like this"),
];

/// How messages move through a queue, in words.
pub(super) fn flow(queue: &Queue) -> [String; 4] {
    let (oldest, empty) = match queue.time_to_empty() {
        _ if queue.waiting == 0 => ("\u{2013}".to_owned(), "\u{2013}".to_owned()),
        time => (lasted(queue.oldest), time.map_or_else(|| "never".to_owned(), lasted)),
    };
    [oldest, rate(queue.rate_in), rate(queue.rate_out), empty]
}

/// The page of `rows`, which are searched and sorted. `is_cut`: a node has more than it has named.
pub(super) fn channels(
    frame: &Frame,
    rows: &[ChannelRow],
    is_cut: bool,
    wanted: &Wanted,
) -> String {
    let mut columns = vec![text("Channel"), number("Waiting").means("no consumer has it yet")];
    columns.extend(FLOW);
    columns.extend(["In flight", "Deferred", "Consumers", "Dead letters"].map(number));
    let body = html! {
        h1 {
            @if is_cut { "More than " } (headline(rows.len(), "channel"))
            @if !wanted.search.is_empty() { " found" }
        }
        (frame.left_out())
        @if rows.is_empty() && wanted.search.is_empty() {
            p { "A consumer makes a channel when it subscribes to a topic. Each channel gets a \
                 copy of every message." }
        } @else {
            @let drawn = wanted.part(rows).iter().map(|it| row(frame, it));
            (wanted.found(("channel", &columns), rows.len(), drawn))
        }
        @if is_cut {
            p class="small" { "Each node has named only its first channels in this order, so sums \
                               may lack some nodes. A search narrows the list." }
        }
    };
    frame.page((Tab::Channels, About::Nothing), "Channels", &body)
}

fn row(frame: &Frame, ChannelRow { queue, trouble }: &ChannelRow) -> Markup {
    let path = ["topics", &queue.topic, &queue.channel];
    let path = if queue.channel.is_empty() { &path[..2] } else { &path };
    html! { tr data-row=(queue.name()) {
        th scope="row" {
            a href=(frame.link(path)) {
                (queue.topic) @if !queue.channel.is_empty() { "/" wbr; (queue.channel) }
            }
            (paused(queue.paused)) (tag(*trouble))
        }
        (numbers([count(queue.waiting)]))
        (numbers(flow(queue)))
        (numbers([queue.in_flight, queue.deferred, queue.consumers, queue.dead].map(count)))
    } }
}
