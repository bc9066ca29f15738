//! `grapevine peek` shows messages of a topic or a channel on all nodes.

use std::io::IsTerminal as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use grapevine_config::values::count;
use grapevine_format::{counted, grouped};
use grapevine_process::terminal;
use grapevine_protocol::documents::SearchDocument;
use grapevine_remote::fan_out::{Replies, Timeout, split};
use grapevine_remote::search::{Progress, search_all};
use grapevine_remote::servers::{Servers, query_of};
use jiff::Timestamp;
use serde::Serialize;

use super::any_node::{AnyNode, in_one_line};
use super::command_line::{Started, json_line};
use super::outsiders;
use super::queue::Queue;
use super::table::{BODY, table};

/// Characters of a body in the table.
const BODY_CHARS_MAX: usize = 60;

/// Time between two reports of progress: at a terminal, and in a log.
const TERMINAL_PERIOD: Duration = Duration::from_millis(500);
const LOG_PERIOD: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Parser)]
pub struct PeekFlags {
    #[command(flatten)]
    node: AnyNode,
    /// messages that are waiting, in_flight or deferred; empty: all
    #[arg(long, value_name = "string")]
    state: Vec<String>,
    /// messages of each state that each node shows, 100 at most
    #[arg(long, value_name = "int", default_value = "10", value_parser = count)]
    count: u64,
    /// only messages whose body has this text
    #[arg(long, value_name = "string")]
    contains: Vec<String>,
    /// only the message with this id; -json has its whole body
    #[arg(long, value_name = "string")]
    id: Vec<String>,
}

/// The answer of one node, as `-json` prints it.
#[derive(Debug, Serialize)]
pub(super) struct OfNode<T> {
    pub(super) node: String,
    #[serde(flatten)]
    pub(super) found: T,
}

/// The value of a filter that has only one. Taking the last of several would select other messages
/// than the user has named.
pub(super) fn single_value(flag: &str, mut values: Vec<String>) -> Result<Option<String>, String> {
    values.dedup();
    match values.len() {
        0 | 1 => Ok(values.pop()),
        count => Err(format!("-{flag} takes one value, and is given {count} times")),
    }
}

/// Prints messages of a topic or a channel. Exit code 1 if a node does not answer.
pub fn main(flags: PeekFlags, words: &[String]) -> Started {
    let PeekFlags { mut node, state, count, contains, id } = flags;
    let queue = Queue::named(words)?;
    let count = count.to_string();
    let state = single_value("state", state)?.unwrap_or_default();
    let contains = single_value("contains", contains)?.unwrap_or_default();
    let id = single_value("id", id)?.unwrap_or_default();
    node.check()?;
    let filter = [("count", &*count), ("state", &state), ("contains", &contains), ("id", &id)];
    let path = format!("/{}/peek?{}&{}", queue.kind(), queue.query(), query_of(&filter));
    Ok(queue.run("peek", &node, async {
        let (servers, nodes) = node.nodes_of(&queue.topic).await?;
        let replies = search(&servers, &nodes, &path).await;
        let has_any = replies.iter().any(|(_, it)| it.as_ref().is_ok_and(has_messages));
        if has_any || replies.iter().all(|(_, reply)| reply.is_ok()) {
            show(replies, node.json, text)
        } else {
            show(replies, node.json, |_| {
                "Nothing was found, but the search is incomplete.\n".into()
            })
        }
    }))
}

pub(super) const fn has_messages(found: &SearchDocument) -> bool {
    !found.messages.is_empty()
}

/// Searches at all nodes. If that takes a while, stderr shows the progress.
pub(super) async fn search(
    servers: &Servers,
    nodes: &[String],
    path: &str,
) -> Replies<SearchDocument> {
    let progress = Arc::default();
    with_progress(&progress, search_all(servers, nodes, path, Timeout::Full, &progress)).await
}

/// Waits for a search, and shows its progress meanwhile.
pub(super) async fn with_progress<T>(
    progress: &Arc<Progress>,
    searching: impl Future<Output = T>,
) -> T {
    let is_terminal = std::io::stderr().is_terminal();
    let (period, end) = if is_terminal { (TERMINAL_PERIOD, '\r') } else { (LOG_PERIOD, '\n') };
    let mut searching = pin!(searching);
    let mut line = String::new();
    loop {
        if let Ok(replies) = tokio::time::timeout(period, &mut searching).await {
            if is_terminal && !line.is_empty() {
                terminal::err(&format!("{}\r", " ".repeat(line.len())));
            }
            return replies;
        }
        if progress.searched() < progress.total() {
            let total = counted(progress.total(), "message");
            line = format!("Searched {} of {total}.", grouped(progress.searched()));
            terminal::err(&format!("{line}{end}"));
        }
    }
}

/// Prints the answers of nodes, as JSON or as `text`. The error names the other nodes.
pub(super) fn show<T: Serialize>(
    replies: Replies<T>,
    is_json: bool,
    text: fn(&[OfNode<T>]) -> String,
) -> Result<(), String> {
    let (found, refused) = split(replies);
    let refused = Vec::from_iter(refused.into_iter().map(outsiders::explained));
    let shown = Vec::from_iter(found.into_iter().map(|(node, found)| OfNode { node, found }));
    if !shown.is_empty() {
        terminal::out(&if is_json { json_line(&shown) } else { text(&shown) });
    }
    if refused.is_empty() { Ok(()) } else { Err(in_one_line(&refused)) }
}

/// As much of a body as a table shows.
pub(super) fn start_of(body: &str) -> String {
    match body.char_indices().nth(BODY_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &body[..end]),
        None => body.to_owned(),
    }
}

fn text(shown: &[OfNode<SearchDocument>]) -> String {
    let head = ["node", "state", "published", "attempts", "bytes", "id", BODY];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for OfNode { node, found } in shown {
        rows.extend(found.messages.iter().map(|message| {
            vec![
                node.clone(),
                message.state.clone(),
                time(message.timestamp),
                message.attempts.to_string(),
                message.bytes.to_string(),
                message.id.clone(),
                start_of(&message.body),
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
    use grapevine_protocol::documents::MessageView;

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
        let found = SearchDocument { messages: vec![message], ..SearchDocument::default() };
        let shown = [OfNode { node: "n:4151".to_owned(), found }];
        let lines = [
            "node    state    published             attempts  bytes  id                body",
            "n:4151  waiting  2027-01-15T08:00:00Z         2      5  00000000000000ff  a b [",
            "",
        ];
        assert_eq!(text(&shown), lines.join("\n"));
        assert_eq!(text(&[]), "There are no such messages.\n");
    }
}
