//! `nsq_stat`: a table of one channel, summed over the nodes that have it.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use grapevine_protocol::documents::{ChannelStats, LookupDocument, StatsDocument};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval};

use super::command_line::{self, Checked, one_kind, positive};
use super::secret::SecretFlag;
use super::servers::{Servers, escaped};

/// The header is repeated after this many polls.
const HEADER_EVERY: u64 = 25;

const HEADER: &str = "\
------rate------+----------------depth----------------+--------------metadata---------------
ingress  egress |   total     mem    disk inflt   def |     req     t-o         msgs clients
";

#[derive(Clone, Debug, Parser)]
#[command(name = "nsq_stat")]
pub(super) struct StatFlags {
    /// NSQ topic
    #[arg(long, value_name = "string", default_value = "")]
    topic: String,
    /// NSQ channel
    #[arg(long, value_name = "string", default_value = "")]
    channel: String,
    /// duration of time between polling/printing output
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = positive)]
    interval: Duration,
    /// timeout for HTTP connect
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = positive)]
    http_client_connect_timeout: Duration,
    /// timeout for HTTP request
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = positive)]
    http_client_request_timeout: Duration,
    /// number of reports (default: goes on until a signal ends it)
    #[arg(long, value_name = "value")]
    count: Option<i32>,
    /// nsqd HTTP address (may be given multiple times)
    #[arg(long = "nsqd-http-address")]
    nsqds: Vec<String>,
    /// lookupd HTTP address (may be given multiple times)
    #[arg(long = "lookupd-http-address")]
    lookupds: Vec<String>,
    #[command(flatten)]
    secret: SecretFlag,
}

impl Checked for StatFlags {
    /// Checks in the order of the official tool.
    fn check(&mut self, _rest: Vec<String>) -> Result<(), String> {
        if self.topic.is_empty() || self.channel.is_empty() {
            return Err("--topic and --channel are required".to_owned());
        }
        let durations = [
            ("interval", self.interval),
            ("http-client-connect-timeout", self.http_client_connect_timeout),
            ("http-client-request-timeout", self.http_client_request_timeout),
        ];
        if let Some((flag, _)) = durations.iter().find(|(_, duration)| duration.is_zero()) {
            return Err(format!("--{flag} should be positive"));
        }
        if self.count.is_some_and(|count| count <= 0) {
            return Err("--count should be positive".to_owned());
        }
        one_kind("nsqd-http-address", &self.nsqds, &self.lookupds)?;
        let lists = [("nsqd-http-address", &self.nsqds), ("lookupd-http-address", &self.lookupds)];
        for (flag, addresses) in lists {
            if addresses.iter().any(|address| address.contains("://")) {
                return Err(format!("--{flag} error - address should not contain scheme"));
            }
        }
        self.secret.check()
    }
}

/// Sums over all nodes, from one poll.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Sums {
    depth: i64,
    backend_depth: i64,
    in_flight: i64,
    deferred: i64,
    requeued: u64,
    timed_out: u64,
    messages: u64,
    clients: i64,
}

impl Sums {
    fn add(&mut self, channel: &ChannelStats) {
        self.depth += channel.depth;
        self.backend_depth += channel.backend_depth;
        self.in_flight += channel.in_flight_count;
        self.deferred += channel.deferred_count;
        self.requeued += channel.requeue_count;
        self.timed_out += channel.timeout_count;
        self.messages += channel.message_count;
        self.clients += channel.client_count;
    }

    /// The row, with rates since `before`.
    fn row(&self, before: &Self, interval: Duration) -> String {
        // A restarted node counts from 0 again, so this can be negative.
        let came = self.messages as i64 - before.messages as i64;
        let left = came - (self.depth - before.depth);
        // Cut off, not rounded, as in Go.
        let rate = |count: i64| (count as f64 / interval.as_secs_f64()) as i64;
        format!(
            "{:7} {:7} | {:7} {:7} {:7} {:5} {:5} | {:7} {:7} {:12} {:7}\n",
            rate(came),
            rate(left),
            self.depth,
            self.depth - self.backend_depth,
            self.backend_depth,
            self.in_flight,
            self.deferred,
            self.requeued,
            self.timed_out,
            self.messages,
            self.clients
        )
    }
}

/// Prints rows until `-count` of them or a signal.
pub(super) fn main(flags: StatFlags) -> ExitCode {
    command_line::block_on(async {
        let stopped = command_line::stopped();
        let mut hung_up = signal(SignalKind::hangup()).expect("the runtime listens for signals");
        tokio::select! {
            ended = print_rows(&flags) => ended.err().unwrap_or(ExitCode::SUCCESS),
            () = stopped => ExitCode::SUCCESS,
            _ = hung_up.recv() => ExitCode::SUCCESS,
        }
    })
}

