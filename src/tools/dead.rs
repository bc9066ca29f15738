//! `grapevine dead` shows, returns, drops or makes the dead letters of a channel on all nodes.

use std::collections::BTreeSet;

use clap::Parser;
use grapevine_admin::words::{counted, listed, plain};
use grapevine_broker::{DETAIL_BYTES_MAX, DeadReason};
use grapevine_protocol::documents::{DetailedLetter, LettersPage, SeekDocument};
use grapevine_remote::down::nodes_up;
use grapevine_remote::fan_out::{Replies, Timeout};
use grapevine_remote::servers::{Unanswered, escaped, joined, query_of};
use grapevine_remote::step::Step;

use super::command_line::{Started, both};
use super::outsiders::{self, Outsiders};
use super::peek::{OfNode, has_messages, search, show, single_value, start_of, time};
use super::plan::{ChangeFlags, Wording, verb};
use super::queue::Queue;
use super::table::{BODY, table};

const VERBS_HELP: &str = "\
list shows the dead letters, and why each message failed.
return gives them back to the channel for new attempts; retry is another name for it.
drop deletes them.
make turns one waiting, deferred or in-flight message into a dead letter, so that the channel
no longer delivers it. To remove a job for good, use `grapevine cancel`.";

const UNKNOWN_REASON: &str = "Note: -reason takes max_attempts, expired, rejected or given_up, \
                              and not a worker's own text.\n";

#[derive(Clone, Debug, Parser)]
#[command(after_help = VERBS_HELP)]
// A node rewrites all letters to take some of them.
#[command(mut_arg("http_client_request_timeout", |arg| arg.default_value("5m")))]
pub struct DeadFlags {
    #[command(flatten)]
    change_flags: ChangeFlags,
    /// only the message with this id, as its consumer saw it (may be given multiple times)
    #[arg(long = "id", value_name = "string")]
    ids: Vec<String>,
    /// only dead letters with this reason (max_attempts, expired, rejected or given_up); for make,
    /// a text
    /// that stays with the letter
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

const VERBS: [(&str, Verb); 5] = [
    ("list", Verb::List),
    ("return", Verb::Return),
    ("retry", Verb::Return),
    ("drop", Verb::Drop),
    ("make", Verb::Make),
];

/// Runs the command. Exit code 1 if a node fails.
pub fn main(flags: DeadFlags, words: &[String]) -> Started {
    let DeadFlags { mut change_flags, ids, reason, contains } = flags;
    let (verb, names) = verb(words, &VERBS)?;
    let queue = Queue::channel(names)?;
    let reason = single_value("reason", reason)?;
    let contains = single_value("contains", contains)?;
    if verb == Verb::Make && (ids.len() != 1 || contains.is_some()) {
        return Err(
            "make takes one -id: that of the message, which `grapevine peek` shows".to_owned()
        );
    }
    if reason.as_ref().is_some_and(|text| text.len() > DETAIL_BYTES_MAX) {
        return Err(format!("-reason may have {DETAIL_BYTES_MAX} bytes"));
    }
    // An empty variable of a script must not select all letters.
    if verb != Verb::Make && [&reason, &contains].iter().any(|text| text.as_deref() == Some("")) {
        return Err("-reason or -contains is empty; leave it out for all dead letters".to_owned());
    }
    if let Some(bad) = ids.iter().find(|id| id.len() != 16) {
        return Err(format!("-id={bad:?}: an id has 16 hexadecimal digits"));
    }
    change_flags.node.check()?;
    let reason = reason.unwrap_or_default();
    let contains = contains.unwrap_or_default();
    if verb != Verb::Make && !reason.is_empty() && !is_known_reason(&reason) {
        // This is no error, because a newer node may know further reasons.
        change_flags.say(UNKNOWN_REASON);
    }
    let filter = query_of(&[("id", &ids.join(",")), ("reason", &reason), ("contains", &contains)]);
    Ok(queue.run("dead", &change_flags.node, async {
        if verb == Verb::Make {
            return make(&change_flags, &queue, &ids[0], &reason).await;
        }
        // A stock nsqd has no dead letters.
        let outsiders = Outsiders::of(&change_flags.node.view().await?).await?.of_grapevine();
        let is_covered = outsiders.with_topic(&queue.topic).check_none("this leaves out");
        both(handle(&change_flags, &queue, verb, &filter, &ids).await, is_covered)
    }))
}

fn is_known_reason(name: &str) -> bool {
    let known =
        [DeadReason::MaxAttempts, DeadReason::Expired, DeadReason::Rejected, DeadReason::GivenUp];
    known.iter().any(|reason| reason.as_str() == name)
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
        servers.get_all::<LettersPage>(&nodes, &format!("/dead?{query}"), Timeout::Full).await;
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
    // More may die while the question is open.
    let until = LettersPage::until(answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()));
    let path = format!("/dead/{route}?{query}&{}", query_of(&[("until", &until)]));
    let steps = Step::at_each(answers, &path, |found| match verb {
        Verb::Drop => Some(SeekDocument { dropped: found.count, ..SeekDocument::default() }),
        _ => Some(SeekDocument { again: found.count, ..SeekDocument::default() }),
    });
    change_flags.make(&servers, &steps, wording).await?;
    all_found
}

