//! Numbers of copies that operators have set for topics, at every node and over restarts.

use std::fmt::Write as _;
use std::io;
use std::sync::atomic::Ordering;

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;
use grapevine_replication::{Input, REPLICAS_MAX, Wish};
use tracing::{error, warn};

use super::Replication;
use crate::node::registry::Registry;

/// File with one line for each wish: topic, time, node, number of copies.
const FILE: &str = "replicas-of-topics";

const NS_PER_MS: i64 = 1_000_000;

impl Replication {
    /// Whether operators have set any number.
    pub(super) fn has_wishes(&self) -> bool {
        self.state.lock().core.wishes().next().is_some()
    }
}

impl Registry {
    /// Sets the number of copies of a topic, at every node; 0: as the flags say. Returns `false` if
    /// there are too many such topics.
    pub(crate) fn wish_for_copies(&self, topic: &TopicName, replicas: u8) -> bool {
        self.keep_copies(); // so that other nodes hear of the wish
        let (replication, now) = (&self.replication, self.clock.now());
        let ms = u64::try_from(now.wall / NS_PER_MS).unwrap_or(0);
        let is_taken = {
            let core = &mut replication.state.lock().core;
            let before = core.wish(topic).map_or(0, |wish| wish.at);
            let at = ms.max(before.saturating_add(1));
            let wish = Wish { at, node: replication.me, replicas };
            core.handle(now.mono, Input::Wish { topic, wish });
            core.wish(topic) == Some(wish)
        };
        replication.has_work.notify_one();
        is_taken
    }

    /// Applies a new wish for a topic.
    pub(super) fn follow_wish(&self, topic: &TopicName) {
        self.replication.has_new_wishes.store(true, Ordering::Relaxed);
        let (replicas, _) = self.replication.replicas_of(topic);
        if let Some(topic) = self.existing_topic(topic) {
            topic.set_replicas(replicas);
        }
    }

    /// Writes all wishes, if there are new ones.
    pub(super) fn save_wishes(&self) {
        let is_new = &self.replication.has_new_wishes;
        if !is_new.swap(false, Ordering::Relaxed) {
            return;
        }
        let mut text = String::new();
        for (topic, Wish { at, node, replicas }) in self.replication.state.lock().core.wishes() {
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "{topic} {at} {node} {replicas}");
        }
        if let Err(error) = self.data_path().replace_file(FILE, text.as_bytes(), self.is_fsync) {
            is_new.store(true, Ordering::Relaxed);
            error!(%error, "cannot save how many copies topics are to have; trying again");
        }
    }

    /// Reads the wishes from before this start.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub(crate) fn load_wishes(&self) -> io::Result<()> {
        let bytes = self.data_path().read_file(FILE)?.unwrap_or_default();
        for line in String::from_utf8_lossy(&bytes).lines() {
            match parse(line) {
                Some((topic, wish)) => {
                    let input = Input::Wish { topic: &topic, wish };
                    self.replication.tell(self.clock.moment(), input);
                }
                None => warn!(file = FILE, line, "not the copies of a topic; line skipped"),
            }
        }
        Ok(())
    }
}

fn parse(line: &str) -> Option<(TopicName, Wish)> {
    let mut words = line.split(' ');
    let topic = TopicName::new(words.next()?).ok()?;
    let at = words.next()?.parse().ok()?;
    let node = NodeId(u64::from_str_radix(words.next()?, 16).ok()?);
    let replicas = words.next()?.parse::<u8>().ok().filter(|&number| number <= REPLICAS_MAX)?;
    words.next().is_none().then_some((topic, Wish { at, node, replicas }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_was_not_written_by_a_node_is_skipped() {
        let (topic, wish) = parse("orders 17 00000000000000a1 3").unwrap();
        assert_eq!((&*topic, wish), ("orders", Wish { at: 17, node: NodeId(0xa1), replicas: 3 }));
        let lines =
            ["", "orders", "orders 17 a1", "orders 17 a1 8", "no/name 17 a1 3", "orders 17 a1 3 4"];
        for line in lines {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
