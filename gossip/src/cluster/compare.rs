//! Comparing two nodes: digests show that they differ, heads show where, pulls fetch the writes.
//!
//! Digests are mostly sent with a probe.

use std::time::Duration;

use grapevine_protocol::Moment;
use rand::RngExt;

use super::Cluster;
use super::datagrams::Version;
use crate::NodeId;
use crate::catalogue::HeadOf;
use crate::identity::Identity;
use crate::message::{Ask, HEADS_MAX, Head, Message};
use crate::repair::BUCKETS_MAX;

/// If at least this many buckets differ, and half of all, two nodes compare by stream. Datagrams
/// would take dozens of rounds.
const BUCKETS_DIFFERING_MANY: usize = 8;

/// Most datagrams in the answer to one digest.
const HEADS_DATAGRAMS_MAX: usize = 4;

/// Members for which the time between two digests grows by one usual period.
const MEMBERS_PER_DIGEST_PERIOD: f64 = 1000.0;

impl Cluster {
    pub(super) fn compare_heads(
        &mut self,
        now: Moment,
        peer: Identity,
        heads: &[Head],
        bucket_count: usize,
        asks: &[u16],
    ) {
        let mut newer = Vec::new();
        let mut asks_for = Vec::new();
        for head in heads {
            let mine = self.head_of(head.owner);
            let theirs = Version { epoch: head.epoch, ver: head.ver };
            if mine < theirs {
                if self.accepts(now, head.owner, head.epoch, head.ver)
                    && self.begins_pull(now, head)
                {
                    asks_for.push(head.owner);
                }
            } else if mine > theirs {
                newer.push(Ask { owner: head.owner, epoch: head.epoch, have: head.ver });
            }
        }
        self.send_pulls(now, peer.node, &asks_for);
        if (1..=BUCKETS_MAX).contains(&bucket_count) {
            sometimes!("bucket_heads_answered");
            self.exchanged_at = Some(now);
            let mut mentioned: Vec<NodeId> = heads.iter().map(|head| head.owner).collect();
            mentioned.sort_unstable();
            let unmentioned = self.heads_in(asks, bucket_count).into_iter();
            let unmentioned = unmentioned.flat_map(|(_, heads)| heads).map(|(owner, ..)| owner);
            let unmentioned = unmentioned.filter(|owner| mentioned.binary_search(owner).is_err());
            newer.extend(unmentioned.take(HEADS_MAX).map(|owner| Ask { owner, epoch: 0, have: 0 }));
            self.schedule.extend_fast_sync(now);
        }
        self.offer(now, peer.addr, &newer);
    }

    pub(super) fn compare_digest(
        &mut self,
        now: Moment,
        peer: Identity,
        view: u64,
        buckets: &[u32],
    ) {
        let mine = self.catalogue.digest().values(Some(buckets.len()));
        let pairs = mine.iter().zip(buckets).enumerate();
        let differing: Vec<u16> = pairs
            .filter(|(_, (mine, theirs))| mine != theirs)
            .filter_map(|(at, _)| u16::try_from(at).ok())
            .collect();
        let is_large = differing.len() >= BUCKETS_DIFFERING_MANY.max(buckets.len() / 2);
        let mut goes_by_stream = false;
        let has_same_view = view == self.membership.view_hash();
        if has_same_view {
            self.schedule.note_equal_view();
        }
        if !has_same_view {
            sometimes!("views_differ");
            self.schedule.extend_fast_sync(now);
            if is_large || !self.schedule.awaits_news(now, self.membership.active().len()) {
                goes_by_stream = self.views_differ(now, peer) && is_large;
            }
        } else if differing.is_empty() {
            return self.digest_is_equal(now, peer);
        } else if is_large {
            goes_by_stream = self.views_differ(now, peer);
        } else if buggify!("views_compared_early", self.boot.seed, now.0) {
            self.views_differ(now, peer);
        }
        if differing.is_empty() {
            self.exchanged_at = Some(now);
            return;
        }
        self.schedule.extend_fast_sync(now);
        sometimes!("digest_mismatch");
        if goes_by_stream || buggify!("heads_not_answered", self.boot.seed, now.0) {
            return;
        }
        for message in self.heads_messages(&differing, buckets.len()) {
            self.send(peer.addr, message);
        }
    }

