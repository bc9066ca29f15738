//! The channels of all topics, the worst first.

use maud::{Html, html};

use super::form::paused;
use super::frame::{Frame, Tab, headline};
use super::list::Wanted;
use super::numbers::{Column, number, numbers, text};
use super::troubles::{About, tag};
use crate::health::{ChannelRow, Queue};
use crate::words::{count, lasted, rate};

/// The metrics of [`flow`].
pub(super) const FLOW: [Column; 4] = [
    number("Oldest").means("time for which the oldest waiting message has been due"),
    number("Published/s").means("messages received, averaged over the last ten seconds"),
    number("Finished/s").means(
        "messages finished by consumers, averaged over the last ten \
        seconds",
    ),
    number("Empty in").means("time until no message is waiting, at the current rates"),
];

/// How messages move through a queue, in words.
pub(super) fn flow(queue: &Queue) -> [String; 4] {
    let (oldest, empty) = match queue.time_to_empty() {
        _ if queue.waiting == 0 => ("\u{2013}".to_owned(), "\u{2013}".to_owned()),
        time => (lasted(queue.oldest_due), time.map_or_else(|| "never".to_owned(), lasted)),
    };
    [oldest, rate(queue.rate_in), rate(queue.rate_out), empty]
}

/// The page of `rows`, which are searched and sorted. `is_truncated`: a node has more than it has
/// named.
pub(super) fn channels(
    frame: &Frame,
    rows: &[ChannelRow],
    is_truncated: bool,
    wanted: &Wanted,
) -> String {
    let mut columns = vec![
        text("Channel"),
        number("Waiting").means(
            "not yet delivered to a \
        consumer",
        ),
    ];
    columns.extend(FLOW);
    columns.extend(["In flight", "Deferred", "Connections", "Dead letters"].map(number));
    let is_whole = !is_truncated && frame.silent.is_empty() && frame.missing_nodes(None).is_empty();
    let body = html! {
        h1 {
            @if is_truncated { "More than " } (headline(rows.len(), "channel"))
            @if !wanted.search.is_empty() { " found" }
        }
        (frame.left_out_of_sums(None))
        @if rows.is_empty() && wanted.search.is_empty() {
            p { "A channel is created when a consumer subscribes to a topic. Each channel receives \
                every message of the topic." }
        } @else {
            @let drawn = wanted.part(rows).iter().map(|it| row(frame, it, is_whole));
            (wanted.found("channel", &columns, rows.len(), drawn))
        }
        @if is_truncated {
            p class="small" { "Each node reported only its first channels in this sort order, so \
                totals may be incomplete. Search to narrow the list." }
        }
    };
    frame.page(Tab::Channels, About::Nothing, "Channels", &body)
}

/// `is_whole`: all nodes have reported all their queues.
fn row(frame: &Frame, ChannelRow { queue, trouble, exists }: &ChannelRow, is_whole: bool) -> Html {
    let path = ["topics", &queue.topic, &queue.channel];
    let path = if queue.channel.is_empty() { &path[..2] } else { &path };
    html! { tr data-row=(queue.name()) {
        th scope="row" {
            a href=(frame.link(path)) {
                (queue.topic) @if !queue.channel.is_empty() { "/" wbr; (queue.channel) }
            }
            (paused(queue.paused)) (tag(*trouble))
            @if is_whole && !exists { " " span class="tag" { "deleted" } }
        }
        (numbers([count(queue.waiting)]))
        (numbers(flow(queue)))
        (numbers([queue.in_flight, queue.deferred, queue.consumers, queue.dead].map(count)))
    } }
}
