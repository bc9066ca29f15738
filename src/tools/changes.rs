//! `grapevine pause`, `resume`, `seek`, `empty` and `delete` change a queue on all nodes.

use clap::Parser;
use grapevine_admin::health::{Cause, MissingNodes};
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_process::node_names::with_names;
use grapevine_process::terminal;
use grapevine_protocol::documents::LookupDocument;
use grapevine_remote::change::{ChangeReport, Operation, QueueRequest, Targets};
use grapevine_remote::down::{LEFT_OUT, errors_of, nodes_up};
use grapevine_remote::fan_out::split;
use grapevine_remote::replay::Place;
use grapevine_remote::servers::joined;

use super::any_node::{hosts_of, in_one_line};
use super::command_line::{Started, run};
use super::outsiders;
use super::plan::{ChangeFlags, Wording};
use super::queue::Queue;
use super::view::{View, note_missing};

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
            let view = View::of_any_lookup(node).await?;
            let changed = self.run(&view).await;
            view.name_those_that_left().await;
            match changed {
                Ok(()) => Ok(()),
                Err(why) => Err(self.queue.explained(why, node).await),
            }
        }))
    }

    async fn run(&self, view: &View) -> Result<(), String> {
        let Self { flags, queue, .. } = self;
        let servers = view.servers();
        let found = flags.node.ask::<LookupDocument>(servers, &queue.lookup()).await;
        if found.is_err() {
            note_missing("the search for the topic leaves out", view.missing().await);
        }
        let (asked, found) = found.map_err(|refused| in_one_line(&refused))?;
        let hosts = hosts_of(servers, &asked, &queue.topic, &found).await;
        let others =
            if view.members().is_empty() { hosts.clone() } else { nodes_up(view.members()) };
        let coordinators = [vec![asked], others].concat();
        let members = view.members().to_vec();
        // An nsqlookupd of NSQ would keep a deleted name, and new nodes would create it again.
        let lookups =
            if view.is_of_stock_server() { flags.node.addresses().to_vec() } else { Vec::new() };
        let targets = Targets { hosts, coordinators, lookups, members };
        let request = queue.request(self.operation).to(self.place.as_ref());
        let report = if flags.dry_run {
            let channel = queue.channel.as_deref();
            let is_named = channel.is_none_or(|name| found.channels.iter().any(|it| it == name));
            dry_run(request, view, &targets, is_named).await
        } else {
            if request.drops_messages() && !flags.yes {
                self.confirm(request, view, &targets).await?;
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
        view: &View,
        targets: &Targets,
    ) -> Result<(), String> {
        let (previews, silent) = split(request.preview(view.servers(), &targets.hosts).await);
        let previews = Vec::from_iter(previews.into_iter().filter_map(|(at, it)| Some((at, it?))));
        let mut uncounted = MissingNodes::default();
        if !request.is_ephemeral() {
            let silent = silent.iter().filter(|it| !it.is_refusal()).map(|it| &it.address);
            uncounted = view.missing().await.clone().with(Cause::NoAnswer, silent);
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
                let seen = format!("no running node has {queue}, as far as this node sees");
                flags.say(&format!("{node}: {would}{done}: {seen}\n"));
            }
            changed.push(node);
        }
        let has_none = report.done.iter().all(|(_, counts)| counts.again + counts.dropped == 0);
        if self.place.is_some() && has_none && !report.done.is_empty() {
            flags.say(NOTHING_RETAINED);
        }
        flags.end(&changed, &[])?;
        conclude(&report)
    }
}

const NOTHING_RETAINED: &str = "Note: no finished message from there on is retained. Only a topic \
    with the policy retention can be replayed.\n";

/// What `request` would do, if all nodes follow the cluster's settings. `is_named`: the cluster
/// knows the queue.
async fn dry_run(
    request: QueueRequest<'_>,
    view: &View,
    targets: &Targets,
    is_named: bool,
) -> ChangeReport {
    let (previews, failed) = split(request.preview(view.servers(), &targets.hosts).await);
    let done = previews.into_iter().filter_map(|(node, it)| Some((node, it?))).collect();
    let mut report = ChangeReport { done, failed, ..ChangeReport::default() };
    let missing = view.missing().await;
    if is_named && !request.is_ephemeral() {
        report.accepted_by.extend(targets.coordinators.first().cloned());
        report.later = errors_of(missing, "and would apply the change when it is back");
    } else {
        let may_run = missing.only(|it| matches!(it.cause(), Cause::Down | Cause::CutOff));
        report.left_out = errors_of(&may_run, LEFT_OUT);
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
        terminal::err(&format!("Note: {}\n", with_names(&joined(&report.later))));
    }
    let errors = report.failed.iter().chain(&report.left_out).cloned();
    let errors = Vec::from_iter(errors.map(outsiders::explained));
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
