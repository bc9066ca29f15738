//! The metrics as a table.

use grapevine_format::three_digits;

use super::flags::BenchFlags;
use super::results::{BenchDocument, Metric, MetricDocument};
use super::workloads::{PIPELINED, Workload};
use crate::table::table;

/// The whole output. With two servers, a column compares them.
pub(super) fn text(document: &BenchDocument, flags: &BenchFlags) -> String {
    let rounds = document.metrics.iter().flat_map(|metric| &metric.rounds).map(Vec::len).max();
    let stopped = if document.complete { "" } else { "stopped early; " };
    let servers: Vec<Vec<String>> = document
        .servers
        .iter()
        .map(|server| {
            let process = server.process.map_or_else(
                || "its process is not to be seen, so there is no CPU time".to_owned(),
                |id| format!("process {id}"),
            );
            vec![server.address.clone(), server.version.clone(), process]
        })
        .collect();
    let mut text = format!(
        "{}{stopped}messages of {} bytes; {}\n",
        table(&servers, |_| false),
        flags.size,
        match rounds.unwrap_or(0) {
            0 => "no round was done".to_owned(),
            1 => "one round".to_owned(),
            rounds => format!("medians of {rounds} rounds"),
        },
    );
    let mut head = vec![String::new()];
    head.extend(document.servers.iter().map(|server| server.address.clone()));
    if document.servers.len() == 2 {
        head.push("ratio".to_owned());
    }
    let mut rows = vec![head];
    let mut last = None;
    // The number of messages is for scripts: beside the rate it tells a reader nothing.
    for metric in document.metrics.iter().filter(|it| it.metric != Metric::PublishCount) {
        if last.replace(metric.workload) != Some(metric.workload) {
            rows.push(vec![title(metric.workload, flags)]);
        }
        rows.push(row(metric));
    }
    if !document.metrics.is_empty() {
        text += &format!("\n{}", table(&rows, |column| column > 0));
    }
    text
}

fn row(metric: &MetricDocument) -> Vec<String> {
    let mut row = vec![format!("  {}", label(metric.workload, metric.metric))];
    let shown = |value: &Option<f64>| value.map_or("-".to_owned(), three_digits);
    row.extend(metric.values.iter().map(shown));
    if let [first, second] = metric.values[..] {
        let ratio = first.zip(second).filter(|(_, second)| *second > 0.0);
        row.push(ratio.map_or("-".to_owned(), |(first, second)| format!("{:.2}", first / second)));
    }
    row
}

fn title(workload: Workload, flags: &BenchFlags) -> String {
    let shown = |count: u64| grapevine_format::count(i64::try_from(count).unwrap_or(i64::MAX));
    match workload {
        Workload::Batches => format!("{} at once", shown(flags.batch)),
        Workload::FanOut => format!("{} at once, {} channels", shown(flags.batch), flags.channels),
        Workload::Single => "one at a time".to_owned(),
        Workload::Pipelined => format!("{PIPELINED} on their way"),
        Workload::Http => format!("HTTP, {} connections", shown(flags.http_connections)),
        Workload::Latency => format!("latency at {} a second", shown(flags.rate)),
        Workload::Topics => format!("{} topics", shown(flags.topics)),
        Workload::Connections => format!("{} connections", shown(flags.connections)),
    }
}

fn label(workload: Workload, metric: Metric) -> &'static str {
    match metric {
        Metric::Make => "ms to make one",
        Metric::IdleCpu => "CPU % at rest",
        Metric::PublishCpu => "publish: CPU us/message",
        Metric::PublishRate => "publish: messages/s",
        Metric::PublishCount => "publish: messages",
        Metric::ConsumeCpu => "consume: CPU us/message",
        Metric::ConsumeRate => "consume: messages/s",
        Metric::Memory => match workload {
            Workload::Topics => "memory: bytes/topic",
            Workload::Connections => "memory: bytes/connection",
            _ => "memory: bytes/message",
        },
        Metric::P50 => "p50 us",
        Metric::P99 => "p99 us",
        Metric::P999 => "p99.9 us",
        Metric::Max => "max us",
        Metric::EchoP50 => "bare echo: p50 us",
        Metric::EchoP99 => "bare echo: p99 us",
        Metric::EchoP999 => "bare echo: p99.9 us",
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::bench::results::ServerDocument;

    #[test]
    fn numbers_have_three_digits_or_all() {
        let texts =
            [0.0, 0.192_4, 0.999_6, 2.5, 9.996, 37.04, 99.96, 999.7, 5_507_209.4].map(three_digits);
        let want = ["0.000", "0.192", "1.00", "2.50", "10.0", "37.0", "100", "1000", "5,507,209"];
        assert_eq!(texts, want);
    }

    #[test]
    fn two_servers_stand_side_by_side() {
        let server = |address: &str, process| ServerDocument {
            address: address.to_owned(),
            version: "1.3.0".to_owned(),
            process,
        };
        let metric = |workload, metric, values: [Option<f64>; 2]| MetricDocument {
            workload,
            metric,
            rounds: values.iter().map(|value| value.iter().copied().collect()).collect(),
            values: values.to_vec(),
        };
        let document = BenchDocument {
            complete: true,
            servers: vec![server("a:1", Some(7)), server("b:1", None)],
            metrics: vec![
                metric(Workload::Single, Metric::PublishCpu, [Some(2.5), None]),
                metric(Workload::Single, Metric::PublishRate, [Some(1_500.0), Some(1_000.0)]),
                metric(Workload::Topics, Metric::Memory, [Some(90.0), Some(0.0)]),
            ],
        };
        let lines = [
            "a:1  1.3.0  process 7",
            "b:1  1.3.0  its process is not to be seen, so there is no CPU time",
            "messages of 200 bytes; one round",
            "",
            "                             a:1    b:1  ratio",
            "one at a time",
            "  publish: CPU us/message   2.50      -      -",
            "  publish: messages/s      1,500  1,000   1.50",
            "1,000 topics",
            "  memory: bytes/topic       90.0  0.000      -",
            "",
        ];
        assert_eq!(text(&document, &BenchFlags::parse_from(["bench"])), lines.join("\n"));
    }
}
