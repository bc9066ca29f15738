//! `grapevine pause`, `resume`, `seek`, `empty` and `delete` change a queue on all nodes.

use std::io::IsTerminal;

use clap::Parser;
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_protocol::documents::{LookupDocument, Producer, SeekDocument, StatsDocument};
use grapevine_remote::down::{FOLLOWS_LATER, LEFT_OUT};
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::pause::{CONFIRMS_RESUME, Pause};
use grapevine_remote::replay;
use grapevine_remote::servers::Servers;
use grapevine_remote::step::Step;
use grapevine_remote::survey::STATS;

use super::any_node::{in_one_line, nodes_up};
use super::command_line::Started;
use super::plan::{ChangeFlags, Wording};
use super::queue::Queue;

const PLACES: &str = "oldest, newest, an age (90m, 2d), yesterday, a time (2026-01-15 08:00), or a \
                      message id";

/// What a command does to a queue.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Action {
    Pause,
    Resume,
    Empty,
    Delete,
}

impl Action {
    /// The word after `grapevine`.
    const fn command(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Empty => "empty",
            Self::Delete => "delete",
        }
    }

    /// The last segment of nsqd's route.
    const fn route(self) -> &'static str {
        match self {
            Self::Resume => "unpause",
            Self::Pause | Self::Empty | Self::Delete => self.command(),
        }
    }

    /// The request to each node.
    fn path(self, queue: &Queue) -> String {
        let name = if self == Self::Delete { "&name=true" } else { "" };
        format!("/{}/{}?{}{name}", queue.kind(), self.route(), queue.query())
    }

    const fn wording(self) -> Wording {
        match self {
            Self::Pause => Wording::Keeping("paused"),
            Self::Resume => Wording::Keeping("resumed"),
            Self::Empty => Wording::Moving("emptied"),
            Self::Delete => Wording::Moving("deleted"),
        }
    }
}

#[derive(Clone, Debug, Parser)]
pub struct SeekFlags {
    #[command(flatten)]
    change_flags: ChangeFlags,
    /// drop unfinished messages before POSITION, which is oldest, newest (always drops), an age
    /// (90m, 2d), yesterday, a time (2026-01-15 08:00), or a message id
    #[arg(long)]
    drop: bool,
}

fn channel_and_place(words: &[String]) -> Result<(Queue, &str), String> {
    let (to, names) = words.split_last().map_or(("", words), |(to, names)| (to, names));
    let queue = Queue::channel(names).map_err(|why| format!("{why}; then a position: {PLACES}"))?;
    seek_target(to, wall_ns())
        .ok_or_else(|| format!("{to:?} is not a position; write {PLACES}"))?;
    Ok((queue, to))
}

/// Moves a channel. Exit code 1 if that fails on a node.
pub fn seek(SeekFlags { mut change_flags, drop }: SeekFlags, words: &[String]) -> Started {
    let (queue, place) = channel_and_place(words)?;
    // In a script, `newest` or `-drop` is the confirmation.
    change_flags.yes |= !std::io::stdin().is_terminal();
    change_flags.node.check()?;
    Ok(queue.run("seek", &change_flags.node, async {
        let (servers, nodes) = change_flags.node.nodes_of(&queue.topic).await?;
        let query = format!("{}&drop={drop}", queue.query());
        let steps = replay::plan(&servers, &nodes, &query, place).await;
        change_flags.make(&servers, &steps, Wording::Moving("moved")).await
    }))
}

pub fn pause(change_flags: ChangeFlags, words: &[String]) -> Started {
    change(Action::Pause, change_flags, words)
}

pub fn resume(change_flags: ChangeFlags, words: &[String]) -> Started {
    change(Action::Resume, change_flags, words)
}

pub fn empty(change_flags: ChangeFlags, words: &[String]) -> Started {
    change(Action::Empty, change_flags, words)
}

pub fn delete(change_flags: ChangeFlags, words: &[String]) -> Started {
    change(Action::Delete, change_flags, words)
}

/// Changes the topic or channel that `words` name. Exit code 1 if that fails on a node.
fn change(action: Action, mut change_flags: ChangeFlags, words: &[String]) -> Started {
    let queue = Queue::named(words)?;
    change_flags.node.check()?;
    let is_pause = matches!(action, Action::Pause | Action::Resume);
    let consequence = if is_pause && !queue.is_ephemeral() { FOLLOWS_LATER } else { LEFT_OUT };
    Ok(queue.run_saying(action.command(), &change_flags.node, consequence, async {
        if is_pause {
            return set_paused(action, &change_flags, &queue).await;
        }
        let path = action.path(&queue);
        if action == Action::Delete && delete_bare_name(&change_flags, &queue, &path).await? {
            return Ok(());
        }
        let (servers, nodes) = change_flags.node.nodes_of(&queue.topic).await?;
        match &steps(action, &queue, &servers, &nodes).await[..] {
            [] => Err(format!("no node has this {}", queue.kind())),
            steps => change_flags.make(&servers, steps, action.wording()).await,
        }
    }))
}

