//! Remembers topics for a while after they have left this node's catalogue.
//!
//! A library asks for its topic again as soon as a deletion has closed its connection, and then at
//! each poll. If the answer named a node, as it does for a topic that never existed, that would
//! undo the deletion. The cluster's settings do not have the deletions at single nodes' ports.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::{is_ephemeral, is_valid_name};

use super::Catalogue;
use crate::node_state::Name;

/// How long a durable topic is remembered. The cluster's settings keep a deletion at least as long.
const DURABLE_FOR_NS: i64 = 7 * 24 * 3600 * 1_000_000_000;

/// The same for an ephemeral topic, which ends by itself with its last consumer.
const EPHEMERAL_FOR_NS: i64 = 60 * 1_000_000_000;

/// Most topics that are remembered. Beyond that, those that expire first are evicted.
const FORMER_TOPICS_MAX: usize = 20_000;

/// `<topic>/<until>`, in the file of names.
const GONE_LINE: &str = "#gone=";

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct FormerTopics {
    /// The topics that have lost a name or their last owner since the last review.
    at_risk: BTreeSet<Name>,
    /// When each former topic is forgotten, in Unix nanoseconds, and the same in that order.
    until: BTreeMap<Name, i64>,
    by_time: BTreeSet<(i64, Name)>,
    /// Counts the changes of the lines.
    revision: u64,
}

impl FormerTopics {
    /// Notes that `topic` may be gone.
    pub(super) fn note_loss(&mut self, topic: &Name) {
        self.at_risk.insert(topic.clone());
    }

    fn insert(&mut self, topic: Name, until: i64) {
        if let Some(earlier) = self.until.insert(topic.clone(), until) {
            self.by_time.remove(&(earlier, topic.clone()));
        }
        self.revision += u64::from(!is_ephemeral(&topic));
        self.by_time.insert((until, topic));
    }

    fn expire(&mut self, now_ns: i64) {
        while let Some((until, _)) = self.by_time.first()
            && (*until <= now_ns || self.by_time.len() > FORMER_TOPICS_MAX)
            && let Some((_, topic)) = self.by_time.pop_first()
        {
            self.until.remove(&topic);
            self.revision += u64::from(!is_ephemeral(&topic));
        }
    }

    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Its lines in the file of names.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let durable = self.until.iter().filter(|(topic, _)| !is_ephemeral(topic));
        durable.map(|(topic, until)| format!("{GONE_LINE}{topic}/{until}\n"))
    }

    /// Whether a line of that file is one of these.
    pub(super) fn has_line(line: &str) -> bool {
        line.starts_with(GONE_LINE)
    }

    /// Reads such a line, unless it makes no sense.
    pub(super) fn read_line(&mut self, line: &str) {
        if let Some((topic, until)) = line.strip_prefix(GONE_LINE).and_then(|it| it.split_once('/'))
            && let Ok(until) = until.parse()
            && is_valid_name(topic.as_bytes())
        {
            self.insert(Name::from(topic), until);
        }
    }
}

impl Catalogue {
    /// Whether this node knows a topic, or has known it not long ago.
    pub(crate) fn has_known_topic(&self, topic: &str) -> bool {
        let FormerTopics { at_risk, until, .. } = &self.former_topics;
        self.has_topic(topic) || at_risk.contains(topic) || until.contains_key(topic)
    }

    /// This also counts the keys that a change request hides from the view.
    fn has_topic(&self, topic: &str) -> bool {
        self.owners_of.contains_key(topic) || self.unregistered_names(topic).next().is_some()
    }

    /// Remembers the topics that have gone, and forgets those whose time is over.
    pub(crate) fn review_former_topics(&mut self, now_ns: i64) {
        while let Some(topic) = self.former_topics.at_risk.pop_first() {
            if !self.has_topic(&topic) {
                let time = if is_ephemeral(&topic) { EPHEMERAL_FOR_NS } else { DURABLE_FOR_NS };
                self.former_topics.insert(topic, now_ns.saturating_add(time));
            }
        }
        self.former_topics.expire(now_ns);
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::Moment;

    use super::*;
    use crate::NodeId;
    use crate::catalogue::StoredNames;
    use crate::config::Timings;
    use crate::node_state::{Key, ProducerId, Value};

    #[test]
    fn a_durable_topic_is_remembered_for_a_week_and_over_a_restart_and_an_ephemeral_one_briefly() {
        let topics = ["t", "t#ephemeral"];
        let mut catalogue = Catalogue::new(NodeId(1), 1, &Timings::default());
        for value in [Some(Value::REGISTERED), None] {
            for topic in topics {
                catalogue.write(Key::new(ProducerId::NSQD, topic, ""), value.clone(), Moment(0));
            }
        }
        for (now_ns, known) in [(0, [true, true]), (EPHEMERAL_FOR_NS, [true, false])] {
            catalogue.review_former_topics(now_ns);
            assert_eq!(topics.map(|topic| catalogue.has_known_topic(topic)), known);
        }

        let file = catalogue.names_to_store(std::iter::empty(), true).text();
        let mut catalogue = Catalogue::new(NodeId(1), 2, &Timings::default());
        catalogue.restore_names(StoredNames::parse(&file));
        for (now_ns, is_known) in [(DURABLE_FOR_NS - 1, true), (DURABLE_FOR_NS, false)] {
            catalogue.review_former_topics(now_ns);
            assert_eq!(catalogue.has_known_topic("t"), is_known);
        }
    }
}
