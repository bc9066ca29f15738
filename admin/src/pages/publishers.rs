//! The clients that publish to a topic, over TCP and over HTTP.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Html, html};

use super::consumers::process_head;
use super::frame::headline;
use super::numbers::{number, numbers, table, text};
use crate::health::Queue;
use crate::sums::{ClientRow, processes};
use crate::words::{count, counted};

/// Most publishers in the table. Those that have published most come first.
const PUBLISHERS_MAX: usize = 100;

/// A publisher, with the number of its messages.
struct Row {
    published: u64,
    cells: Html,
}

/// The section about the publishers of a topic. `clients` have only the counts of that topic.
pub(super) fn publishers(clients: &[ClientRow], queue: Option<&Queue>) -> Html {
    let mut rows = over_tcp(clients);
    rows.extend(queue.into_iter().flat_map(over_http));
    rows.sort_by_key(|row| Reverse(row.published));

    let more = rows.len().saturating_sub(PUBLISHERS_MAX);
    let shown = rows.iter().take(PUBLISHERS_MAX).map(|row| row.cells.clone());
    let columns = [text("Publisher"), number("Published"), number("Connections")];
    html! { section id="publishers" {
        h2 { (headline(rows.len(), "publisher")) }
        @if !rows.is_empty() { (table(&columns, shown)) }
        p class="small" {
            @if more > 0 { "The table leaves out " (counted(more, "publisher")) ". " }
            "A TCP client is listed while it is connected, and an HTTP client for an hour after \
             its last message."
        }
    } }
}

fn over_tcp(clients: &[ClientRow]) -> Vec<Row> {
    let mut rows = Vec::new();
    for process in processes(clients) {
        let cells = html! { tr data-row=(process.name()) {
            (process_head(&process))
            (numbers([count(process.published()), count(process.connections.len())]))
        } };
        rows.push(Row { published: process.published(), cells });
    }
    rows
}

/// A client that publishes to several nodes has one row.
fn over_http(queue: &Queue) -> Vec<Row> {
    let mut sums: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for publisher in &queue.http_publishers {
        *sums.entry((&publisher.host, &publisher.user_agent)).or_default() += publisher.messages;
    }
    let row = |((host, user_agent), published): ((&str, &str), u64)| {
        let cells = html! { tr data-row={ (host) " " (user_agent) } {
            th scope="row" { (host) div class="small" { bdi { (user_agent) } } }
            (numbers([count(published), "HTTP".to_owned()]))
        } };
        Row { published, cells }
    };
    sums.into_iter().map(row).collect()
}
