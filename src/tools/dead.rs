//! `grapevine dead` shows, returns or drops the dead letters of a channel on all nodes.

use std::collections::BTreeSet;

use clap::Parser;
use grapevine_admin::health::Denial;
use grapevine_admin::words::{counted, listed};
use grapevine_protocol::documents::{LettersDocument, MessagesDocument, SeekDocument};
use grapevine_remote::down::nodes_up;
use grapevine_remote::fan_out::{Replies, Timeout};
use grapevine_remote::servers::{Unanswered, escaped, query_of};
use grapevine_remote::step::Step;

use super::command_line::Started;
use super::peek::{OfNode, show, single_value, start_of, time};
use super::plan::{ChangeFlags, Wording, verb};
use super::queue::Queue;
use super::table::{BODY, table};

#[derive(Clone, Debug, Parser)]
// A node rewrites all letters to take some of them.
#[command(mut_arg("http_client_request_timeout", |arg| arg.default_value("5m")))]
pub struct DeadFlags {
    #[command(flatten)]
    change_flags: ChangeFlags,
    /// only the dead letter with this id, or with this original id (may be given multiple times)
    #[arg(long = "id", value_name = "string")]
    ids: Vec<String>,
    /// only dead letters with this reason, such as max_attempts
    #[arg(long, value_name = "string")]
    reason: Vec<String>,
    /// only dead letters whose body has this text
    #[arg(long, value_name = "string")]
    contains: Vec<String>,
}

/// What the command does with dead letters.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Verb {
    List,
    Return,
    Drop,
    Make,
}

const VERBS: [(&str, Verb); 4] =
    [("list", Verb::List), ("return", Verb::Return), ("drop", Verb::Drop), ("make", Verb::Make)];

/// Runs the command. Exit code 1 if a node fails.
pub fn main(flags: DeadFlags, words: &[String]) -> Started {
    let DeadFlags { mut change_flags, ids, reason, contains } = flags;
    let (verb, names) = verb(words, &VERBS)?;
    let queue = Queue::channel(names)?;
    let reason = single_value("reason", reason)?;
    let contains = single_value("contains", contains)?;
    if verb == Verb::Make && (ids.len() != 1 || reason.is_some() || contains.is_some()) {
        return Err("make takes one -id: that of the message which blocks its key".to_owned());
    }
    // An empty variable of a script must not select all letters.
    if [&reason, &contains].iter().any(|text| text.as_deref() == Some("")) {
        return Err("-reason or -contains is empty; leave it out for all dead letters".to_owned());
    }
    if let Some(bad) = ids.iter().find(|id| id.len() != 16) {
        return Err(format!("-id={bad:?}: an id has 16 hexadecimal digits"));
    }
    change_flags.node.check()?;
    let reason = reason.unwrap_or_default();
    let contains = contains.unwrap_or_default();
    let filter = query_of(&[("id", &ids.join(",")), ("reason", &reason), ("contains", &contains)]);
    Ok(match verb {
        Verb::Make => queue.run("dead", &change_flags.node, make(&change_flags, &queue, &ids[0])),
        _ => queue.run(
            "dead",
            &change_flags.node,
            handle(&change_flags, &queue, verb, &filter, &ids),
        ),
    })
}

/// Lists, returns or drops the letters that `filter` selects. `ids`: those that it names.
async fn handle(
    change_flags: &ChangeFlags,
    queue: &Queue,
    verb: Verb,
    filter: &str,
    ids: &[String],
) -> Result<(), String> {
    let (servers, members) = change_flags.node.members().await?;
    let nodes = nodes_up(&members);
    let query = format!("{}&{filter}", queue.query());
    let mut answers =
        servers.get_all::<LettersDocument>(&nodes, &format!("/dead?{query}"), Timeout::Full).await;
    answers.retain(|(_, answer)| match answer {
        Ok(found) => found.count > 0 || !found.channels.is_empty(),
        Err(error) => error.reason != "NO_DEAD_LETTERS",
    });
    let all_found = if verb == Verb::List { Ok(()) } else { check_found(ids, &answers) };
    if answers.is_empty() {
        // A misspelt topic is an error.
        change_flags.node.nodes_of(&queue.topic).await?;
        all_found?;
        change_flags.say("There are no such dead letters.\n");
        if let Some(absence) = queue.absence(&change_flags.node).await {
            change_flags.say(&format!("Note: {absence}\n"));
        }
        return change_flags.end(&[], &[]);
    }
    let (wording, route) = match verb {
        Verb::List => return show(answers, change_flags.node.json, text),
        Verb::Return => (Wording::Letters("returned"), "return"),
        Verb::Drop => (Wording::Letters("dropped"), "drop"),
        Verb::Make => unreachable!("`make` selects no dead letters"),
    };
    let steps = Step::at_each(answers, &format!("/dead/{route}?{query}"), |found| match verb {
        Verb::Drop => Some(SeekDocument { dropped: found.count, ..SeekDocument::default() }),
        _ => Some(SeekDocument { again: found.count, ..SeekDocument::default() }),
    });
    change_flags.make(&servers, &steps, wording).await?;
    all_found
}

/// Fails if one of the `ids` selects no letter. Answers that leave letters out prove nothing.
fn check_found(ids: &[String], answers: &Replies<LettersDocument>) -> Result<(), String> {
    let mut missing = BTreeSet::from_iter(ids);
    for (_, answer) in answers {
        let is_whole = |found: &&LettersDocument| found.count == found.letters.len() as u64;
        let Some(found) = answer.as_ref().ok().filter(is_whole) else { return Ok(()) };
        for letter in &found.letters {
            missing.remove(&letter.id);
            missing.remove(&letter.was);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let missing = Vec::from_iter(missing.into_iter().cloned());
    Err(format!("there is no such dead letter: {}", listed(&missing, 5)))
}

/// Makes a dead letter of a message, at the node that has it.
async fn make(change_flags: &ChangeFlags, queue: &Queue, id: &str) -> Result<(), String> {
    let query = format!("{}&id={}", queue.query(), escaped(id));
    let (servers, nodes) = change_flags.node.nodes_of(&queue.topic).await?;
    let path = format!("/channel/peek?{query}");
    let mut found = servers.get_all::<MessagesDocument>(&nodes, &path, Timeout::Full).await;
    let lacks_it = |it: &Unanswered| it.is_refusal() && Denial::of(&it.reason).is_none();
    found.retain(|(_, answer)| !answer.as_ref().is_err_and(lacks_it));
    let has_it = |it: MessagesDocument| (!it.messages.is_empty()).then(SeekDocument::default);
    match &Step::at_each(found, &format!("/dead/make?{query}"), has_it)[..] {
        [] => Err(format!("no node has message {id} in this channel")),
        steps => change_flags.make(&servers, steps, Wording::Plain("made a dead letter")).await,
    }
}

fn text(shown: &[OfNode<LettersDocument>]) -> String {
    let head = ["node", "died", "reason", "attempts", "bytes", "id", BODY];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    let mut notes = String::new();
    for OfNode { node, found } in shown {
        rows.extend(found.letters.iter().map(|it| {
            let attempts = it.attempts.to_string();
            let bytes = it.bytes.to_string();
            let body = start_of(&it.body);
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
            notes +=
                &format!("{node}: consumers of the topic {} get the dead letters\n", found.topic);
        }
    }
    let all: u64 = shown.iter().map(|it| it.found.count).sum();
    if all >= rows.len() as u64 {
        notes += &format!("These are the oldest of {}.\n", counted(all, "dead letter"));
    }
    table(&rows, |column| column == 3 || column == 4) + &notes
}
