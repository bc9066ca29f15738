//! Changes that the lookup API makes to other owners' registrations.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NodeId;
use crate::codec::{Decode, Encode};
use crate::node_state::{Key, Name, NodeState, ProducerId, Value};

/// Most change requests kept at once. Beyond it, all change requests of the first topic by name are
/// dropped.
pub const CHANGE_REQUESTS_MAX: usize = 8_192;

/// First pause before a change request is sent again.
const RETRY_FIRST: Duration = Duration::from_millis(200);

/// Longest pause before a change request is sent again.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// How long an unfulfilled deletion is kept. The node state of an owner that is down is kept as
/// long.
const DELETION_LIFETIME: Duration = Duration::from_secs(600);

/// How often a deletion is sent to all members while its owner is gone.
const RELAYS: u32 = 3;

/// A request to an owner to change its registrations of a topic, up to version `as_of`. It deletes
/// them or hides a producer, which only the owner can do. It is sent until the owner's state shows
/// the change.
///
/// Later registrations stay, so a change request may arrive late or twice without harm.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub struct ChangeRequest {
    /// Owner of the node state.
    pub owner: NodeId,
    /// Epoch of the node state.
    pub epoch: u64,
    /// Highest version to which the change request applies.
    pub as_of: u64,
    /// The topic.
    pub topic: Name,
    /// What to do.
    pub what: ChangeKind,
}

/// The kinds of [`ChangeRequest`].
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub enum ChangeKind {
    /// Drop every registration of the topic.
    DeleteTopic,
    /// Drop every registration of one channel.
    DeleteChannel(Name),
    /// Hide a producer from the topic's `/lookup`, since a wall-clock time (ns since 1970).
    Tombstone(ProducerId, i64),
}

impl ChangeKind {
    /// The deletion of a channel, or with `None` of the whole topic.
    pub fn delete(channel: Option<&str>) -> Self {
        channel.map_or(Self::DeleteTopic, |name| Self::DeleteChannel(name.into()))
    }
}

impl ChangeRequest {
    /// Whether the change request applies to `key`, last written at `ver`.
    pub fn concerns(&self, key: &Key, ver: u64) -> bool {
        ver <= self.as_of
            && key.topic == self.topic
            && match &self.what {
                ChangeKind::DeleteTopic => true,
                ChangeKind::DeleteChannel(channel) => key.channel == *channel,
                ChangeKind::Tombstone(producer, _) => {
                    key.channel.is_empty() && key.producer == *producer
                }
            }
    }

    /// Whether `node_state` has a key that the change request would change.
    pub fn applies_to(&self, node_state: &NodeState) -> bool {
        self.epoch == node_state.epoch
            && node_state.topic(&self.topic).any(|(key, entry)| self.concerns(key, entry.ver))
    }

    /// Whether it deletes registrations.
    pub const fn is_deletion(&self) -> bool {
        matches!(self.what, ChangeKind::DeleteTopic | ChangeKind::DeleteChannel(_))
    }

    /// The new value in place of `value`; `None` deletes it.
    pub fn effect(&self, value: &Value) -> Option<Value> {
        match (&self.what, value) {
            (ChangeKind::Tombstone(_, at), Value::Registered { .. }) => {
                Some(Value::Registered { tombstoned_at_ns: Some(*at) })
            }
            (ChangeKind::Tombstone(..), Value::Producer(_)) => Some(value.clone()),
            (ChangeKind::DeleteTopic | ChangeKind::DeleteChannel(_), _) => None,
        }
    }
}

#[derive(Debug)]
struct Pending {
    change_request: ChangeRequest,
    until: Moment,
    next_send: Moment,
    pause: Duration,
    /// How often it is still sent to the other members, if the owner is not reachable.
    relays: u32,
    audience: Audience,
}

/// How often a change request has been sent before.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Attempt {
    /// At most once.
    Early,
    /// Twice or more without an effect, so datagrams may not reach the owner.
    Late,
}

/// The nodes to which a change request is sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Audience {
    /// The owner. While it is gone, a deletion also goes to the other members.
    Owner,
    /// Only the other members. If the owner comes back, its registrations count again.
    Members,
    /// No node, because another node has relayed it to this one. It expires like one for `Members`.
    Nobody,
}

/// Change requests that the owners' node states do not show yet, by topic.
#[derive(Debug, Default)]
pub struct ChangeRequests {
    by_topic: BTreeMap<Name, Vec<Pending>>,
    count: usize,
    /// `/topic/tombstone` ends by itself after this long (`--tombstone-lifetime`).
    pub tombstone_lifetime: Duration,
}

