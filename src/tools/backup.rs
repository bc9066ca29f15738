//! `grapevine backup` has running nodes make backups of their data paths, and fetches them.

pub mod archive;
mod fetch;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use grapevine_admin::words::plain;
use grapevine_net::task::Tasks;
use grapevine_process::terminal;
use grapevine_remote::down::nodes_up;
use grapevine_remote::servers::{Servers, Unanswered};
use http::Method;
use serde::{Deserialize, Serialize};

use self::fetch::{Fetched, Output, PIECE_TIME_MAX, fetch};
use super::any_node::{AnyNode, reaching};
use super::command_line::{Started, json_line, positive, run};
use super::members::running_member;
use super::outsiders::Outsiders;
use super::table::table;
use super::view::{View, note_missing};

#[derive(Clone, Debug, Parser)]
pub struct BackupFlags {
    #[command(flatten)]
    node: AnyNode,
    /// folder on this machine that gets an archive of each node's backup, or - to write that of one
    /// node to the standard output
    #[arg(long, value_name = "string")]
    output: Option<String>,
    /// make no new backups, but show or fetch those that the nodes have
    #[arg(long)]
    existing: bool,
    /// remove the backups from the nodes, which frees their disk space; with -output, each once its
    /// archive is complete
    #[arg(long)]
    remove: bool,
    /// how long to wait for a node's backup
    #[arg(long, value_name = "duration", default_value = "1h", value_parser = positive)]
    timeout: Duration,
}

/// The answer of `/backup`.
#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Done {
    Made {
        path: String,
        time: u64,
        messages: u64,
        replicas: u64,
        #[serde(flatten, skip_deserializing)]
        fetched: Option<Fetched>,
    },
    Removed {
        removed: bool,
    },
}

/// Backs up the named nodes, or all. Exit code 1 unless each of them has done it.
pub fn main(mut flags: BackupFlags, names: &[String]) -> Started {
    flags.node.check()?;
    let output = flags.output.as_deref().map(prepare_output).transpose()?;
    let is_piped = matches!(output, Some(Output::Stdout));
    Ok(run("backup", async {
        let view = flags.node.view().await?;
        let servers_for = |timeout| {
            reaching(flags.node.servers_with_timeout(timeout), view.asked(), view.document())
        };
        let nodes = select(&view, names).await?;
        if is_piped && nodes.len() != 1 {
            return Err("-output=- writes one archive, so name one node".to_owned());
        }
        let mut failures = Vec::new();
        if names.is_empty() {
            view.name_those_that_left().await;
            let outsiders = Outsiders::of(&view).await;
            failures.extend(outsiders.and_then(|it| it.check_none("this leaves out")).err());
            let missing = view.missing().await;
            note_missing("other nodes have all messages of", &missing.only(|it| it.is_rebuilt()));
            for node in missing.nodes().iter().filter(|it| !it.is_rebuilt()) {
                failures.push(format!("{} is {}", node.name(), node.cause().words()));
            }
        }
        if nodes.is_empty() && failures.is_empty() {
            return Err("no member stores messages".to_owned());
        }
        let job = Job {
            servers: servers_for(flags.timeout),
            for_pieces: servers_for(PIECE_TIME_MAX),
            method: match &output {
                None if flags.remove => Method::DELETE,
                _ if flags.existing => Method::GET,
                _ => Method::POST,
            },
            output,
            removes: flags.remove,
        };
        // All at once, so that a message has no time to move from one node to another in between.
        let mut requests = Tasks::default();
        for node in nodes {
            let job = job.clone();
            requests.spawn(async move { (job.run(&node).await, node) });
        }
        let mut done = BTreeMap::new();
        for (answer, node) in requests.join_all().await {
            match answer {
                Ok(answer) => drop(done.insert(node, answer)),
                Err(reason) => failures.push(format!("{node}: {}", plain(&reason))),
            }
        }
        let print = if is_piped { terminal::err } else { terminal::out };
        print(&if flags.node.json { json_line(&done) } else { text(&done) });
        for member in view.members().iter().filter(|it| it.draining && !it.is_down()) {
            if done.len() > 1 && job.method == Method::POST {
                let name = member.name();
                terminal::err(&format!(
                    "warning: {name} is draining, so the backups may lack messages that it was \
                     moving; repeat them when it is empty\n"
                ));
            }
        }
        failures.sort();
        if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
    }))
}

