//! `grapevine pub` publishes one message at a node that takes it.

use std::io::{IsTerminal as _, Read as _};
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use grapevine_admin::words::counted;
use grapevine_config::values::duration;
use grapevine_process::terminal;
use grapevine_protocol::go_duration;
use grapevine_remote::servers::{Servers, Unanswered, query_of};

use super::any_node::{AnyNode, in_one_line};
use super::command_line::{Started, json_line, run};
use super::queue::Queue;

/// Longest message on stdin. Nodes have their own limit, `-max-msg-size`.
const BODY_BYTES_MAX: u64 = 1 << 30;

/// What the command says if the policy `once` knew the message. That is no failure.
const REPEAT: &str = "repeat: not stored, since the topic has had a message with this id";

#[derive(Clone, Debug, Parser)]
pub struct PubFlags {
    #[command(flatten)]
    node: AnyNode,
    /// delay before the message is delivered
    #[arg(long, value_name = "duration", value_parser = duration)]
    defer: Vec<Duration>,
    /// another name for -defer
    #[arg(long, value_name = "duration", value_parser = duration)]
    delay: Vec<Duration>,
    /// ordering key of the message, for the policy setting in_order
    #[arg(long, value_name = "string")]
    key: Vec<String>,
    /// deduplication id of the message, for the policy setting once
    #[arg(long, value_name = "string")]
    id: Vec<String>,
}

/// Publishes the message. Exit code 1 if no node takes it.
pub fn main(flags: PubFlags, words: &[String]) -> Started {
    let PubFlags { node: mut any, defer, delay, key, id } = flags;
    if !matches!(words.len(), 1 | 2) || words.len() == 1 && std::io::stdin().is_terminal() {
        return Err("name a topic and one message in quotes, or pipe the message in".to_owned());
    }
    if words.get(1).is_some_and(|body| body == "-") {
        let topic = &words[0];
        return Err(format!(
            "to read the message from standard input, leave out the dash: \
             grapevine pub {topic} < FILE"
        ));
    }
    let queue = Queue::named(&words[..1])?;
    if queue.channel.is_some() {
        let topic = &queue.topic;
        return Err(format!("publish to the topic {topic}; each of its channels gets the message"));
    }
    let defer = one_value("defer", [defer, delay].concat())?;
    let key = one_value("key", key)?;
    let id = one_value("id", id)?;
    any.check()?;
    Ok(run("pub", async {
        let body = words.get(1).map_or_else(stdin, |body| Ok(Bytes::from(body.clone())))?;
        let servers = any.servers();
        let nodes = any.nodes_for_publishing(&servers, &queue.topic).await?;
        let mut query = query_of(&[("topic", &queue.topic), ("key", &key), ("id", &id)]);
        if !defer.is_zero() {
            query += &format!("&defer={}", defer.as_nanos().div_ceil(1_000_000));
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
            Err(refused) if refused.is_empty() => return Err("no node accepts messages".to_owned()),
            Err(mut refused) => {
                for refusal in &mut refused {
                    name_limit(&servers, refusal).await;
                }
                return Err(in_one_line(&refused));
            }
        }
        Ok(())
    }))
}

/// Adds the limit that was exceeded to nsqd's bare error code.
async fn name_limit(servers: &Servers, refusal: &mut Unanswered) {
    // Not every secret that may publish may also read the configuration.
    let setting = async |key| servers.get::<i64>(&refusal.address, key).await.ok();
    let limit = |flag: &str, value: Option<String>| match value {
        Some(value) => format!("the limit is {value} ({flag})"),
        None => format!("{flag} of the node sets the limit"),
    };
    let explanation = match refusal.reason.as_str() {
        "INVALID_DEFER" => {
            limit("-max-defer-timeout", setting("/config/max_defer_timeout").await.map(go_duration))
        }
        "MSG_TOO_BIG" => {
            let bytes = setting("/config/max_msg_size").await;
            limit("-max-msg-size", bytes.map(|bytes| counted(bytes, "byte")))
        }
        "NOT_ENOUGH_REPLICAS" => {
            let count = setting("/config/min_replicas").await;
            let count = count.map_or_else(|| "more".to_owned(), |count| count.to_string());
            format!("a message must be on {count} nodes (-min-replicas or -safety)")
        }
        "MAY_BE_STORED" => "the disk has failed, and the message may be delivered".to_owned(),
        "QUEUE_FULL" => "max_messages or max_bytes of a policy, or -max-disk-bytes, is reached; \
                         `grapevine status` says which"
            .to_owned(),
        _ => return,
    };
    refusal.reason += &format!(": {explanation}");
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