impl ChangeRequests {
    /// Adds a change request, due at once. Returns the topic whose change requests were dropped to
    /// make room.
    pub fn add(
        &mut self,
        change_request: ChangeRequest,
        audience: Audience,
        now: Moment,
    ) -> Option<Name> {
        let same_topic = self.by_topic.get(&change_request.topic).into_iter().flatten();
        if same_topic.into_iter().any(|pending| pending.change_request == change_request) {
            return None;
        }
        let mut dropped = None;
        if self.count >= CHANGE_REQUESTS_MAX
            && let Some((topic, pending)) = self.by_topic.pop_first()
        {
            self.count -= pending.len();
            dropped = Some(topic);
        }
        let lifetime = match change_request.what {
            ChangeKind::Tombstone(..) => self.tombstone_lifetime,
            ChangeKind::DeleteTopic | ChangeKind::DeleteChannel(_) => DELETION_LIFETIME,
        };
        let list = self.by_topic.entry(change_request.topic.clone()).or_default();
        let until = now + lifetime;
        let relays =
            if change_request.is_deletion() && audience != Audience::Nobody { RELAYS } else { 0 };
        list.push(Pending {
            change_request,
            until,
            next_send: now,
            pause: RETRY_FIRST,
            relays,
            audience,
        });
        self.count += 1;
        dropped
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.by_topic.is_empty()
    }

    /// Number of change requests.
    pub fn len(&self) -> usize {
        self.count
    }

    /// When the next change request is due.
    pub fn next_send(&self) -> Option<Moment> {
        self.by_topic.values().flatten().map(|pending| pending.next_send).min()
    }

    /// Change requests to send now. Those for an owner that is not reachable are retried later. A
    /// deletion for such an owner is still returned a few times, so that it can go to the other
    /// members.
    pub fn due(
        &mut self,
        now: Moment,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Vec<(ChangeRequest, Attempt)> {
        let mut due = Vec::new();
        for pending in self.by_topic.values_mut().flatten() {
            if pending.next_send > now {
                continue;
            }
            let is_late = pending.pause > 2 * RETRY_FIRST;
            let attempt = if is_late { Attempt::Late } else { Attempt::Early };
            if !is_reachable(pending.change_request.owner) {
                due.extend((pending.relays > 0).then(|| (pending.change_request.clone(), attempt)));
                pending.relays = pending.relays.saturating_sub(1);
            } else if pending.audience == Audience::Owner {
                due.push((pending.change_request.clone(), attempt));
            } else if pending.pause == RETRY_MAX {
                // Not earlier: this node may be the last to find out that the owner is down.
                pending.until = now;
            }
            pending.next_send = now + pending.pause;
            pending.pause = (pending.pause * 2).min(RETRY_MAX);
        }
        due
    }

    /// The value of a key with this node's unfulfilled change requests applied.
    pub fn with_requests_applied(
        &self,
        owner: NodeId,
        epoch: u64,
        key: &Key,
        ver: u64,
        value: &Value,
    ) -> Option<Value> {
        let mut value = value.clone();
        for Pending { change_request, .. } in self.by_topic.get(&key.topic).into_iter().flatten() {
            if change_request.owner == owner
                && change_request.epoch == epoch
                && change_request.concerns(key, ver)
            {
                value = change_request.effect(&value)?;
            }
        }
        Some(value)
    }

    /// Forgets the change requests to `owner` that its node state fulfils, and those for another
    /// epoch.
    pub fn fulfilled_by(&mut self, owner: NodeId, node_state: &NodeState) {
        let before = self.count;
        self.retain(|pending| {
            pending.change_request.owner != owner || pending.change_request.applies_to(node_state)
        });
        if self.count < before {
            sometimes!("wish_fulfilled");
        }
    }

    /// Forgets change requests whose time is over; returns their topics.
    pub fn expire(&mut self, now: Moment) -> Vec<Name> {
        let expired = |pending: &Pending| pending.until <= now;
        let topics = self.by_topic.iter().filter(|(_, list)| list.iter().any(expired));
        let topics: Vec<Name> = topics.map(|(topic, _)| topic.clone()).collect();
        self.retain(|pending| pending.until > now);
        topics
    }

    fn retain(&mut self, keep: impl Fn(&Pending) -> bool) {
        for list in self.by_topic.values_mut() {
            list.retain(&keep);
        }
        self.by_topic.retain(|_, list| !list.is_empty());
        self.count = self.by_topic.values().map(Vec::len).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_request_that_is_there_already_drops_no_other() {
        let change_request = |number: usize| ChangeRequest {
            owner: NodeId(1),
            epoch: 1,
            as_of: 1,
            topic: format!("topic{number}").as_str().into(),
            what: ChangeKind::DeleteTopic,
        };
        let mut change_requests = ChangeRequests::default();
        let now = Moment(0);
        for number in 0..CHANGE_REQUESTS_MAX {
            assert_eq!(change_requests.add(change_request(number), Audience::Owner, now), None);
        }
        assert_eq!(change_requests.add(change_request(7), Audience::Owner, now), None);
        assert_eq!(change_requests.len(), CHANGE_REQUESTS_MAX);
        assert!(
            change_requests
                .add(change_request(CHANGE_REQUESTS_MAX), Audience::Owner, now)
                .is_some(),
            "a new one needs room"
        );
        assert_eq!(change_requests.len(), CHANGE_REQUESTS_MAX);
    }
}
