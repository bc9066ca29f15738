//! The metrics of all rounds.

use serde::Serialize;

use super::target::Target;
use super::workloads::Workload;

/// The kinds of metrics, in the order of the table.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum Metric {
    /// Milliseconds to make a topic with a channel.
    #[serde(rename = "make_ms")]
    Make,
    /// Percent of a core while the server is idle.
    #[serde(rename = "idle_cpu_percent")]
    IdleCpu,
    /// Microseconds of the server's CPU time for each message.
    #[serde(rename = "publish_cpu_us")]
    PublishCpu,
    /// Messages a second.
    #[serde(rename = "publish_rate")]
    PublishRate,
    /// Number of messages. With it, a script can add the CPU time of the other nodes of a cluster.
    #[serde(rename = "publish_count")]
    PublishCount,
    /// As [`PublishCpu`](Self::PublishCpu).
    #[serde(rename = "consume_cpu_us")]
    ConsumeCpu,
    #[serde(rename = "consume_rate")]
    ConsumeRate,
    /// Growth of the server's memory in bytes, for each message, topic or connection.
    #[serde(rename = "memory_bytes")]
    Memory,
    /// Microseconds from a message's due time to its delivery. The next ones too.
    #[serde(rename = "p50_us")]
    P50,
    #[serde(rename = "p99_us")]
    P99,
    #[serde(rename = "p999_us")]
    P999,
    #[serde(rename = "max_us")]
    Max,
    /// As [`P50`](Self::P50), with a thread that only forwards bytes in the place of the server.
    #[serde(rename = "echo_p50_us")]
    EchoP50,
    #[serde(rename = "echo_p99_us")]
    EchoP99,
    #[serde(rename = "echo_p999_us")]
    EchoP999,
}

impl Metric {
    /// One value for all rounds.
    fn of_rounds(self, rounds: &[f64]) -> Option<f64> {
        match self {
            // Later rounds reuse memory without growth, so the largest value counts.
            Self::Memory => rounds.iter().copied().reduce(f64::max),
            _ => median(rounds),
        }
    }
}

/// The metrics measured so far, as `-json` prints them. Names do not change; new ones may be added.
#[derive(Debug, Serialize)]
pub(super) struct BenchDocument {
    /// False if a signal stopped the bench early.
    pub(super) complete: bool,
    /// The measured server, then that of `-against`.
    pub(super) servers: Vec<ServerDocument>,
    /// In the order of the table.
    #[serde(rename = "figures")]
    pub(super) metrics: Vec<MetricDocument>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct ServerDocument {
    pub(super) address: String,
    pub(super) version: String,
    /// The process id, if the process is visible.
    pub(super) process: Option<u32>,
}

#[derive(Debug, Serialize)]
pub(super) struct MetricDocument {
    pub(super) workload: Workload,
    #[serde(rename = "figure")]
    pub(super) metric: Metric,
    /// For each server; `null` if it could not be measured.
    pub(super) values: Vec<Option<f64>>,
    /// For each server, the value of each round.
    pub(super) rounds: Vec<Vec<f64>>,
}

impl BenchDocument {
    pub(super) fn new(targets: &[Target]) -> Self {
        let server = |target: &Target| ServerDocument {
            address: target.address.clone(),
            version: target.version.clone(),
            process: target.process.map(|process| process.id),
        };
        Self { complete: false, servers: targets.iter().map(server).collect(), metrics: Vec::new() }
    }

    /// Adds a round of a server.
    pub(super) fn add(&mut self, workload: Workload, server: usize, metrics: Vec<(Metric, f64)>) {
        let all = &mut self.metrics;
        let count = self.servers.len();
        for (metric, value) in metrics {
            let found =
                all.binary_search_by_key(&(workload, metric), |it| (it.workload, it.metric));
            let (Ok(index) | Err(index)) = found;
            if found.is_err() {
                let values = vec![None; count];
                let rounds = vec![Vec::new(); count];
                all.insert(index, MetricDocument { workload, metric, values, rounds });
            }
            all[index].rounds[server].push((value * 1e4).round() / 1e4);
            all[index].values[server] = metric.of_rounds(&all[index].rounds[server]);
        }
    }
}

/// The value in the middle; of an even number, the mean of the two.
fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let upper = sorted.get(sorted.len() / 2)?;
    let lower = sorted.get((sorted.len() - 1) / 2)?;
    Some((lower + upper) / 2.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_median_needs_a_value_and_no_order() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0, 9.0]), Some(3.0));
        assert_eq!(median(&[4.0, 1.0, 3.0, 9.0]), Some(3.5));
    }

    #[test]
    fn the_document_has_medians_and_of_memory_the_most() {
        let server = |process| ServerDocument {
            address: "a:1".to_owned(),
            version: "1.3.0".to_owned(),
            process,
        };
        let servers = vec![server(Some(7)), server(None)];
        let mut results = BenchDocument { complete: true, servers, metrics: Vec::new() };
        for value in [5.0, 1.0, 2.000_01] {
            let metrics = vec![(Metric::Memory, value), (Metric::PublishCpu, value)];
            results.add(Workload::FanOut, 0, metrics);
        }
        let document = serde_json::to_value(results).unwrap();
        assert_eq!(document["servers"][1]["process"], json!(null));
        let metric = |name: &str, value: f64| {
            let rounds = [vec![5.0, 1.0, 2.0], vec![]];
            json!({ "workload": "fan-out", "figure": name, "values": [value, null],
                "rounds": rounds })
        };
        let want = [metric("publish_cpu_us", 2.0), metric("memory_bytes", 5.0)];
        assert_eq!(document["figures"], json!(want));
    }
}
