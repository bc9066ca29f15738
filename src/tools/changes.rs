//! `grapevine seek`, `empty` and `delete` change a queue on all nodes. Each counts first what it
//! would drop, and asks.

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::Parser;
use grapevine_protocol::documents::{SeekDocument, StatsDocument};
use grapevine_protocol::{ChannelName, TopicName};

use super::any_node::{AnyNode, in_one_line};
use super::command_line::{Checked, json_line, run};
use super::peek::nodes_of;
use super::replay::{self, Move};
use super::servers::{Servers, escaped};
use crate::cli::terminal;
use crate::node::{place, wall_ns};

const PLACES: &str = "oldest, newest, an age (90m), a time (2026-01-15T08:00:00Z), or a message id";

/// The flags and names of all three commands.
#[derive(clap::Args, Clone, Debug)]
struct Queue {
    #[command(flatten)]
    node: AnyNode,
    /// only print the numbers, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// drop unfinished messages without a question
    #[arg(long)]
    yes: bool,
    #[arg(skip)]
    topic: String,
    #[arg(skip)]
    channel: Option<String>,
}

#[derive(Clone, Debug, Parser)]
#[command(name = "grapevine seek [flags] TOPIC CHANNEL PLACE")]
pub(super) struct SeekFlags {
    #[command(flatten)]
    queue: Queue,
    /// drop unfinished messages before PLACE, which is oldest, newest (always drops), an age (90m),
    /// a time (2026-01-15T08:00:00Z), or a message id
    #[arg(long)]
    drop: bool,
    #[arg(skip)]
    place: String,
}

#[derive(Clone, Debug, Parser)]
#[command(name = "grapevine empty [flags] TOPIC [CHANNEL]")]
pub(super) struct EmptyFlags {
    #[command(flatten)]
    queue: Queue,
}

#[derive(Clone, Debug, Parser)]
#[command(name = "grapevine delete [flags] TOPIC [CHANNEL]")]
pub(super) struct DeleteFlags {
    #[command(flatten)]
    queue: Queue,
}

impl Checked for SeekFlags {
    fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
        let [_, _, to] = &rest[..] else {
            return Err(format!("name a topic, its channel, and a place: {PLACES}"));
        };
        place(to, wall_ns()).ok_or_else(|| format!("{to:?} is no place; write {PLACES}"))?;
        self.place.clone_from(to);
        // In a script, `newest` or `-drop` is the consent.
        self.queue.yes |= !std::io::stdin().is_terminal();
        self.queue.check(&rest[..2])
    }
}

impl Checked for EmptyFlags {
    fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
        self.queue.check(&rest)
    }
}

impl Checked for DeleteFlags {
    fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
        self.queue.check(&rest)
    }
}

/// Moves a channel. Exit code 1 if that fails on a node.
pub(super) fn seek(SeekFlags { queue, drop, place }: SeekFlags) -> ExitCode {
    run("seek", async {
        let servers = queue.node.servers();
        let nodes = nodes_of(&queue.node, &servers, &queue.topic).await?;
        let query = format!("{}&drop={drop}", queue.query());
        let moves = replay::plan(&servers, &nodes, &query, &place).await;
        queue.make(&servers, &moves, "moved").await
    })
}

/// Empties a topic or a channel. Exit code 1 if that fails on a node.
pub(super) fn empty(EmptyFlags { queue }: EmptyFlags) -> ExitCode {
    run("empty", queue.drop_all("empty", "emptied"))
}

/// Deletes a topic or a channel. Exit code 1 if that fails on a node.
pub(super) fn delete(DeleteFlags { queue }: DeleteFlags) -> ExitCode {
    run("delete", queue.drop_all("delete", "deleted"))
}

impl Queue {
    fn check(&mut self, names: &[String]) -> Result<(), String> {
        let ([topic] | [topic, _]) = names else {
            return Err("name a topic, or a topic and its channel".to_owned());
        };
        TopicName::new(topic).map_err(|error| format!("{topic:?}: {error}"))?;
        if let Some(channel) = names.get(1) {
            ChannelName::new(channel).map_err(|error| format!("{channel:?}: {error}"))?;
        }
        (self.topic, self.channel) = (topic.clone(), names.get(1).cloned());
        self.node.check()
    }

