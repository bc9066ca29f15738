//! `grapevine cluster`: a temporary cluster of real node processes on this machine, with faults.
//!
//! ```text
//! prompt, control port --> commands --+
//! scenario, demo ---------------------+--> Action --> LocalCluster --> Lookups --> Report
//!                                                      |- LocalNode: a process and its signals
//!                                                      '- Network: the proxies that cut links
//! ```

mod action;
mod addresses;
mod backups;
mod commands;
mod control;
mod cuts;
mod demo;
mod folder;
mod local_cluster;
mod local_node;
mod lookups;
mod names;
mod network;
mod parent;
mod ports;
mod prompt;
mod report;
mod scenario;
mod setup;

use std::io;
use std::process::ExitCode;
use std::time::Instant;

use grapevine_process::raise_file_limit;
use grapevine_process::terminal::{self, EXIT_FAILURE};
use grapevine_tools::command_line::{ended, stopped};
use tokio::sync::mpsc;

use self::folder::Folder;
use self::local_cluster::LocalCluster;
pub(super) use self::setup::ClusterFlags;
use self::setup::{Mode, Setup};

/// Prepares a process that a temporary cluster has started. Every process calls this first. Returns
/// the exit code if the process has nothing else to do.
pub(super) fn begin_as_child() -> Option<ExitCode> {
    if folder::is_owner() {
        return Some(ended("cluster", folder::own().map_err(|error| error.to_string())));
    }
    if parent::is_bound() {
        parent::watch();
        network::use_proxy();
        names::adopt();
    }
    None
}

/// Runs a cluster until it is stopped, or a demo or a scenario until its end. Exit code: 0 after a
/// clean stop, 1 after a failure, a lost message or a missed expectation, 2 for bad flags.
pub(super) fn main(args: Vec<String>) -> ExitCode {
    let parent_ended = parent::ended();
    let setup = match Setup::read(args) {
        Ok(setup) => setup,
        Err(code) => return code,
    };
    // Each connection between two nodes takes two descriptors here.
    raise_file_limit();
    match run_in_folder(&setup, parent_ended) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_FAILURE),
        Err(error) => ended("cluster", Err(error.to_string())),
    }
}

fn run_in_folder(setup: &Setup, parent_ended: impl Future<Output = ()>) -> io::Result<bool> {
    // The network gets a thread of its own, so that it goes on while nobody reads the output.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let folder = Folder::create()?;
    let outcome = runtime.block_on(run(setup, &folder, parent_ended));
    folder.remove()?;
    outcome
}

/// Returns whether everything worked and every node stopped cleanly.
async fn run(
    setup: &Setup,
    folder: &Folder,
    parent_ended: impl Future<Output = ()>,
) -> io::Result<bool> {
    // Signals are caught only after this, so that Ctrl-C ends a long restore at once.
    backups::restore(setup.backups(), folder).map_err(io::Error::other)?;
    let stopped = stopped();
    let mut cluster = LocalCluster::prepare(setup, folder).await?;
    let may_end_early = !matches!(setup.mode(), Mode::Demo(_));
    let outcome = tokio::select! {
        outcome = work(&mut cluster, setup, folder) => outcome,
        () = stopped => Ok(may_end_early),
        () = parent_ended => Ok(may_end_early),
    };

    if outcome.is_err() {
        cluster.kill_all().await?;
    }
    let is_clean = cluster.stop().await;
    Ok(outcome? && is_clean)
}

async fn work(cluster: &mut LocalCluster, setup: &Setup, folder: &Folder) -> io::Result<bool> {
    let began = Instant::now();
    let first_nodes = setup.first_nodes();
    cluster.form(&first_nodes).await?;
    let announce = |cluster: &LocalCluster, control: Option<&str>| {
        let nodes = cluster.nodes();
        if setup.is_json() {
            let has_tls = !setup.node_options().tls_cert.is_empty();
            return terminal::out(&format!("{}\n", addresses::json(nodes, has_tls, control)));
        }
        terminal::out(&format!(
            "{} up and ready after {:.1} s. The files are in {}\n\n{}\n",
            match first_nodes.len() {
                1 => "1 node is".to_owned(),
                count => format!("{count} nodes are"),
            },
            began.elapsed().as_secs_f64(),
            folder.path().display(),
            addresses::table(nodes)
        ));
        if let Some(control) = control {
            terminal::out(&addresses::hints(nodes, setup.node_options(), control));
        }
    };

    match setup.mode() {
        Mode::Commands => {
            let (sender, inputs) = mpsc::channel(1);
            announce(cluster, Some(&control::serve(sender.clone())?));
            prompt::read(sender)?;
            Ok(commands::serve(cluster, inputs, setup.is_json()).await)
        }
        Mode::Demo(duration) => {
            announce(cluster, None);
            demo::run(cluster, *duration).await
        }
        Mode::Scenario(scenario) => {
            scenario.create_topics(cluster, &first_nodes).await?;
            announce(cluster, None);
            scenario.play(cluster, setup.is_json()).await
        }
    }
}