async fn print_rows(flags: &StatFlags) -> Result<(), ExitCode> {
    let timeouts = (flags.http_client_connect_timeout, flags.http_client_request_timeout);
    let servers = flags.secret.given_to(Servers::new(timeouts.0, timeouts.1));
    // Rates are for this interval, so the time of a poll must not be added to it.
    let mut ticks = interval(flags.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let rows_max = flags.count.map_or(u64::MAX, |count| u64::from(count.unsigned_abs()));
    let mut before = None;
    for row in 0..=rows_max {
        ticks.tick().await;
        let found = ask(&servers, flags).await.map_err(|why| command_line::fail(&why))?;
        let mut text = String::new();
        if row % HEADER_EVERY == 0 {
            text.push_str(HEADER);
        }
        if let Some(before) = before.replace(found) {
            text.push_str(&found.row(&before, flags.interval));
        }
        command_line::print(text.as_bytes())?;
    }
    Ok(())
}

/// Sums the channel over all nodes.
async fn ask(servers: &Servers, flags: &StatFlags) -> Result<Sums, String> {
    let StatFlags { topic, channel, nsqds, lookupds, .. } = flags;
    let nodes = match lookupds.is_empty() {
        true => nsqds.clone(),
        false => producers(servers, topic, lookupds).await?,
    };
    let (name, of) = (escaped(topic), escaped(channel));
    let path = format!("/stats?format=json&include_clients=false&topic={name}&channel={of}");
    let mut sums = None;
    for stats in servers.get_all::<StatsDocument>(&nodes, &path, |_| {}).await {
        let stats = stats.map_err(|error| format!("ERROR: failed to get nsqd stats - {error}"))?;
        let topics = stats.topics.iter().flatten().filter(|found| found.topic_name == *topic);
        let channels = topics.flat_map(|topic| &topic.channels);
        for found in channels.filter(|found| found.channel_name == *channel) {
            sums.get_or_insert_with(Sums::default).add(found);
        }
    }
    let none = || {
        format!(
            "ERROR: failed to find channel({channel}) in stats metadata for topic({topic}) of {}",
            nodes.join(", ")
        )
    };
    sums.ok_or_else(none)
}

/// HTTP addresses of the nodes that have the topic, each once.
async fn producers(
    servers: &Servers,
    topic: &str,
    lookupds: &[String],
) -> Result<Vec<String>, String> {
    let path = format!("/lookup?topic={}", escaped(topic));
    let mut nodes = Vec::new();
    for found in servers.get_all::<LookupDocument>(lookupds, &path, |_| {}).await {
        let found =
            found.map_err(|error| format!("ERROR: failed to get topic producers - {error}"))?;
        for producer in found.producers {
            let node = producer.http_address();
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
    }
    match nodes.is_empty() {
        true => Err(format!("ERROR: no node has topic({topic})")),
        false => Ok(nodes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_official_columns_and_rates_that_are_cut_off() {
        let before = Sums { depth: 5, messages: 100, ..Sums::default() };
        let now = Sums {
            depth: 8,
            backend_depth: 2,
            in_flight: 3,
            deferred: 4,
            requeued: 5,
            timed_out: 6,
            messages: 111,
            clients: 7,
        };
        let expected = "      5       4 |       8       6       2     3     4 \
            |       5       6          111       7\n";
        assert_eq!(now.row(&before, Duration::from_secs(2)), expected);
        let restarted = Sums::default().row(&now, Duration::from_secs(2));
        assert!(restarted.starts_with("    -55     -51 |"), "{restarted}");
        assert_eq!(HEADER.lines().last().map(str::len), Some(expected.len() - 1));
    }

    #[test]
    fn flags_that_make_no_sense_are_refused_by_name() {
        let node = "-nsqd-http-address=a:1";
        let names = "-topic=t -channel=c";
        let mistakes = [
            (node.to_owned(), "--topic and --channel are required"),
            (format!("{names} {node} -interval=0"), "--interval should be positive"),
            (format!("{names} {node} -interval=-1s"), "--interval should be positive"),
            (format!("{names} {node} -count=-1"), "--count should be positive"),
            (names.to_owned(), "--nsqd-http-address or --lookupd-http-address required"),
            (
                format!("{names} -lookupd-http-address=https://a:1"),
                "--lookupd-http-address error - address should not contain scheme",
            ),
        ];
        for (line, message) in mistakes {
            let mut flags = StatFlags::try_parse_from(
                std::iter::once("nsq_stat".to_owned())
                    .chain(line.split_whitespace().map(|word| format!("-{word}"))),
            )
            .unwrap();
            assert_eq!(flags.check(Vec::new()), Err(message.to_owned()), "{line}");
        }
    }
}
