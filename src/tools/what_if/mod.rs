//! Describes a running cluster, or one in config files, for `grapevine simulate what-if`.
//!
//! This is here because the simulator has no sockets. `simulations/src/what_if.rs` plays the
//! outages.

mod backlogs;
mod files;
mod running;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgMatches, Args as _, Command, CommandFactory as _};
use grapevine_broker::{Pattern, Policies};
use grapevine_config::{
    Durability, Options, POLICY_BYTES_MAX, ReplicasRule, Safety, parse_policies, read_text,
};
use grapevine_format::listed;
use grapevine_gossip::config::Profile;
use grapevine_protocol::{TopicName, is_ephemeral};
use grapevine_simulations::cli::{ClusterArgs, SimulateArgs};
use grapevine_simulations::plan;
use grapevine_simulations::what_if::{Backlog, Cluster, Node, Settings, Topic};

use super::client_flags::ClientFlags;

/// Messages per second of a topic whose traffic is not known.
const UNKNOWN_RATE: f64 = 100.0;

/// Messages per second of all idle topics together. With none, no setting would lose anything.
const IDLE_RATE: f64 = 10.0;

/// Size of a message in bytes, if the topic has had none.
const UNKNOWN_BODY_BYTES: u64 = 100;

/// The default of `-sync-timeout`.
const SIMULATED_SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The default of `-sync-every`.
const USUAL_SYNC_EVERY: u64 = 2500;

/// Most names that a note lists.
const NAMES_SHOWN_MAX: usize = 5;

/// What nodes or files say about a cluster.
struct Found {
    nodes: Vec<FoundNode>,
    topics: BTreeMap<String, FoundTopic>,
    policies: String,
    notes: Vec<String>,
    left_out: Option<String>,
}

struct FoundNode {
    name: String,
    options: Options,
}

#[derive(Default)]
struct FoundTopic {
    /// Messages per second; `None`: not known.
    rate: Option<f64>,
    /// Messages per second since the nodes started.
    average_rate: f64,
    body_bytes: Option<u64>,
    channels: Vec<String>,
    /// Unfinished messages, by the index of their node.
    backlog: BTreeMap<usize, Backlog>,
    /// The index of its home.
    home: Option<usize>,
    /// The factor of `POST /topic/replicas`, which overrides policies and flags.
    requested_replicas: Option<usize>,
}

/// The flags of `grapevine simulate`. `what-if` has those of every command that connects to nodes.
pub fn simulate_flags() -> Command {
    let client = ClientFlags::augment_args(Command::new("client"));
    let client = client
        .get_arguments()
        .map(|it| it.clone().value_name("FILE").help_heading("Options for the connection"));
    let client = Vec::from_iter(client);
    SimulateArgs::command().mut_subcommands(|command| match command.get_name() {
        "what-if" => command.args(&client),
        _ => command,
    })
}

/// Runs `grapevine simulate`.
pub fn simulate(args: Vec<String>) -> ExitCode {
    grapevine_simulations::cli::main(simulate_flags(), args, read_cluster)
}

fn read_cluster(args: &ClusterArgs, flags: &ArgMatches) -> Result<Cluster, String> {
    let is_running = args.config.is_empty() && args.nodes.is_none() && args.zones.is_empty();
    let mut found = if is_running { running::read(args, flags)? } else { files::read(args)? };
    if let Some(path) = &args.policy_file {
        found.policies = read_policies(path)?;
    }
    let policies = parse_policies(&found.policies)?;
    for topic in &args.topic {
        let known = found.topics.entry(topic.name.clone()).or_default();
        known.rate = topic.rate.or(known.rate);
        if known.channels.is_empty() {
            known.channels = channels_in_policies(&policies, &topic.name);
        }
        if let Some(channel) = topic.channel.as_ref().filter(|it| !known.channels.contains(it)) {
            known.channels.push(channel.clone());
        }
    }
    if found.topics.is_empty() {
        found.topics = examples(&policies, &found.nodes);
        let names = listed(found.topics.keys(), NAMES_SHOWN_MAX);
        found.notes.push(format!(
            "No topic is known, so these stand in: {names}. --topic NAME=RATE names yours."
        ));
    }
    Ok(found.into_cluster(&policies))
}

