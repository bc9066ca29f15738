//! The command line of `grapevine cluster`, and the flags of the nodes that follow from it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser};
use grapevine_config::go_flags::{self, Words};
use grapevine_config::values::{count, duration};
use grapevine_config::{Invocation, Options, OptionsError, Safety, ServerOptions as _, file};
use grapevine_node::preflight;
use grapevine_process::terminal;
use grapevine_replication::REPLICAS_MAX;
use grapevine_tools::command_line::mistake;

use super::backups;
use super::lookups::NodeSet;
use super::ports::Service;
use super::scenario::Scenario;

/// Most nodes. More of them on one machine show nothing new.
pub(super) const NODES_MAX: usize = 16;

/// Flags of a node that differ between the nodes, or would lead around their network. The flags of
/// [`Service`] belong here too.
const OWN_FLAGS: [&str; 7] = [
    "data-path",
    "node-id",
    "broadcast-address",
    "broadcast-tcp-port",
    "broadcast-http-port",
    "gossip-advertise-address",
    "gossip-seed-address",
];

const EXAMPLES: &str = "\
grapevine cluster -nodes=3 -demo
grapevine cluster -nodes=3 -safety=machine
grapevine cluster -scenario=outage.toml -check";

/// Flags of `grapevine cluster`.
#[derive(Clone, Debug, Parser)]
#[command(name = "grapevine cluster", before_help = EXAMPLES)]
pub(in crate::cli) struct ClusterFlags {
    /// number of nodes, 1 to 16; further flags for them follow after --, as in:
    /// grapevine cluster -nodes=3 -- -msg-timeout=5s
    #[arg(long, value_name = "int", default_value = "3", value_parser = count)]
    nodes: u64,
    /// what an acknowledged message survives: process, machine or power, as for a node
    #[arg(long, value_name = "string", default_value = "process")]
    safety: Safety,
    /// replication factor: number of nodes that store each message; by default as -safety says
    #[arg(long, value_name = "int", value_parser = count)]
    replicas: Option<u64>,
    /// path to a TOML file of policies, as for a node
    #[arg(long, value_name = "string")]
    policy_file: Option<String>,
    /// give the first node free ports too, instead of the default ports of a node
    #[arg(long)]
    free_ports: bool,
    /// print lines of JSON; the first one has all addresses, and means that the cluster is ready
    #[arg(long)]
    json: bool,
    /// archive of a backup, or a folder with such archives; each becomes a node that cannot reach
    /// its original cluster (may be given multiple times)
    #[arg(long)]
    restore: Vec<String>,
    /// play the faults of this scenario of the simulator, a file or a built-in one, then exit
    #[arg(long, value_name = "string")]
    scenario: Option<String>,
    /// run the scenario's clients too, print their figures beside the simulated ones, and exit
    /// with 1 if the real nodes miss an expectation
    #[arg(long)]
    check: bool,
    /// seed for the values that the scenario leaves open, as for grapevine simulate run
    #[arg(long, value_name = "int", default_value = "0")]
    seed: String,
    /// KEY=VALUE that overrides a key of the scenario (may be given multiple times)
    #[arg(long)]
    set: Vec<String>,
    /// publish and consume a stream through a partition and the crash of a node, then exit
    #[arg(long)]
    demo: bool,
    /// how long the demo publishes before its first fault
    #[arg(long, value_name = "duration", default_value = "3s", value_parser = duration)]
    duration: Duration,
}

/// What the cluster does once it is ready.
#[derive(Debug)]
pub(super) enum Mode {
    /// It takes commands until it is stopped.
    Commands,
    /// With the time before the first fault.
    Demo(Duration),
    Scenario(Box<Scenario>),
}

/// A checked command line.
#[derive(Debug)]
pub(super) struct Setup {
    flags: ClusterFlags,
    mode: Mode,
    node_count: usize,
    /// One for each node, or none.
    backups: Vec<PathBuf>,
    /// The flags for all nodes that the user has given.
    node_flags: Vec<String>,
    /// The options of a node with only those flags.
    node_options: Box<Options>,
}

impl Setup {
    /// The error is the exit code, after help or a bad command line.
    pub(super) fn read(args: Vec<String>) -> Result<Self, ExitCode> {
        let command = ClusterFlags::command();
        let mistake = mistake(&command);
        let words = Words::split(&command, args).map_err(|error| mistake(&with_advice(error)))?;
        if words.is_help {
            terminal::err(&go_flags::usage(&command));
            return Err(ExitCode::SUCCESS);
        }
        Self::check(words).map_err(|why| mistake(&why))
    }