    /// Records that `peer` has the same members and node states as this node.
    pub(super) fn digest_is_equal(&mut self, now: Moment, peer: Identity) {
        if buggify!("views_compared_early", self.boot.seed, now.0) {
            self.views_differ(now, peer);
        }
        self.exchanged_at = Some(now);
        // On a slow link the first exchange may never finish, and pulls bring the rest.
        self.catch_up.end();
    }

    /// Returns the heads in each of `buckets`, starting at a random bucket. So successive
    /// comparisons cover different owners.
    fn heads_in(&mut self, buckets: &[u16], count: usize) -> Vec<(u16, Vec<HeadOf>)> {
        let mut place = vec![None; count];
        let first = self.rng.random_range(0..buckets.len().max(1));
        let (before, after) = buckets.split_at(first.min(buckets.len()));
        let mut all: Vec<_> = after.iter().chain(before).map(|&at| (at, Vec::new())).collect();
        for (at, &(bucket, _)) in all.iter().enumerate() {
            if let Some(place) = place.get_mut(usize::from(bucket)) {
                *place = Some(at);
            }
        }
        for head in self.catalogue.heads() {
            if let Some(at) = place[self.catalogue.digest().bucket(head.0) % count] {
                all[at].1.push(head);
            }
        }
        all
    }

    /// Returns heads in the differing buckets, as many as fit into a few datagrams. Asks only for
    /// complete buckets, so the answer has no node states that were merely left out.
    fn heads_messages(&mut self, differing: &[u16], count: usize) -> Vec<Message> {
        let bucket_count = u16::try_from(count).unwrap_or(0);
        let mut messages = Vec::new();
        let mut listed = Vec::new();
        let mut asks = Vec::new();
        let mut close = |listed: &mut Vec<Head>, asks: &mut Vec<u16>| {
            let heads = std::mem::take(listed);
            let asks = std::mem::take(asks);
            messages.push(Message::Heads { heads, bucket_count, asks });
            messages.len() == HEADS_DATAGRAMS_MAX
        };
        for (bucket, mut heads) in self.heads_in(differing, count) {
            let is_whole = heads.len() <= HEADS_MAX;
            if !is_whole {
                let first = self.rng.random_range(0..heads.len());
                heads.rotate_left(first);
                heads.truncate(HEADS_MAX);
            }
            if !listed.is_empty()
                && listed.len() + heads.len() > HEADS_MAX
                && close(&mut listed, &mut asks)
            {
                return messages;
            }
            asks.extend(is_whole.then_some(bucket));
            listed.extend(heads.into_iter().map(|(owner, epoch, ver)| Head {
                owner,
                epoch,
                ver,
                by_stream: false,
            }));
        }
        close(&mut listed, &mut asks);
        messages
    }

    /// Sends a digest if one is due, or if one is nearly due and a probe can carry it. Each member
    /// gets its turn, so every pair meets.
    pub(super) fn digest_if_due(&mut self, now: Moment) {
        let period = self.digest_period(now);
        let is_near = self.schedule.next_digest() <= now + period / 2;
        let probed = self.membership.probed().filter(|_| is_near);
        if probed.is_none() && self.schedule.next_digest() > now {
            return;
        }
        self.schedule.schedule_digest(now + period);
        if !self.membership.has_left() && !buggify!("digest_left_out", self.boot.seed, now.0) {
            self.send_digest(now, probed);
        }
    }

    fn digest_period(&self, now: Moment) -> Duration {
        let timings = &self.boot.timings;
        mutant!(ComparesHalfAsOften, return 4 * timings.digest_period);
        if self.schedule.is_fast_sync(now) {
            return timings.digest_period.min(timings.broadcast_period);
        }
        let members = self.membership.active().len() as f64;
        timings.digest_period.mul_f64(1.0 + members / MEMBERS_PER_DIGEST_PERIOD)
    }

    /// Sends a digest with the probe of `probed`, or alone to the next member in shuffled order.
    fn send_digest(&mut self, now: Moment, probed: Option<Identity>) {
        mutant!(StopsComparingDigests && self.join.is_synced(), return);
        if let Some(peer) = probed
            && let Some(ping) = self.membership.take_ping()
        {
            let digest = self.digest();
            return self.send_ping_with(peer.addr, &ping, digest);
        }
        if self.schedule.is_round_over() {
            let everyone = self.membership.active().len();
            let order = self.some_members(everyone);
            // `into_iter` would keep the memory of the larger identities.
            self.schedule.begin_round(order.iter().map(|id| id.node).collect());
        }
        while let Some(node) = self.schedule.next_in_round() {
            if let Some(peer) = self.membership.active().get(&node).copied() {
                let digest = self.digest();
                if buggify!("digest_twice", self.boot.seed, now.0) {
                    self.send(peer.addr, digest.clone());
                }
                return self.send(peer.addr, digest);
            }
        }
    }

