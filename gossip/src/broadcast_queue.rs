//! Broadcasts: changes of node states, sent to a few members in each round. The queue has at most
//! one broadcast for each owner.
//!
//! A broadcast may be lost or not fit the budget. Comparing digests then finds the change.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NodeId;

/// Members that get a broadcast in each round.
pub const FANOUT: usize = 3;

/// Datagrams to one member in one round.
pub const DATAGRAMS_PER_ROUND_MAX: usize = 4;

/// Longest life of a broadcast. It is sent often enough in half a second, unless the budget is
/// exhausted. Comparing digests is faster then.
const AGE_MAX: Duration = Duration::from_secs(2);

/// With this many broadcasts queued, new ones of other nodes are dropped. The budget allows some
/// 500 sends a second, and each broadcast needs up to 14 within [`AGE_MAX`].
const PASSED_ON_MAX: usize = 128;

/// Bytes a second for broadcasts, and most bytes that can be saved up: 64 KB.
const BUDGET_BYTES: u64 = 64 * 1024;

#[derive(Clone, Copy, Debug)]
struct Broadcast {
    /// Version that the receivers are assumed to have.
    from: u64,
    /// Number of members that it has been sent to.
    sends: u32,
    /// The node that sent it here last.
    sender: Option<NodeId>,
    /// When it was last renewed.
    since: Moment,
}

/// A broadcast to send in one round.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct DueBroadcast {
    /// Owner of the node state.
    pub owner: NodeId,
    /// Version that the receivers are assumed to have.
    pub from: u64,
    /// Number of receivers in this round, at most [`FANOUT`].
    pub receivers: usize,
    /// The node that sent it here, which need not get it back.
    sender: Option<NodeId>,
}

impl DueBroadcast {
    /// Whether `node` is the owner, or sent the broadcast here.
    pub fn is_known_to(&self, node: NodeId) -> bool {
        self.owner == node || self.sender == Some(node)
    }
}

/// Broadcasts by owner.
#[derive(Debug)]
pub struct BroadcastQueue {
    broadcasts: BTreeMap<NodeId, Broadcast>,
    next: Option<Moment>,
    budget: u64,
    filled_at: Moment,
}

impl Default for BroadcastQueue {
    fn default() -> Self {
        Self {
            broadcasts: BTreeMap::new(),
            next: None,
            budget: BUDGET_BYTES,
            filled_at: Moment::default(),
        }
    }
}

impl BroadcastQueue {
    /// Starts or renews the broadcast that `owner`'s node state went beyond version `from`. It is
    /// sent at `at` or earlier. `sender` is the node that sent it here; `None` for this node's own
    /// node state. A new broadcast from another node is dropped if too many are queued.
    pub fn add(&mut self, owner: NodeId, from: u64, sender: Option<NodeId>, at: Moment) {
        let is_known = self.broadcasts.contains_key(&owner);
        if is_known {
            sometimes!("rumour_superseded");
        }
        if sender.is_some() && !is_known && self.broadcasts.len() >= PASSED_ON_MAX {
            return;
        }
        let broadcast =
            self.broadcasts.entry(owner).or_insert(Broadcast { from, sends: 0, sender, since: at });
        broadcast.from = broadcast.from.min(from);
        broadcast.sends = 0;
        broadcast.sender = sender;
        broadcast.since = at;
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }

    /// When the next round is due; `None` without broadcasts.
    pub fn next(&self) -> Option<Moment> {
        self.next
    }

    /// Broadcasts of this round in a cluster of `members`, those sent least often first.
    pub fn round(&self, members: usize) -> Vec<DueBroadcast> {
        let most = sends_max(members);
        let mut broadcasts: Vec<_> = self
            .broadcasts
            .iter()
            .map(|(&owner, broadcast)| {
                let left = most.saturating_sub(broadcast.sends).max(1) as usize;
                let Broadcast { from, sender, .. } = *broadcast;
                (broadcast.sends, DueBroadcast { owner, from, receivers: left.min(FANOUT), sender })
            })
            .collect();
        broadcasts.sort_unstable_by_key(|&(sends, due)| (sends, due.owner));
        broadcasts.into_iter().map(|(_, due)| due).collect()
    }

