//! `grapevine lookup`: which nodes have a topic.

use grapevine_process::terminal;
use grapevine_protocol::documents::{LookupDocument, TopicsDocument};
use grapevine_remote::servers::escaped;
use serde::Serialize;

use super::any_node::{AnyNode, in_one_line};
use super::command_line::{self, Started};
use super::queue::Queue;
use super::table::table;

/// Maximum number of similar names that are shown for an unknown topic.
const SIMILAR_MAX: usize = 5;

/// Similarity above which a name is shown, from 0 to 1.
const LIKENESS_MIN: f64 = 0.8;

/// The output of `-json`: nsqlookupd's answer, and the topic.
#[derive(Debug, Serialize)]
struct Found<'a> {
    topic: &'a str,
    #[serde(flatten)]
    found: LookupDocument,
}

/// Prints the nodes. Exit code 1 if no node has the topic.
pub fn main(mut node: AnyNode, words: &[String]) -> Started {
    node.check()?;
    if words.len() != 1 {
        return Err("name one topic".to_owned());
    }
    let queue = Queue::named(words)?;
    Ok(command_line::run("lookup", look_up(&node, &queue.topic)))
}

async fn look_up(node: &AnyNode, topic: &str) -> Result<(), String> {
    let servers = node.servers();
    let path = format!("/lookup?topic={}", escaped(topic));
    let found = match node.ask(&servers, &path).await {
        Ok((_, found)) => found,
        Err(refused) if refused.iter().any(|it| it.reason == "TOPIC_NOT_FOUND") => {
            LookupDocument::default()
        }
        Err(refused) => return Err(in_one_line(&refused)),
    };
    let is_nowhere = found.producers.is_empty();
    if node.json {
        terminal::out(&command_line::json_line(&Found { topic, found }));
    } else if !is_nowhere {
        terminal::out(&text(topic, &found));
    }
    if !is_nowhere {
        return Ok(());
    }
    let topics = node.ask::<TopicsDocument>(&servers, "/topics").await;
    let topics = topics.map(|(_, document)| document.topics).unwrap_or_default();
    Err(format!("no node has topic {topic}{}", hint(topic, &topics)))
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
