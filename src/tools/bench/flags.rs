//! The command line of `grapevine bench`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Parser, ValueEnum as _};
use grapevine_client::Options;
use grapevine_config::is_host_port;
use grapevine_config::values::{count, duration, size};

use super::workloads::Workload;
use crate::client_flags::ClientFlags;
use crate::command_line::{client_option, user_agent};

/// Maximum size of a batch. Each connection keeps one in memory.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// Minimum write timeout. A server with a busy disk can stop reading for a while.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// What is measured, and how.
#[derive(Clone, Debug, Parser)]
pub struct BenchFlags {
    /// HTTP address of the server, any nsqd
    #[arg(long, value_name = "string", default_value = "127.0.0.1:4151")]
    pub(super) nsqd_http_address: String,
    /// TCP address of the server (default: its HTTP host, and the port that it says it has)
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) nsqd_tcp_address: String,
    /// HTTP address of a second server, which is measured in turn with the first
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) against: String,
    /// TCP address of the second server (default: as for the first)
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) against_tcp_address: String,
    /// workloads, separated by commas: batches, fan-out, single, pipelined, http, latency,
    /// topics, connections (default: all)
    #[arg(long, value_name = "string", default_value = "")]
    only: String,
    /// how often each workload runs; medians are shown
    #[arg(long, value_name = "int", default_value = "3", value_parser = count)]
    pub(super) rounds: u64,
    /// how long a workload publishes, at most
    #[arg(long, value_name = "duration", default_value = "1s", value_parser = duration)]
    pub(super) duration: Duration,
    /// how many messages it publishes, at most; they are in the server until it ends
    #[arg(long, value_name = "int", default_value = "1000000", value_parser = count)]
    pub(super) messages: u64,
    /// bytes of a message
    #[arg(long, value_name = "int", default_value = "200", value_parser = size)]
    pub(super) size: u64,
    /// messages of a batch
    #[arg(long, value_name = "int", default_value = "200", value_parser = count)]
    pub(super) batch: u64,
    /// connections that publish, and then as many that consume
    #[arg(long, value_name = "int", default_value = "2", value_parser = count)]
    pub(super) clients: u64,
    /// messages that a consumer may have without an answer
    #[arg(long, value_name = "int", default_value = "2500", value_parser = count)]
    pub(super) max_in_flight: u64,
    /// fan-out: number of channels
    #[arg(long, value_name = "int", default_value = "8", value_parser = count)]
    pub(super) channels: u64,
    /// http: connections, each with one request at a time
    #[arg(long, value_name = "int", default_value = "16", value_parser = count)]
    pub(super) http_connections: u64,
    /// latency: messages a second
    #[arg(long, value_name = "int", default_value = "10000", value_parser = count)]
    pub(super) rate: u64,
    /// topics: how many
    #[arg(long, value_name = "int", default_value = "1000", value_parser = count)]
    pub(super) topics: u64,
    /// connections: how many
    #[arg(long, value_name = "int", default_value = "1000", value_parser = count)]
    pub(super) connections: u64,
    /// option of every connection, as tls_v1 (may be given multiple times)
    #[arg(long = "client-opt")]
    #[arg(value_parser = client_option)]
    client_options: Vec<String>,
    #[command(flatten)]
    pub(super) client: ClientFlags,
    /// print JSON
    #[arg(long)]
    pub(super) json: bool,
    /// What `only` says.
    #[arg(skip)]
    pub(super) workloads: Vec<Workload>,
    /// What `client_options` say together.
    #[arg(skip)]
    pub(super) options: Options,
}