    fn check(words: Words) -> Result<Self, String> {
        let flags: ClusterFlags = go_flags::values(&words.flags).map_err(|it| it.to_string())?;
        let mut node_flags = Vec::new();
        for (name, value) in &words.flags {
            if matches!(name.as_str(), "safety" | "replicas" | "policy-file") {
                node_flags.push(format!("-{name}={value}"));
            }
        }
        node_flags.extend(words.rest);
        let is_given = |name: &str| words.flags.iter().any(|(given, _)| given == name);
        let mode = mode_of(&flags, &node_flags, is_given)?;
        let backups = backups::find(&flags.restore)?;
        let node_count = match &mode {
            _ if backups.len() > NODES_MAX => {
                return Err(format!(
                    "-restore takes at most {NODES_MAX} backups, one of each node"
                ));
            }
            _ if !backups.is_empty() => backups.len(),
            Mode::Scenario(scenario) => scenario.node_count(),
            Mode::Commands | Mode::Demo(_) => usize::try_from(flags.nodes).unwrap_or(usize::MAX),
        };
        if !(1..=NODES_MAX).contains(&node_count) {
            return Err(format!("-nodes must be 1 to {NODES_MAX}"));
        }
        let replicas_max = node_count.min(REPLICAS_MAX.into()) as u64;
        if flags.replicas.is_some_and(|replicas| !(1..=replicas_max).contains(&replicas)) {
            return Err(format!("-replicas must be 1 to {replicas_max} with {node_count} nodes"));
        }

        let node_options = check_node_flags(&node_flags)?;
        Ok(Self { flags, mode, node_count, backups, node_flags, node_options })
    }

    pub(super) const fn mode(&self) -> &Mode {
        &self.mode
    }

    pub(super) const fn node_count(&self) -> usize {
        self.node_count
    }

    pub(super) fn backups(&self) -> &[PathBuf] {
        &self.backups
    }

    pub(super) const fn is_json(&self) -> bool {
        self.flags.json
    }

    pub(super) fn node_options(&self) -> &Options {
        &self.node_options
    }

    /// With the default ports at the first node, the examples of the manual work as they are.
    pub(super) const fn prefers_usual_ports(&self) -> bool {
        // A drill may run on a machine of production, whose clients must not end up here.
        !self.flags.free_ports && !self.flags.demo && self.backups.is_empty()
    }

    fn scenario(&self) -> Option<&Scenario> {
        match &self.mode {
            Mode::Scenario(scenario) => Some(scenario),
            Mode::Commands | Mode::Demo(_) => None,
        }
    }

    pub(super) fn name_of(&self, node: usize) -> String {
        self.scenario().map_or_else(|| format!("n{}", node + 1), |it| it.name_of(node))
    }

    pub(super) fn seeds(&self) -> NodeSet {
        self.scenario().map_or_else(|| (0..self.node_count).collect(), Scenario::seeds)
    }

    /// The nodes that run from the beginning.
    pub(super) fn first_nodes(&self) -> NodeSet {
        self.scenario().map_or_else(|| (0..self.node_count).collect(), Scenario::first_nodes)
    }

    /// The flags of a node. Files that they name are written to `folder`.
    pub(super) fn flags_of(&self, node: usize, folder: &Path) -> io::Result<Vec<String>> {
        let mut flags = vec![
            format!("-log-prefix=[{}] ", self.name_of(node)),
            format!("-node-id={}", node + 1),
        ];
        if let Some(scenario) = self.scenario() {
            flags.extend(scenario.flags_of(node, self.node_options.safety, folder)?);
        }
        if self.node_options.tls_cert.is_empty() {
            flags.push("-https-address=".to_owned());
        }
        // The user's flags come last, so that they win.
        flags.extend_from_slice(&self.node_flags);
        Ok(flags)
    }
}

fn mode_of(
    flags: &ClusterFlags,
    node_flags: &[String],
    is_given: impl Fn(&str) -> bool,
) -> Result<Mode, String> {
    let refusal = match &flags.scenario {
        _ if is_given("restore") && ["nodes", "demo", "scenario"].into_iter().any(&is_given) => {
            "-restore starts one node for each backup, and takes no -nodes, -demo or -scenario"
        }
        Some(_) if flags.demo => "-demo has its own faults, so it takes no -scenario",
        Some(_) if is_given("nodes") => "a scenario has its own nodes; use -set cluster.nodes=N",
        Some(name) => {
            let mut scenario = Scenario::open(name, &flags.seed, &flags.set)?;
            // A check compares two runs of the same cluster.
            if flags.check && scenario.has_named_topics() && !node_flags.is_empty() {
                let sets = [flags.set.clone(), as_keys(node_flags)?].concat();
                scenario = Scenario::open(name, &flags.seed, &sets)?;
            }
            let scenario = if flags.check { scenario.with_check()? } else { scenario };
            return Ok(Mode::Scenario(Box::new(scenario)));
        }
        None if is_given("seed") || is_given("set") => "-seed and -set need a -scenario",
        None if flags.check => "-check needs a -scenario",
        None if !flags.demo => return Ok(Mode::Commands),
        None if flags.nodes < 2 => "-demo kills a node, so it needs at least 2",
        None if flags.json => "-demo prints no JSON",
        None => return Ok(Mode::Demo(flags.duration)),
    };
    Err(refusal.to_owned())
}

