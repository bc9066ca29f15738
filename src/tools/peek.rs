//! `grapevine peek` shows messages of a channel on all nodes.

use std::process::ExitCode;

use clap::Parser;
use grapevine_protocol::documents::{LookupDocument, MessageView, MessagesDocument, Producer};
use jiff::Timestamp;
use serde::Serialize;

use super::any_node::{AnyNode, in_one_line};
use super::command_line::{Checked, json_line, run};
use super::plan::Queue;
use super::servers::{Servers, escaped, query_of};
use super::table::table;
use crate::cli::terminal;
use crate::config::values::count;

/// Characters of a body in the table.
pub(super) const BODY_CHARS_MAX: usize = 60;

#[derive(Clone, Debug, Parser)]
#[command(name = "grapevine peek [flags] TOPIC CHANNEL")]
pub(super) struct PeekFlags {
    #[command(flatten)]
    node: AnyNode,
    /// messages that are waiting, in_flight or deferred; empty: all
    #[arg(long, value_name = "string", default_value = "")]
    state: String,
    /// messages of each state that each node shows, 100 at most
    #[arg(long, value_name = "int", default_value = "10", value_parser = count)]
    count: u64,
    /// only messages whose body has this text
    #[arg(long, value_name = "string", default_value = "")]
    contains: String,
    /// only the message with this id; -json has its whole body
    #[arg(long, value_name = "string", default_value = "")]
    id: String,
    #[arg(skip)]
    queue: Queue,
}

impl Checked for PeekFlags {
    fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
        self.queue = Queue::channel(&rest)?;
        self.node.check()
    }
}

/// Messages of one node, as `-json` prints them.
#[derive(Debug, Serialize)]
struct OfNode {
    node: String,
    messages: Vec<MessageView>,
}

/// Prints messages of a channel. Exit code 1 if a node does not answer.
pub(super) fn main(flags: PeekFlags) -> ExitCode {
    run("peek", look(&flags))
}

/// The nodes that have a topic, by their HTTP addresses.
pub(super) async fn nodes_of(
    node: &AnyNode,
    servers: &Servers,
    topic: &str,
) -> Result<Vec<String>, String> {
    let path = format!("/lookup?topic={}", escaped(topic));
    let found = node.ask::<LookupDocument>(servers, &path).await;
    let (_, found) = found.map_err(|refused| in_one_line(&refused))?;
    let nodes: Vec<String> = found.producers.iter().map(Producer::http_address).collect();
    if nodes.is_empty() { Err(format!("no node has topic {topic}")) } else { Ok(nodes) }
}

async fn look(flags: &PeekFlags) -> Result<(), String> {
    let servers = flags.node.servers();
    let nodes = nodes_of(&flags.node, &servers, &flags.queue.topic).await?;
    let PeekFlags { state, contains, id, count, .. } = flags;
    let filter = query_of(&[
        ("count", &count.to_string()),
        ("state", state),
        ("contains", contains),
        ("id", id),
    ]);
    let path = format!("/channel/peek?{}&{filter}", flags.queue.query());
    let answers = servers.get_all::<MessagesDocument>(&nodes, &path, |_| {}).await;
    let (mut shown, mut refused) = (Vec::new(), Vec::new());
    for (node, answer) in nodes.into_iter().zip(answers) {
        match answer {
            Ok(MessagesDocument { messages }) => shown.push(OfNode { node, messages }),
            Err(error) => refused.push(error),
        }
    }
    if !shown.is_empty() || refused.is_empty() {
        terminal::out(&match flags.node.json {
            true => json_line(&shown),
            false => text(&shown),
        });
    }
    if refused.is_empty() { Ok(()) } else { Err(in_one_line(&refused)) }
}

fn text(shown: &[OfNode]) -> String {
    let head = ["node", "state", "published", "attempts", "bytes", "id", "body"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for OfNode { node, messages } in shown {
        rows.extend(messages.iter().map(|message| {
            let body = message.body.chars().take(BODY_CHARS_MAX);
            vec![
                node.clone(),
                message.state.clone(),
                time(message.timestamp),
                message.attempts.to_string(),
                message.bytes.to_string(),
                message.id.clone(),
                body.collect(),
            ]
        }));
    }
    match rows.len() {
        1 => "There are no such messages.\n".to_owned(),
        _ => table(&rows, |column| column == 3 || column == 4),
    }
}

/// Unix nanoseconds as a time that `seek` understands, to the second.
pub(super) fn time(nanos: i64) -> String {
    Timestamp::from_second(nanos / 1_000_000_000).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_a_line_whatever_is_in_it() {
        let message = MessageView {
            id: "00000000000000ff".to_owned(),
            state: "waiting".to_owned(),
            timestamp: 1_800_000_000_999_999_999,
            attempts: 2,
            bytes: 5,
            body: "a\nb\x1b[".to_owned(),
            ..MessageView::default()
        };
        let shown = [OfNode { node: "n:4151".to_owned(), messages: vec![message] }];
        let lines = [
            "node    state    published             attempts  bytes  id                body",
            "n:4151  waiting  2027-01-15T08:00:00Z         2      5  00000000000000ff  a b [",
            "",
        ];
        assert_eq!(text(&shown), lines.join("\n"));
        assert_eq!(text(&[]), "There are no such messages.\n");
    }
}