    /// Counts a round that was sent to a cluster of `members`. The next one is due after `period`.
    ///
    /// A broadcast ends after `ceil(1.5 ln(n + 1))` sends, or after `AGE_MAX`. About one node in
    /// `n` misses it, and finds the change by comparing digests.
    pub fn sent(&mut self, round: &[DueBroadcast], members: usize, now: Moment, period: Duration) {
        mutant!(BroadcastsForEver, return self.next = Some(now + period));
        let most = sends_max(members);
        for due in round {
            if let Some(broadcast) = self.broadcasts.get_mut(&due.owner) {
                broadcast.sends += due.receivers as u32;
            }
        }
        self.broadcasts
            .retain(|_, broadcast| broadcast.sends < most && now.since(broadcast.since) <= AGE_MAX);
        self.next = (!self.broadcasts.is_empty()).then(|| now + period);
    }

    /// Number of broadcasts.
    pub fn len(&self) -> usize {
        self.broadcasts.len()
    }

    /// Whether there is no broadcast.
    pub fn is_empty(&self) -> bool {
        self.broadcasts.is_empty()
    }

    /// Drops all broadcasts, because there is no other member.
    pub fn clear(&mut self) {
        self.broadcasts.clear();
        self.next = None;
    }

    /// Takes `bytes` out of the budget, which refills with time. Returns false if it is too small.
    pub fn spend(&mut self, bytes: usize, now: Moment) -> bool {
        let elapsed = now.since(self.filled_at).min(Duration::from_secs(1));
        let earned = BUDGET_BYTES * u64::try_from(elapsed.as_millis()).unwrap_or(0) / 1000;
        if earned > 0 {
            self.budget = (self.budget + earned).min(BUDGET_BYTES);
            self.filled_at = now;
        }
        let bytes = bytes as u64;
        if self.budget < bytes {
            return false;
        }
        self.budget -= bytes;
        true
    }
}

fn sends_max(members: usize) -> u32 {
    mutant!(BroadcastsOnlyOnce, return 1);
    mutant!(BroadcastsTooWidely, return 64);
    // At most 1.5 ln(10,001), which is 14.
    broadcast_rounds(members).ceil().clamp(1.0, 64.0) as u32
}

/// Rounds in which a broadcast reaches `members` members. The last bit of a logarithm may differ
/// between platforms, but no result is close enough to a whole number to matter.
fn broadcast_rounds(members: usize) -> f64 {
    1.5 * ((members + 1) as f64).ln()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MEMBERS_MAX;

    #[test]
    fn how_often_a_broadcast_is_sent_is_the_same_on_every_platform() {
        for members in 1..=MEMBERS_MAX {
            let rounds = broadcast_rounds(members);
            assert!((rounds - rounds.round()).abs() > 1e-6, "{members}: {rounds}");
        }
    }

    #[test]
    fn a_broadcast_that_found_no_room_for_two_seconds_ends() {
        let mut broadcast_queue = BroadcastQueue::default();
        let at = |ms: u64| Moment(ms * 1_000_000);
        broadcast_queue.add(NodeId(1), 0, None, at(0));
        broadcast_queue.add(NodeId(2), 0, None, at(900));
        for ms in [1_000, 1_999, 2_001] {
            assert_eq!(broadcast_queue.len(), 2);
            broadcast_queue.sent(&[], 1_000, at(ms), Duration::from_millis(100));
        }
        let left: Vec<NodeId> = broadcast_queue.round(1_000).iter().map(|due| due.owner).collect();
        assert_eq!(left, [NodeId(2)]);
    }
}