fn read_policies(path: &Path) -> Result<String, String> {
    let text = read_text(path, POLICY_BYTES_MAX as u64);
    let checked = text.and_then(|text| parse_policies(&text).map(|_| text));
    checked.map_err(|why| format!("{}: {why}", path.display()))
}

/// What stands for `*` in a pattern.
const ANY: &str = "example";

/// A durable name that matches a pattern.
fn matching(pattern: &Pattern) -> Option<String> {
    let name = pattern.as_str().replace('*', ANY);
    (TopicName::new(&name).is_ok() && !is_ephemeral(&name)).then_some(name)
}

/// A channel for each pattern that the policies of a topic have.
fn channels_in_policies(policies: &Policies, topic: &str) -> Vec<String> {
    let of_topic = policies.iter().filter(|policy| policy.topic.fits(topic));
    let names = of_topic.filter_map(|policy| matching(policy.channel.as_ref()?));
    BTreeSet::from_iter(names).into_iter().collect()
}

/// A topic for the pattern of each policy, one that is likely to match none, and one for the
/// lowest factor in `-replicas`.
fn examples(policies: &Policies, nodes: &[FoundNode]) -> BTreeMap<String, FoundTopic> {
    const FEWEST: &str = "example_with_fewest_replicas";
    let names =
        policies.iter().filter_map(|policy| matching(&policy.topic)).chain([ANY.to_owned()]);
    let mut topics = BTreeMap::from_iter(names.map(|name| {
        let channels = channels_in_policies(policies, &name);
        (name, FoundTopic { channels, ..FoundTopic::default() })
    }));
    let lower = nodes.iter().filter_map(|node| {
        let fewest = usize::from(ReplicasRule::fewest_replicas(&node.options.replicas));
        (fewest < configured_replicas(policies, &node.options, ANY)).then_some(fewest)
    });
    if let Some(fewest) = lower.min().filter(|_| policies.replicas(FEWEST).is_none()) {
        let topic = FoundTopic { requested_replicas: Some(fewest), ..FoundTopic::default() };
        topics.insert(FEWEST.to_owned(), topic);
    }
    topics
}

/// The replication factor of a topic at a node, unless a request overrides it.
fn configured_replicas(policies: &Policies, options: &Options, topic: &str) -> usize {
    let by_flag = || ReplicasRule::replicas_of(&options.replicas, topic);
    policies.replicas(topic).unwrap_or_else(by_flag).max(options.safety.replicas_min()).into()
}

impl Found {
    fn into_cluster(mut self, policies: &Policies) -> Cluster {
        let idle = self.topics.values().filter(|topic| topic.rate == Some(0.0)).count();
        self.use_averages(IDLE_RATE / idle as f64);
        if let Some(names) = self.replace_rates(Some(0.0), IDLE_RATE / idle as f64) {
            self.notes.push(format!(
                "No traffic was seen for {names}, so at most {IDLE_RATE} messages a second are \
                 assumed in all."
            ));
        }
        if let Some(names) = self.replace_rates(None, UNKNOWN_RATE) {
            self.notes.push(format!(
                "No rate is known for {names}, so each gets {UNKNOWN_RATE} messages a second."
            ));
        }
        let syncs_otherwise = |it: &Options| {
            it.sync_timeout != SIMULATED_SYNC_TIMEOUT || it.sync_every != USUAL_SYNC_EVERY
        };
        if self.nodes.iter().any(|node| syncs_otherwise(&node.options)) {
            self.notes.push(format!(
                "Simulated nodes sync every {} s, whatever sync_timeout and sync_every are. \
                 A power cut loses more with rarer syncs, and less with more frequent ones.",
                SIMULATED_SYNC_TIMEOUT.as_secs()
            ));
        }
        let settings = self.settings();
        let topics = self.topics.into_iter().map(|(name, topic)| {
            let replicas = self.nodes.iter().map(|node| {
                let configured = || configured_replicas(policies, &node.options, &name);
                node.fitted(topic.requested_replicas.unwrap_or_else(configured), self.nodes.len())
            });
            let backlog =
                (0..self.nodes.len()).map(|it| topic.backlog.get(&it).copied().unwrap_or_default());
            Topic {
                count: 1,
                rate: topic.rate.unwrap_or(UNKNOWN_RATE),
                body_bytes: topic.body_bytes.unwrap_or(UNKNOWN_BODY_BYTES),
                backlog: backlog.collect(),
                home: topic.home.filter(|_| policies.needs_home(&name)),
                replicas: replicas.collect(),
                channels: topic.channels,
                name,
            }
        });
        Cluster {
            topics: topics.collect(),
            nodes: self.nodes.iter().map(|it| it.node(self.nodes.len())).collect(),
            policies: self.policies,
            settings,
            notes: self.notes,
            left_out: self.left_out,
        }
    }

