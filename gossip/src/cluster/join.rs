//! Joining the cluster: calls to seeds and to members of the last run.

use std::net::SocketAddr;

use grapevine_protocol::Moment;
use rand::{RngExt, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

use super::seeds::Destination;
use super::{Cluster, ClusterEvent, Output, SeedFailure};
use crate::identity::Identity;
use crate::membership::Membership;
use crate::message::Purpose;

/// Most calls to join at once. This leaves some streams for other uses.
const CALLS_MAX: usize = 6;

impl Cluster {
    /// Whether the last round found all seeds, and each is a member or this node.
    pub(super) fn has_all_seeds(&self) -> bool {
        let is_here = |addr: &SocketAddr| self.destination(*addr) != Destination::Unknown;

        self.boot.seeds == 0 || self.join.seed_addrs().is_some_and(|all| all.iter().all(is_here))
    }

    /// Whether this node has seeds that may be other nodes, and has reached none of them.
    pub(super) fn awaits_seed(&self) -> bool {
        self.boot.seeds > 0 && !self.seeds.has_reached_any(&self.boot, self.membership.active())
    }

    /// Whether this node has seeds, and has never had a member.
    pub fn has_met_nobody(&self) -> bool {
        self.boot.seeds > 0 && self.exchanged_at.is_none() && self.membership.active().is_empty()
    }

    /// Whether no other node can know this one: it has no seeds, and has never had a member.
    pub fn is_unknown(&self) -> bool {
        self.boot.seeds == 0
            && self.join.peers().is_empty()
            && self.membership.active().is_empty()
            && self.membership.down().is_empty()
            && self.membership.absences().addresses_to_call().is_empty()
            && self.membership.left().is_empty()
    }

    /// Moves to another port. That is allowed only while [`is_unknown`](Self::is_unknown) is true.
    pub fn change_port(&mut self, port: u16) {
        debug_assert!(self.is_unknown(), "members would call the old port");
        let mut me = self.membership.me();
        me.addr.set_port(port);
        self.boot.addr.set_port(port);
        let rng = Xoshiro256PlusPlus::seed_from_u64(self.rng.random());
        let forget_after = self.membership.absences().own_forget_after();
        self.membership =
            Membership::new(me, &self.boot.timings, self.envelopes.codec().hash_key(), rng);
        self.membership.absences_mut().set_own_forget_after(forget_after);
    }

    /// Starts a round: looks up the seeds, then calls one address after the other. Members of the
    /// last run come last: after a full restart elsewhere all of them may be gone.
    pub(super) fn begin_join(&mut self, now: Moment) {
        if self.boot.seeds == 0 && self.join.peers().is_empty() {
            return self.synced();
        }
        self.join.begin_round(now, self.boot.seeds);
        for seed in 0..self.boot.seeds {
            self.outputs.push_back(Output::Resolve(seed));
        }
        if self.boot.seeds == 0 {
            self.try_seeds(now);
        }
    }

    pub(super) fn join_if_due(&mut self, now: Moment) {
        if self.join.is_round_due(now) && !self.membership.has_left() {
            return self.begin_join(now);
        }
        if !self.membership.has_left() && self.join.take_timeout(now) {
            if !self.join.is_calling() {
                self.try_seeds(now);
            } else if !self.join.is_synced() && self.joins_open() < CALLS_MAX {
                sometimes!("call_not_waited_for");
                self.try_next_seed(now);
            }
        }
    }

    /// Calls the seeds sooner if no other member is left. Only seeds lead to a node that left and
    /// came back after its known members went down.
    pub(super) fn hurry_if_alone(&mut self, now: Moment) {
        if self.membership.active().is_empty() {
            self.join.hurry(now);
        }
    }

    pub(super) fn resolved(&mut self, now: Moment, seed: usize, addrs: Vec<SocketAddr>) {
        if seed >= self.boot.seeds || !self.join.is_resolving() {
            return;
        }
        self.seeds.resolved(now, seed, &addrs);
        if self.join.resolved(addrs) {
            self.try_seeds(now);
        }
    }

    /// Starts the calls of a round, when all names are looked up or have taken too long.
    fn try_seeds(&mut self, now: Moment) {
        let destination = |addr| self.seeds.destination(addr, &self.boot, self.membership.active());
        self.join.begin_calls(self.boot.addr, destination, &mut self.rng);
        self.try_next_seed(now);
    }

    /// Where `addr` leads, as far as this node knows.
    fn destination(&self, addr: SocketAddr) -> Destination {
        self.seeds.destination(addr, &self.boot, self.membership.active())
    }

    /// Whether this node has reached its cluster, or is the first of it: it has no seed but itself,
    /// and remembers no member.
    pub fn has_found_cluster(&self) -> bool {
        self.exchanged_at.is_some() || self.join.is_synced() && self.join.peers().is_empty()
    }

    /// Whether the list of members shows the cluster of this node. It does not if all members have
    /// gone since the join, because they may have known of others beyond a network partition.
    pub fn sees_its_cluster(&self) -> bool {
        self.has_found_cluster()
            && (self.exchanged_at.is_none() || !self.membership.active().is_empty())
    }

    /// Seeds that refuse this node or were never met.
    pub fn seed_troubles(&self) -> Vec<SeedFailure> {
        self.seeds.troubles(&self.boot, self.membership.active())
    }

    /// Goes on after a call to `addr` has led back to this node.
    pub(super) fn reached_itself(&mut self, now: Moment, addr: SocketAddr) {
        // New topics wait for the join, so other nodes behind a load balancer are sought at once.
        if !self.join.is_synced() && self.seeds.may_hide_others(addr, self.boot.node) {
            self.join.call_again(addr);
        }
        self.join.forget_peer(addr);
        self.try_next_seed(now);
    }

    /// Continues after a seed has identified itself. Joins that node if it is not a member.
    pub(super) fn seed_is(&mut self, now: Moment, node: Identity) {
        if self.membership.active().contains_key(&node.node) {
            return self.try_next_seed(now);
        }
        sometimes!("seed_is_stranger");
        // Another call to the seed's address may lead to yet another node.
        self.join.add_seed_addr(node.addr);
        self.open_exchange(now, node.addr, Purpose::Join);
    }

    /// Tries the next address after a refusal. If this node takes a greater epoch, a new round
    /// starts instead.
    pub(super) fn try_seed_after_refusal(&mut self, now: Moment) {
        if !self.own_identity.is_changing() {
            self.try_next_seed(now);
        }
    }

    /// Handles a call to join that ended without an answer.
    pub(super) fn not_joined(&mut self, now: Moment, is_refused: bool) {
        self.join.call_failed(is_refused);
        self.try_next_seed(now);
    }

    /// Tries the next address, or ends the round.
    pub(super) fn try_next_seed(&mut self, now: Moment) {
        if let Some(addr) = self.join.next_candidate(now) {
            // An address that has led into this cluster probably does again, and a hello is cheap.
            if self.join.is_synced()
                && self.destination(addr) != Destination::Unknown
                && !self.membership.active().is_empty()
            {
                return self.ask_seed(now, addr);
            }
            return self.open_exchange(now, addr, Purpose::Join);
        }
        if self.join.is_resolving() || self.joins_open() > 0 {
            return;
        }
        if self.join.found_only_itself() {
            // All seeds lead to this node, so it is the first of its cluster.
            sometimes!("join_alone");
            self.synced();
        }

        if self.boot.seeds == 0 && !self.join.is_starting(now) {
            // No member of the last run answers: this node starts alone, and goes on calling.
            self.synced();
        }
        self.join.end_round(now, &self.boot.timings, &mut self.rng);
    }

    /// Records that the node at `to` let this node in.
    pub(super) fn joined_through(&mut self, now: Moment, to: SocketAddr, is_join: bool) {
        self.seeds.met(to);
        if is_join && self.join.is_synced() {
            self.join.lengthen_pause(self.boot.timings.seed_period);
        }
        if !self.join.is_synced() && self.join.peers().contains(&to) {
            sometimes!("join_by_peer");
        } else if !self.join.is_synced() {
            sometimes!("join_by_seed");
        }
        self.joined(now);
    }

    /// Records a complete exchange with another node.
    pub(super) fn joined(&mut self, now: Moment) {
        self.exchanged_at = Some(now);
        self.inheritance.note_full_sync();
        self.join.exchanged(now, &self.boot);
        if !self.join.is_synced() {
            self.schedule.begin_fast_sync(now, &self.boot.timings);
        }
        self.synced();
    }

    fn synced(&mut self) {
        if self.join.set_synced() {
            self.event(ClusterEvent::Synced);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::NodeId;
    use crate::cluster::Boot;
    use crate::cluster::ClusterTime;
    use crate::cluster::Input;
    use crate::config::Timings;
    use crate::view::{LookupView, TopicListener};

    const ME: &str = "10.0.0.1:4162";
    const OTHER: &str = "10.0.0.2:4162";

    fn start(seeds: usize, peers: &[&str]) -> Cluster {
        let boot = Boot {
            node: NodeId(1),
            epoch: 1,
            addr: ME.parse().unwrap(),
            seeds,
            peers: peers.iter().map(|peer| peer.parse().unwrap()).collect(),
            cluster_name: "test".to_owned(),
            timings: Timings::default(),
            inactive_producer_timeout: Duration::from_secs(300),
            tombstone_lifetime: Duration::from_secs(45),
            seed: 7,
        };
        Cluster::new(boot, ClusterTime { at: Moment(0), wall_ns: 0 })
    }

    /// Runs for 5 s in which seeds have these addresses and nothing listens anywhere. Returns
    /// whether the node was synced, and how often it called.
    fn run(cluster: &mut Cluster, from_s: u64, seeds: &[&[&str]]) -> (bool, usize) {
        let mut is_synced = false;
        let mut calls = 0;
        for ms in (from_s * 1000..(from_s + 5) * 1000).step_by(50) {
            let now = ClusterTime { at: Moment(ms * 1_000_000), wall_ns: 0 };
            cluster.handle(now, Input::Wake);
            while let Some(output) = cluster.poll() {
                match output {
                    Output::Resolve(seed) => {
                        let addrs = seeds[seed].iter().map(|addr| addr.parse().unwrap()).collect();
                        cluster.handle(now, Input::Resolved { seed, addrs });
                    }
                    Output::Connect { conn, .. } => {
                        calls += 1;
                        cluster.handle(now, Input::Closed { conn, is_refused: true });
                    }
                    Output::Event(ClusterEvent::Synced) => is_synced = true,
                    _ => {}
                }
            }
        }
        (is_synced, calls)
    }

    #[test]
    fn a_seed_without_an_address_is_no_sign_of_being_the_first() {
        let mut cluster = start(2, &[]);
        assert_eq!(run(&mut cluster, 0, &[&[], &[]]), (false, 0));
        assert_eq!(run(&mut cluster, 5, &[&[ME], &[]]), (false, 0));
        assert_eq!(run(&mut cluster, 10, &[&[ME], &[ME]]), (true, 0));
    }

    #[derive(Debug)]
    struct NoListener;

    impl TopicListener for NoListener {
        fn changed(&self, _: &str) {}
    }

    #[test]
    #[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a view has a clock")]
    fn a_node_remembers_that_it_has_met_its_cluster_when_it_publishes_its_view() {
        let mut cluster = start(1, &[OTHER]);
        cluster.keep_view();
        cluster.joined(Moment(0));
        cluster.publish(&LookupView::new(std::time::Instant::now(), Arc::new(NoListener)));
        // It has no member now, and those that it had may have known of others.
        assert!(cluster.has_found_cluster() && !cluster.sees_its_cluster());
    }

    #[test]
    fn a_node_that_is_its_only_seed_is_the_first() {
        assert_eq!(run(&mut start(0, &[]), 0, &[]), (true, 0));
        assert_eq!(run(&mut start(1, &[]), 0, &[&[ME]]), (true, 0));
    }

    #[test]
    fn a_node_with_stored_peers_or_other_seeds_waits_for_them() {
        for (mut cluster, seeds) in [
            (start(1, &[]), &[&[ME, OTHER][..]][..]),
            (start(1, &[OTHER]), &[&[ME]]),
            (start(0, &[OTHER]), &[]),
        ] {
            let (is_synced, calls) = run(&mut cluster, 0, seeds);
            assert!(!is_synced && calls >= 6, "{calls} calls in 5 s, at least one a second");
        }
    }
}
