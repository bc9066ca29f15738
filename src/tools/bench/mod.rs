//! `grapevine bench`: puts load on any NSQ server and measures what the load costs it.
//!
//! - `workloads.rs`: the kinds of load, and the metrics of each.
//! - `load.rs`, `latency.rs`: publishing and consuming, at full speed and at a fixed rate.
//! - `http.rs`: publishing over HTTP.
//! - `echo.rs`: the latency of the machine itself, without a server.
//! - `target.rs`, `process.rs`: a server, its topics, its CPU time and memory.
//! - `results.rs`, `screen.rs`: the metrics of all rounds, as JSON and as a table.

mod echo;
mod flags;
mod halt;
mod http;
mod latency;
mod load;
mod process;
mod results;
mod screen;
mod target;
mod workloads;

use std::process::ExitCode;

use grapevine_client::ClientError;
use grapevine_process::raise_file_limit;
use grapevine_process::terminal;
use grapevine_remote::servers::Unanswered;

use super::any_node::Progress;
use super::command_line::{self, Started, ended, json_line};
pub use flags::BenchFlags;
use halt::Halt;
use results::BenchDocument;
use target::Target;

/// Why a bench ends early.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error("stopped by a signal")]
    Stopped,
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Http(#[from] Unanswered),
    #[error("the bare echo over loopback: {0}")]
    Echo(std::io::Error),
    #[error("{address}: {what}")]
    Unfit { address: String, what: String },
}

/// Measures one server, or two in turn. Exit code 1 if one of them is down or refuses the load.
pub fn main(mut flags: BenchFlags, words: &[String]) -> Started {
    command_line::no_more(words)?;
    flags.check()?;
    Ok(command_line::block_on(async {
        // Each connection is an open file.
        raise_file_limit();
        let text = match bench(&flags).await {
            Ok(results) if flags.json => json_line(&results),
            Ok(results) => screen::text(&results, &flags),
            Err(why) => return ended("bench", Err(why)),
        };
        command_line::print(text.as_bytes()).err().unwrap_or(ExitCode::SUCCESS)
    }))
}

/// Runs all rounds, or those until a signal, then removes the topics.
async fn bench(flags: &BenchFlags) -> Result<BenchDocument, String> {
    let find = async |http, tcp| Target::find(http, tcp, flags).await;
    let first = find(&flags.nsqd_http_address, &flags.nsqd_tcp_address).await;
    let mut targets = vec![first.map_err(|error| error.to_string())?];
    if !flags.against.is_empty() {
        let second = find(&flags.against, &flags.against_tcp_address).await;
        targets.push(second.map_err(|error| error.to_string())?);
    }
    let mut results = BenchDocument::new(&targets);
    let outcome = rounds(flags, &targets, &Halt::at_signals(), &mut results).await;
    let mut left = Vec::new();
    for target in &targets {
        if target.remove_topics().await.is_err() {
            left.push(format!("topics {}* may be left at {}", target.prefix, target.address));
        }
    }
    match outcome {
        Ok(()) => results.complete = true,
        Err(Broken::Stopped) => {}
        Err(error) => {
            left.insert(0, error.to_string());
            return Err(left.join("; "));
        }
    }
    if !left.is_empty() {
        terminal::err(&format!("grapevine bench: {}\n", left.join("; ")));
    }
    Ok(results)
}

/// Runs the workloads. Servers take turns, so that other work of the machine affects both.
async fn rounds(
    flags: &BenchFlags,
    targets: &[Target],
    halt: &Halt,
    results: &mut BenchDocument,
) -> Result<(), Broken> {
    let mut progress = Progress::of_long_work();
    for round in 1..=flags.rounds {
        // The light workloads are last in the table and run first. A server keeps the memory of a
        // heavy one, so later growth would not show.
        for &workload in flags.workloads.iter().rev() {
            for (index, target) in targets.iter().enumerate() {
                let of = flags.rounds;
                let name = workload.name();
                let address = &target.address;
                progress.say(&format!("round {round} of {of}: {name}, {address}"));
                let metrics = workloads::run(workload, flags, target, halt).await?;
                results.add(workload, index, metrics);
            }
        }
    }
    Ok(())
}
