//! `grapevine lookup`: which nodes have a topic, and which nodes know that.

use grapevine_admin::health::{Cause, MissingNodes};
use grapevine_admin::sums::{LookupAnswers, LookupRow};
use grapevine_admin::words::plain;
use grapevine_process::node_names::{self, name_of, with_names};
use grapevine_process::terminal;
use grapevine_protocol::documents::{LookupDocument, Member, MembersDocument, TopicsDocument};
use grapevine_remote::fan_out::{Timeout, split};
use grapevine_remote::lookups;
use serde::Serialize;

use super::any_node::{AnyNode, in_one_line, tombstoned_at};
use super::command_line::{self, Started};
use super::lookup_table::LookupTable;
use super::queue::Queue;
use super::table::table;
use super::view::{View, note, note_missing, partial_lookup};

/// Maximum number of similar names that are shown for an unknown topic.
const SIMILAR_MAX: usize = 5;

/// Similarity above which a name is shown, from 0 to 1.
const LIKENESS_MIN: f64 = 0.8;

/// The output of `-json`: all answers as one in nsqlookupd's format, and each of them.
#[derive(Debug, Serialize)]
struct Found<'a> {
    topic: &'a str,
    #[serde(flatten)]
    found: LookupDocument,
    answers: Vec<LookupRow>,
    missing: &'a MissingNodes,
}

/// Prints the nodes. Exit code 1 if no answer names one.
pub fn main(mut node: AnyNode, words: &[String]) -> Started {
    node.check()?;
    if words.len() != 1 {
        return Err("name one topic".to_owned());
    }
    let queue = Queue::named(words)?;
    Ok(command_line::run("lookup", look_up(&node, &queue.topic)))
}

async fn look_up(node: &AnyNode, topic: &str) -> Result<(), String> {
    let view = View::of_any_lookup(node).await?;
    let servers = view.servers();
    let (answers, missing, hidden) = tokio::join!(
        ask_all(node, &view, topic),
        view.missing(),
        tombstoned_at(servers, view.asked(), topic)
    );
    let answers = answers?;
    // A node that is cut off from the first one may have answered for itself.
    let missing = missing.only(|it| {
        let is_cut_off = matches!(it.cause(), Cause::CutOff | Cause::Down);
        !is_cut_off || !answers.has_answer_of(it.name())
    });
    let missing = missing.with(Cause::Tombstoned, &hidden);

    let found = answers.combined();
    let is_nowhere = found.producers.is_empty();
    if node.json {
        let found = Found { topic, found, answers: answers.rows(), missing: &missing };
        terminal::out(&command_line::json_line(&found));
    } else {
        let parts = [(!is_nowhere).then(|| text(topic, &found)), comparison(topic, &answers)];
        terminal::out(&Vec::from_iter(parts.into_iter().flatten()).join("\n"));
    }
    if view.members().is_empty()
        && let Some(warning) = partial_lookup(servers, view.asked(), topic).await
    {
        note(&warning);
    }
    if !is_nowhere {
        note_missing("this answer leaves out", &missing);
        return Ok(());
    }

    view.name_those_that_left().await;
    let known = servers.get::<TopicsDocument>(view.asked(), "/topics").await.unwrap_or_default();
    let hint = hint(topic, &known.topics);
    Err(plain(&match missing.in_words() {
        Some(nodes) => format!("topic {topic} was not found, but it may be on {nodes}{hint}"),
        None => format!("no node has topic {topic}{hint}"),
    }))
}

/// The answers of the server that was named, and of all members.
async fn ask_all(node: &AnyNode, view: &View, topic: &str) -> Result<LookupAnswers, String> {
    let servers = view.servers();
    let first = lookups::look_up(servers, view.asked(), topic).await;
    let first = first.map_err(|error| in_one_line(&[error]))?;
    let is_asked = |it: &&Member| it.node == view.document().node && it.producer.http_port > 0;
    let name = view.members().iter().find(is_asked).map(Member::name);
    let mut answers = LookupAnswers::default();
    answers.add(name.unwrap_or_else(|| view.asked().to_owned()), first);

    // A node that has started during a partition knows only the members of its own side.
    let others = node.addresses().iter().skip_while(|it| *it != view.asked()).skip(1);
    let others = Vec::from_iter(others.cloned());
    let views = servers.get_all::<MembersDocument>(&others, "/members", Timeout::Full).await;
    let mut members = view.members().to_vec();
    members.extend(split(views).0.into_iter().flat_map(|(_, view)| view.members));
    Ok(lookups::compare(servers, &members, topic, answers, Timeout::Full).await)
}