    fn query(&self) -> String {
        let channel = self.channel.as_ref().map(|name| format!("&channel={}", escaped(name)));
        format!("topic={}{}", escaped(&self.topic), channel.unwrap_or_default())
    }

    async fn drop_all(&self, action: &str, done: &str) -> Result<(), String> {
        let (servers, query) = (self.node.servers(), self.query());
        let nodes = nodes_of(&self.node, &servers, &self.topic).await?;
        let stats = format!("/stats?format=json&include_clients=false&include_mem=false&{query}");
        let stats = servers.get_all::<StatsDocument>(&nodes, &stats, |_| {}).await;
        let kind = if self.channel.is_some() { "channel" } else { "topic" };
        let moves = nodes.into_iter().zip(stats).filter_map(|(node, stats)| {
            let preview = stats.map(|stats| self.count(&stats, action)).transpose()?;
            Some(Move { node, path: format!("/{kind}/{action}?{query}"), preview })
        });
        match &Vec::from_iter(moves)[..] {
            [] => Err(format!("no node has this {kind}")),
            moves => self.make(&servers, moves, done).await,
        }
    }

    /// What `action` would drop at a node. `None`: the node does not have the queue.
    fn count(&self, stats: &StatsDocument, action: &str) -> Option<SeekDocument> {
        let topic = stats.topics.as_ref()?.first()?;
        let mut channels =
            topic.channels.iter().map(|it| it.depth + it.in_flight_count + it.deferred_count);
        let dropped = match (&self.channel, action) {
            (Some(_), _) => channels.next()?,
            (None, "delete") => topic.depth + channels.sum::<i64>(),
            (None, _) => topic.depth,
        };
        Some(SeekDocument { dropped: dropped.unsigned_abs(), ..SeekDocument::default() })
    }

    /// Asks if messages would be dropped, then makes the change at each node that can make it.
    async fn make(&self, servers: &Servers, moves: &[Move], done: &str) -> Result<(), String> {
        let dropped: u64 = moves.iter().flat_map(|it| &it.preview).map(|it| it.dropped).sum();
        if dropped > 0 && !self.yes && !self.dry_run {
            confirm(dropped)?;
        }
        // With `-json`, stdout has only the list of nodes.
        let say = if self.node.json { terminal::err } else { terminal::out };
        let would = if self.dry_run { "would be " } else { "" };
        let (mut changed, mut refused) = (Vec::new(), Vec::new());
        for Move { node, path, preview } in moves {
            let made = match preview {
                Ok(_) if !self.dry_run => servers.post(node, path).await,
                _ => preview.clone(),
            };
            match made {
                Ok(counts) => {
                    say(&format!("{node}: {would}{done}: {counts}\n"));
                    changed.push(node);
                }
                Err(error) => refused.push(error),
            }
        }
        if self.node.json {
            terminal::out(&json_line(&changed));
        }
        if refused.is_empty() { Ok(()) } else { Err(in_one_line(&refused)) }
    }
}

fn confirm(dropped: u64) -> Result<(), String> {
    let what = format!("this drops {dropped} unfinished messages for good");
    if !std::io::stdin().is_terminal() {
        return Err(format!("{what}; -yes allows it"));
    }
    terminal::err(&format!("{what}. Go on? [y/N] "));
    let answer = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_and_a_place_are_words_after_the_command() {
        let flags = |words: &[&str]| {
            let words = words.iter().map(|word| (*word).to_owned()).collect();
            crate::tools::command_line::read_own::<SeekFlags>(words)
        };
        let seek = flags(&["orders", "billing", "90m"]).unwrap();
        assert_eq!((&*seek.queue.query(), &*seek.place), ("topic=orders&channel=billing", "90m"));
        for words in [&["orders", "billing"][..], &["a$", "b", "oldest"], &["a", "b$", "oldest"]] {
            assert!(flags(words).is_err(), "{words:?}");
        }
    }
}
