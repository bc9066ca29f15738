//! The flags of `simulate what-if`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Args};

use crate::parse::time;
use crate::plan::Durability;
use crate::what_if::{Cluster, Safety};

/// Reads the cluster that the flags name. The simulator opens no sockets, so the program does that.
/// It finds the flags that it has added to `what-if` in the matches.
pub type ReadCluster = fn(&ClusterArgs, &ArgMatches) -> Result<Cluster, String>;

/// Flags of `simulate what-if`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  grapevine simulate what-if --nsqd-http-address n1:4151\n  \
    grapevine simulate what-if --nodes 5 --zones a,b --safety machine --topic orders=500\n  \
    grapevine simulate what-if --config node.toml --nodes 3 --survive lose-node\n\n\
    Outages: lose-node-NAME, lose-zone-NAME, cut-node-NAME, cut-zone-NAME, \
    crash-NAME, power-cut\nand rolling-restart.\nA kind without a name, such as lose-node, \
    means all of that kind, and `all` means all.\n\n\
    Exit codes: 0 no outage of --survive loses an acknowledged message, 1 one does, \
    2 invalid command\nline or file, or the cluster cannot be read, 4 a run has ended early \
    because a rule was broken.")]
pub struct WhatIfArgs {
    /// Where the cluster is read from.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Try this safety at all nodes
    #[arg(long, value_name = "LEVEL")]
    pub safety: Option<Safety>,
    /// Try it with consumers that use a gateway, instead of polling a lookup once a minute
    #[arg(long)]
    pub gateway: bool,
    /// Try this replication factor for all topics
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub replicas: Option<u8>,
    /// Try this min_replicas at all nodes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub min_replicas: Option<u8>,
    /// Try this durability at all nodes: memory, os or fsync
    #[arg(long, value_name = "LEVEL", value_parser = durability)]
    pub durability: Option<Durability>,
    /// Play only these outages, and those of --survive
    #[arg(long, value_name = "OUTAGE,..", value_delimiter = ',')]
    pub outage: Vec<String>,
    /// Exit with 1 if one of these outages loses an acknowledged message
    #[arg(long, value_name = "OUTAGE,..", value_delimiter = ',')]
    pub survive: Vec<String>,
    /// How long a node or a zone is cut off
    #[arg(long, value_name = "TIME", value_parser = cut_for, default_value = "3m")]
    pub cut_for: Duration,
    /// Write the scenario of each outage into this directory, for `simulate run`
    #[arg(long, value_name = "DIR")]
    pub save: Option<PathBuf>,
    /// Write the HTML page of each outage into this directory
    #[arg(long, value_name = "DIR")]
    pub html: Option<PathBuf>,
}

/// The flags that describe the cluster.
#[derive(Clone, Debug, Args)]
pub struct ClusterArgs {
    /// HTTP address of any node of a running cluster; the role `read` is enough (default:
    /// the variable GRAPEVINE_NSQD_HTTP_ADDRESS, or 127.0.0.1:4151)
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["config", "nodes", "zones"])]
    pub nsqd_http_address: Vec<String>,
    /// Read this config file of a node instead of a running cluster; give it once for each node, or
    /// once for all
    #[arg(long, value_name = "FILE")]
    pub config: Vec<String>,
    /// Number of nodes, instead of a running cluster (default: one for each file, or 3)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub nodes: Option<u16>,
    /// Zones, which get those nodes in turn (default: topology_zone of the files)
    #[arg(long, value_name = "ZONE,..", value_delimiter = ',')]
    pub zones: Vec<String>,
    /// Use these policies instead of the cluster's
    #[arg(long, value_name = "FILE")]
    pub policy_file: Option<PathBuf>,
    /// Add a topic with its messages per second, or change the rate of one: orders=500. It has the
    /// channels that policies name, and orders/billing adds one
    #[arg(long, value_name = "NAME[=RATE]", value_parser = topic)]
    pub topic: Vec<TopicArg>,
}

/// One value of `--topic`.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicArg {
    /// A valid name of a topic.
    pub name: String,
    /// A valid name of one of its channels.
    pub channel: Option<String>,
    /// Messages per second.
    pub rate: Option<f64>,
}

/// Allowed rates of a topic, in messages per second.
const RATES: std::ops::RangeInclusive<f64> = 0.01..=1e9;

/// Allowed lengths of a cut. Failovers and repairs are long over after an hour.
const CUTS: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);

fn topic(text: &str) -> Result<TopicArg, String> {
    let (name, rate) = text.split_once('=').map_or((text, None), |(name, it)| (name, Some(it)));
    let (name, channel) = name.split_once('/').map_or((name, None), |(name, it)| (name, Some(it)));
    let is_valid =
        |name: &str| grapevine_protocol::TopicName::new(name).is_ok_and(|it| !it.is_ephemeral());
    if !is_valid(name) || !channel.is_none_or(is_valid) {
        return Err("a name has 1 to 64 characters out of letters, digits, ., _ and -".to_owned());
    }
    let rate = rate.map(|rate| {
        let rate = rate.trim_end_matches("/s").parse().ok().filter(|rate| RATES.contains(rate));
        rate.ok_or("a rate is from 0.01 to 1000000000 messages per second: orders=500")
    });
    Ok(TopicArg {
        name: name.to_owned(),
        channel: channel.map(str::to_owned),
        rate: rate.transpose()?,
    })
}

fn durability(text: &str) -> Result<Durability, String> {
    let is_named = |it: &Durability| crate::what_if::durability_name(*it) == text;
    Durability::ANY.into_iter().find(is_named).ok_or_else(|| "write memory, os or fsync".to_owned())
}

fn cut_for(text: &str) -> Result<Duration, String> {
    Some(time(text)?).filter(|it| CUTS.contains(it)).ok_or_else(|| "write 1s to 1h".to_owned())
}