impl BenchFlags {
    /// Checks all flags together. The error is one line with a flag's name.
    pub(super) fn check(&mut self) -> Result<(), String> {
        self.check_addresses()?;
        let ranges = [
            ("rounds", self.rounds, 1, 1_000),
            ("messages", self.messages, 1, 1_000_000_000),
            // A message of the latency workload carries a time.
            ("size", self.size, 8, 16 << 20),
            ("batch", self.batch, 1, 100_000),
            ("clients", self.clients, 1, 128),
            ("max-in-flight", self.max_in_flight, 1, 1_000_000),
            ("channels", self.channels, 1, 100),
            ("http-connections", self.http_connections, 1, 10_000),
            ("rate", self.rate, 1, 1_000_000),
            ("topics", self.topics, 1, 100_000),
            ("connections", self.connections, 1, 50_000),
        ];
        for (flag, value, min, max) in ranges {
            if !(min..=max).contains(&value) {
                return Err(format!("-{flag}={value}: want {min} to {max}"));
            }
        }
        if !(Duration::from_millis(1)..=Duration::from_secs(3_600)).contains(&self.duration) {
            return Err(format!("-duration={:?}: want 1ms to 1h", self.duration));
        }
        if self.batch * self.size > BATCH_BYTES_MAX {
            let most = BATCH_BYTES_MAX / self.size;
            return Err(format!("-batch={}: want at most {most} of this -size", self.batch));
        }
        self.workloads = match self.only.as_str() {
            "" => Workload::value_variants().to_vec(),
            names => workloads(names)?,
        };
        self.client.check()?;
        self.options = self.client.options("client-opt", &self.client_options)?;
        self.options.user_agent = user_agent("grapevine_bench");
        self.options.write_timeout = self.options.write_timeout.max(WRITE_TIMEOUT);
        Ok(())
    }

    fn check_addresses(&self) -> Result<(), String> {
        let addresses = [
            ("nsqd-http-address", &self.nsqd_http_address, false),
            ("nsqd-tcp-address", &self.nsqd_tcp_address, true),
            ("against", &self.against, true),
            ("against-tcp-address", &self.against_tcp_address, true),
        ];
        for (flag, address, may_be_empty) in addresses {
            let is_left_out = may_be_empty && address.is_empty();
            if !is_left_out && !is_host_port(address) {
                return Err(format!("-{flag}={address} is not host:port"));
            }
        }
        if self.against.is_empty() && !self.against_tcp_address.is_empty() {
            return Err("-against-tcp-address needs -against".to_owned());
        }
        Ok(())
    }
}

/// Reads names such as `latency,single`. Each workload comes once, in the order of the table.
fn workloads(names: &str) -> Result<Vec<Workload>, String> {
    let read = |name: &str| {
        Workload::from_str(name, false).map_err(|_| {
            let all = Vec::from_iter(Workload::value_variants().iter().map(|it| it.name()));
            format!("-only: no workload is called {name:?}; want {}", all.join(", "))
        })
    };
    names
        .split(',')
        .map(str::trim)
        .map(read)
        .collect::<Result<BTreeSet<_>, _>>()
        .map(Vec::from_iter)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str) -> Result<BenchFlags, String> {
        let mut flags = BenchFlags::try_parse_from(format!("bench {line}").split_whitespace())
            .map_err(|error| error.to_string())?;
        flags.check().map(|()| flags)
    }

    #[test]
    fn workloads_are_all_or_those_that_are_named() {
        assert_eq!(check("").unwrap().workloads, Workload::value_variants());
        let two = check("--only=latency,batches").unwrap().workloads;
        assert_eq!(two, [Workload::Batches, Workload::Latency]);
    }

    #[test]
    fn a_mistake_is_told_with_what_is_accepted() {
        let mistakes = [
            ("--rounds=0", "-rounds=0: want 1 to 1000"),
            ("--duration=2h", "-duration=7200s: want 1ms to 1h"),
            ("--size=1000000 --batch=100", "-batch=100: want at most 67 of this -size"),
            ("--http-connections=0", "-http-connections=0: want 1 to 10000"),
            ("--against=here", "-against=here is not host:port"),
            ("--against-tcp-address=a:1", "-against-tcp-address needs -against"),
        ];
        for (line, message) in mistakes {
            assert_eq!(check(line).err().as_deref(), Some(message), "{line}");
        }
        let error = check("--only=latency,speed").unwrap_err();
        assert!(error.contains("\"speed\"; want batches, fan-out"), "{error}");
    }
}
