//! `grapevine create` creates a topic or a channel.

use std::time::{Duration, Instant};

use grapevine_admin::words::listed;
use grapevine_process::terminal;
use grapevine_protocol::documents::{LookupDocument, Member};
use grapevine_remote::fan_out::{Timeout, split};
use grapevine_remote::servers::{Servers, Unanswered, escaped};

use super::any_node::{AnyNode, in_one_line, nodes_up};
use super::command_line::{Started, json_line, run};
use super::queue::Queue;

/// Longest wait for all nodes to know the new name.
const SPREAD_TIME_MAX: Duration = Duration::from_secs(10);

/// Time between two requests during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    // A channel must be at every node that has the topic. A node that gets the topic later creates
    // the channels that the cluster knows, so one node is enough for a new topic.
    let nodes = match node.nodes_of(&queue.topic).await {
        Ok((_, nodes)) => nodes,
        Err(_) => {
            let first = node.nodes_for_publishing(&servers, &queue.topic).await?.into_iter().next();
            vec![first.ok_or("no node accepts messages")?]
        }
    };
    let mut created = Vec::new();
    let mut refused = Vec::new();
    for address in nodes {
        match create_at(&servers, &address, queue).await {
            Ok(()) => created.push(address),
            Err(error) => refused.push(error),
        }
    }
    let mut late = Vec::new();
    if !created.is_empty() {
        let mut others = nodes_up(&members);
        others
            .retain(|it| !created.contains(it) && refused.iter().all(|error| error.address != *it));
        late = wait_until_known(&servers, others.clone(), queue).await;
        others.retain(|it| queue.channel.is_some() && !late.contains(it));
        // A node may have got the topic so recently that the lookup did not list it.
        for address in others {
            match servers.post(&address, &channel_path(queue)).await {
                Ok(_) => created.push(address),
                Err(error) if error.reason == "TOPIC_NOT_FOUND" => {}
                Err(error) => refused.push(error),
            }
        }
    }
    report(node, queue, &created);
    if !refused.is_empty() {
        return Err(in_one_line(&refused));
    }
    if !late.is_empty() {
        return Err(format!("{queue} is not yet known at {}", listed(&late, 5)));
    }
    // A node that returns does not add the channel to a topic that it has.
    let down = Vec::from_iter(members.iter().filter(|it| it.is_down()).map(Member::name));
    if queue.channel.is_some() && !down.is_empty() {
        let down = listed(&down, 5);
        return Err(format!("not created at {down} (down); repeat the command after its return"));
    }
    Ok(())
}

fn report(node: &AnyNode, queue: &Queue, created: &[String]) {
    if node.json {
        return terminal::out(&json_line(&created));
    }
    for address in created {
        terminal::out(&format!("{address}: created {queue}\n"));
    }
}

fn channel_path(queue: &Queue) -> String {
    format!("/channel/create?{}", queue.query())
}

async fn create_at(servers: &Servers, address: &str, queue: &Queue) -> Result<(), Unanswered> {
    servers.post(address, &format!("/topic/create?topic={}", escaped(&queue.topic))).await?;
    if queue.channel.is_some() {
        servers.post(address, &channel_path(queue)).await?;
    }
    Ok(())
}

/// Waits for gossip, so that the channel gets what the next command publishes at any node. Returns
/// the nodes that do not know the queue in time.
async fn wait_until_known(servers: &Servers, mut late: Vec<String>, queue: &Queue) -> Vec<String> {
    let knows = |found: &LookupDocument| {
        queue.channel.as_deref().is_none_or(|name| found.channels.iter().any(|it| it == name))
    };
    let end = Instant::now() + SPREAD_TIME_MAX;
    loop {
        let (found, _) = split(servers.get_all(&late, &queue.lookup(), Timeout::Full).await);
        late.retain(|node| !found.iter().any(|(at, found)| at == node && knows(found)));
        if late.is_empty() || Instant::now() >= end {
            return late;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
