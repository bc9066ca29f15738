//! Command line arguments.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use super::what_if_args::WhatIfArgs;
use crate::bugs::Search;
use crate::parse::{jobs, rate, runs, seed, seeds, time};
use crate::report::convergence;
use crate::swarm::Settings;

/// Simulate a whole cluster in one process, inject faults, and check how the nodes behave.
///
/// A scenario is a TOML file, or the name of a built-in scenario (see `simulate list`). The same
/// scenario and seed always give the same run. A case is a file that records one run for a replay.
/// Flags take one dash or two.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "simulate",
    bin_name = "grapevine simulate",
    no_binary_name = true,
    disable_version_flag = true
)]
#[command(after_help = "Examples:\n  grapevine simulate what-if\n  \
    grapevine simulate run split-brain --html out.html\n\n\
    Exit codes: 0 all rules held, 1 a rule was broken, 2 invalid command line \
    or file, or a file\ncould not be written, 3 nondeterminism (a repeated run differed), 4 \
    undecided (the time limit was\nreached, or a required coverage point was not).\nFor diff: 0 \
    the runs are identical, 1 they differ, 3 they differ although their plans are equal.")]
#[command(mut_subcommands = with_json)]
pub struct SimulateArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands that serve Grapevine's developers. Users need only the others.
const FOR_DEVELOPERS: [&str; 5] = ["diff", "mutants", "report", "bench", "selftest"];

/// Lists the developers' commands under a heading of their own in the help.
///
/// clap has only one heading for all commands, so it renders each group apart and the template
/// joins them. No command is hidden in the result, so hints after a typing error know them all.
/// No empty line parts the groups, because scripts read the list of commands up to the first one.
pub(super) fn with_grouped_help(command: clap::Command) -> clap::Command {
    let list = |for_developers: bool| {
        let hide_others = |inner: clap::Command| {
            let is_for_developers = FOR_DEVELOPERS.contains(&inner.get_name());
            inner.hide(is_for_developers != for_developers)
        };
        let group = command.clone().mut_subcommands(hide_others);
        group.disable_help_subcommand(for_developers).help_template("{subcommands}").render_help()
    };
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         Commands:\n{}\n\
         Commands for Grapevine's developers:\n{}\n\
         Options:\n{{options}}{{after-help}}",
        list(false).to_string().trim_end(),
        list(true)
    );
    command.help_template(template)
}

/// Each command has the flag `--json`.
fn with_json(command: clap::Command) -> clap::Command {
    let flag = clap::Arg::new("json").long("json").action(clap::ArgAction::SetTrue);
    command.arg(flag.help("Print one JSON object instead of text"))
}

/// What to do.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Show what the usual outages would do to the messages of your own cluster
    WhatIf(WhatIfArgs),
    /// List the built-in scenarios
    List {
        /// Print the file of this scenario, as a starting point for your own
        scenario: Option<String>,
        /// Also list the scenarios for Grapevine's developers
        #[arg(long)]
        all: bool,
    },
    /// Run a scenario once and print the results
    Run(RunArgs),
    /// Run scenarios with many seeds in parallel
    Swarm(SwarmArgs),
    /// Repeat a run exactly, from a case or a seed, and show its events
    Replay(ReplayArgs),
    /// Minimise a failing case to the fewest faults, nodes and topics that break the same rule
    Shrink(ShrinkArgs),
    /// Render a run as a self-contained HTML page, or in another format
    Render(RenderArgs),
    /// Print the JSON Schema of scenario files, for editors
    Schema,
    /// Explain the rules that every run is checked against
    Explain {
        /// Id of a rule, such as S4 (default: all rules)
        rule: Option<String>,
    },
    /// Show the first event in which two cases differ
    Diff {
        /// The first case
        left: PathBuf,
        /// The second case
        right: PathBuf,
    },
    /// Check that the rules find the bugs planted in a build with `--features mutants`
    Mutants(MutantsArgs),
    /// Measure gossip convergence and traffic for several cluster sizes, and compare with targets
    Report(ReportArgs),
    /// Measure the speed of the simulator
    Bench(BenchArgs),
    /// Check that the simulator detects a broken cluster, and that repeated runs are identical
    Selftest {
        /// Number of seeds that are run twice, and again in a second process
        #[arg(long, value_parser = runs, default_value = "20")]
        seeds: u64,
    },
}