/// Checks `-output` before any node gets work.
fn prepare_output(path: &str) -> Result<Output, String> {
    match path {
        "" => Err("-output needs a folder, or -".to_owned()),
        "-" if std::io::stdout().is_terminal() => {
            Err("-output=- writes an archive, so redirect it to a file".to_owned())
        }
        "-" => Ok(Output::Stdout),
        folder => {
            grapevine_config::values::local_path(folder).map_err(|why| {
                let way = ". Fetch the archives to a folder and upload that, or pipe -output=- of \
                           one node into the upload";
                format!("-output: {why}{}", if folder.contains("://") { way } else { "" })
            })?;
            let probe =
                std::fs::create_dir_all(folder).and_then(|()| tempfile::tempfile_in(folder));
            probe.map_err(|error| format!("-output={folder} is no writable folder: {error}"))?;
            Ok(Output::Folder(folder.into()))
        }
    }
}

/// What is done with each node.
#[derive(Clone)]
struct Job {
    servers: Servers,
    /// The same with a shorter timeout.
    for_pieces: Servers,
    /// Of the first request to `/backup`.
    method: Method,
    output: Option<Output>,
    removes: bool,
}

impl Job {
    async fn run(self, node: &str) -> Result<Done, String> {
        let mut done = request(&self.servers, self.method, node).await?;
        if let (Done::Made { time, fetched, .. }, Some(output)) = (&mut done, self.output) {
            *fetched = Some(fetch(&self.for_pieces, node, *time, output).await?);
            if self.removes {
                let removed = request(&self.servers, Method::DELETE, node).await;
                removed.map_err(|why| format!("its backup is fetched, but not removed: {why}"))?;
            }
        }
        Ok(done)
    }
}

/// The nodes to ask: those with these `names`, or else all that are up.
async fn select(view: &View, names: &[String]) -> Result<BTreeSet<String>, String> {
    if names.is_empty() {
        return Ok(BTreeSet::from_iter(nodes_up(view.members())));
    }
    let mut nodes = BTreeSet::new();
    for name in names {
        nodes.insert(running_member(view, name).await?);
    }
    Ok(nodes)
}

async fn request(servers: &Servers, method: Method, node: &str) -> Result<Done, String> {
    match servers.send(method, node, "/backup", Bytes::new()).await {
        Ok(answer) => serde_json::from_slice(&answer.body)
            .map_err(|error| format!("its answer is not that of a node: {error}")),
        Err(error) if error.reason == "NO_BACKUP" => Err("it has no backup".to_owned()),
        Err(Unanswered { status: Some(404), .. }) => {
            Err("its build cannot make backups; upgrade it".to_owned())
        }
        Err(error) => Err(error.reason),
    }
}

fn text(done: &BTreeMap<String, Done>) -> String {
    let mut rows = vec![["node", "messages", "replicas", "path"].map(str::to_owned).to_vec()];
    let mut lines = String::new();
    let mut checksums = String::new();
    for (node, done) in done {
        match done {
            Done::Made { path, messages, replicas, fetched, .. } => {
                let [messages, replicas] = [*messages, *replicas].map(grapevine_format::count);
                let path = fetched.as_ref().map_or(path.as_str(), Fetched::path);
                rows.push(vec![node.clone(), messages, replicas, path.to_owned()]);
                checksums.extend(fetched.as_ref().map(Fetched::checksum_line));
            }
            Done::Removed { removed: true } => lines += &format!("{node}: backup removed\n"),
            Done::Removed { removed: false } => lines += &format!("{node}: no backup\n"),
        }
    }
    if rows.len() > 1 {
        lines += &table(&rows, |column| matches!(column, 1 | 2));
    }
    if !checksums.is_empty() {
        lines += &format!("\nSHA-256:\n{checksums}");
    }
    lines
}
