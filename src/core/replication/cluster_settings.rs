//! The settings of the cluster: what operators have requested at one node, and all nodes follow.
//!
//! Policies, replication factors, pauses, replays, and the creation, emptying and deletion of
//! queues are entries of one table. Each node has all of it. Nodes merge their tables, in any order
//! and as often as they like: of two entries for one subject the greater one wins. So a node that
//! was away catches up from any other, and no request has to be repeated.
//!
//! An entry is ordered by its time, then by its node, and then by its value. A request gets a time
//! after those of all entries that its node knows for the topic, whatever the clocks say. An
//! amendment, such as the release of a pause, keeps time and node and has a greater value. So it
//! wins against the request that it amends, and against no later one.
//!
//! Nodes send each other only what differs (`comparison`), and drop old entries together
//! (`horizon`).

mod comparison;
mod digest;
mod encoding;
mod entry;
mod horizon;
mod queue;
mod replay;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, TopicName};

pub use self::comparison::{
    COMPARISON_BYTES_MAX, Compared, Comparison, ComparisonError, RemoteSettings,
};
use self::digest::Digest;
pub use self::encoding::{SECTION_BYTES_MAX, Section, decode_changes, encode_changes};
pub(crate) use self::encoding::{encode_node_request, node_request_of};
pub use self::entry::{Aspect, Entry, PolicyText, Subject, Value};
pub use self::queue::Queue;
pub use self::replay::Replay;

/// Most entries of the table. Those that are no longer in force are forgotten first, the oldest of
/// them first.
pub const SETTINGS_MAX: usize = 24_000;

/// Most replicas of a message. Each one costs a publisher a little more time.
pub const REPLICAS_MAX: u8 = 7;

/// Whose requests at single nodes count for a pause, beside the requests to the cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PauseScope {
    /// Nobody's. This is for a queue that a client creates.
    Cluster,
    /// Those at this node. This is for a queue that the node has.
    Node(NodeId),
    /// Those at any node. This is for a topic with a home, which is one queue, and for a queue that
    /// takes over the messages of another node.
    AnyNode,
}

/// The latest entry for each subject.
#[derive(Debug, Default)]
pub struct ClusterSettings {
    entries: BTreeMap<Subject, Entry>,
    /// The same entries, in the order in which they are forgotten.
    by_rank: BTreeSet<Rank>,
    digest: Digest,
    horizon: u64,
}

/// Whether an entry is in force, its time, and its subject.
type Rank = (bool, u64, Subject);

fn rank(subject: &Subject, entry: &Entry) -> Rank {
    (entry.is_in_force(subject), entry.at(), subject.clone())
}

impl ClusterSettings {
    /// Whether nothing was ever requested.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.horizon == 0
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The latest entry for a subject.
    pub fn get(&self, subject: &Subject) -> Option<&Entry> {
        self.entries.get(subject)
    }

    /// All entries.
    pub fn iter(&self) -> impl Iterator<Item = (&Subject, &Entry)> {
        self.entries.iter()
    }

    /// The entries of a channel, or of a topic and all its channels.
    pub fn within(&self, queue: &Queue) -> impl Iterator<Item = (&Queue, Aspect, &Entry)> {
        let from = self.entries.range(queue.subject(Aspect::FIRST)..);
        from.map_while(move |(subject, entry)| match subject {
            Subject::Queue(of, aspect) if queue.contains(of) => Some((of, *aspect, entry)),
            Subject::Queue(..) | Subject::Policies => None,
        })
    }

    /// The entry for a request that `node` gets at `now`, in Unix milliseconds.
    pub fn new_entry(&self, subject: &Subject, value: Value, node: NodeId, now: u64) -> Entry {
        let (latest, node) = match subject {
            // Their encoding has no node.
            Subject::Policies => (self.get(subject).map(Entry::at), NodeId(0)),
            Subject::Queue(queue, _) => {
                (self.within(&queue.whole_topic()).map(|(_, _, entry)| entry.at()).max(), node)
            }
        };
        let after_latest = latest.map_or(1, |at| at.saturating_add(1));
        Entry::new(now.max(after_latest).max(self.horizon), node, value)
    }

    /// Whether an entry for a subject would displace none that is in force.
    pub fn has_room_for(&self, subject: &Subject) -> bool {
        self.entries.len() < SETTINGS_MAX
            || self.entries.contains_key(subject)
            || self.by_rank.first().is_some_and(|(is_in_force, _, _)| !is_in_force)
    }