/// What happens to failures.
#[derive(Clone, Debug, Args)]
pub struct Failures {
    /// Directory in which the cases of failed runs are saved
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub cases: PathBuf,
    /// Do not search for a smaller run that fails in the same way
    #[arg(long)]
    pub no_shrink: bool,
    /// Time limit for the search for a smaller run
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "10s")]
    pub shrink_budget: Duration,
}

/// Flags of `simulate run`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  grapevine simulate run split-brain --html out.html\n  \
    grapevine simulate run partition-5 --seed 7 --set fault.0.for=10s\n  \
    grapevine simulate list split-brain > mine.toml && grapevine simulate run mine.toml")]
pub struct RunArgs {
    /// Name of a built-in scenario, or a TOML file
    pub scenario: String,
    /// Seed for all random choices of the run
    #[arg(long, value_parser = seed, default_value = "0")]
    pub seed: u64,
    /// Override a key of the scenario, such as net.loss=0.05; may be given several times
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub sets: Vec<String>,
    /// Write the run as a self-contained HTML page
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write every event to this file, one JSON object per line; `.zst` files are compressed
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// Save the run as a case, even if it passes
    #[arg(long, value_name = "FILE")]
    pub case: Option<PathBuf>,
    /// Show events live, at this multiple of real time, such as 10x
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub speed: Option<f64>,
    /// What happens to failures.
    #[command(flatten)]
    pub failures: Failures,
    /// Print failures only
    #[arg(long, short, conflicts_with = "json")]
    pub quiet: bool,
}

/// Flags of `simulate swarm`.
#[derive(Clone, Debug, Args)]
pub struct SwarmArgs {
    /// Names of built-in scenarios, or TOML files; each seed is run with each
    #[arg(default_value = "swarm")]
    pub scenarios: Vec<String>,
    /// Range of seeds, such as 0..10000 (default: as many as --budget allows, or 1000)
    #[arg(long, value_name = "A..B", value_parser = seeds)]
    pub seeds: Option<Range<u64>>,
    /// Override a key of every scenario, such as net.loss=0.05
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub sets: Vec<String>,
    /// How the seeds are run.
    #[command(flatten)]
    pub settings: Settings,
    /// Compare the metrics of all runs with this baseline file; without --seeds, run its seeds
    #[arg(long, value_name = "FILE")]
    pub baseline: Option<PathBuf>,
    /// Write the metrics of all runs to this baseline file
    #[arg(long, value_name = "FILE")]
    pub write_baseline: Option<PathBuf>,
    /// What happens to failures.
    #[command(flatten)]
    pub failures: Failures,
    /// Print failures only
    #[arg(long, short, conflicts_with = "json")]
    pub quiet: bool,
}

/// Flags of `simulate replay`.
#[derive(Clone, Debug, Args)]
pub struct ReplayArgs {
    /// A case (`.sim`), or a scenario together with --seed
    pub case: String,
    /// The seed, for a scenario
    #[arg(long, value_parser = seed)]
    pub seed: Option<u64>,
    /// Override a key of the scenario
    #[arg(long = "set", value_name = "KEY=VALUE", requires = "seed")]
    pub sets: Vec<String>,
    /// Show the events before this time of the run, such as 71.2s
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "stop_at")]
    pub until: Option<Duration>,
    /// Show the events around this point: invariant (the failure), t=71.2s or event=812
    #[arg(long = "break", value_name = "WHERE", value_parser = stop)]
    pub stop_at: Option<Stop>,
    /// Show only the events of this node, given by its name or its number
    #[arg(long)]
    pub node: Option<String>,
    /// Number of events to show
    #[arg(long, default_value = "40")]
    pub lines: usize,
    /// Write every event to this file, one JSON object per line; `.zst` files are compressed
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
}

