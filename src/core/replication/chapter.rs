//! Chapters, and their states: all that nodes tell each other about a chapter besides its records.
//!
//! A [`ChapterState`] only grows: what each channel has finished, which nodes may have a replica,
//! and the greatest [`Term`]. Nodes join the states that they receive, so there is no vote, and a
//! late or dropped frame does no harm.
//!
//! Not all of its [readers](Reader) are channels. How far the topic's backlog is released, for
//! example, is stored as the finished records of [`Reader::Backlog`]. So it grows like everything
//! else, and a new primary continues from there.
//!
//! A start may find a chapter without a readable state. Then it is [`ChapterState::assumed`]: it
//! has no channels and did not begin as backlog, which is true of no real state. Other nodes send
//! their state, and the chapter's writer adds its channels; otherwise its primary lists all durable
//! channels (rule K8). That list is marked as assumed, so that no file is freed before absent nodes
//! have added theirs.

use std::collections::BTreeSet;
use std::fmt;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::TopicName;
use grapevine_storage::{ChapterName, Finished, Ranges, Reader};

/// The name of a replicated log of a topic. Only one process of one node, its writer, ever adds
/// messages to it.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Chapter {
    /// The topic.
    pub topic: TopicName,
    /// The node that wrote it.
    pub writer: NodeId,
    /// The writer's epoch, new at each start. So a restarted node never adds to an old chapter.
    pub epoch: u64,
    /// Number of the chapter within that epoch.
    pub number: u32,
}

impl Chapter {
    /// Parses the name of a [`folder`](Self::folder) of `topic`. Returns `None` for any other name.
    pub fn in_folder(topic: &TopicName, name: &str) -> Option<Self> {
        let mut parts = name.splitn(3, '-');
        let writer = NodeId(u64::from_str_radix(parts.next()?, 16).ok()?);
        let epoch = parts.next()?.parse().ok()?;
        let number = parts.next()?.parse().ok()?;
        let chapter = Self { topic: topic.clone(), writer, epoch, number };
        (chapter.folder() == name).then_some(chapter)
    }

    /// The chapter of `topic` with this name.
    pub fn of(topic: &TopicName, ChapterName { epoch, writer, number }: ChapterName) -> Self {
        Self { topic: topic.clone(), writer: NodeId(writer), epoch, number }
    }

    /// Its name within the topic.
    pub const fn name(&self) -> ChapterName {
        ChapterName { epoch: self.epoch, writer: self.writer.0, number: self.number }
    }

    /// Name of the chapter's folder, within the topic's: `<writer>-<epoch>-<number>`.
    pub fn folder(&self) -> String {
        self.name().to_string()
    }
}

impl fmt::Display for Chapter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.folder())
    }
}

/// The right of a node to be the primary of a chapter. The greatest term wins; the writer begins
/// with number 0.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Term {
    /// Grows with each new term.
    pub number: u32,
    /// The node that delivers the chapter's messages.
    pub primary: NodeId,
    /// The primary's epoch. A restarted node has a new epoch, so it must begin a new term.
    pub epoch: u64,
}

/// Everything that a node knows about a chapter besides its records.
///
/// A state only grows, and states can be [joined](Self::join) in any order. So a late or duplicate
/// state does no harm.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ChapterState {
    /// The readers of the chapter, each with its finished records. Empty until the topic has a
    /// channel.
    pub channels: Finished,
    /// Whether the topic was paused or had no channel at first. Finished records then stay until
    /// the chapter is forgotten or their retention ends: the sides of a partition may release them
    /// to different channels.
    pub began_as_backlog: bool,
    /// Nodes that may have a replica.
    pub replica_nodes: BTreeSet<NodeId>,
    /// The greatest known term.
    pub term: Term,
    /// The replication factor.
    pub factor: u8,
    /// Whether the topic was deleted. Then no record is needed.
    pub is_deleted: bool,
}

impl ChapterState {
    /// Whether no other node has a replica. What a drain leaves behind at another node is none.
    pub fn is_only_at(&self, node: NodeId) -> bool {
        self.replica_nodes.iter().all(|&it| it == node)
            || self.factor == 1 && self.term.primary == node
    }

    /// What node `me` assumes about a chapter whose state file is missing or damaged. Other nodes
    /// may add the rest. `factor` is the topic's replication factor.
    pub fn assumed(chapter: &Chapter, me: NodeId, factor: u8) -> Self {
        Self {
            replica_nodes: BTreeSet::from([chapter.writer, me]),
            term: Term { number: 0, primary: chapter.writer, epoch: chapter.epoch },
            // The chapter had replicas, whatever the settings say now.
            factor: factor.max(2),
            ..Self::default()
        }
    }

    /// Whether the list of channels is lost: a real state without channels has always begun as
    /// backlog. All durable channels of the topic get such a chapter.
    pub fn lacks_channels(&self) -> bool {
        self.channels.is_empty() && !self.began_as_backlog
    }

    /// Whether the list of channels is lost or assumed. An absent node may know another channel, so
    /// finished records stay until the chapter is forgotten.
    pub fn may_lack_channels(&self) -> bool {
        self.lacks_channels() || self.channels.contains_key(&Reader::Assumed)
    }