/// Fails if one of the `ids` selects no letter. Answers that leave letters out prove nothing.
fn check_found(ids: &[String], answers: &Replies<LettersPage>) -> Result<(), String> {
    let mut missing = BTreeSet::from_iter(ids);
    for (_, answer) in answers {
        let is_whole = |found: &&LettersPage| found.count == found.letters.len() as u64;
        let Some(found) = answer.as_ref().ok().filter(is_whole) else { return Ok(()) };
        for letter in &found.letters {
            missing.remove(&letter.view.id);
            missing.remove(&letter.view.was);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let missing = Vec::from_iter(missing.into_iter().cloned());
    Err(format!("there is no such dead letter: {}", listed(&missing, 5)))
}

/// Makes a dead letter of a message, at the node that has it.
async fn make(
    change_flags: &ChangeFlags,
    queue: &Queue,
    id: &str,
    detail: &str,
) -> Result<(), String> {
    let (servers, nodes) = change_flags.node.nodes_of(&queue.topic).await?;
    let path = format!("/channel/peek?{}&id={}", queue.query(), escaped(id));
    let mut found = search(&servers, &nodes, &path).await;
    // A stock nsqd cannot be searched. That matters only if no other node has the message.
    let errors = found.iter().filter_map(|(_, answer)| answer.as_ref().err());
    let stock = errors.filter(|it| it.reason == "NOT_FOUND");
    let stock = Vec::from_iter(stock.cloned().map(outsiders::explained));
    let lacks_it = |it: &Unanswered| {
        ["TOPIC_NOT_FOUND", "CHANNEL_NOT_FOUND", "NOT_FOUND"].contains(&&*it.reason)
    };
    found.retain(|(_, answer)| !answer.as_ref().is_err_and(lacks_it));
    // Two nodes may have given out the same id.
    let documents = found.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let timestamps = Vec::from_iter(documents.flat_map(|it| &it.messages).map(|it| it.timestamp));
    if timestamps.iter().any(|timestamp| *timestamp != timestamps[0]) {
        return Err(format!(
            "two different messages have the id {id}; send /dead/make to the node that has the \
             right one, which `grapevine peek` shows"
        ));
    }
    let path =
        format!("/dead/make?{}&{}", queue.query(), query_of(&[("id", id), ("reason", detail)]));
    let steps = Step::at_each(found, &path, |it| has_messages(&it).then(SeekDocument::default));
    if steps.is_empty() {
        if !stock.is_empty() {
            return Err(format!("message {id} was not found; {}", joined(&stock)));
        }
        return Err(format!("no node has message {id} in this channel"));
    }
    change_flags.make(&servers, &steps, Wording::Plain("made a dead letter")).await
}

fn row(node: &str, letter: &DetailedLetter) -> Vec<String> {
    let view = &letter.view;
    vec![
        node.to_owned(),
        time(view.died),
        view.reason.clone(),
        view.attempts.to_string(),
        view.bytes.to_string(),
        letter.delivered_id().to_owned(),
        start_of(&view.body),
    ]
}

/// Puts the text of each letter on a line below its row.
fn with_details(table: &str, shown: &[OfNode<LettersPage>]) -> String {
    let details = shown.iter().flat_map(|it| &it.found.letters).map(|it| it.detail.as_str());
    // The head of the table has none.
    let mut details = std::iter::once("").chain(details);
    let mut text = String::new();
    let mut lines = table.lines().peekable();
    while let Some(line) = lines.next() {
        text += &format!("{line}\n");
        // A long body continues its row on an indented line.
        if lines.peek().is_some_and(|next| next.starts_with(' ')) {
            continue;
        }
        if let Some(detail) = details.next().filter(|detail| !detail.is_empty()) {
            text += &format!("  reason: {}\n", plain(detail));
        }
    }
    text
}

fn text(shown: &[OfNode<LettersPage>]) -> String {
    let head = ["node", "died", "reason", "attempts", "bytes", "id", BODY];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    let mut notes = String::new();
    for OfNode { node, found } in shown {
        rows.extend(found.letters.iter().map(|letter| row(node, letter)));
        if !found.channels.is_empty() {
            notes +=
                &format!("{node}: consumers of the topic {} get the dead letters\n", found.topic);
        }
    }
    let all: u64 = shown.iter().map(|it| it.found.count).sum();
    if all >= rows.len() as u64 {
        notes += &format!("These are the oldest of {}.\n", counted(all, "dead letter"));
    }
    with_details(&table(&rows, |column| column == 3 || column == 4), shown) + &notes
}
