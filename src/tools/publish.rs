//! `grapevine pub` publishes one message at a node that takes it.

use std::io::{IsTerminal as _, Read as _};
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use grapevine_admin::words::counted;
use grapevine_protocol::documents::NodesDocument;

use super::any_node::{AnyNode, in_one_line};
use super::command_line::{Started, json_line, run};
use super::plan::Queue;
use super::servers::query_of;
use crate::cli::terminal;
use crate::config::values::duration;

/// Longest message on stdin. Nodes have their own limit, `-max-msg-size`.
const BODY_BYTES_MAX: u64 = 1 << 30;

/// What the command says if the policy `once` knew the message. That is no failure.
const REPEAT: &str = "repeat: not stored, since the topic has had a message with this id";

#[derive(Clone, Debug, Parser)]
pub(super) struct PubFlags {
    #[command(flatten)]
    node: AnyNode,
    /// time before consumers get the message
    #[arg(long, value_name = "duration", value_parser = duration)]
    defer: Vec<Duration>,
    /// the message's key, for the policy in_order
    #[arg(long, value_name = "string")]
    key: Vec<String>,
    /// the message's id, for the policy once
    #[arg(long, value_name = "string")]
    id: Vec<String>,
}

/// Publishes the message. Exit code 1 if no node takes it.
pub(super) fn main(
    PubFlags { node: mut any, defer, key, id }: PubFlags,
    words: &[String],
) -> Started {
    if !matches!(words.len(), 1 | 2) || words.len() == 1 && std::io::stdin().is_terminal() {
        return Err("name a topic and one message in quotes, or pipe the message in".to_owned());
    }
    let queue = Queue::named(&words[..1])?;
    let defer = one_value("defer", defer)?;
    let key = one_value("key", key)?;
    let id = one_value("id", id)?;
    any.check()?;
    Ok(run("pub", async {
        let body = words.get(1).map_or_else(stdin, |body| Ok(Bytes::from(body.clone())))?;
        let servers = any.servers();
        let listed = any.ask::<NodesDocument>(&servers, "/nodes").await;
        let (asked, listed) = listed.map_err(|refused| in_one_line(&refused))?;
        let mut nodes = listed.producers;
        nodes.sort_by_key(|it| !it.topics.contains(&queue.topic));
        let mut nodes = Vec::from_iter(nodes.iter().map(|it| it.producer.http_address()));
        // The node that was named comes first. A lookup has no `/stats`, and takes no messages.
        if servers.get::<serde::de::IgnoredAny>(&asked, "/stats?format=json&topics=").await.is_ok()
        {
            nodes.retain(|node| *node != asked);
            nodes.insert(0, asked);
        }
        let mut query = query_of(&[("topic", &queue.topic), ("key", &key), ("id", &id)]);
        if !defer.is_zero() {
            query += &format!("&defer={}", defer.as_millis());
        }
        let bytes = counted(body.len(), "byte");
        match servers.publish(&nodes, &query, body).await {
            Ok(published) if any.json => {
                terminal::out(&json_line(&[published.node()]));
                if published.is_repeat() {
                    terminal::err(&format!("{}: {REPEAT}\n", published.node()));
                }
            }
            Ok(published) if published.is_repeat() => {
                terminal::out(&format!("{}: {REPEAT}\n", published.node()));
            }
            Ok(published) => terminal::out(&format!("{}: published: {bytes}\n", published.node())),
            Err(refused) if refused.is_empty() => return Err("no node takes messages".to_owned()),
            Err(refused) => return Err(in_one_line(&refused)),
        }
        Ok(())
    }))
}

/// The value of a flag, or the default of its type. Dropping one of two could make different
/// messages one, or deliver a message early.
fn one_value<T: Default + PartialEq>(flag: &str, mut values: Vec<T>) -> Result<T, String> {
    values.dedup();
    if values.len() > 1 {
        return Err(format!("-{flag} has different values; a message has only one"));
    }
    Ok(values.pop().unwrap_or_default())
}

fn stdin() -> Result<Bytes, String> {
    let mut body = Vec::new();
    match std::io::stdin().take(BODY_BYTES_MAX + 1).read_to_end(&mut body) {
        Ok(bytes) if bytes as u64 <= BODY_BYTES_MAX => Ok(body.into()),
        Ok(_) => Err(format!("stdin has more than {BODY_BYTES_MAX} bytes")),
        Err(error) => Err(format!("stdin: {error}")),
    }
}
