//! `nsq_stat`: a table of one channel, summed over the nodes that have it.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use grapevine_admin::sums::{self, ChannelSums, HostStats};
use grapevine_clock::wall_ns;
use grapevine_config::one_kind;
use grapevine_protocol::documents::{LookupDocument, StatsDocument};
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::servers::{Servers, escaped};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval};

use super::client_flags::ClientFlags;
use super::command_line::{self, NsqTool, positive};
use super::view::{note, partial_lookup};

/// The header is repeated after this many polls.
const HEADER_EVERY: u64 = 25;

const HEADER: &str = "\
------rate------+----------------depth----------------+--------------metadata---------------
ingress  egress |   total     mem    disk inflt   def |     req     t-o         msgs clients
";

#[derive(Clone, Debug, Parser)]
#[command(name = "nsq_stat")]
pub struct StatFlags {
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
    client: ClientFlags,
}

impl NsqTool for StatFlags {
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
        self.client.check()
    }

    /// Prints rows until `-count` of them or a signal.
    fn run(self) -> ExitCode {
        command_line::block_on(async {
            let stopped = command_line::stopped();
            let mut hangup = signal(SignalKind::hangup()).expect("the runtime listens for signals");
            tokio::select! {
                ended = print_rows(&self) => ended.err().unwrap_or(ExitCode::SUCCESS),
                () = stopped => ExitCode::SUCCESS,
                _ = hangup.recv() => ExitCode::SUCCESS,
            }
        })
    }
}

/// The row of a poll, with rates since `before`.
fn row(now: &ChannelSums, before: &ChannelSums, interval: Duration) -> String {
    // A restarted node counts from 0 again, so this can be negative.
    let came = now.message_count as i64 - before.message_count as i64;
    let left = came - (now.depth - before.depth);
    // Cut off, not rounded, as in Go.
    let rate = |count: i64| (count as f64 / interval.as_secs_f64()) as i64;
    format!(
        "{:7} {:7} | {:7} {:7} {:7} {:5} {:5} | {:7} {:7} {:12} {:7}\n",
        rate(came),
        rate(left),
        now.depth,
        now.depth - now.backend_depth,
        now.backend_depth,
        now.in_flight_count,
        now.deferred_count,
        now.requeue_count,
        now.timeout_count,
        now.message_count,
        now.client_count
    )
}

async fn print_rows(flags: &StatFlags) -> Result<(), ExitCode> {
    let timeouts = (flags.http_client_connect_timeout, flags.http_client_request_timeout);
    let named = [&flags.nsqds[..], &flags.lookupds].concat();
    let servers = flags.client.servers(timeouts.0, timeouts.1);
    let servers = servers.among_members_of(move || named.clone());
    // Rates are for this interval, so the time of a poll must not be added to it.
    let mut ticks = interval(flags.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let rows_max = flags.count.map_or(u64::MAX, |count| u64::from(count.unsigned_abs()));
    let mut before = None;
    let mut warned = Vec::new();
    for poll in 0..=rows_max {
        ticks.tick().await;
        let (found, warnings) =
            tokio::join!(ask(&servers, flags), partial_lookups(&servers, flags));
        for warning in warnings.iter().filter(|it| !warned.contains(*it)) {
            note(warning);
        }
        warned = warnings;
        let found = found.map_err(|why| command_line::fail(&why))?;
        let mut text = String::new();
        if poll % HEADER_EVERY == 0 {
            text.push_str(HEADER);
        }
        if let Some(before) = before.replace(found.clone()) {
            text.push_str(&row(&found, &before, flags.interval));
        }
        command_line::print(text.as_bytes())?;
    }
    Ok(())
}

/// A warning for each lookup that leaves out nodes, which the sums then lack too.
async fn partial_lookups(servers: &Servers, flags: &StatFlags) -> Vec<String> {
    let mut warnings = Vec::new();
    for lookup in &flags.lookupds {
        warnings.extend(partial_lookup(servers, lookup, &flags.topic).await);
    }
    warnings
}

/// Sums the channel over all nodes.
async fn ask(servers: &Servers, flags: &StatFlags) -> Result<ChannelSums, String> {
    let StatFlags { topic, channel, nsqds, lookupds, .. } = flags;
    let nodes = match lookupds.is_empty() {
        true => nsqds.clone(),
        false => producers(servers, topic, lookupds).await?,
    };
    let name = escaped(topic);
    let of = escaped(channel);
    let path = format!("/stats?format=json&include_clients=false&topic={name}&channel={of}");
    let mut hosts = Vec::new();
    for (node, stats) in servers.get_all::<StatsDocument>(&nodes, &path, Timeout::Full).await {
        let stats = stats.map_err(|error| format!("ERROR: failed to get nsqd stats - {error}"))?;
        hosts.push(HostStats::new(node, String::new(), stats));
    }
    let none = || {
        format!(
            "ERROR: failed to find channel({channel}) in stats metadata for topic({topic}) of {}",
            nodes.join(", ")
        )
    };
    sums::channel(topic, channel, &hosts, wall_ns()).ok_or_else(none)
}

/// HTTP addresses of the nodes that have the topic, each once.
async fn producers(
    servers: &Servers,
    topic: &str,
    lookupds: &[String],
) -> Result<Vec<String>, String> {
    let path = format!("/lookup?topic={}", escaped(topic));
    let mut nodes = Vec::new();
    for (_, found) in servers.get_all::<LookupDocument>(lookupds, &path, Timeout::Full).await {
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
        let before = ChannelSums { depth: 5, message_count: 100, ..ChannelSums::default() };
        let now = ChannelSums {
            depth: 8,
            backend_depth: 2,
            in_flight_count: 3,
            deferred_count: 4,
            requeue_count: 5,
            timeout_count: 6,
            message_count: 111,
            client_count: 7,
            ..ChannelSums::default()
        };
        let expected = "      5       4 |       8       6       2     3     4 \
            |       5       6          111       7\n";
        assert_eq!(row(&now, &before, Duration::from_secs(2)), expected);
        let restarted = row(&ChannelSums::default(), &now, Duration::from_secs(2));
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
