//! What a temporary cluster says after a fault: each node's lookups, and when they settled.

use std::time::Duration;

use grapevine_admin::words::plain;
use grapevine_process::terminal;
use grapevine_tools::lookup_table::LookupTable;
use serde_json::{Map, Value, json};

use super::local_cluster::LocalCluster;
use super::local_node::State;
use super::lookups::{Answers, Lookups};

pub(super) struct Report<'a> {
    cluster: &'a LocalCluster,
    /// What was done.
    event: &'a str,
    /// In a scenario: when it was done.
    at: Option<Duration>,
    lookups: Lookups,
    /// The time from the event to the lookups.
    waited: Duration,
}

impl<'a> Report<'a> {
    pub(super) const fn new(
        cluster: &'a LocalCluster,
        event: &'a str,
        lookups: Lookups,
        waited: Duration,
    ) -> Self {
        Self { cluster, event, at: None, lookups, waited }
    }

    pub(super) fn at(self, at: Duration) -> Self {
        Self { at: Some(at), ..self }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.cluster.is_settled(&self.lookups)
    }

    pub(super) fn print(&self, is_json: bool) {
        if is_json {
            terminal::out(&format!("{}\n", self.json()));
        } else {
            terminal::out(&self.text());
        }
    }

    pub(super) fn json(&self) -> Value {
        let mut nodes = Map::new();
        for (index, node) in self.cluster.nodes().iter().enumerate() {
            let mut lookup = Map::new();
            for (topic, answers) in self.lookups.topics() {
                lookup.insert(topic.clone(), json!(self.names(answers, index)));
            }
            let answer = json!({
                "state": node.state().name(),
                "pid": node.pid(),
                "nodes": self.names(self.lookups.members(), index),
                "lookup": lookup,
            });
            nodes.insert(node.name().to_owned(), answer);
        }
        let mut report = json!({
            "event": self.event,
            "agreed": self.is_settled(),
            "waited_ms": self.waited.as_millis(),
            "nodes": nodes,
        });
        if let Some(at) = self.at {
            report["at_ms"] = json!(at.as_millis());
        }
        report
    }

    fn text(&self) -> String {
        let topics = self.lookups.topics();
        let mut table = LookupTable::new("/nodes", topics.keys().map(String::as_str));
        for (index, node) in self.cluster.nodes().iter().enumerate() {
            if node.state() == State::Running {
                let columns = std::iter::once(self.lookups.members()).chain(topics.values());
                table.add(node.name(), columns.map(|answers| self.names(answers, index)), "");
            } else {
                table.add_absent(node.name(), node.state().name());
            }
        }

        let at = self.at.map(|at| format!("At {:.1} s, ", at.as_secs_f64())).unwrap_or_default();
        let verdict = if self.is_settled() { "settled" } else { "had not settled yet" };
        format!(
            "{at}{}: the lookups {verdict} after {:.1} s\n{}\n",
            plain(self.event),
            self.waited.as_secs_f64(),
            table.text()
        )
    }

    /// The nodes in the answer of `node`.
    fn names(&self, answers: &Answers, node: usize) -> Option<Vec<&str>> {
        Some(answers.get(&node)?.iter().map(|it| self.cluster.nodes()[*it].name()).collect())
    }
}
