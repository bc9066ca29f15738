//! The figures as a table.

use super::flags::BenchFlags;
use super::results::{BenchDocument, Figure, FigureDocument};
use super::workloads::{PIPELINED, Workload};
use crate::tools::table::{grouped, table};

/// The whole output. With two servers, a column compares them.
pub(super) fn text(document: &BenchDocument, flags: &BenchFlags) -> String {
    let rounds = document.figures.iter().flat_map(|figure| &figure.rounds).map(Vec::len).max();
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
    for figure in document.figures.iter().filter(|it| it.figure != Figure::PublishCount) {
        if last.replace(figure.workload) != Some(figure.workload) {
            rows.push(vec![title(figure.workload, flags)]);
        }
        rows.push(row(figure));
    }
    if !document.figures.is_empty() {
        text += &format!("\n{}", table(&rows, |column| column > 0));
    }
    text
}

fn row(figure: &FigureDocument) -> Vec<String> {
    let mut row = vec![format!("  {}", label(figure.workload, figure.figure))];
    let shown = |value: &Option<f64>| value.map_or("-".to_owned(), number);
    row.extend(figure.values.iter().map(shown));
    if let [first, second] = figure.values[..] {
        let ratio = first.zip(second).filter(|(_, second)| *second > 0.0);
        row.push(ratio.map_or("-".to_owned(), |(first, second)| format!("{:.2}", first / second)));
    }
    row
}

fn title(workload: Workload, flags: &BenchFlags) -> String {
    let shown = |count: u64| grouped(i64::try_from(count).unwrap_or(i64::MAX));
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

fn label(workload: Workload, figure: Figure) -> &'static str {
    match figure {
        Figure::Make => "ms to make one",
        Figure::IdleCpu => "CPU % at rest",
        Figure::PublishCpu => "publish: CPU us/message",
        Figure::PublishRate => "publish: messages/s",
        Figure::PublishCount => "publish: messages",
        Figure::ConsumeCpu => "consume: CPU us/message",
        Figure::ConsumeRate => "consume: messages/s",
        Figure::Memory => match workload {
            Workload::Topics => "memory: bytes/topic",
            Workload::Connections => "memory: bytes/connection",
            _ => "memory: bytes/message",
        },
        Figure::P50 => "p50 us",
        Figure::P99 => "p99 us",
        Figure::P999 => "p99.9 us",
        Figure::Max => "max us",
        Figure::EchoP50 => "bare echo: p50 us",
        Figure::EchoP99 => "bare echo: p99 us",
        Figure::EchoP999 => "bare echo: p99.9 us",
    }
}

/// Three digits, or all of a large number.
fn number(value: f64) -> String {
    match value {
        1_000.0.. => grouped(value.round() as i64),
        99.95.. => format!("{value:.0}"),
        9.995.. => format!("{value:.1}"),
        0.9995.. => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::tools::bench::results::ServerDocument;

    #[test]
    fn numbers_have_three_digits_or_all() {
        let texts =
            [0.0, 0.192_4, 0.999_6, 2.5, 9.996, 37.04, 99.96, 999.7, 5_507_209.4].map(number);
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
        let figure = |workload, figure, values: [Option<f64>; 2]| FigureDocument {
            workload,
            figure,
            rounds: values.iter().map(|value| value.iter().copied().collect()).collect(),
            values: values.to_vec(),
        };
        let document = BenchDocument {
            complete: true,
            servers: vec![server("a:1", Some(7)), server("b:1", None)],
            figures: vec![
                figure(Workload::Single, Figure::PublishCpu, [Some(2.5), None]),
                figure(Workload::Single, Figure::PublishRate, [Some(1_500.0), Some(1_000.0)]),
                figure(Workload::Topics, Figure::Memory, [Some(90.0), Some(0.0)]),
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
