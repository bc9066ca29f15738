//! How many messages all channels of the cluster have received.

use grapevine_protocol::documents::StatsTotals;
use maud::html;

use super::frame::{Frame, Tab};
use super::numbers::head;
use super::troubles::About;
use crate::sums::{Key, Metric, row};
use crate::words::counted;

/// Shows the messages of all channels as the metric for messages.
fn taken(totals: &StatsTotals) -> StatsTotals {
    StatsTotals { message_count: totals.channel_message_count, ..*totals }
}

/// The metrics that have a curve on this page.
pub(super) fn moving(totals: &StatsTotals) -> Vec<(Key, i64)> {
    row("", &taken(totals), &[Metric::Messages])
}

/// The page of the counter. `totals` is `None` if there are too many topics to ask for.
pub(super) fn counter(frame: &Frame, totals: Option<&StatsTotals>, nodes: usize) -> String {
    let body = html! {
        h1 { "Messages of all channels on " (counted(nodes, "node")) }
        (frame.left_out_of_sums(None))
        @match totals {
            Some(totals) => {
                div class="counter" { (head(frame, &[Metric::Messages], &taken(totals))) }
                p class="small" { "A message counts once for each channel that received it." }
            }
            None => p {
                "These nodes run stock nsqd and have too many topics to total on this page. "
                a href=(frame.link(&["api", "counter"])) { "The statistics as JSON" }
                " may take a while."
            }
        }
    };
    frame.page(Tab::Topics, About::Nothing, "Counter", &body)
}