    /// Gives the topics that were between two bursts their average rates, but at least `least`.
    fn use_averages(&mut self, least: f64) {
        let mut names = Vec::new();
        for (name, topic) in &mut self.topics {
            if topic.rate == Some(0.0) && topic.average_rate > 0.0 {
                topic.rate = Some(topic.average_rate.max(least));
                names.push(name);
            }
        }
        if !names.is_empty() {
            let names = listed(names, NAMES_SHOWN_MAX);
            self.notes.push(format!(
                "Traffic has paused for {names}, so at least the average since the nodes started \
                 is assumed. --topic NAME=RATE sets the rate of a burst."
            ));
        }
    }

    /// Gives the topics with the rate `found` another one. Returns their names, if there are any.
    fn replace_rates(&mut self, found: Option<f64>, assumed: f64) -> Option<String> {
        let mut names = Vec::new();
        for (name, topic) in self.topics.iter_mut().filter(|(_, topic)| topic.rate == found) {
            topic.rate = Some(assumed);
            names.push(name);
        }
        (!names.is_empty()).then(|| listed(names, NAMES_SHOWN_MAX))
    }

    /// The greatest value that any node has for each setting.
    fn settings(&mut self) -> Settings {
        Settings {
            takeover_after: self.greatest("takeover_after", |it| it.takeover_after),
            repair_after: self.greatest("repair_after", |it| it.repair_after),
            replication_timeout: self.greatest("replication_timeout", |it| it.replication_timeout),
            drain_on_stop: self.greatest("drain_on_stop", |it| it.drain_on_stop),
            stop_wait: self.greatest("stop_wait", |it| it.stop_wait),
            mem_queue_size: self.greatest("mem_queue_size", |it| it.mem_queue_size),
        }
    }

    fn greatest<T: Copy + Default + Ord>(&mut self, key: &str, value: fn(&Options) -> T) -> T {
        let values = self.nodes.iter().map(|node| value(&node.options));
        if values.clone().min() != values.clone().max() {
            self.notes.push(format!("The nodes differ in {key}, so all get the greatest value."));
        }
        values.max().unwrap_or_default()
    }
}

impl FoundNode {
    /// A number of replicas. Under `-safety` it does not exceed the number of `nodes`.
    fn fitted(&self, replicas: usize, nodes: usize) -> usize {
        if self.options.safety == Safety::Process { replicas } else { replicas.min(nodes) }
    }

    fn node(&self, nodes: usize) -> Node {
        let options = &self.options;
        Node {
            name: self.name.clone(),
            zone: options.topology_zone.clone(),
            durability: match options.durability {
                Durability::Memory => plan::Durability::Memory,
                Durability::Os => plan::Durability::Kernel,
                Durability::Fsync => plan::Durability::Fsync,
            },
            min_replicas: self
                .fitted(usize::try_from(options.min_replicas).unwrap_or(usize::MAX), nodes),
            is_wan: options.gossip.profile == Profile::Wan,
            has_gateway: options.gateway || !options.gateway_tcp_address.is_off(),
        }
    }
}

/// The names of hosts, if they tell nodes apart: without their domains, if those do not matter.
fn host_names(hosts: Vec<String>) -> Option<Vec<String>> {
    let short = |host: &String| match host.parse::<std::net::IpAddr>() {
        Ok(_) => host.clone(),
        Err(_) => host.split('.').next().unwrap_or_default().to_owned(),
    };
    if_distinct(hosts.iter().map(short).collect()).or_else(|| if_distinct(hosts))
}

/// The names, if no two of them are equal and none is empty.
fn if_distinct(names: Vec<String>) -> Option<Vec<String>> {
    let distinct = std::collections::BTreeSet::from_iter(names.iter().filter(|it| !it.is_empty()));
    (distinct.len() == names.len()).then_some(names)
}
