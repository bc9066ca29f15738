//! `grapevine backup` has running nodes make backups of their data paths, or remove them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use grapevine_admin::words::plain;
use grapevine_net::task::Tasks;
use grapevine_process::terminal;
use grapevine_protocol::documents::{Member, MembersDocument};
use grapevine_remote::down::nodes_up;
use grapevine_remote::servers::{Servers, Unanswered};
use http::Method;
use serde::{Deserialize, Serialize};

use super::any_node::{AnyNode, in_one_line, name_those_that_left, reaching};
use super::command_line::{Started, json_line, positive, run};
use super::members::find;
use super::replicated::stopped_nodes;
use super::table::table;

#[derive(Clone, Debug, Parser)]
pub struct BackupFlags {
    #[command(flatten)]
    node: AnyNode,
    /// remove the backups from the nodes, which frees their disk space
    #[arg(long)]
    remove: bool,
    /// how long to wait for a node's backup
    #[arg(long, value_name = "duration", default_value = "1h", value_parser = positive)]
    timeout: Duration,
}

/// The answer to `POST /backup` or `DELETE /backup`.
#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Done {
    Made { path: String, time: u64, messages: u64, replicas: u64 },
    Removed { removed: bool },
}

/// Backs up the named nodes, or all. Exit code 1 unless each of them has done it.
pub fn main(mut flags: BackupFlags, names: &[String]) -> Started {
    flags.node.check()?;
    Ok(run("backup", async {
        let view = flags.node.ask::<MembersDocument>(&flags.node.servers(), "/members").await;
        let (asked, view) = view.map_err(|refused| in_one_line(&refused))?;
        let servers = reaching(flags.node.servers_with_timeout(flags.timeout), &asked, &view);
        let (nodes, mut failures) = select(&view.members, names)?;
        if names.is_empty() {
            name_those_that_left(&view);
            let asking = reaching(flags.node.servers(), &asked, &view);
            let stopped = stopped_nodes(&asking, &view.members).await;
            failures.extend(stopped.iter().map(|name| format!("{name} is stopped")));
        }
        let method = if flags.remove { Method::DELETE } else { Method::POST };
        // All at once, so that a message has no time to move from one node to another in between.
        let mut requests = Tasks::default();
        for node in nodes {
            let (servers, method) = (servers.clone(), method.clone());
            requests.spawn(async move { (request(&servers, method, &node).await, node) });
        }
        let mut done = BTreeMap::new();
        for (answer, node) in requests.join_all().await {
            match answer {
                Ok(answer) => drop(done.insert(node, answer)),
                Err(reason) => failures.push(format!("{node}: {}", plain(&reason))),
            }
        }
        terminal::out(&if flags.node.json { json_line(&done) } else { text(&done) });
        for member in view.members.iter().filter(|it| it.draining && !it.is_down()) {
            if done.len() > 1 && !flags.remove {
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

/// The nodes to ask, and a failure for each one that is meant but down.
fn select(members: &[Member], names: &[String]) -> Result<(BTreeSet<String>, Vec<String>), String> {
    let mut nodes = BTreeSet::new();
    for name in names {
        nodes.insert(find(members, name, false)?.name());
    }
    if !names.is_empty() {
        return Ok((nodes, Vec::new()));
    }
    let down = members.iter().filter(|it| it.is_down() && it.producer.http_port > 0);
    let failures = Vec::from_iter(down.map(|it| format!("{} is down", it.name())));
    match nodes_up(members) {
        up if up.is_empty() && failures.is_empty() => Err("no member stores messages".to_owned()),
        up => Ok((BTreeSet::from_iter(up), failures)),
    }
}

async fn request(servers: &Servers, method: Method, node: &str) -> Result<Done, String> {
    match servers.send(method, node, "/backup", Bytes::new()).await {
        Ok(answer) => serde_json::from_slice(&answer.body)
            .map_err(|error| format!("its answer is not that of a node: {error}")),
        Err(Unanswered { status: Some(404), .. }) => {
            Err("its build cannot make backups; upgrade it".to_owned())
        }
        Err(error) => Err(error.reason),
    }
}

fn text(done: &BTreeMap<String, Done>) -> String {
    let mut rows = vec![["node", "messages", "replicas", "path"].map(str::to_owned).to_vec()];
    let mut lines = String::new();
    for (node, done) in done {
        match done {
            Done::Made { path, messages, replicas, .. } => {
                let [messages, replicas] = [*messages, *replicas].map(grapevine_format::count);
                rows.push(vec![node.clone(), messages, replicas, path.clone()]);
            }
            Done::Removed { removed: true } => lines += &format!("{node}: backup removed\n"),
            Done::Removed { removed: false } => lines += &format!("{node}: no backup\n"),
        }
    }
    if rows.len() > 1 { table(&rows, |column| matches!(column, 1 | 2)) } else { lines }
}