    /// Hashes of this node's view and node state heads.
    fn digest(&self) -> Message {
        let buckets = self.catalogue.digest().values(None);
        Message::Digest {
            view: self.membership.view_hash(),
            buckets: buckets.into_iter().map(u32::to_le_bytes).collect(),
            cluster: self.id(),
        }
    }
}

/// Most requests in one pull. After them a digest has to find the difference again.
const PULL_TRIES_MAX: u32 = 4;

/// Most node states that one datagram asks for. An answer has up to four datagrams, which leaves
/// half a datagram for each node state.
const ASKS_AT_ONCE: usize = 8;

impl Cluster {
    /// Asks `peer` for the node state of `owner` up to `wanted`, unless a request is pending.
    pub(super) fn pull(
        &mut self,
        now: Moment,
        peer: NodeId,
        owner: NodeId,
        epoch: u64,
        wanted: u64,
    ) {
        if self.begins_pull(now, &Head { owner, epoch, ver: wanted, by_stream: false }) {
            self.send_pulls(now, peer, &[owner]);
        }
    }

    /// Records a pull of what `head` reports. Returns whether a request must be sent.
    pub(super) fn begins_pull(&mut self, now: Moment, head: &Head) -> bool {
        self.pulls.begin(*head, now + self.boot.timings.pull_retry)
    }

    /// Sends the recorded pulls of `owners` to `peer`.
    pub(super) fn send_pulls(&mut self, now: Moment, peer: NodeId, owners: &[NodeId]) {
        let Some(peer) = self.membership.active().get(&peer).copied() else { return };
        let mut asks = Vec::new();
        for &owner in owners {
            asks.extend(self.ask(now, peer, owner));
            if asks.len() == ASKS_AT_ONCE {
                self.send(peer.addr, Message::Pull(std::mem::take(&mut asks)));
            }
        }
        if !asks.is_empty() {
            self.send(peer.addr, Message::Pull(asks));
        }
    }

    /// Returns the request to send to `peer` by datagram. Returns `None` if the request goes by
    /// stream, or none is needed.
    fn ask(&mut self, now: Moment, peer: Identity, owner: NodeId) -> Option<Ask> {
        let known = self.head_of(owner);
        let retry = self.boot.timings.pull_retry;
        let pull = self.pulls.wanted(owner)?;
        let have = if known.epoch == pull.epoch { known.ver } else { 0 };
        let ask = Ask { owner, epoch: pull.epoch, have };
        if pull.by_stream {
            // A stream takes longer than a datagram, so the retry must come later.
            self.pulls.retry_at(owner, now + 10 * retry);
            sometimes!("pull_by_stream");
            self.open_pull(now, peer, ask);
            return None;
        }
        self.pulls.retry_at(owner, now + retry);
        (!buggify!("pull_not_sent", self.boot.seed, now.0, owner.0)).then_some(ask)
    }

    /// Continues a pull after a stream, if a newer version has become known since.
    pub(super) fn pull_the_rest(&mut self, now: Moment, peer: NodeId, owner: NodeId) {
        if let Some(Head { epoch, ver: wanted, by_stream: true, .. }) = self.pulls.wanted(owner) {
            self.pulls.remove(owner);
            self.pull(now, peer, owner, epoch, wanted);
        }
    }

    /// Makes the pull of `owner` due at once, after its stream failed.
    pub(super) fn pull_elsewhere(&mut self, now: Moment, owner: NodeId) {
        self.pulls.retry_at(owner, now);
    }

