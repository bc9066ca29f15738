//! The names that a node stores for its next start.
//!
//! A stored name may have been deleted while the node was stopped. So the file also lists
//! *witnesses*: members that knew all these names. If one of them still runs, the cluster has kept
//! each name that was not deleted. Without a witness every name is registered again.
//!
//! The file also has the names of running members, in case this node starts again before them. And
//! it has the [times at which channels were created](crate::catalogue::creations), and the
//! [topics that are gone](crate::catalogue::former_topics).
//!
//! Gossip keeps no durable record of a deletion, because without a common clock it could not be
//! ordered against a later creation. If a witness runs, the starting node drops the names that the
//! cluster does not have.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_protocol::Moment;

use super::{Catalogue, Source, has_name, name_of, of_topic};
use crate::NodeId;
use crate::catalogue::creations::CreationTimes;
use crate::catalogue::former_topics::FormerTopics;
use crate::node_state::{Entry, Key, ProducerId};

/// Largest file of names, for its writer and its reader: twice the limit for names.
pub const NAMES_FILE_BYTES_MAX: usize = 16 << 20;

/// Most witnesses in a file.
const WITNESSES_MAX: usize = 32;

/// Most keys of running members that are looked at for the file, under the lock of gossip.
const SEEN_KEYS_MAX: usize = 20_000;

/// Time after which the other members know a name that was created here.
const KNOWN_AFTER: Duration = Duration::from_secs(2);

/// These lines have no space, so builds that know only names skip them.
const WITNESS_LINE: &str = "#witness=";
const LEFT_LINE: &str = "#left";
const INHERITED_LINE: &str = "#inherited";
const SEEN_LINE: &str = "#seen=";

/// One process of a member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Witness {
    node: NodeId,
    epoch: u64,
}

impl Witness {
    pub(crate) const fn new(node: NodeId, epoch: u64) -> Self {
        Self { node, epoch }
    }

    fn parse(text: &str) -> Option<Self> {
        let (node, epoch) = text.split_once('/')?;
        Some(Self { node: NodeId(u64::from_str_radix(node, 16).ok()?), epoch: epoch.parse().ok()? })
    }
}

/// The content of the file of names.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct StoredNames {
    witnesses: Vec<Witness>,
    /// Whether the node has left the cluster. Only then may a witness prove that the node's own
    /// names were deleted. After a crash they are all registered again.
    has_left: bool,
    created: BTreeSet<Key>,
    pub(super) inherited: BTreeSet<Key>,
    /// Names that this node lacks, each with a running member that had it.
    seen: BTreeMap<Key, NodeId>,
    creation_times: CreationTimes,
    former_topics: FormerTopics,
}

impl StoredNames {
    /// Reads a [`text`](Self::text). Lines that make no sense are skipped.
    pub fn parse(text: &str) -> Self {
        let mut stored = Self::default();
        let mut is_inherited = false;
        for line in text.lines() {
            if let Some(witness) = line.strip_prefix(WITNESS_LINE) {
                stored.witnesses.extend(Witness::parse(witness));
            } else if let Some(seen) = line.strip_prefix(SEEN_LINE) {
                stored.seen.extend(parse_seen(seen));
            } else if CreationTimes::has_line(line) {
                stored.creation_times.read_line(line);
            } else if FormerTopics::has_line(line) {
                stored.former_topics.read_line(line);
            } else if line == LEFT_LINE {
                stored.has_left = true;
            } else if line == INHERITED_LINE {
                is_inherited = true;
            } else if let Some((topic, channel)) = line.split_once(' ') {
                let names = if is_inherited { &mut stored.inherited } else { &mut stored.created };
                let name = Key::new(ProducerId::NAMES, topic, channel);
                if name.is_valid() && name.is_durable() {
                    names.insert(name);
                }
            }
        }
        stored
    }

    /// The text of the file. The line of a name has a topic, a space and maybe a channel.
    pub fn text(&self) -> String {
        let names = (!self.is_empty()).then(|| self.lines_of_names());
        let times = self.creation_times.lines().chain(self.former_topics.lines());
        let mut text = String::new();
        for line in names.into_iter().flatten().chain(times) {
            if text.len() + line.len() > NAMES_FILE_BYTES_MAX {
                tracing::warn!("too many names of topics and channels; not all are stored");
                break;
            }
            text += &line;
        }
        text
    }

