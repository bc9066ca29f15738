//! `grapevine dead` shows, returns or drops the dead letters of a channel on all nodes.

use std::process::ExitCode;

use clap::Parser;
use grapevine_admin::words::counted;
use grapevine_protocol::documents::{LettersDocument, MessagesDocument, SeekDocument};
use serde::Serialize;

use super::any_node::{in_one_line, nodes_up};
use super::command_line::{Checked, json_line, run};
use super::peek::{BODY_CHARS_MAX, nodes_of, time};
use super::plan::{Consent, Deed, Queue, Step, verb};
use super::servers::{Unanswered, escaped, query_of};
use super::table::table;
use crate::cli::terminal;

#[derive(Clone, Debug, Parser)]
#[command(name = "grapevine dead list|return|drop|make [flags] TOPIC CHANNEL")]
// A node rewrites all letters to take some of them.
#[command(mut_arg("http_client_request_timeout", |arg| arg.default_value("5m")))]
pub(super) struct DeadFlags {
    #[command(flatten)]
    consent: Consent,
    /// only the letter with this id, or of the message with it (may be given multiple times)
    #[arg(long = "id", value_name = "string")]
    ids: Vec<String>,
    /// only letters with this reason, such as max_attempts
    #[arg(long, value_name = "string")]
    reason: Option<String>,
    /// only letters whose body has this text
    #[arg(long, value_name = "string")]
    contains: Option<String>,
    #[arg(skip)]
    verb: &'static str,
    #[arg(skip)]
    queue: Queue,
}

impl Checked for DeadFlags {
    fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
        let (verb, names) = verb(&rest, &["list", "return", "drop", "make"])?;
        (self.verb, self.queue) = (verb, Queue::channel(names)?);
        if verb == "make"
            && (self.ids.len() != 1 || self.reason.is_some() || self.contains.is_some())
        {
            return Err("make takes one -id: that of the message which blocks its key".to_owned());
        }
        // An empty variable of a script must not select all letters.
        if [&self.reason, &self.contains].iter().any(|text| text.as_deref() == Some("")) {
            return Err("-reason or -contains is empty; leave it out for all letters".to_owned());
        }
        match self.ids.iter().find(|id| id.len() != 16) {
            Some(bad) => Err(format!("-id={bad:?}: an id has 16 hexadecimal digits")),
            None => self.consent.node.check(),
        }
    }
}

/// Letters of one node, as `-json` prints them.
#[derive(Debug, Serialize)]
struct OfNode {
    node: String,
    #[serde(flatten)]
    found: LettersDocument,
}

/// Runs the command. Exit code 1 if a node fails.
pub(super) fn main(flags: DeadFlags) -> ExitCode {
    run("dead", async {
        let DeadFlags { consent, ids, reason, contains, verb, queue } = &flags;
        if *verb == "make" {
            return make(consent, queue, &ids[0]).await;
        }
        let (servers, members) = consent.node.members().await?;
        let [reason, contains] = [reason, contains].map(|it| it.as_deref().unwrap_or_default());
        let filter =
            query_of(&[("id", &ids.join(",")), ("reason", reason), ("contains", contains)]);
        let (nodes, query) = (nodes_up(&members), format!("{}&{filter}", queue.query()));
        let answers =
            servers.get_all::<LettersDocument>(&nodes, &format!("/dead?{query}"), |_| {}).await;
        let mut answers = Vec::from_iter(nodes.into_iter().zip(answers));
        answers.retain(|(_, answer)| match answer {
            Ok(found) => found.count > 0 || !found.channels.is_empty(),
            Err(error) => error.reason != "NO_DEAD_LETTERS",
        });
        if answers.is_empty() {
            // A misspelt topic is an error.
            nodes_of(&consent.node, &servers, &queue.topic).await?;
            consent.say("There are no such dead letters.\n");
            return consent.end(&[], &[]);
        }
        let (deed, is_drop) = match *verb {
            "list" => return list(answers, consent.node.json),
            "return" => (Deed::Letters("returned"), false),
            _ => (Deed::Letters("dropped"), true),
        };
        let counts = |found: LettersDocument| match is_drop {
            true => SeekDocument { dropped: found.count, ..SeekDocument::default() },
            false => SeekDocument { again: found.count, ..SeekDocument::default() },
        };
        let path = format!("/dead/{verb}?{query}");
        let steps = answers.into_iter().map(|(node, it)| Step {
            node,
            path: path.clone(),
            preview: it.map(counts),
        });
        consent.make(&servers, &Vec::from_iter(steps), deed).await
    })
}

/// Makes a dead letter of a message, at the node that has it.
async fn make(consent: &Consent, queue: &Queue, id: &str) -> Result<(), String> {
    let (servers, query) =
        (consent.node.servers(), format!("{}&id={}", queue.query(), escaped(id)));
    let nodes = nodes_of(&consent.node, &servers, &queue.topic).await?;
    let found = servers
        .get_all::<MessagesDocument>(&nodes, &format!("/channel/peek?{query}"), |_| {})
        .await;
    let steps = nodes.into_iter().zip(found).filter_map(|(node, found)| {
        let has_it = found.map(|it| (!it.messages.is_empty()).then(SeekDocument::default));
        let preview =
            has_it.transpose().filter(|it| !it.as_ref().is_err_and(Unanswered::is_refusal))?;
        Some(Step { node, path: format!("/dead/make?{query}"), preview })
    });
    match &Vec::from_iter(steps)[..] {
        [] => Err(format!("no node has message {id} in this channel")),
        steps => consent.make(&servers, steps, Deed::Plain("made a dead letter")).await,
    }
}

fn list(
    answers: Vec<(String, Result<LettersDocument, Unanswered>)>,
    is_json: bool,
) -> Result<(), String> {
    let (mut shown, mut refused) = (Vec::new(), Vec::new());
    for (node, answer) in answers {
        match answer {
            Ok(found) => shown.push(OfNode { node, found }),
            Err(error) => refused.push(error),
        }
    }
    if !shown.is_empty() {
        terminal::out(&if is_json { json_line(&shown) } else { text(&shown) });
    }
    if refused.is_empty() { Ok(()) } else { Err(in_one_line(&refused)) }
}

fn text(shown: &[OfNode]) -> String {
    let head = ["node", "died", "reason", "attempts", "bytes", "id", "body"];
    let (mut rows, mut notes) = (vec![head.map(str::to_owned).to_vec()], String::new());
    for OfNode { node, found } in shown {
        rows.extend(found.letters.iter().map(|it| {
            let (attempts, bytes) = (it.attempts.to_string(), it.bytes.to_string());
            let body = it.body.chars().take(BODY_CHARS_MAX).collect();
            vec![
                node.clone(),
                time(it.died),
                it.reason.clone(),
                attempts,
                bytes,
                it.id.clone(),
                body,
            ]
        }));
        if !found.channels.is_empty() {
            notes += &format!("{node}: consumers of the topic {} get the letters\n", found.topic);
        }
    }
    let all: u64 = shown.iter().map(|it| it.found.count).sum();
    if all >= rows.len() as u64 {
        notes += &format!("These are the oldest of {}.\n", counted(all, "dead letter"));
    }
    table(&rows, |column| column == 3 || column == 4) + &notes
}
