//! What all commands that change something share: each counts first, and asks before it drops.

use std::io::IsTerminal;

use grapevine_admin::health::MissingNodes;
use grapevine_admin::words::{counted, listed, plain};
use grapevine_config::did_you_mean;
use grapevine_process::node_names::with_names;
use grapevine_process::terminal;
use grapevine_protocol::documents::SeekDocument;
use grapevine_remote::servers::{Servers, Unanswered};
use grapevine_remote::step::Step;

use super::any_node::{AnyNode, in_one_line};
use super::command_line::json_line;

/// The flags of a command that changes something.
#[derive(clap::Parser, Clone, Debug)]
pub struct ChangeFlags {
    #[command(flatten)]
    pub(super) node: AnyNode,
    /// only print what would happen, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// do not ask for confirmation
    #[arg(long)]
    pub(super) yes: bool,
}

/// The words for a change.
#[derive(Clone, Copy)]
pub(super) enum Wording {
    /// Messages are moved or dropped, and the node's answer counts them.
    Moving(&'static str),
    /// Messages stay as they are.
    Keeping(&'static str),
    /// Dead letters are returned or dropped.
    Letters(&'static str),
    /// There is nothing to count.
    Plain(&'static str),
}

impl Wording {
    pub(super) fn line(
        self,
        node: &str,
        would: &str,
        preview: &SeekDocument,
        made: &SeekDocument,
    ) -> String {
        match self {
            Self::Plain(done) => format!("{node}: {would}{done}\n"),
            Self::Moving(done) => format!("{node}: {would}{done}: {}\n", moved(made)),
            Self::Keeping(done) => {
                let messages = counted(preview.waiting, "unfinished message");
                format!("{node}: {would}{done}, with {messages}\n")
            }
            Self::Letters(done) => format!(
                "{node}: {would}{done}: {}\n",
                counted(made.again + made.dropped, "dead letter")
            ),
        }
    }
}

/// What a change does to messages.
fn moved(counts: &SeekDocument) -> String {
    let dropped = counted(counts.dropped, "message");
    if counts.again == 0 && counts.waiting == 0 {
        return format!("{dropped} dropped");
    }
    let again = counted(counts.again, "message");
    let waiting = counted(counts.waiting, "message");
    format!("{again} redelivered, {dropped} dropped, {waiting} waiting")
}

impl ChangeFlags {
    /// Prints a line for people. With `-json`, stdout has JSON only.
    pub(super) fn say(&self, text: &str) {
        self.quote(&with_names(text));
    }

    /// Prints a line of a user's text for people, without a change.
    pub(super) fn quote(&self, text: &str) {
        if self.node.json { terminal::err(text) } else { terminal::out(text) }
    }

    /// Asks whether to go on although `risk`. `plan` is shown before the question.
    ///
    /// # Errors
    ///
    /// The answer is no, or there is no terminal to ask at.
    pub(super) fn confirm(&self, plan: &str, risk: &str) -> Result<(), String> {
        if self.yes || self.dry_run {
            return Ok(());
        }
        if !std::io::stdin().is_terminal() {
            return Err(format!("{risk}; -yes allows it"));
        }
        terminal::err(&with_names(&format!("{plan}{risk}. Continue? [y/N] ")));
        let answer = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err("nothing was changed".to_owned()),
        }
    }

    /// Asks if a change would drop messages: those in the `previews` of nodes, or unknown ones at
    /// the `uncounted` nodes.
    ///
    /// # Errors
    ///
    /// It was not allowed.
    pub(super) fn confirm_drops(
        &self,
        previews: &[(String, SeekDocument)],
        wording: Wording,
        uncounted: &MissingNodes,
    ) -> Result<(), String> {
        let dropped: u64 = previews.iter().map(|(_, it)| it.dropped).sum();
        if dropped == 0 && uncounted.is_empty() {
            return Ok(());
        }
        let lines = previews.iter().map(|(node, it)| wording.line(node, "would be ", it, it));
        let what = match wording {
            Wording::Letters(_) => "dead letters",
            Wording::Moving(_) | Wording::Keeping(_) | Wording::Plain(_) => "unfinished messages",
        };
        let mut risk = format!("this drops {dropped} {what} permanently");
        if !uncounted.is_empty() {
            let nodes = uncounted.nodes().iter();
            let nodes = nodes.map(|it| format!("{} ({})", plain(it.name()), it.cause().words()));
            let nodes = listed(&Vec::from_iter(nodes), 5);
            risk += &format!(", and those at {nodes}, which cannot be counted");
        }
        self.confirm(&String::from_iter(lines), &risk)
    }

    /// Asks if messages would be dropped, then makes the change at each node that can make it.
    ///
    /// # Errors
    ///
    /// It was not allowed, or a node has failed.
    pub(super) async fn make(
        &self,
        servers: &Servers,
        steps: &[Step],
        wording: Wording,
    ) -> Result<(), String> {
        let previews =
            steps.iter().filter_map(|it| Some((it.node.clone(), it.preview.clone().ok()?)));
        self.confirm_drops(&Vec::from_iter(previews), wording, &MissingNodes::default())?;
        let would = if self.dry_run { "would be " } else { "" };
        let mut changed = Vec::new();
        let mut refused = Vec::new();
        for step in steps {
            let Step { node, preview, .. } = step;
            let made = if self.dry_run { preview.clone() } else { step.make(servers).await };
            match made {
                Ok(made) => {
                    self.say(&wording.line(node, would, preview.as_ref().unwrap_or(&made), &made));
                    changed.push(node);
                }
                Err(error) => refused.push(error),
            }
        }
        self.end(&changed, &refused)
    }

    /// With `-json`, prints the nodes that were `changed`.
    ///
    /// # Errors
    ///
    /// A node has `refused`.
    pub(super) fn end(&self, changed: &[&String], refused: &[Unanswered]) -> Result<(), String> {
        if self.node.json {
            terminal::out(&json_line(&changed));
        }
        if refused.is_empty() { Ok(()) } else { Err(in_one_line(refused)) }
    }
}

/// The meaning of the first of `words`, which is one of the `known` ones, and the other words.
pub(super) fn verb<'a, T: Copy>(
    words: &'a [String],
    known: &[(&str, T)],
) -> Result<(T, &'a [String]), String> {
    let names = Vec::from_iter(known.iter().map(|(name, _)| (*name).to_owned()));
    let say = format!("say {}", names.join(" or "));
    let (first, rest) = words.split_first().ok_or(&say)?;
    let hint = || did_you_mean(first, &names);
    match known.iter().find(|(name, _)| name == first) {
        Some((_, verb)) => Ok((*verb, rest)),
        None => Err(format!("{say}, not {first:?}{}", hint())),
    }
}