    /// Repeats overdue requests: first at the owner, which has everything, then at random members.
    #[inline(never)]
    pub(super) fn retry_pulls(&mut self, now: Moment) {
        for owner in self.pulls.overdue(now) {
            let Some(tries) = self.pulls.count_try(owner) else { continue };
            let peer = if tries == 2 {
                Some(owner)
            } else {
                self.some_members(1).first().map(|id| id.node)
            };
            match peer {
                Some(peer) if tries <= PULL_TRIES_MAX => {
                    self.count("pull_retry");
                    sometimes!("pull_retry");
                    self.send_pulls(now, peer, &[owner]);
                }
                Some(_) | None => {
                    sometimes!("pull_given_up");
                    self.pulls.remove(owner);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::SocketAddr;

    use super::*;
    use crate::cluster::Boot;
    use crate::cluster::ClusterTime;
    use crate::config::Timings;
    use crate::message::{Liveness, MemberState};
    use crate::node_state::{Delta, Key, Op, ProducerId, Value};

    const NOW: Moment = Moment(1_000_000_000);

    /// Node 0, which knows `others` other nodes with a topic each.
    fn knows(others: u64) -> Cluster {
        let identity = |node: u64| {
            let port = u16::try_from(node + 1).unwrap();
            let addr = SocketAddr::from(([10, 0, 0, 1], port));
            Identity { addr, node: NodeId(node), epoch: 1, renew: 0 }
        };
        let boot = Boot {
            node: NodeId(0),
            epoch: 1,
            addr: identity(0).addr,
            seeds: 0,
            peers: vec![],
            cluster_name: "test".to_owned(),
            timings: Timings::default(),
            inactive_producer_timeout: Duration::from_secs(300),
            tombstone_lifetime: Duration::from_secs(45),
            seed: 7,
        };
        let mut cluster = Cluster::new(boot, ClusterTime { at: NOW, wall_ns: 0 });
        let alive = |node| MemberState {
            identity: identity(node),
            incarnation: 0,
            liveness: Liveness::Alive,
        };
        let states: Vec<_> = (1..=others).map(alive).collect();
        cluster.membership.apply(NOW, &states, false);
        for node in 1..=others {
            let key = Key::new(ProducerId::NSQD, "t", "");
            let ops = vec![Op { ver: 1, key, value: Some(Value::REGISTERED) }];
            let delta = Delta { epoch: 1, from: 0, to: 1, floor: 0, ops };
            cluster.catalogue.member_up(NodeId(node), 1);
            cluster.catalogue.apply_delta(NodeId(node), &delta);
        }
        cluster
    }

    /// Owners listed and buckets asked for in one answer.
    fn answer(cluster: &mut Cluster, count: u16) -> (BTreeSet<NodeId>, BTreeSet<u16>) {
        let differing: Vec<u16> = (0..count).collect();
        let messages = cluster.heads_messages(&differing, usize::from(count));
        assert!(messages.len() <= HEADS_DATAGRAMS_MAX);
        let mut owners = BTreeSet::new();
        let mut asked = BTreeSet::new();
        for message in &messages {
            assert!(message.is_bounded());
            let Message::Heads { heads, asks, .. } = message else { panic!("{message:?}") };
            owners.extend(heads.iter().map(|head| head.owner));
            asked.extend(asks.iter().copied());
        }
        (owners, asked)
    }

    #[test]
    fn successive_comparisons_list_all_owners_and_ask_only_for_complete_buckets() {
        let mut cluster = knows(600);
        let all: BTreeSet<NodeId> = (1..=600).map(NodeId).collect();
        let mut listed = BTreeSet::new();
        for _ in 0..60 {
            let (owners, asked) = answer(&mut cluster, 32);
            assert!(!asked.is_empty() && asked.len() < 32);
            let buckets = cluster.catalogue.digest();
            let in_asked =
                all.iter().filter(|owner| asked.contains(&((buckets.bucket(**owner) % 32) as u16)));
            assert_eq!(in_asked.copied().collect::<BTreeSet<_>>(), owners);
            listed.extend(owners);
        }
        assert_eq!(listed, all);
    }

    #[test]
    fn a_bucket_too_large_for_a_datagram_is_sent_in_parts_and_not_asked_for() {
        let mut cluster = knows(100);
        let mut listed = BTreeSet::new();
        for _ in 0..60 {
            let (owners, asked) = answer(&mut cluster, 1);
            assert_eq!((owners.len(), asked.len()), (HEADS_MAX, 0));
            listed.extend(owners);
        }
        assert_eq!(listed.len(), 100);
    }

    #[test]
    fn a_node_that_has_nothing_asks_for_everything() {
        let (owners, asked) = answer(&mut knows(0), 32);
        assert_eq!((owners.len(), asked.len()), (0, 32));
    }
}