/// Flags of `simulate shrink`.
#[derive(Clone, Debug, Args)]
pub struct ShrinkArgs {
    /// A failing case
    pub case: PathBuf,
    /// Time limit for the search
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "10s")]
    pub budget: Duration,
    /// Output file (default: CASE.min.toml)
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// Flags of `simulate render`.
#[derive(Clone, Debug, Args)]
pub struct RenderArgs {
    /// A case (`.sim`), a trace (`.jsonl`, `.jsonl.zst`), or a scenario
    pub run: String,
    /// The seed, for a scenario
    #[arg(long, value_parser = seed)]
    pub seed: Option<u64>,
    /// Override a key of the scenario
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub sets: Vec<String>,
    /// Output format
    #[arg(long, value_enum, default_value = "html")]
    pub format: Format,
    /// Output file (default: named after the run)
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// What a run is drawn as.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub enum Format {
    /// An interactive page
    Html,
    /// The space-time diagram and the heat map alone, for reports
    Svg,
    /// A log with vector clocks for ShiViz; for short runs of few nodes
    Shiviz,
    /// A trace for ui.perfetto.dev and Chrome
    Perfetto,
}

impl Format {
    /// File extension for this format.
    pub(super) const fn extension(self) -> &'static str {
        match self {
            Self::Html => "html",
            Self::Svg => "svg",
            Self::Shiviz => "log",
            Self::Perfetto => "json",
        }
    }
}

/// Flags of `simulate mutants`.
#[derive(Clone, Debug, Args)]
pub struct MutantsArgs {
    /// The scenario to run; without one, each bug gets the one that finds it soonest
    pub scenario: Option<String>,
    /// Override a key of the scenario, such as net.loss=0.05
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub sets: Vec<String>,
    /// The set of planted bugs to look for
    #[arg(long, value_name = "SET", value_enum, default_value = "first")]
    pub bug_set: SetName,
    /// Look only for this bug, such as M07; may be given several times
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    pub only: Vec<String>,
    /// How they are searched.
    #[command(flatten)]
    pub search: Search,
    /// Minimise each failing run, and report its size and the time taken
    #[arg(long)]
    pub shrink: bool,
}

/// Which planted bugs.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub enum SetName {
    /// Bugs that must be found for every change
    First,
    /// Bugs for the nightly run
    Second,
    /// Bugs that only one rule can find
    Rules,
    /// Bugs that affect badly connected nodes
    Network,
    /// Bugs of brokers
    Brokers,
    /// Bugs of replication
    #[value(name = "copies")]
    Replication,
    /// Bugs of policies
    Policies,
    /// Bugs of in_order and once
    Order,
    /// Bugs that show on bad disks
    Damage,
    /// Bugs of failovers and handovers
    Handovers,
    /// Bugs that make the manual's procedures unsafe
    Procedures,
    /// Bugs of requests to the whole cluster
    Settings,
    /// Bugs of homes
    Homes,
    /// Bugs around nodes that cannot work
    Sick,
    /// Bugs that make publishers wait for syncs
    Disks,
    /// Bugs of the shared log
    SharedLog,
    /// Bugs that hurt consumers behind a gateway
    Gateways,
    /// Bugs that show with many nodes or workers
    Growth,
    /// Bugs of backoff, rejections, crashing jobs and delivery limits
    Jobs,
    /// Bugs of spans that outlast a process
    Year,
    /// Bugs of replays
    Replays,
    /// Bugs in which two features meet
    Everything,
    /// Bugs that show where machines come and go
    Fleet,
    /// All bugs that need no brokers
    All,
}

/// The moment that a replay shows.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Stop {
    /// The moment a rule was broken.
    Invariant,
    /// A time of the run.
    Time(Duration),
    /// The event with this number.
    Event(u64),
}

/// Parses `invariant`, `t=71.2s` or `event=812`.
fn stop(text: &str) -> Result<Stop, String> {
    match text.split_once('=') {
        None if text == "invariant" => Ok(Stop::Invariant),
        Some(("t", at)) => time(at).map(Stop::Time),
        Some(("event", number)) => seed(number).map(Stop::Event),
        Some(_) | None => Err("expected invariant, t=71.2s or event=812".to_owned()),
    }
}