    fn lines_of_names(&self) -> impl Iterator<Item = String> {
        let witnesses = self.witnesses.iter();
        let witnesses = witnesses.map(|it| format!("{WITNESS_LINE}{}/{}\n", it.node, it.epoch));
        let line = |name: &Key| format!("{} {}\n", name.topic, name.channel);
        witnesses
            .chain(self.has_left.then(|| format!("{LEFT_LINE}\n")))
            .chain(self.created.iter().map(line))
            .chain([format!("{INHERITED_LINE}\n")])
            .chain(self.inherited.iter().map(line))
            .chain(self.seen.iter().map(|(name, owner)| {
                format!("{SEEN_LINE}{owner}/{}/{}\n", name.topic, name.channel)
            }))
    }

    fn is_empty(&self) -> bool {
        self.created.is_empty() && self.inherited.is_empty() && self.seen.is_empty()
    }

    pub(super) fn of_topic(&self, topic: &str) -> impl Iterator<Item = &Key> {
        let sets = [&self.created, &self.inherited].into_iter().filter(|set| !set.is_empty());
        let own = sets.flat_map(move |set| {
            let from_first = set.range(Key::new(ProducerId::NAMES, topic, "")..);
            from_first.take_while(move |name| *name.topic == *topic)
        });
        own.chain(of_topic(&self.seen, topic))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Key> {
        self.created.iter().chain(self.of_others())
    }

    /// The names that came from other members.
    pub(super) fn of_others(&self) -> impl Iterator<Item = &Key> {
        self.inherited.iter().chain(self.seen.keys())
    }

    pub(super) fn remove(&mut self, name: &Key) -> bool {
        self.created.remove(name) | self.inherited.remove(name) | self.seen.remove(name).is_some()
    }
}

/// Reads `<node>/<topic>/<channel>`.
fn parse_seen(text: &str) -> Option<(Key, NodeId)> {
    let (owner, name) = text.split_once('/')?;
    let (topic, channel) = name.split_once('/')?;
    let name = Key::new(ProducerId::NAMES, topic, channel);
    let owner = NodeId(u64::from_str_radix(owner, 16).ok()?);
    (name.is_valid() && name.is_durable()).then_some((name, owner))
}

impl Catalogue {
    /// Shows the names of the last run, until [`register_stored`](Self::register_stored).
    pub(crate) fn restore_names(&mut self, mut stored: StoredNames) {
        self.creations.restore(std::mem::take(&mut stored.creation_times));
        self.former_topics = std::mem::take(&mut stored.former_topics);
        for name in stored.all() {
            self.mark_dirty(&name.topic);
        }
        self.names.stored = stored;
    }

    /// Whether names of the last run are shown that the cluster has not confirmed yet.
    pub fn has_stored_names(&self) -> bool {
        !self.names.stored.is_empty()
    }

    /// The witnesses of the stored names; `None` if no stored name waits.
    pub(crate) fn stored_witnesses(&self) -> Option<&[Witness]> {
        (!self.names.stored.is_empty()).then_some(&self.names.stored.witnesses)
    }

    /// Registers the names of the last run. With a witness, those that the cluster no longer has
    /// are left out.
    pub(crate) fn register_stored(&mut self, has_witness: bool, now: Moment) {
        let StoredNames { mut created, mut inherited, has_left, seen, .. } =
            std::mem::take(&mut self.names.stored);
        for name in created.iter().chain(&inherited).chain(seen.keys()) {
            self.mark_dirty(&name.topic);
            self.former_topics.note_loss(&name.topic);
        }
        let has_own = !created.is_empty() || !inherited.is_empty();
        if has_witness {
            created.retain(|name| !has_left || self.knows_name(name));
            inherited.retain(|name| self.knows_name(name));
        } else if has_own {
            self.names.created_at = Some(now);
        }
        for name in created {
            self.create_name(name, now);
        }
        for name in inherited {
            self.inherit(name, None, now);
        }
        for (name, owner) in seen.into_iter().filter(|_| !has_witness) {
            // A member that is back knows best whether it still has the name.
            if self.running_node_state(owner).is_none() && !self.knows_name(&name) {
                self.names.changed.insert(name.topic.clone());
                self.names
                    .orphans
                    .insert(name, Source { owner, epoch: 0, ver: 0, created_at: None });
            }
        }
        self.names.revision += 1;
    }

    /// A number that changes with the durable names of running members.
    pub fn seen_revision(&self) -> u64 {
        self.names.seen_revision
            + self.creations.times().seen_revision()
            + self.former_topics.revision()
    }