/// The table of each node's answer. `None` if all agree.
fn comparison(topic: &str, answers: &LookupAnswers) -> Option<String> {
    let verdict = answers.verdict()?;
    let mut table = LookupTable::new("reaches", [topic]);
    let mut rows = Vec::from_iter(answers.table());
    rows.sort_by(|a, b| short_name(a.node()).cmp(short_name(b.node())));
    for row in rows {
        let cells = [row.reached(), row.producers()];
        let cells = cells.map(|names| names.map(sorted_names));
        table.add(short_name(row.node()), cells, &with_names(&row.reasons()));
    }
    Some(format!("{verdict}:\n{}", table.text()))
}

/// The ports of a test cluster are random, so its addresses are not in the order of its names.
fn sorted_names<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    let mut names = Vec::from_iter(addresses.into_iter().map(|it| short_name(it)));
    names.sort_unstable();
    names
}

fn short_name(address: &str) -> &str {
    name_of(address).unwrap_or(address)
}

fn text(topic: &str, found: &LookupDocument) -> String {
    let channels = match found.channels.is_empty() {
        true => "no channel".to_owned(),
        false => format!("channels {}", found.channels.join(", ")),
    };
    let mut rows = vec![["clients (TCP)", "HTTP", "version"].map(str::to_owned).to_vec()];
    rows.extend(found.producers.iter().map(|producer| {
        vec![producer.tcp_address(), producer.http_address(), producer.version.clone()]
    }));
    if node_names::all().is_some() {
        rows[0].insert(0, "node".to_owned());
        for (row, producer) in rows[1..].iter_mut().zip(&found.producers) {
            row.insert(0, producer.hostname.clone());
        }
    }
    let nodes = match found.producers.len() {
        1 => "1 node has".to_owned(),
        count => format!("{count} nodes have"),
    };
    format!("{nodes} {topic}, with {channels}\n\n{}", table(&rows, |_| false))
}

/// Names similar to a mistyped topic, the most similar first.
fn hint(topic: &str, topics: &[String]) -> String {
    let likeness = |name: &String| strsim::jaro_winkler(topic, name);
    let mut names: Vec<&String> =
        topics.iter().filter(|name| *name != topic && likeness(name) > LIKENESS_MIN).collect();
    names.sort_by(|a, b| likeness(b).total_cmp(&likeness(a)));
    match &names[..names.len().min(SIMILAR_MAX)] {
        [] => String::new(),
        names => {
            let names: Vec<&str> = names.iter().map(|name| name.as_str()).collect();
            format!("; there is {}", names.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::Producer;

    use super::*;

    #[test]
    fn a_typing_error_gets_a_hint() {
        let topics = ["audit", "orders", "order", "Orders#ephemeral"].map(str::to_owned);
        assert_eq!(hint("ordesr", &topics), "; there is orders, order");
        assert_eq!(hint("zebra", &topics), "");
    }

    #[test]
    fn the_answer_names_nodes_and_channels() {
        let producer = Producer {
            broadcast_address: "::1".to_owned(),
            tcp_port: 4150,
            http_port: 4151,
            version: "1.3.0".to_owned(),
            ..Producer::default()
        };
        let found =
            LookupDocument { channels: vec!["a".into(), "b".into()], producers: vec![producer] };
        let lines = [
            "1 node has t, with channels a, b",
            "",
            "clients (TCP)  HTTP        version",
            "[::1]:4150     [::1]:4151  1.3.0",
            "",
        ];
        assert_eq!(text("t", &found), lines.join("\n"));
    }
}