    /// Number of ranges of finished records, of all channels.
    pub fn range_count(&self) -> usize {
        self.channels.values().map(Ranges::len).sum()
    }

    /// Number of records from `from` up to `end` that some channel still needs. Retention is none.
    pub fn count_needed(&self, from: u64, end: u64) -> u64 {
        let all = Ranges::from_iter([(self.first_unfinished(from, end), end)]);
        if self.channels.is_empty() {
            return all.count(from, end);
        }
        let mut needed = Ranges::new();
        for done in self.finished_by_readers() {
            needed.union(&all.without(done));
        }
        needed.count(from, end)
    }

    /// Whether the replicas keep finished records for the topic's retention.
    pub(crate) fn is_retained(&self) -> bool {
        self.channels.contains_key(&Reader::Retention)
    }

    /// Whether any replay has needed records of the chapter.
    pub(crate) fn has_replays(&self) -> bool {
        let mut readers = self.channels.iter();
        readers.any(|(reader, done)| matches!(reader, Reader::Replay(_)) && *done != Ranges::all())
    }

    /// Number of records from `from` up to `end` that only retention needs.
    pub(crate) fn count_retained(&self, from: u64, end: u64) -> u64 {
        if !self.is_retained() {
            return 0;
        }
        let first = self.first_needed(from, end);
        (end - first).saturating_sub(self.count_needed(first, end))
    }

    /// Adds everything that is in `other`.
    pub fn join(&mut self, other: &Self) {
        for (channel, done) in &other.channels {
            match self.channels.get_mut(channel) {
                Some(known) => known.union(done),
                None => drop(self.channels.insert(channel.clone(), done.clone())),
            }
        }
        self.began_as_backlog |= other.began_as_backlog;
        self.replica_nodes.extend(&other.replica_nodes);
        self.term = self.term.max(other.term);
        self.factor = self.factor.max(other.factor);
        self.is_deleted |= other.is_deleted;
    }

    /// Adds the finished records from files of format 1, by the names of channels.
    pub fn join_finished(&mut self, finished: impl IntoIterator<Item = (String, Ranges)>) {
        let named = finished.into_iter();
        let named = named.filter_map(|(name, done)| Some((Reader::decode(&name)?, done)));
        self.join(&Self { channels: named.collect(), ..Self::default() });
    }

    /// The first record from `from` on that some channel still needs, or `end`. Without a channel
    /// all records are needed, because the first channel gets them all.
    pub fn first_needed(&self, from: u64, end: u64) -> u64 {
        mutant!(FinishesAllWithoutChannel && self.channels.is_empty(), return end);
        if self.is_deleted {
            return end;
        }
        if self.channels.is_empty() {
            return from.min(end);
        }
        let open = self.channels.values().map(|done| done.first_missing(from));
        open.fold(end, u64::min)
    }

    /// The first record from `from` on that a reader other than the retention needs, or `end`.
    pub fn first_unfinished(&self, from: u64, end: u64) -> u64 {
        if self.is_deleted || !self.is_retained() {
            return self.first_needed(from, end);
        }
        self.finished_by_readers().map(|done| done.first_missing(from)).fold(end, u64::min)
    }

    fn finished_by_readers(&self) -> impl Iterator<Item = &Ranges> {
        let readers = self.channels.iter().filter(|(reader, _)| **reader != Reader::Retention);
        readers.map(|(_, done)| done)
    }

    /// Whether no channel needs a record before `end`.
    pub fn is_finished(&self, end: u64) -> bool {
        self.first_needed(0, end) == end
    }

    /// The first record from `from` on that a replica must have, or `end`.
    pub fn first_retained(&self, from: u64, end: u64) -> u64 {
        if self.began_as_backlog && !self.is_deleted && !self.is_retained() {
            return from.min(end);
        }
        self.first_needed(from, end)
    }

    /// Whether a replica needs any of the records from `from` to `to`.
    pub fn needs_any(&self, from: u64, to: u64) -> bool {
        self.first_retained(from, to) < to
    }

    /// Whether all records that are finished in `other` are finished here too.
    pub fn covers(&self, other: &Self) -> bool {
        other.is_deleted <= self.is_deleted
            && other.channels.iter().all(|(channel, done)| match self.channels.get(channel) {
                Some(known) => done.without(known).is_empty(),
                None => done.is_empty(),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chapter_is_found_again_by_the_name_of_its_folder() {
        let topic = TopicName::new("orders").unwrap();
        let chapter = Chapter { topic: topic.clone(), writer: NodeId(0xa1), epoch: 7, number: 3 };
        assert_eq!(chapter.folder(), "00000000000000a1-7-3");
        assert_eq!(Chapter::in_folder(&topic, &chapter.folder()), Some(chapter));
        for name in ["", "a1-7-3", "00000000000000a1-7", "00000000000000a1-07-3", "~.side"] {
            assert_eq!(Chapter::in_folder(&topic, name), None, "{name}");
        }
    }
}