    /// Notes the writes above version `before` of a running member. Most of them give it no new
    /// name, and take none away: a channel is ephemeral, or another of its nsqds has the name too.
    pub(in crate::catalogue) fn note_seen_writes(
        &mut self,
        owner: NodeId,
        keys: &[Key],
        before: u64,
    ) {
        let Some(node_state) = self.node_state(owner) else { return };
        let changes_names = |key: &Key| {
            let name = name_of(key);
            if node_state.get(key).is_none() {
                return !has_name(node_state, &name);
            }
            let is_old = |entry: &Entry| entry.value.is_some() && entry.ver <= before;
            !node_state.entry(&name).is_some_and(is_old)
                && !node_state.registrations(&name).any(|(_, entry)| is_old(entry))
        };
        if keys.iter().filter(|key| key.is_durable()).any(changes_names) {
            self.names.seen_revision += 1;
        }
    }

    /// The durable names of running members that this node does not have itself.
    fn seen_names(&self) -> BTreeMap<Key, NodeId> {
        let running =
            self.remote_states().filter_map(|(it, _)| Some((it, self.running_node_state(it)?)));
        let keys = running.flat_map(|(owner, all)| all.live().map(move |(key, _)| (key, owner)));
        let durable = keys.take(SEEN_KEYS_MAX).filter(|(key, _)| key.is_durable());
        let mut owners = BTreeMap::new();
        for (key, owner) in durable {
            owners.insert((&key.topic, &key.channel), (key, owner));
        }
        let names = owners.into_values().map(|(key, owner)| (name_of(key), owner));
        names.filter(|(name, _)| !has_name(&self.own, name)).collect()
    }

    /// A number that changes with the names to store.
    pub fn names_revision(&self) -> u64 {
        self.names.revision + self.creations.times().own_revision()
    }

    /// Whether the other members have had time to learn every name of this node.
    pub(crate) fn are_names_known(&self, now: Moment) -> bool {
        self.names.created_at.is_none_or(|at| now.since(at) >= KNOWN_AFTER)
    }

    /// The names to store. Stored names that still wait keep their own witnesses.
    pub(crate) fn names_to_store(
        &self,
        members: impl Iterator<Item = Witness>,
        has_left: bool,
    ) -> StoredNames {
        let mut stored = self.names.stored.clone();
        let is_waiting = !stored.is_empty();
        let mut has_own = false;
        for (name, _) in self.own.live().filter(|(key, _)| key.producer == ProducerId::NAMES) {
            has_own = true;
            if self.is_inherited(name) {
                stored.inherited.insert(name.clone());
            } else {
                stored.created.insert(name.clone());
            }
        }
        if !is_waiting {
            stored.witnesses = members.take(WITNESSES_MAX).collect();
            stored.has_left = has_left;
            stored.seen = self.seen_names();
        } else if has_own {
            // The old witnesses have not seen the names of this run.
            stored.witnesses.clear();
        }
        stored.creation_times = self.creations.times().clone();
        stored.former_topics = self.former_topics.clone();
        stored
    }

    /// Whether a node state has the name, or it waits for an heir.
    pub(in crate::catalogue) fn knows_name(&self, name: &Key) -> bool {
        let mut node_states = self.owners(&name.topic).filter_map(|owner| self.node_state(owner));
        self.names.orphans.contains_key(name)
            || node_states.any(|node_state| has_name(node_state, name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_it_was_written_and_older_builds_find_only_its_names() {
        let text = "#witness=000000000000002a/7\n#left\nt \nt c\n#inherited\nu \n";
        assert_eq!(StoredNames::parse(text).text(), text);
        let older = Vec::from_iter(text.lines().filter_map(|line| line.split_once(' ')));
        assert_eq!(older, [("t", ""), ("t", "c"), ("u", "")]);
    }

    #[test]
    fn damaged_lines_and_ephemeral_names_cost_no_other_name() {
        let text = "#witness=x/7\nt c\n\u{fffd} c\nt c#ephemeral\n \nhalf";
        assert_eq!(StoredNames::parse(text).text(), "t c\n#inherited\n");
    }

    #[test]
    fn no_file_is_written_that_is_too_large_to_be_read() {
        let mut stored = StoredNames::default();
        for number in 0..140_000 {
            let name = format!("{number:064}");
            stored.created.insert(Key::new(ProducerId::NAMES, &name, &name));
        }
        let text = stored.text();
        assert!(text.len() <= NAMES_FILE_BYTES_MAX && text.ends_with('\n'));
    }
}
