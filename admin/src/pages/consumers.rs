//! The consumers of a channel: by process, and each connection.

use maud::{Html, html};

use super::frame::{Frame, headline};
use super::list::{Listed, Wanted};
use super::numbers::{Column, number, numbers, table, text};
use crate::sums::{ClientRow, Key, Metric, Process, processes, signed};
use crate::words::{count, counted, lasted, rate};

/// Most connections in the folded table.
const CONNECTIONS_MAX: usize = 100;

const COUNTS: [Column; 4] = [
    number("In flight").means("messages delivered to it and not yet acknowledged"),
    number("Max in flight").means("how many messages it accepts at a time (its RDY count)"),
    number("Finished").means("messages that it has acknowledged"),
    number("Requeued"),
];

/// A process, and the messages that it finishes in a second.
struct Row<'a> {
    process: Process<'a>,
    per_second: f64,
}

impl Listed for Row<'_> {
    fn name(&self) -> String {
        self.process.name()
    }

    fn number(&self, column: &str) -> Option<i64> {
        let count = COUNTS.iter().position(|it| it.key() == column);
        match column {
            "per_second" => Some((self.per_second * 1e3) as i64),
            "connections" => Some(signed(self.process.connections.len() as u64)),
            _ => count.map(|index| self.process.counts()[index]),
        }
    }
}

/// The metrics from which rates are made.
pub(super) fn moving(clients: &[ClientRow]) -> Vec<(Key, i64)> {
    let finished = |it: Process<'_>| ((it.name(), Metric::Finished), it.finished());
    processes(clients).into_iter().map(finished).collect()
}

/// The section about the consumers of a channel.
pub(super) fn consumers(frame: &Frame, clients: &[ClientRow], wanted: &Wanted) -> Html {
    let rows = processes(clients).into_iter().map(|process| {
        let lately = frame.recent.rate(&process.name(), Metric::Finished);
        let per_second = lately.unwrap_or_else(|| process.mean_rate());
        Row { process, per_second }
    });
    let mut rows = Vec::from_iter(rows);
    let finished = |row: &Row<'_>| row.process.finished();
    rows.sort_by(|a, b| {
        a.per_second.total_cmp(&b.per_second).then_with(|| finished(a).cmp(&finished(b)))
    });
    let mut columns = vec![
        text("Consumer").means("connections grouped by name, host and library; the slowest first"),
        number("Per second").means("messages that it has finished recently"),
    ];
    columns.extend(COUNTS.into_iter().chain([number("Connections")]));
    let draw = |Row { process, per_second }: &Row<'_>| {
        html! { tr data-row=(process.name()) {
            (process_head(process))
            (numbers([rate(*per_second)]))
            (numbers(process.counts().map(count)))
            (numbers([count(process.connections.len())]))
        } }
    };
    html! { section {
        h2 {
            (headline(rows.len(), "consumer"))
            @if clients.len() > rows.len() { " with " (counted(clients.len(), "connection")) }
        }
        @if rows.is_empty() { p { "Nothing is delivered until a consumer subscribes." } }
        @else {
            (wanted.list("consumer", &columns, &rows, draw))
            details class="legend" {
                summary { (counted(clients.len(), "connection")) }
                (connections(frame, clients, wanted))
            }
        }
    } }
}

/// The head of a row: the name of a process, its host and its library.
pub(super) fn process_head(process: &Process<'_>) -> Html {
    let stats = &process.connections[0].stats;
    html! { th scope="row" {
        (stats.client_id)
        div class="small" {
            @for word in [&stats.hostname, &stats.user_agent] {
                @if !word.is_empty() { bdi { (word) } " \u{b7} " }
            }
            (process.host)
        }
    } }
}

fn connections(frame: &Frame, clients: &[ClientRow], wanted: &Wanted) -> Html {
    let mut columns = vec![text("Consumer"), text("Node")];
    columns.extend(COUNTS.map(|column| column.means("")));
    columns.extend([text("Connected for"), text("Connection")]);
    let row = |client @ ClientRow { stats, node, .. }: &ClientRow| {
        html! { tr data-row=(format!("{node} {}", stats.remote_address)) {
            th scope="row" {
                (stats.client_id)
                div class="small" {
                    @if !stats.origin.is_empty() { (stats.origin) " through the gateway " }
                    (stats.remote_address)
                }
            }
            td { a href=(frame.link(&["nodes", node])) { (node) } }
            (numbers(client.counts().map(count)))
            td { (lasted(client.connected / 1_000_000_000)) }
            td { (settings(client)) }
        } }
    };
    let found = clients.iter().filter(|client| wanted.has(&client.process_name()));
    html! {
        (table(&columns, found.clone().take(CONNECTIONS_MAX).map(row)))
        @if found.count() > CONNECTIONS_MAX { p { "Use the search above to find the others." } }
    }
}

/// Tags for the TLS, compression, sampling, identity and place of a connection.
fn settings(client: &ClientRow) -> Html {
    let stats = &client.stats;
    let tls = if stats.tls_version.is_empty() { "TLS" } else { &stats.tls_version };
    let who = &client.auth_identity;
    let words = [
        (stats.tls, tls.to_owned()),
        (stats.snappy, "snappy".to_owned()),
        (stats.deflate, "deflate".to_owned()),
        (stats.sample_rate > 0, format!("{} % sample", stats.sample_rate)),
        (client.authed, if who.is_empty() { "authorized".to_owned() } else { format!("as {who}") }),
        (!stats.topology_region.is_empty(), format!("region {}", stats.topology_region)),
        (!stats.topology_zone.is_empty(), format!("zone {}", stats.topology_zone)),
    ];
    html! { @for (is_so, word) in words { @if is_so { span class="tag" { (word) } " " } } }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::ClientStats;

    use super::*;

    fn client(name: &str, port: u16, finish_count: u64) -> ClientRow {
        let stats = ClientStats {
            client_id: name.into(),
            remote_address: format!("10.0.0.1:{port}"),
            finish_count,
            ..ClientStats::default()
        };
        ClientRow { connected: 10_000_000_000, stats, ..ClientRow::default() }
    }

    fn show(clients: &[ClientRow]) -> String {
        consumers(&Frame::default(), clients, &Wanted::default()).into_string()
    }

    #[test]
    fn a_process_is_one_row_and_the_slowest_is_first() {
        let page = show(&[client("fast", 1, 400), client("slow", 2, 30), client("fast", 3, 10)]);
        assert!(page.contains("2 consumers") && page.contains("3 connections"), "{page}");
        assert!(page.find("slow<") < page.find("fast<") && page.contains(">41</td>"), "{page}");
    }

    #[test]
    fn a_consumer_that_calls_itself_a_script_is_text() {
        let evil = "<script>alert(1)</script>";
        let mut client =
            ClientRow { authed: true, auth_identity: evil.into(), ..client(evil, 1, 0) };
        client.stats.hostname = evil.into();
        client.stats.user_agent = evil.into();
        client.stats.tls = true;
        let page = show(&[client]);
        assert!(!page.contains("<script>") && page.contains("as &lt;script&gt;alert"), "{page}");
        assert!(page.contains(">TLS</span>") && page.contains("1 consumer"), "{page}");
    }
}