    /// Takes an entry. Returns `false` if a greater one is known, if it is behind the horizon, or
    /// if the table is full and the entry is the first to be forgotten. All nodes forget the same
    /// entries, so their tables become equal even then.
    pub(crate) fn merge(&mut self, subject: &Subject, entry: &Entry) -> bool {
        if self.get(subject) >= Some(entry) || self.is_behind_horizon(subject, entry) {
            return false;
        }
        self.remove(subject);
        self.by_rank.insert(rank(subject, entry));
        self.digest.insert(subject, entry);
        self.entries.insert(subject.clone(), entry.clone());
        if self.entries.len() > SETTINGS_MAX
            && let Some((_, _, forgotten)) = self.by_rank.first().cloned()
        {
            self.remove(&forgotten);
        }
        debug_assert_eq!(self.entries.len(), self.by_rank.len(), "each entry has one rank");
        self.entries.contains_key(subject)
    }

    fn remove(&mut self, subject: &Subject) {
        if let Some(entry) = self.entries.remove(subject) {
            self.by_rank.remove(&rank(subject, &entry));
            self.digest.remove(subject, &entry);
        }
    }

    /// Decides whether a queue is paused. Returns `None` if no request says so, and the queue keeps
    /// the state that it has.
    ///
    /// A pause of the cluster holds until it is resumed or released. Otherwise the later of the
    /// cluster's resume and the last request at a node counts. A deletion ends all earlier ones.
    pub fn is_paused(&self, queue: &Queue, scope: PauseScope) -> Option<bool> {
        let deleted_at = self.deleted_at(queue);
        let latest = |aspect| self.get(&queue.subject(aspect)).filter(|it| it.at() > deleted_at);
        let of_cluster = latest(Aspect::Pause);
        if of_cluster.is_some_and(|entry| *entry.value() == Value::Paused) {
            return Some(true);
        }
        let of_node = latest(Aspect::NodePause).filter(|entry| match scope {
            PauseScope::Cluster => false,
            PauseScope::Node(node) => entry.node() == node,
            PauseScope::AnyNode => entry.at() > self.deleted_at_a_node(queue.topic()),
        });
        match of_cluster.max(of_node)?.value() {
            Value::Paused => Some(true),
            Value::Resumed => Some(false),
            _ => None,
        }
    }

    /// Whether the cluster's last request has deleted a queue or its topic, and no node has created
    /// it since.
    pub fn is_deleted(&self, queue: &Queue) -> bool {
        let deleted_at = self.deleted_at(queue);
        let is_created_since = |(_, aspect, entry): (&Queue, Aspect, &Entry)| {
            matches!(aspect, Aspect::Creation | Aspect::Recreation | Aspect::Replay(_))
                && entry.at() > deleted_at
        };
        deleted_at > 0 && !self.within(queue).any(is_created_since)
    }

    /// The time of the deletion for which [`is_deleted`](Self::is_deleted) holds.
    pub fn standing_deletion(&self, queue: &Queue) -> Option<u64> {
        self.is_deleted(queue).then(|| self.deleted_at(queue))
    }

    /// Whether the table knows of any deletion of a topic, in the cluster or at a single node.
    pub fn was_deleted(&self, topic: &TopicName) -> bool {
        mutant!(NamesNodeForDeletedTopic, return false);
        let deletions = [Aspect::Deletion, Aspect::NodeDeletion];
        deletions.into_iter().any(|aspect| self.of_topic(topic, aspect).is_some())
    }

    /// Whether each node that has the topic must have this channel.
    pub fn is_created(&self, channel: &Queue) -> bool {
        self.created_at(channel).is_some()
    }

    /// Since when that is so, in Unix milliseconds.
    pub fn created_at(&self, channel: &Queue) -> Option<u64> {
        let entry = self.get(&channel.subject(Aspect::Creation))?;
        let is_in_force = *entry.value() == Value::Created && entry.at() > self.deleted_at(channel);
        is_in_force.then(|| entry.at())
    }

    /// The channels that each node with this topic must have.
    pub fn created_channels(&self, topic: &TopicName) -> Vec<ChannelName> {
        self.within(&Queue::new(topic.clone(), None))
            .filter(|(queue, aspect, _)| *aspect == Aspect::Creation && self.is_created(queue))
            .filter_map(|(queue, ..)| queue.channel().cloned())
            .collect()
    }

    /// The time of the entry that has last deleted a queue or its topic in the cluster; 0: none.
    fn deleted_at(&self, queue: &Queue) -> u64 {
        let at = |queue: &Queue| self.get(&queue.subject(Aspect::Deletion)).map_or(0, Entry::at);
        at(queue).max(at(&queue.whole_topic()))
    }

