//! `grapevine status`: the cluster on one screen.

mod cluster;
mod nodes;
mod poll;
mod screen;
mod views;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use grapevine_config::values::count;
use grapevine_process::terminal::{self, EXIT_FAILURE};

use super::any_node::{AnyNode, Progress};
use super::command_line::{self, Started, positive};
use super::replicated::wait_for_cluster;

#[derive(Clone, Debug, Parser)]
// A node that hangs is named within five seconds.
#[command(mut_arg("http_client_request_timeout", |arg| arg.default_value("3s")))]
pub struct StatusFlags {
    #[command(flatten)]
    node: AnyNode,
    /// number of channels to show, those with the most waiting messages first; 0 shows all
    #[arg(long, value_name = "int", default_value = "10", value_parser = count)]
    channels: u64,
    /// first wait until all nodes are running and all messages have their replicas; the exit code
    /// then says only whether that has happened
    #[arg(long)]
    wait: bool,
    /// how long -wait waits at most
    #[arg(long, value_name = "duration", default_value = "1h", value_parser = positive)]
    timeout: Duration,
}

/// Shows the cluster. Exit code 1 if it cannot be seen, or something is wrong with it.
pub fn main(mut flags: StatusFlags, words: &[String]) -> Started {
    command_line::no_more(words)?;
    flags.node.check()?;
    Ok(command_line::block_on(async {
        if flags.wait
            && let Err(why) = wait_for_cluster(&flags.node, flags.timeout).await
        {
            return command_line::ended("status", Err(why));
        }
        let mut cluster = match poll::poll(&flags.node, &mut Progress::new()).await {
            Ok(cluster) => cluster,
            Err(why) => return command_line::ended("status", Err(why)),
        };
        if flags.channels > 0 {
            cluster.channels.truncate(usize::try_from(flags.channels).unwrap_or(usize::MAX));
        }
        let text = match flags.node.json {
            true => command_line::json_line(&cluster),
            false => screen::text(&cluster, grapevine_clock::wall_ns() / 1_000_000_000),
        };
        terminal::out(&text);
        // A script must not stop between two nodes because some channel has no consumer.
        match cluster.is_well || flags.wait {
            true => ExitCode::SUCCESS,
            false => ExitCode::from(EXIT_FAILURE),
        }
    }))
}
