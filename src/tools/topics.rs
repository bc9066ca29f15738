//! `grapevine topics` lists the topics and channels of the cluster.

use std::collections::BTreeMap;

use grapevine_process::terminal;
use grapevine_protocol::documents::{ChannelsDocument, StatsDocument, TopicsDocument};
use grapevine_remote::down::nodes_up;
use grapevine_remote::fan_out::{Timeout, split};
use grapevine_remote::servers::escaped;
use grapevine_remote::survey::STATS;
use serde::Serialize;

use super::any_node::{AnyNode, in_one_line};
use super::command_line::{Started, json_line, no_more, run};
use super::outsiders::Outsiders;
use super::table::table;
use super::view::note_missing;

/// A topic or a channel, summed over its nodes. `-json` prints a list of these.
#[derive(Debug, Default, Serialize)]
struct Row {
    topic: String,
    channel: Option<String>,
    depth: i64,
    in_flight: i64,
    deferred: i64,
    /// Connections of consumers. A consumer has one to each node.
    connections: i64,
    nodes: u64,
    /// Whether it is paused on any node.
    paused: bool,
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let mut cells = vec![self.topic.clone()];
        if let Some(channel) = &self.channel {
            cells[0] += &format!("/{channel}");
        }
        let mut counts = vec![self.depth, self.in_flight, self.deferred, self.connections];
        let mut note = if self.paused { "paused" } else { "" };
        if self.nodes == 0 {
            // Its messages may wait on a node that is stopped, so 0 would be a guess.
            counts.clear();
            note = "found on no running node";
        } else if self.channel.is_none() {
            counts.truncate(1);
        }
        cells.extend(counts.into_iter().map(grapevine_format::count));
        cells.resize(5, String::new());
        cells.extend([grapevine_format::count(self.nodes), note.to_owned()]);
        cells
    }
}

/// All rows, each topic before its channels.
#[derive(Default)]
struct Rows(BTreeMap<(String, Option<String>), Row>);

impl Rows {
    fn of(&mut self, topic: &str, channel: Option<&str>) -> &mut Row {
        let key = (topic.to_owned(), channel.map(str::to_owned));
        self.0.entry(key).or_insert_with_key(|(topic, channel)| Row {
            topic: topic.clone(),
            channel: channel.clone(),
            ..Row::default()
        })
    }

    fn add(&mut self, stats: &StatsDocument) {
        for topic in stats.topics.iter().flatten() {
            let row = self.of(&topic.topic_name, None);
            row.depth = row.depth.saturating_add(topic.depth);
            row.nodes += 1;
            row.paused |= topic.paused;
            for channel in &topic.channels {
                let row = self.of(&topic.topic_name, Some(&channel.channel_name));
                row.depth = row.depth.saturating_add(channel.depth);
                row.in_flight = row.in_flight.saturating_add(channel.in_flight_count);
                row.deferred = row.deferred.saturating_add(channel.deferred_count);
                row.connections = row.connections.saturating_add(channel.client_count);
                row.nodes += 1;
                row.paused |= channel.paused;
            }
        }
    }

    fn text(&self, is_whole: bool) -> String {
        if self.0.is_empty() && !is_whole {
            return "The reachable nodes have no topics.\n".to_owned();
        } else if self.0.is_empty() {
            return "There are no topics.\n".to_owned();
        }
        let head = ["queue", "waiting", "in flight", "deferred", "connections", "nodes", ""];
        let mut lines = vec![head.map(str::to_owned).to_vec()];
        for row in self.0.values() {
            lines.push(row.cells());
        }
        table(&lines, |column| (1..=5).contains(&column))
    }
}

/// Prints the list. Exit code 1 if a node that is up does not answer.
pub fn main(mut node: AnyNode, words: &[String]) -> Started {
    no_more(words)?;
    node.check()?;
    Ok(run("topics", async {
        let view = node.view().await?;
        let servers = view.servers();
        let mut rows = Rows::default();
        // The cluster also knows the names of topics whose nodes are down.
        let known = node.ask::<TopicsDocument>(servers, "/topics").await;
        for topic in known.map_err(|refused| in_one_line(&refused))?.1.topics {
            rows.of(&topic, None);
        }
        let nodes = [nodes_up(view.members()), Outsiders::of(&view).await?.addresses()].concat();
        let (answers, refused) = split(servers.get_all(&nodes, STATS, Timeout::Full).await);
        for (_, stats) in &answers {
            rows.add(stats);
        }
        let absent = rows.0.values().filter(|row| row.nodes == 0).map(|row| row.topic.clone());
        for topic in Vec::from_iter(absent) {
            let path = format!("/channels?topic={}", escaped(&topic));
            let Ok((_, known)) = node.ask::<ChannelsDocument>(servers, &path).await else { break };
            for channel in known.channels {
                rows.of(&topic, Some(&channel));
            }
        }
        if node.json {
            terminal::out(&json_line(&Vec::from_iter(rows.0.values())));
        } else {
            terminal::out(&rows.text(refused.is_empty() && view.missing().await.is_empty()));
        }
        note_missing("this list leaves out", view.missing().await);
        if refused.is_empty() { Ok(()) } else { Err(in_one_line(&refused)) }
    }))
}