/// Flags of `simulate report`.
#[derive(Clone, Debug, Args)]
pub struct ReportArgs {
    #[allow(rustdoc::broken_intra_doc_links, reason = "the comment is the help text")]
    /// A scenario with [report]; its metrics along one axis replace the standard report
    pub scenario: Option<String>,
    /// Override a key of the scenario, such as net.loss=0.05
    #[arg(long = "set", value_name = "KEY=VALUE", requires = "scenario")]
    pub sets: Vec<String>,
    /// What is measured.
    #[command(flatten)]
    pub settings: convergence::Settings,
    /// Also write the report as a self-contained HTML page
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Directory in which the cases of failed runs are saved
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub cases: PathBuf,
}

/// Flags of `simulate bench`.
#[derive(Clone, Debug, Args)]
pub struct BenchArgs {
    /// Run only these benchmarks; may be given several times
    #[arg(long, value_enum, value_name = "NAME,..", value_delimiter = ',')]
    pub only: Vec<Item>,
    /// Duration of the benchmarks that count runs per second
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "10s")]
    pub time: Duration,
    /// Number of threads for those benchmarks (default: one for each core)
    #[arg(long, value_parser = jobs)]
    pub jobs: Option<usize>,
}

/// What is timed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, clap::ValueEnum)]
pub enum Item {
    /// 5 nodes for 60 s, with a partition
    Five,
    /// 5 nodes for 60 s, with all fault classes
    Chaos,
    /// 100 nodes for 60 s, with a partition
    Hundred,
    /// 1000 nodes, partitioned into halves for 60 s, until they converge
    Thousand,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::twice;

    #[test]
    fn seeds_times_and_shares_are_read_as_people_write_them() {
        assert_eq!(seed("0x2a"), Ok(42));
        assert_eq!(seeds("0..10_000"), Ok(0..10_000));
        assert_eq!(seeds("0x10..0x20"), Ok(16..32));
        assert!(seeds("7..7").is_err());
        assert_eq!(time("71.2s"), Ok(Duration::from_millis(71_200)));
        assert_eq!(time("2m"), Ok(Duration::from_secs(120)));
        assert!(time("5").is_err() && time("-1s").is_err());
        for (text, nanos) in [("7ns", 7), ("40us", 40_000), ("1d", 86_400_000_000_000)] {
            assert_eq!(time(text), Ok(Duration::from_nanos(nanos)), "{text}");
        }
        assert_eq!(rate("10x"), Ok(10.0));
        assert!(rate("1e-300x").is_err() && rate("0").is_err() && rate("inf").is_err());
        assert_eq!(jobs("64"), Ok(64));
        assert!(jobs("0").is_err() && jobs("100000").unwrap_err().contains("from 1 to 1024"));
        assert_eq!(twice("twice=0.25"), Ok(0.25));
        assert!(twice("twice=2").is_err() && twice("0.5").is_err());
        assert_eq!(stop("invariant"), Ok(Stop::Invariant));
        assert_eq!(stop("event=812"), Ok(Stop::Event(812)));
        assert!(stop("never").is_err());
    }

    #[test]
    fn the_command_line_is_consistent() {
        use clap::CommandFactory as _;
        SimulateArgs::command().debug_assert();
    }

    #[test]
    fn the_help_lists_each_command_once_and_those_of_developers_apart() {
        let command = <SimulateArgs as clap::CommandFactory>::command();
        let help = with_grouped_help(command.clone()).render_long_help().to_string();
        let (users, developers) = help.split_once("Grapevine's developers:").expect("a heading");
        let list = help.split("\n\n").find(|it| it.starts_with("Commands:")).expect("a list");
        for name in command.get_subcommands().map(clap::Command::get_name).chain(["help"]) {
            let line = format!("\n  {name} ");
            let is_for_developers = FOR_DEVELOPERS.contains(&name);
            assert_eq!(users.contains(&line), !is_for_developers, "{name}: {help}");
            assert_eq!(developers.contains(&line), is_for_developers, "{name}: {help}");
            assert!(list.contains(&line), "{name}: {help}");
        }
        assert!(developers.contains("--help") && developers.contains("Exit codes"), "{help}");
    }
}
