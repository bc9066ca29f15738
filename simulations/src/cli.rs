//! `grapevine simulate`: the simulator on the command line.

mod answer;
mod args;
mod bench;
mod compare;
mod comparison;
mod diff;
mod documentation;
mod failure;
mod mutants;
mod render;
mod replay;
mod report;
mod run;
mod selftest;
mod shrink;
mod source;
mod summary;
mod swarm;
mod trace_file;
mod what_if;
mod what_if_args;
mod window;
mod words;

use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches as _};

use self::answer::Answer;
pub use self::args::{Command, SimulateArgs};
pub use self::comparison::{Comparison, RealRun};
pub use self::what_if_args::{ClusterArgs, ReadCluster, TopicArg};

/// The plan that `simulate run SCENARIO --seed SEED --set KEY=VALUE` runs.
///
/// # Errors
///
/// What `simulate` would say about these arguments.
pub fn plan_of(scenario: &str, seed: &str, sets: &[String]) -> Result<crate::plan::Plan, String> {
    let seed = crate::parse::seed(seed).map_err(|why| format!("--seed {seed}: {why}"))?;
    Ok(source::Source::open(scenario, sets)?.plan(seed))
}

/// Result of a command. The number is the exit code.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// All rules held.
    Pass = 0,
    /// A rule was broken, or an outage that must be survived has lost messages.
    Violation = 1,
    /// The command line or a file is invalid, or a file could not be written.
    Usage = 2,
    /// Two runs of one plan differed.
    Nondeterminism = 3,
    /// Time ran out, or a required coverage point was not reached.
    Undecided = 4,
}

/// Return type of all commands. An error says why the command could not run.
pub(crate) type Ending = Result<Verdict, String>;

/// Runs `simulate` with these arguments, without the program's name. Exit codes: 0 all rules held,
/// 1 a rule was broken, 2 bad command line or file, 3 nondeterminism, 4 undecided.
///
/// `command` is that of [`SimulateArgs`], with any further flags for `read_cluster`.
pub fn main(
    command: clap::Command,
    arguments: impl IntoIterator<Item = String>,
    read_cluster: ReadCluster,
) -> ExitCode {
    let command = args::with_grouped_help(command);
    let arguments = words::for_clap(&command, &Vec::from_iter(arguments));
    let parsed = command.try_get_matches_from(&arguments).and_then(|matches| {
        let flags = matches.subcommand().map(|(_, flags)| flags.clone()).unwrap_or_default();
        Ok((SimulateArgs::from_arg_matches(&matches)?.command, flags))
    });
    let mut answer = Answer::new(parsed.as_ref().is_ok_and(|(_, it)| it.get_flag("json")));
    let ending = match parsed {
        Ok((command, flags)) => run(&command, &flags, read_cluster, &mut answer),
        Err(error) if error.use_stderr() => {
            answer::err(&error.render().to_string());
            Ok(Verdict::Usage)
        }
        Err(help) => {
            answer.print(&help.render().to_string());
            if words::ask_only_for_help(&arguments) {
                Ok(Verdict::Pass)
            } else {
                // A script that has named a run must not take the help for its success.
                Err("nothing was run, because the command line asks for help".to_owned())
            }
        }
    };
    ExitCode::from(answer.end(ending) as u8)
}

fn run(
    command: &Command,
    flags: &ArgMatches,
    read_cluster: ReadCluster,
    answer: &mut Answer,
) -> Ending {
    match command {
        Command::WhatIf(args) => what_if::run(args, read_cluster(&args.cluster, flags)?, answer),
        Command::Run(args) => run::run(args, answer),
        Command::Swarm(args) => swarm::run(args, answer),
        Command::Replay(args) => replay::run(args, answer),
        Command::Shrink(args) => shrink::run(args, answer),
        Command::Render(args) => render::run(args, answer),
        Command::Diff { left, right } => diff::run(left, right, answer),
        Command::Mutants(args) => mutants::run(args, answer),
        Command::Report(args) => report::run(args, answer),
        Command::Bench(args) => bench::run(args, answer),
        Command::Selftest { seeds } => selftest::run(*seeds, answer),
        Command::List { scenario, all } => documentation::list(scenario.as_deref(), *all, answer),
        Command::Explain { rule } => documentation::explain(rule.as_deref(), answer),
        Command::Schema => {
            answer.print(&format!("{:#}\n", crate::scenario::schema_for_users()));
            Ok(Verdict::Pass)
        }
    }
}