    /// The entries that end the cluster's pauses and creations of a queue whose name is gone, and
    /// of its channels. The replication factor of a topic ends too.
    pub fn releases(&self, queue: &Queue) -> Vec<(Subject, Entry)> {
        let active = self.within(queue).filter(|(_, aspect, entry)| {
            matches!(
                (aspect, entry.value()),
                (Aspect::Pause, Value::Paused) | (Aspect::Creation, Value::Created)
            )
        });
        let amendments =
            active.map(|(of, aspect, entry)| (of.subject(aspect), entry.amended(Value::Released)));
        amendments.chain(self.end_of_factor(queue)).collect()
    }

    /// The entry that ends the factor of a topic, if it has one. As an amendment does, it loses
    /// against a later request.
    fn end_of_factor(&self, queue: &Queue) -> Option<(Subject, Entry)> {
        let subject = queue.subject(Aspect::Factor);
        let set = self.get(&subject).filter(|entry| *entry.value() != Value::Factor(0))?;
        // 0 is the lowest value, so the entry needs a later time.
        let at = set.at().saturating_add(1).max(self.horizon);
        Some((subject, Entry::new(at, set.node(), Value::Factor(0))))
    }

    /// The entries that end the factors which have outlived the deletion of their topic. That
    /// happens if they were set in a network partition.
    pub fn ends_of_orphaned_factors(&self) -> Vec<(Subject, Entry)> {
        let factors = self.iter().filter_map(|(subject, entry)| match subject {
            Subject::Queue(queue, Aspect::Factor) => Some((queue, entry)),
            Subject::Queue(..) | Subject::Policies => None,
        });
        let orphaned = factors
            .filter(|(queue, entry)| entry.at() < self.deleted_at(queue) && self.is_deleted(queue));
        orphaned.filter_map(|(queue, _)| self.end_of_factor(queue)).collect()
    }

    /// The entries that end the requests which drop or replay messages, so that no further node
    /// applies them. A deleted queue stays deleted until a node shows that it has it.
    pub fn ends_of_requests(&self) -> Vec<(Subject, Entry)> {
        let ends = self.iter().filter_map(|(subject, entry)| {
            let value = match entry.value() {
                Value::DropsBefore(_) => Value::DropsBefore(0),
                Value::Replay(_) => Value::Replay(Replay::new(i64::MAX, 0, false)),
                Value::Deleted => Value::Kept,
                _ => return None,
            };
            // A later time would also win against the requests that have followed this one.
            Some((subject.clone(), Entry::new(entry.at(), NodeId(u64::MAX), value)))
        });
        ends.collect()
    }

    /// When a topic was last emptied or deleted in the cluster, in Unix milliseconds by the clock
    /// of the node that got the request; 0: never. Dedup ids from before that do not count.
    pub fn cleared_at(&self, topic: &TopicName) -> u64 {
        let before = |aspect| self.of_topic(topic, aspect).and_then(Entry::drops_before);
        before(Aspect::Emptying).max(before(Aspect::Deletion)).unwrap_or(0)
    }

    /// The same for a channel or its topic.
    pub fn channel_cleared_at(&self, channel: &Queue) -> u64 {
        let before = |aspect| self.get(&channel.subject(aspect)).and_then(Entry::drops_before);
        let of_channel = before(Aspect::Emptying).max(before(Aspect::Deletion));
        of_channel.unwrap_or(0).max(self.cleared_at(channel.topic()))
    }

    /// When a topic was last deleted at a single node, in Unix milliseconds; 0: never.
    pub fn deleted_at_a_node(&self, topic: &TopicName) -> u64 {
        self.of_topic(topic, Aspect::NodeDeletion).map_or(0, Entry::at)
    }

    /// That deletion, unless a node that delivers messages of the topic has kept it since.
    pub fn unopposed_deletion(&self, topic: &TopicName) -> Option<&Entry> {
        self.of_topic(topic, Aspect::NodeDeletion).filter(|it| *it.value() == Value::Deleted)
    }

    /// The replication factor that an operator has set for a topic.
    pub fn factor(&self, topic: &TopicName) -> Option<u8> {
        match self.of_topic(topic, Aspect::Factor)?.value() {
            Value::Factor(factor @ 1..) => Some(*factor),
            _ => None,
        }
    }

    /// Whether an operator has ever set a replication factor.
    pub fn has_factors(&self) -> bool {
        self.entries.values().any(|entry| matches!(entry.value(), Value::Factor(_)))
    }

    /// The policies with their version, if there ever were any.
    pub fn policies(&self) -> Option<(u64, &PolicyText)> {
        let entry = self.get(&Subject::Policies)?;
        Some((entry.at(), entry.policies()?))
    }

    fn of_topic(&self, topic: &TopicName, aspect: Aspect) -> Option<&Entry> {
        self.get(&Subject::Queue(Queue::new(topic.clone(), None), aspect))
    }
}
