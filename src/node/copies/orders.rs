//! The last pauses and deletions in the cluster, at every node and over restarts.

use std::fmt::Write as _;
use std::io;
use std::sync::atomic::Ordering;

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;
use grapevine_replication::{Input, Order, Subject};
use tracing::{debug, warn};

use super::Replication;
use crate::node::registry::Registry;

/// File with one line for each order: topic, subject, time, node, whether it pauses.
const FILE: &str = "pauses-and-deletions";

const NS_PER_MS: i64 = 1_000_000;

impl Replication {
    /// Whether the last word in the cluster about a topic or channel is a pause.
    pub(crate) fn is_paused(&self, subject: &Subject) -> bool {
        self.state.lock().core.orders().is_paused(subject)
    }
}

impl Registry {
    /// Tells all nodes with copies of a pause, of its end, or of a deletion.
    pub(crate) fn order(&self, subject: &Subject, is_paused: bool) {
        let (replication, now) = (&self.replication, self.clock.now());
        if !replication.is_active() {
            return;
        }
        let core = &mut replication.state.lock().core;
        let (before, deleted_at) =
            (core.orders().get(subject), core.orders().deleted_at(subject.topic()));
        // Most channels are deleted without ever having been paused.
        if is_paused || before.is_some() || matches!(subject, Subject::Deletion(_)) {
            let earliest = before.map_or(0, |order| order.at).max(deleted_at).saturating_add(1);
            let at = u64::try_from(now.wall / NS_PER_MS).unwrap_or(0).max(earliest);
            core.handle(
                now.mono,
                Input::Order(subject, Order { at, node: replication.me, is_paused }),
            );
            replication.has_work.notify_one();
        }
    }

    /// Writes all orders, if there are new ones.
    pub(super) fn save_orders(&self) {
        let is_new = &self.replication.has_new_orders;
        if !is_new.swap(false, Ordering::Relaxed) {
            return;
        }
        let mut text = String::new();
        for (subject, order) in self.replication.state.lock().core.orders().iter() {
            let (topic, word, Order { at, node, is_paused }) =
                (subject.topic(), subject.word(), order);
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "{topic} {word} {at} {node} {is_paused}");
        }
        if let Err(error) = self.data_path().replace_file(FILE, text.as_bytes(), false) {
            is_new.store(true, Ordering::Relaxed);
            debug!(%error, "only other nodes remember the last pauses and deletions");
        }
    }

    /// Reads the orders from before this start.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub(crate) fn load_orders(&self) -> io::Result<()> {
        let bytes = self.data_path().read_file(FILE)?.unwrap_or_default();
        for line in String::from_utf8_lossy(&bytes).lines() {
            match parse(line) {
                Some((subject, order)) => {
                    self.replication.tell(self.clock.moment(), Input::Order(&subject, order));
                }
                None => warn!(file = FILE, line, "not a pause or a deletion; line skipped"),
            }
        }
        Ok(())
    }
}

fn parse(line: &str) -> Option<(Subject, Order)> {
    let [topic, word, at, node, is_paused] = *line.split(' ').collect::<Vec<_>>() else {
        return None;
    };
    let node = NodeId(u64::from_str_radix(node, 16).ok()?);
    let order = Order { at: at.parse().ok()?, node, is_paused: is_paused.parse().ok()? };
    Some((Subject::of(TopicName::new(topic).ok()?, word)?, order))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_was_not_written_by_a_node_is_skipped() {
        let (subject, order) = parse("orders +pause 17 00000000000000a1 true").unwrap();
        assert_eq!(subject, Subject::Topic(TopicName::new("orders").unwrap()));
        assert_eq!(order, Order { at: 17, node: NodeId(0xa1), is_paused: true });
        for line in ["", "orders c 17 a1", "orders +other 17 a1 true", "orders c 17 a1 true 1"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
