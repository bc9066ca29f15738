//! `grapevine pause`, `resume`, `seek`, `empty` and `delete` change a queue on all nodes.

use std::io::IsTerminal;

use clap::Parser;
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_process::terminal;
use grapevine_protocol::documents::{LookupDocument, MembersDocument, Producer};
use grapevine_remote::change::{ChangeReport, Operation, QueueRequest, Targets};
use grapevine_remote::down::{APPLIES_LATER, LEFT_OUT, down_nodes, nodes_up};
use grapevine_remote::fan_out::split;
use grapevine_remote::replay::Place;
use grapevine_remote::servers::{Servers, joined};

use super::any_node::{in_one_line, name_those_that_left, reaching};
use super::command_line::{Started, run};
use super::plan::{ChangeFlags, Wording};
use super::queue::Queue;

const PLACES: &str = "oldest, newest, an age (90m, 2d), yesterday, a time (2026-01-15 08:00), or a \
                      message id";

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
    let place = Some(Place::new(place, drop));
    let operation = Operation::Seek;
    Change { flags: &change_flags, queue: &queue, operation, place, done: "moved" }.start("seek")
}

pub fn pause(change_flags: ChangeFlags, words: &[String]) -> Started {
    change("pause", Operation::Pause, "paused", change_flags, words)
}

pub fn resume(change_flags: ChangeFlags, words: &[String]) -> Started {
    change("resume", Operation::Resume, "resumed", change_flags, words)
}

pub fn empty(change_flags: ChangeFlags, words: &[String]) -> Started {
    change("empty", Operation::Empty, "emptied", change_flags, words)
}

pub fn delete(change_flags: ChangeFlags, words: &[String]) -> Started {
    change("delete", Operation::Delete, "deleted", change_flags, words)
}

/// Changes the topic or channel that `words` name. `done` is the word for the result. Exit code 1
/// if that fails on a node.
fn change(
    command: &str,
    operation: Operation,
    done: &'static str,
    mut flags: ChangeFlags,
    words: &[String],
) -> Started {
    let queue = Queue::named(words)?;
    flags.node.check()?;
    Change { flags: &flags, queue: &queue, operation, place: None, done }.start(command)
}

/// A change of a queue, as a command line asks for it.
struct Change<'a> {
    flags: &'a ChangeFlags,
    queue: &'a Queue,
    operation: Operation,
    /// Where a seek goes.
    place: Option<Place>,
    done: &'static str,
}

impl Change<'_> {
    fn start(&self, command: &str) -> Started {
        let node = &self.flags.node;
        Ok(run(command, async {
            let (servers, view) = match node.ask(&node.servers(), "/members").await {
                Ok((asked, view)) => (reaching(node.servers(), &asked, &view), view),
                // An nsqlookupd of NSQ knows no members.
                Err(_) => (node.servers(), MembersDocument::default()),
            };
            let changed = self.run(&servers, &view).await;
            name_those_that_left(&view);
            match changed {
                Ok(()) => Ok(()),
                Err(why) => Err(self.queue.explained(why, node).await),
            }
        }))
    }

    async fn run(&self, servers: &Servers, view: &MembersDocument) -> Result<(), String> {
        let Self { flags, queue, .. } = self;
        let found = flags.node.ask::<LookupDocument>(servers, &queue.lookup()).await;
        let (asked, found) = found.map_err(|refused| in_one_line(&refused))?;
        let hosts = Vec::from_iter(found.producers.iter().map(Producer::http_address));
        let others = if view.members.is_empty() { hosts.clone() } else { nodes_up(&view.members) };
        let coordinators = [vec![asked], others].concat();
        let members = view.members.clone();
        let targets = Targets { hosts, coordinators, members, ..Targets::default() };
        let request = queue.request(self.operation).to(self.place.as_ref());
        let report = if flags.dry_run {
            let channel = queue.channel.as_deref();
            let is_named = channel.is_none_or(|name| found.channels.iter().any(|it| it == name));
            dry_run(request, servers, &targets, is_named).await
        } else {
            if request.drops_messages() && !flags.yes {
                self.confirm(request, servers, &targets).await?;
            }
            request.make(servers, &targets).await
        };
        self.print(report)
    }

    const fn wording(&self) -> Wording {
        if self.operation.drops_messages() || self.place.is_some() {
            Wording::Moving(self.done)
        } else {
            Wording::Keeping(self.done)
        }
    }

    /// Asks before messages are dropped. Those of a node that does not answer cannot be counted,
    /// but it drops them too when it is back.
    async fn confirm(
        &self,
        request: QueueRequest<'_>,
        servers: &Servers,
        targets: &Targets,
    ) -> Result<(), String> {
        let (previews, silent) = split(request.preview(servers, &targets.hosts).await);
        let previews = Vec::from_iter(previews.into_iter().filter_map(|(at, it)| Some((at, it?))));
        let mut uncounted = Vec::new();
        if !request.is_ephemeral() {
            let down = down_nodes(&targets.members, APPLIES_LATER);
            let silent = silent.into_iter().filter(|it| it.status.is_none());
            uncounted.extend(silent.chain(down).map(|it| it.address));
        }
        self.flags.confirm_drops(&previews, self.wording(), &uncounted)
    }

    fn print(&self, report: ChangeReport) -> Result<(), String> {
        let Self { flags, queue, done, .. } = self;
        let would = if flags.dry_run { "would be " } else { "" };
        let mut changed = Vec::new();
        for (node, counts) in &report.done {
            flags.say(&self.wording().line(node, would, counts, counts));
            changed.push(node);
        }
        if changed.is_empty() && report.failed.is_empty() {
            let Some(node) = report.accepted_by.first() else {
                let lacking = format!("no node has this {}", queue.kind());
                return Err(match conclude(&report) {
                    Ok(()) => lacking,
                    Err(why) => format!("{lacking}; {why}"),
                });
            };
            if self.operation == Operation::Delete && report.later.is_empty() {
                flags.say(&format!("{node}: {would}{done}: only its name was left\n"));
            } else {
                flags.say(&format!("{node}: {would}{done}: no running node has {queue}\n"));
            }
            changed.push(node);
        }
        flags.end(&changed, &[])?;
        conclude(&report)
    }
}

/// What `request` would do, if all nodes follow the cluster's settings. `is_named`: the cluster
/// knows the queue.
async fn dry_run(
    request: QueueRequest<'_>,
    servers: &Servers,
    targets: &Targets,
    is_named: bool,
) -> ChangeReport {
    let (previews, failed) = split(request.preview(servers, &targets.hosts).await);
    let done = previews.into_iter().filter_map(|(node, it)| Some((node, it?))).collect();
    let mut report = ChangeReport { done, failed, ..ChangeReport::default() };
    if is_named && !request.is_ephemeral() {
        report.accepted_by.extend(targets.coordinators.first().cloned());
        report.later = down_nodes(&targets.members, "and would apply the change when it is back");
    } else {
        report.left_out = down_nodes(&targets.members, LEFT_OUT);
    }
    report
}

/// Names the nodes that will catch up on a change.
///
/// # Errors
///
/// A node has failed, or will not learn of the change.
pub(crate) fn conclude(report: &ChangeReport) -> Result<(), String> {
    if !report.later.is_empty() {
        terminal::err(&format!("Note: {}\n", joined(&report.later)));
    }
    let errors = [&report.failed[..], &report.left_out[..]].concat();
    if errors.is_empty() { Ok(()) } else { Err(in_one_line(&errors)) }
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
