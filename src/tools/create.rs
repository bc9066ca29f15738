//! `grapevine create` creates a topic or a channel.

use grapevine_process::node_names::with_names;
use grapevine_process::terminal;
use grapevine_remote::change::{Operation, Targets};

use super::any_node::AnyNode;
use super::changes::conclude;
use super::command_line::{Started, json_line, run};
use super::queue::Queue;

/// Creates the queue, unless it exists. Exit code 1 if that fails on a node.
pub fn main(mut node: AnyNode, words: &[String]) -> Started {
    let queue = Queue::named(words)?;
    if matches!(words, [noun, _] if noun == "topic" || noun == "channel") {
        return Err("write only the name, as in orders or orders/billing".to_owned());
    }
    // As the first channel it would take the topic's backlog, and drop it with itself.
    if queue.channel.as_ref().is_some_and(|channel| channel.is_ephemeral()) {
        return Err("an ephemeral channel lives only with its consumers; use sub".to_owned());
    }
    node.check()?;
    Ok(run("create", create(&node, &queue)))
}

async fn create(node: &AnyNode, queue: &Queue) -> Result<(), String> {
    let (servers, members) = node.members().await?;
    let hosts = node.nodes_of(&queue.topic).await.map(|(_, hosts)| hosts).unwrap_or_default();
    // The node that takes the request gets the topic, so those that have it come first.
    let mut coordinators = hosts.clone();
    let others = node.nodes_for_publishing(&servers, &queue.topic).await?;
    coordinators.extend(others.into_iter().filter(|it| !hosts.contains(it)));
    if coordinators.is_empty() {
        return Err("no node accepts messages".to_owned());
    }
    let targets = Targets { hosts, coordinators, members, ..Targets::default() };
    let report = queue.request(Operation::Create).make(&servers, &targets).await;
    let created = Vec::from_iter(report.done.iter().map(|(address, _)| address));
    if node.json {
        terminal::out(&json_line(&created));
    } else {
        for address in created {
            terminal::out(&with_names(&format!("{address}: created {queue}\n")));
        }
    }
    conclude(&report)
}