/// A step for each of `nodes` that has the queue, or does not answer.
async fn steps(action: Action, queue: &Queue, servers: &Servers, nodes: &[String]) -> Vec<Step> {
    let counts = |count| match action.wording() {
        Wording::Keeping(_) => SeekDocument { waiting: count, ..SeekDocument::default() },
        _ => SeekDocument { dropped: count, ..SeekDocument::default() },
    };
    let stats = servers.get_all(nodes, &format!("{STATS}&{}", queue.query()), Timeout::Full).await;
    Step::at_each(stats, &action.path(queue), |stats| count(queue, &stats, action).map(counts))
}

/// Pauses or resumes a queue in the cluster, and then at each node that has it.
async fn set_paused(
    action: Action,
    change_flags: &ChangeFlags,
    queue: &Queue,
) -> Result<(), String> {
    let node = &change_flags.node;
    let servers = node.servers();
    let found = node.ask::<LookupDocument>(&servers, &queue.lookup()).await;
    let (asked, found) = found.map_err(|refused| in_one_line(&refused))?;
    let nodes = Vec::from_iter(found.producers.iter().map(Producer::http_address));
    let mut told = Ok(None);
    if !change_flags.dry_run {
        let members = node.members().await.map(|(_, members)| members).unwrap_or_default();
        let others = if members.is_empty() { nodes.clone() } else { nodes_up(&members) };
        let pause = Pause {
            topic: &queue.topic,
            channel: queue.channel.as_deref(),
            is_paused: action == Action::Pause,
        };
        told = pause.tell_cluster(&servers, &[vec![asked], others].concat()).await;
    }
    let mut steps = steps(action, queue, &servers, &nodes).await;
    if action == Action::Resume && matches!(told, Ok(Some(_))) {
        for step in &mut steps {
            step.path = format!("{}&{CONFIRMS_RESUME}", step.path);
        }
    }
    if !steps.is_empty() {
        change_flags.make(&servers, &steps, action.wording()).await?;
    }
    match told.map_err(|error| format!("later nodes will not follow: {error}"))? {
        _ if !steps.is_empty() => Ok(()),
        Some(node) => {
            let done = if action == Action::Pause { "paused" } else { "resumed" };
            change_flags.say(&format!("{node}: {done}: no running node has {queue}\n"));
            change_flags.end(&[&node], &[])
        }
        None => Err(format!("no node has this {}", queue.kind())),
    }
}

/// Deletes a queue that the cluster knows by name, but no running node has. Returns `false` for any
/// other queue.
async fn delete_bare_name(
    change_flags: &ChangeFlags,
    queue: &Queue,
    path: &str,
) -> Result<bool, String> {
    let servers = change_flags.node.servers();
    let found = change_flags.node.ask::<LookupDocument>(&servers, &queue.lookup()).await;
    let (asked, found) = found.map_err(|refused| in_one_line(&refused))?;
    let nodes = Vec::from_iter(found.producers.iter().map(|producer| producer.http_address()));
    let is_bare = match &queue.channel {
        None => nodes.is_empty(),
        Some(channel) if found.channels.iter().any(|known| known == channel.as_str()) => {
            let stats = format!("{STATS}&{}", queue.query());
            let replies = servers.get_all(&nodes, &stats, Timeout::Full).await;
            let lacks = |stats: &StatsDocument| count(queue, stats, Action::Delete).is_none();
            replies.iter().all(|(_, reply)| reply.as_ref().is_ok_and(lacks))
        }
        Some(_) => false,
    };
    if is_bare {
        let step =
            Step { node: asked, path: path.to_owned(), preview: Ok(SeekDocument::default()) };
        change_flags
            .make(&servers, &[step], Wording::Plain("deleted: only its name was left"))
            .await?;
    }
    Ok(is_bare)
}

/// The messages that `action` concerns at a node. `None`: the node does not have the queue.
fn count(queue: &Queue, stats: &StatsDocument, action: Action) -> Option<u64> {
    let topic = stats.topics.as_ref()?.first()?;
    let mut channels =
        topic.channels.iter().map(|it| it.depth + it.in_flight_count + it.deferred_count);
    let count = match (&queue.channel, action) {
        (Some(_), _) => channels.next()?,
        (None, Action::Empty) => topic.depth,
        (None, _) => topic.depth + channels.sum::<i64>(),
    };
    Some(count.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_and_a_place_are_words_after_the_command() {
        let read = |words: &[&str]| {
            let words = Vec::from_iter(words.iter().map(|word| (*word).to_owned()));
            channel_and_place(&words).map(|(queue, place)| (queue.query(), place.to_owned()))
        };
        let (query, place) = read(&["orders", "billing", "90m"]).unwrap();
        assert_eq!((&*query, &*place), ("topic=orders&channel=billing", "90m"));
        assert_eq!(read(&["orders/billing", "90m"]), Ok((query, place)));
        for words in [
            &["orders", "billing"][..],
            &["orders/oldest"],
            &["orders", "oldest"],
            &[],
            &["a$", "b", "oldest"],
            &["a", "b$", "oldest"],
        ] {
            assert!(read(words).is_err(), "{words:?}");
        }
    }
}
