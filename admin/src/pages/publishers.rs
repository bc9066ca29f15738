//! The clients that publish to a topic, by process.

use maud::{Markup, html};

use super::consumers::process_head;
use super::frame::headline;
use super::numbers::{number, numbers, table, text};
use crate::sums::{ClientRow, Process, processes};
use crate::words::{count, counted};

/// Most publishers in the table. Those that have published most come first.
const PUBLISHERS_MAX: usize = 100;

/// The section about the publishers of a topic. `clients` have only the counts of that topic.
pub(super) fn publishers(clients: &[ClientRow]) -> Markup {
    let mut all = processes(clients);
    all.sort_by_key(|process| std::cmp::Reverse(process.published()));
    let columns = [text("Publisher"), number("Published"), number("Connections")];
    let row = |process: &Process<'_>| {
        html! { tr data-row=(process.name()) {
            (process_head(process))
            (numbers([count(process.published()), count(process.connections.len())]))
        } }
    };
    html! { section id="publishers" {
        h2 { (headline(all.len(), "publisher")) }
        @if !all.is_empty() { (table(&columns, all.iter().take(PUBLISHERS_MAX).map(row))) }
        p class="small" {
            @if all.len() > PUBLISHERS_MAX {
                "The table leaves out " (counted(all.len() - PUBLISHERS_MAX, "publisher")) ". "
            }
            "Only open TCP connections are listed, and no publishers that use HTTP."
        }
    } }
}
