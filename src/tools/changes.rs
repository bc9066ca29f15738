//! `grapevine pause`, `resume`, `seek`, `empty` and `delete` change a queue on all nodes.

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::Parser;
use grapevine_protocol::documents::{SeekDocument, StatsDocument};

use super::command_line::{Checked, run};
use super::peek::nodes_of;
use super::plan::{Consent, Deed, Queue, Step};
use super::replay;
use super::survey::STATS;
use crate::node::{place, wall_ns};

const PLACES: &str = "oldest, newest, an age (90m, 2d), yesterday, a time (2026-01-15 08:00), or a \
                      message id";

/// The flags and names of all these commands.
#[derive(clap::Args, Clone, Debug)]
struct Change {
    #[command(flatten)]
    consent: Consent,
    #[arg(skip)]
    queue: Queue,
}

#[derive(Clone, Debug, Parser)]
#[command(name = "grapevine seek [flags] TOPIC CHANNEL PLACE")]
pub(super) struct SeekFlags {
    #[command(flatten)]
    change: Change,
    /// drop unfinished messages before PLACE, which is oldest, newest (always drops), an age (90m,
    /// 2d), yesterday, a time (2026-01-15 08:00), or a message id
    #[arg(long)]
    drop: bool,
    #[arg(skip)]
    place: String,
}

impl Checked for SeekFlags {
    fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
        let [_, _, to] = &rest[..] else {
            return Err(format!("name a topic, its channel, and a place: {PLACES}"));
        };
        place(to, wall_ns()).ok_or_else(|| format!("{to:?} is no place; write {PLACES}"))?;
        self.place.clone_from(to);
        // In a script, `newest` or `-drop` is the consent.
        self.change.consent.yes |= !std::io::stdin().is_terminal();
        self.change.check(&rest[..2])
    }
}

/// Moves a channel. Exit code 1 if that fails on a node.
pub(super) fn seek(SeekFlags { change, drop, place }: SeekFlags) -> ExitCode {
    let Change { consent, queue } = change;
    run("seek", async {
        let servers = consent.node.servers();
        let nodes = nodes_of(&consent.node, &servers, &queue.topic).await?;
        let query = format!("{}&drop={drop}", queue.query());
        let steps = replay::plan(&servers, &nodes, &query, &place).await;
        consent.make(&servers, &steps, Deed::Moving("moved")).await
    })
}

/// Declares the flags and the function of each command that takes a topic or a channel.
macro_rules! commands {
    ($($command:ident $flags:ident $usage:literal $action:literal $deed:expr;)*) => {$(
        #[derive(Clone, Debug, Parser)]
        #[command(name = $usage)]
        pub(super) struct $flags {
            #[command(flatten)]
            change: Change,
        }

        impl Checked for $flags {
            fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
                self.change.check(&rest)
            }
        }

        /// Makes the change. Exit code 1 if that fails on a node.
        pub(super) fn $command(flags: $flags) -> ExitCode {
            run(stringify!($command), flags.change.make($action, $deed))
        }
    )*};
}

commands! {
    pause PauseFlags "grapevine pause [flags] TOPIC [CHANNEL]" "pause" Deed::Keeping("paused");
    resume ResumeFlags "grapevine resume [flags] TOPIC [CHANNEL]"
        "unpause" Deed::Keeping("resumed");
    empty EmptyFlags "grapevine empty [flags] TOPIC [CHANNEL]" "empty" Deed::Moving("emptied");
    delete DeleteFlags "grapevine delete [flags] TOPIC [CHANNEL]" "delete" Deed::Moving("deleted");
}

impl Change {
    fn check(&mut self, names: &[String]) -> Result<(), String> {
        self.queue = Queue::named(names)?;
        self.consent.node.check()
    }

    async fn make(&self, action: &str, deed: Deed) -> Result<(), String> {
        let (servers, query) = (self.consent.node.servers(), self.queue.query());
        let nodes = nodes_of(&self.consent.node, &servers, &self.queue.topic).await?;
        let stats =
            servers.get_all::<StatsDocument>(&nodes, &format!("{STATS}&{query}"), |_| {}).await;
        let kind = if self.queue.channel.is_some() { "channel" } else { "topic" };
        let counts = |count| match deed {
            Deed::Keeping(_) => SeekDocument { waiting: count, ..SeekDocument::default() },
            _ => SeekDocument { dropped: count, ..SeekDocument::default() },
        };
        let steps = nodes.into_iter().zip(stats).filter_map(|(node, stats)| {
            let preview = stats.map(|stats| self.count(&stats, action).map(counts)).transpose()?;
            Some(Step { node, path: format!("/{kind}/{action}?{query}"), preview })
        });
        match &Vec::from_iter(steps)[..] {
            [] => Err(format!("no node has this {kind}")),
            steps => self.consent.make(&servers, steps, deed).await,
        }
    }

    /// The messages that `action` concerns at a node. `None`: the node does not have the queue.
    fn count(&self, stats: &StatsDocument, action: &str) -> Option<u64> {
        let topic = stats.topics.as_ref()?.first()?;
        let mut channels =
            topic.channels.iter().map(|it| it.depth + it.in_flight_count + it.deferred_count);
        let count = match (&self.queue.channel, action) {
            (Some(_), _) => channels.next()?,
            (None, "empty") => topic.depth,
            (None, _) => topic.depth + channels.sum::<i64>(),
        };
        Some(count.unsigned_abs())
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
        assert_eq!(
            (&*seek.change.queue.query(), &*seek.place),
            ("topic=orders&channel=billing", "90m")
        );
        for words in [&["orders", "billing"][..], &["a$", "b", "oldest"], &["a", "b$", "oldest"]] {
            assert!(flags(words).is_err(), "{words:?}");
        }
    }
}
