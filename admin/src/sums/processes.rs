//! Clients by process. A process has a connection to each node.

use std::collections::BTreeMap;

use super::metric::signed;
use super::stats::ClientRow;

/// The connections with one name, host and library. Clients tell no process id.
#[derive(Clone, Debug)]
pub struct Process<'a> {
    /// The address that they come from, without ports.
    pub host: &'a str,
    /// At least one.
    pub connections: Vec<&'a ClientRow>,
}

impl ClientRow {
    fn host(&self) -> &str {
        let stats = &self.stats;
        let address = if stats.origin.is_empty() { &stats.remote_address } else { &stats.origin };
        address.rsplit_once(':').map_or(address, |(host, _)| host)
    }

    /// What all connections of its process have in common.
    pub fn process_name(&self) -> String {
        let stats = &self.stats;
        format!("{} {} {} {}", stats.client_id, stats.hostname, self.host(), stats.user_agent)
    }

    /// Its messages in flight, its RDY, its FINs and its REQs.
    pub fn counts(&self) -> [i64; 4] {
        let stats = &self.stats;
        let finished = signed(stats.finish_count);
        let requeued = signed(stats.requeue_count);
        [stats.in_flight_count, stats.ready_count, finished, requeued]
    }
}

impl Process<'_> {
    /// See [`ClientRow::process_name`].
    pub fn name(&self) -> String {
        self.connections[0].process_name()
    }

    /// The sums of [`ClientRow::counts`].
    pub fn counts(&self) -> [i64; 4] {
        let sum = |index: usize| self.connections.iter().map(|it| it.counts()[index]).sum();
        std::array::from_fn(sum)
    }

    /// Messages that it has finished.
    pub fn finished(&self) -> i64 {
        self.connections.iter().map(|it| signed(it.stats.finish_count)).sum()
    }

    /// Messages that it has published.
    pub fn published(&self) -> u64 {
        self.connections.iter().flat_map(|it| &it.stats.pub_counts).map(|it| it.count).sum()
    }

    /// Messages that it has finished in a second, since it connected.
    pub fn mean_rate(&self) -> f64 {
        let rate =
            |it: &&ClientRow| it.stats.finish_count as f64 / (it.connected as f64 / 1e9).max(1.0);
        self.connections.iter().map(rate).sum()
    }
}

/// Groups connections, in the order of their names.
pub fn processes(clients: &[ClientRow]) -> Vec<Process<'_>> {
    let mut all = BTreeMap::new();
    for client in clients {
        let new = Process { host: client.host(), connections: Vec::new() };
        all.entry(client.process_name()).or_insert(new).connections.push(client);
    }
    all.into_values().collect()
}
