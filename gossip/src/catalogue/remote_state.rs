//! A node's copies of other owners' node states, and their heads and digest.

use grapevine_protocol::Moment;

use super::Catalogue;
use crate::NodeId;
use crate::node_state::NodeState;
use crate::repair::Digest;

/// Another owner's node state as this node knows it. It may be behind the owner's, but never ahead.
/// While the owner is down, the copy is *detached*: it stays for a while, and its producers are
/// hidden.
#[derive(Debug, Default)]
pub struct RemoteState {
    /// The copy.
    pub node_state: NodeState,
    standing: Standing,
    /// The owner's epoch while it is active, or the time at which it went down. Kept outside
    /// `standing` to save memory.
    since: u64,
    /// The value of its head in the digest; 0 if it is not included.
    pub(super) counted: u32,
}

/// What membership says of an owner.
#[derive(Clone, Copy, Debug, Default)]
enum Standing {
    /// Nothing yet.
    #[default]
    Unknown,
    Active,
    Detached,
}

impl RemoteState {
    /// Whether its producers may be shown: the owner is active in the epoch of this copy.
    #[inline]
    pub fn is_shown(&self) -> bool {
        mutant!(ListsProducersOfNonMembers, return true);
        self.active_epoch() == Some(self.node_state.epoch)
    }

    /// The epoch in which the owner is active; `None` if it is not.
    pub const fn active_epoch(&self) -> Option<u64> {
        match self.standing {
            Standing::Active => Some(self.since),
            Standing::Unknown | Standing::Detached => None,
        }
    }

    /// Marks the owner as active in `epoch`.
    pub const fn activate(&mut self, epoch: u64) {
        self.standing = Standing::Active;
        self.since = epoch;
    }

    /// When the owner went down; `None` if it is not down.
    pub(super) const fn detached_at(&self) -> Option<Moment> {
        match self.standing {
            Standing::Detached => Some(Moment(self.since)),
            Standing::Unknown | Standing::Active => None,
        }
    }

    /// Marks the owner as down.
    pub(super) const fn detach(&mut self, now: Moment) {
        self.standing = Standing::Detached;
        self.since = now.0;
    }

    /// The epoch and version that this node reports to others. `None` if the owner is not active.
    pub(super) const fn head(&self) -> Option<(u64, u64)> {
        match self.standing {
            Standing::Active => Some((self.node_state.epoch, self.node_state.ver)),
            Standing::Unknown | Standing::Detached => None,
        }
    }
}

/// Owner, epoch and version of a node state.
pub(crate) type HeadOf = (NodeId, u64, u64);

impl Catalogue {
    /// Sets the key of the digest's hashes. The catalogue must still be empty.
    pub fn set_digest_key(&mut self, key: u64) {
        debug_assert!(self.remote_states.is_empty() && self.own.ver == 0, "nothing counts yet");
        self.digest = Digest::new(key);
    }

    /// The digest of the heads of this node's state and of active owners' node states.
    pub fn digest(&self) -> &Digest {
        &self.digest
    }

    /// The heads that count in [`digest`](Self::digest), this node's own first.
    pub(crate) fn heads(&self) -> impl Iterator<Item = HeadOf> {
        let own = (self.me, self.own.epoch, self.own.ver);
        let others = self
            .remote_states
            .iter()
            .filter_map(|(&owner, remote)| remote.head().map(|(epoch, ver)| (owner, epoch, ver)));
        std::iter::once(own).chain(others).filter(|&(.., ver)| ver > 0)
    }

    /// Updates digest, key counts and audit after `owner`'s node state or standing changed.
    pub(super) fn touch(&mut self, owner: NodeId) {
        if owner == self.me {
            let head = Some((self.own.epoch, self.own.ver));
            self.own_counted = self.digest.replace(owner, self.own_counted, head);
        } else if let Some(remote) = self.remote_states.get_mut(&owner) {
            remote.counted = self.digest.replace(owner, remote.counted, remote.head());
            self.inactive.recount(owner, || remote.node_state.len());
        }
        if let Some(touched) = &mut self.touched {
            touched.insert(owner);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use grapevine_protocol::Moment;
    use proptest::prelude::*;

    use super::*;
    use crate::config::Timings;
    use crate::node_state::{Delta, Key, Op, ProducerId, Value};

    /// The digest computed anew from all heads.
    fn from_all(catalogue: &Catalogue, count: usize) -> Vec<u32> {
        let mut digest = Digest::new(7);
        for (owner, epoch, ver) in catalogue.heads() {
            let _counted = digest.replace(owner, 0, Some((epoch, ver)));
        }
        digest.values(Some(count))
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_running_digest_and_count_of_inactive_keys_match_a_recount(
            steps in prop::collection::vec((0..6_u8, 1..9_u64, 1..4_u64), 1..60),
        ) {
            let mut catalogue = Catalogue::new(NodeId(0), 1, &Timings::default());
            catalogue.set_digest_key(7);
            let mut vers = BTreeMap::new();
            for (at, (what, node, epoch)) in (1..).zip(steps) {
                let owner = NodeId(node);
                let now = Moment(at);
                let key = Key::new(ProducerId::NSQD, "t", "");
                match what {
                    0 => catalogue.member_up(owner, epoch),
                    1 => catalogue.member_down(owner, now),
                    2 => catalogue.forget(owner),
                    3 => {
                        let ver = vers.entry((node, epoch)).or_insert(0);
                        let op = Op { ver: *ver + 1, key, value: Some(Value::REGISTERED) };
                        let from = *ver;
                        let to = *ver + 1;
                        let delta = Delta { epoch, from, to, floor: 0, ops: vec![op] };
                        catalogue.apply_delta(owner, &delta);
                        *ver += 1;
                    }
                    4 => catalogue.set_own_epoch(epoch),
                    _ => {
                        catalogue.write(key, (at % 2 == 0).then_some(Value::REGISTERED), now);
                    }
                }
                let inactive = catalogue.inactive().map(|(_, remote)| remote.node_state.len());
                prop_assert_eq!(catalogue.inactive_keys(), inactive.sum::<usize>());
                for count in [1, 4, crate::repair::BUCKETS_MAX] {
                    let values = catalogue.digest().values(Some(count));
                    prop_assert_eq!(values, from_all(&catalogue, count));
                }
                let fit = catalogue.digest().values(None);
                prop_assert_eq!(&fit, &from_all(&catalogue, fit.len()));
            }
        }
    }
}