/// The flags of nodes as arguments of `-set`.
fn as_keys(node_flags: &[String]) -> Result<Vec<String>, String> {
    let words = Words::split(&Options::command(), node_flags.to_vec());
    let mut values = BTreeMap::<String, Vec<String>>::new();
    for (name, value) in words.map_err(|error| format!("for the nodes: {error}"))?.flags {
        let value = match name.as_str() {
            // The paths in a scenario begin at its own folder.
            "config" | "policy-file" => {
                std::path::absolute(&value).map_or(value, |path| path.display().to_string())
            }
            _ => value,
        };
        let key = file::key(&name).or_else(|| (name == "config").then_some(name));
        let Some(key) = key else { continue };
        values.entry(key).or_default().push(value);
    }
    let set = |(key, mut values): (String, Vec<String>)| {
        // Of the settings that are simulated, only this one is a list.
        let value =
            if key == "replicas" { values.join(",") } else { values.remove(values.len() - 1) };
        format!("broker.{key}={}", serde_json::Value::from(value))
    };
    Ok(values.into_iter().map(set).collect())
}

/// Says where a flag belongs if it is one of a node.
fn with_advice(error: go_flags::FlagError) -> String {
    let error = error.to_string();
    let unknown = error.split_once("not defined: -").map(|(_, name)| name);
    match unknown.filter(|_| Options::command().get_arguments().any(|it| it.get_long() == unknown))
    {
        Some(name) => format!("-{name} is a flag of the nodes; put -- in front of those"),
        None => error,
    }
}

/// Finds the mistakes with which no node would start, in the flags and in the files that they name.
fn check_node_flags(flags: &[String]) -> Result<Box<Options>, String> {
    if let Some(word) = Options::ignored(flags.to_vec()).first() {
        return Err(format!("{word:?} is not a flag"));
    }
    let options = match Options::parse_like_go(flags.to_vec()) {
        Ok(Invocation::Run(options, _)) => options,
        Ok(_) => return Err("with these flags, a node would exit at once".to_owned()),
        Err(OptionsError::Usage(error)) => return Err(format!("for the nodes: {error}")),
        Err(error) => return Err(error.to_string()),
    };
    // This covers a config file too. Its seeds would join the test to the cluster that it is from.
    let mut own_flags = OWN_FLAGS.into_iter().chain(Service::ALL.map(Service::flag));
    if let Some(flag) = own_flags.find(|flag| options.basics.given.contains_key(*flag)) {
        return Err(format!(
            "this command chooses the addresses and folders of its nodes; leave -{flag} out of \
             their flags and their config file"
        ));
    }
    preflight::node(&options)?;
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Setup, String> {
        let args = line.split_whitespace().map(ToOwned::to_owned);
        Setup::check(Words::split(&ClusterFlags::command(), args).map_err(with_advice)?)
    }

    #[test]
    fn the_flags_are_written_as_those_of_nsqd() {
        let setup =
            read("--nodes 5 -demo -duration=2s -safety machine -- -msg-timeout 5s").unwrap();
        assert_eq!(setup.node_count(), 5);
        assert!(matches!(setup.mode(), Mode::Demo(time) if time.as_secs() == 2));
        assert_eq!(setup.node_flags, ["-safety=machine", "-msg-timeout", "5s"]);
        assert_eq!(Setup::read(vec!["-help".to_owned()]).err(), Some(ExitCode::SUCCESS));
    }

    #[test]
    fn a_command_line_that_makes_no_sense_is_refused_with_its_cause() {
        for (line, cause) in [
            ("-nodes=0", "1 to 16"),
            ("-nodes=17", "1 to 16"),
            ("-nodes=1 -demo", "at least 2"),
            ("-nodes=x", "invalid value"),
            ("-replicas=4", "1 to 3"),
            ("-replicas=0", "1 to 3"),
            ("-replicas=1 -safety=machine", "contradicts"),
            ("3", "is not a flag"),
            ("-no-such", "not defined"),
            ("-msg-timeout=5s", "put -- in front"),
            ("-- -no-such", "for the nodes"),
            ("-- -tcp-address=:1", "leave -tcp-address out"),
            ("-policy-file=/no/such.toml", "/no/such.toml"),
            ("-seed=1", "need a -scenario"),
            ("-check", "needs a -scenario"),
            ("-scenario=hundred -set=cluster.nodes=3 -check -set=broker={}", "[[broker.topic]]"),
            ("-scenario=kill-9 -nodes=3", "cluster.nodes"),
        ] {
            let error = read(line).unwrap_err();
            assert!(error.contains(cause), "{line}: {error}");
        }
    }
}
