//! What a node's contact with its cluster means for consumers that are new: whether they may
//! subscribe where this node cannot see it, and where they go if their topic does not exist yet.

use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::{Moment, is_valid_name, stable_hash};

use super::{Cluster, ClusterTime};
use crate::NodeId;
use crate::identity::Identity;
use crate::message::Message;
use crate::node_state::{NodeState, ProducerId};
use crate::producer::ProducerRecord;

/// How long a member beyond a new partition may still list some nodes of this side, and not others.
const MIXED_LOOKUPS_FOR: Duration = Duration::from_secs(30);

/// How long a new machine reckons with older nodes. Those call their seeds within 19 s, and
/// the hold lingers for the rest of that time.
const NEW_GROUP_FOR: Duration = Duration::from_secs(12);

/// How long after its start a node without members stops waiting for them. Its lookups and
/// publishes must not be held for all of `-init-grace` because its seeds are down.
pub const ALONE_AFTER: Duration = Duration::from_secs(1);

/// How many members a new machine asks whether a seed's name is new. Datagrams may be lost.
const NEW_NAME_REQUESTS: u8 = 8;

impl Cluster {
    /// Runs after each input that has a wall time.
    pub(super) fn review_contact(&mut self, now: ClusterTime) {
        // A node that remembers members is not the first one, even if none of them answers.
        let is_alone = self.membership.active().is_empty() && !self.join.peers().is_empty();
        if self.join.is_synced() && !is_alone {
            self.catalogue.note_joined(now.at);
        }
        let has_just_lost_member =
            || self.silent_members(now.at).any(|it| it.silent_for < MIXED_LOOKUPS_FOR);
        if self.membership.renewed_at() == Some(now.at)
            || self.catalogue.is_judging_channels() && has_just_lost_member()
        {
            self.catalogue.doubt_lookups();
        }
        self.catalogue.review_arrivals(now);
        self.catalogue.review_former_topics(now.wall_ns);
    }

    /// For how long a channel may have been created without this node's knowledge. With several
    /// causes it is the shortest time. `None`: all members answer.
    pub fn silence(&self, now: Moment) -> Option<Duration> {
        if self.membership.has_checks() {
            return Some(Duration::ZERO);
        }
        let may_be_apart = !self.catalogue.has_joined()
            || self.seeds.new_name_for(now).is_some()
            || self.may_have_met_only_new_nodes(now)
            || self.seeds.has_silent(&self.boot, self.membership.active());
        let apart = may_be_apart.then(|| now.since(self.catch_up.started()));
        self.silent_members(now).map(|it| it.silent_for).chain(apart).min()
    }

    /// Whether older nodes may have yet to call their seeds again, whose names now lead to new
    /// machines. Those cannot tell that from the start of a cluster, and may have drawn an id.
    fn may_have_met_only_new_nodes(&self, now: Moment) -> bool {
        self.is_new_behind_names() && now.since(self.catch_up.started()) < NEW_GROUP_FOR
    }

    fn is_new_behind_names(&self) -> bool {
        (!self.id().is_drawn() || self.boot.peers.is_empty()) && self.has_seed_names()
    }

    /// Asks a member whether a seed's name is new. A machine that starts after the name has got its
    /// address cannot see that, but older nodes miss it just as they miss the others. Runs once a
    /// second.
    pub(super) fn ask_for_new_name(&mut self, now: Moment) {
        if self.new_name_requests >= NEW_NAME_REQUESTS || !self.is_new_behind_names() {
            return;
        }
        let members = self.membership.active().values().copied();
        let members = Vec::from_iter(members.filter(|it| self.may_be_of_this_release(it)));
        if let Some(member) = self.any_of(&members) {
            self.new_name_requests += 1;
            self.send_to_member(now, member, Message::AskNewName);
        }
    }

    pub(super) fn answer_with_new_name(&mut self, now: Moment, peer: Identity) {
        if let Some(time) = self.seeds.new_name_for(now) {
            self.send_to_member(now, peer, Message::NewName { millis: time.as_millis() as u32 });
        }
    }

    /// The node at which a library should subscribe to a topic that no node has. Its subscription
    /// creates topic and channel, so that the channel gets the first message of any node.
    ///
    /// It is `None` while this node fetches the cluster's topics, and for a deleted one. The caller
    /// must also ask the cluster's settings about deletions.
    pub fn node_for_unknown_topic(
        &mut self,
        now: Moment,
        topic: &str,
    ) -> Option<(NodeId, Arc<ProducerRecord>)> {
        mutant!(NamesNoNodeForUnknownTopic, return None);
        // A node that no seed answers takes publishes all the same, so its consumers need channels.
        let is_alone = self.membership.active().is_empty()
            && now.since(self.catch_up.started()) >= ALONE_AFTER;
        let knows_topics = is_alone || !self.is_catching_up(now, Duration::MAX);
        let was_deleted =
            self.catalogue.has_known_topic(topic) && !mutant!(NamesNodeForDeletedTopic);
        if !knows_topics || was_deleted || !is_valid_name(topic.as_bytes()) {
            return None;
        }
        if let Some(own) = accepting_nsqd(self.catalogue.own()) {
            return Some((self.boot.node, Arc::clone(own)));
        }

        let shown = self.catalogue.remote_states().filter(|(_, remote)| remote.is_shown());
        let others = shown.filter_map(|(node, it)| Some((node, accepting_nsqd(&it.node_state)?)));
        let others = Vec::from_iter(others);
        let place = stable_hash(topic.as_bytes()).checked_rem(others.len() as u64)?;
        let (node, record) = others[place as usize];
        Some((node, Arc::clone(record)))
    }
}

/// The nsqd of a node, if it runs and is going to stay.
fn accepting_nsqd(node_state: &NodeState) -> Option<&Arc<ProducerRecord>> {
    let record = node_state.record(ProducerId::NSQD)?;
    (record.producer.stores_messages() && !record.draining).then_some(record)
}
