//! Joining the cluster: seeds, members of the last run, and epochs that are taken.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;
use rand::{RngExt, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

use super::seeds::{Lead, Seeds};
use super::{Boot, Cluster, ClusterEvent, Output};
use crate::NodeId;
use crate::identity::{Identity, is_epoch_jump};
use crate::membership::Membership;
use crate::message::Purpose;

/// Most addresses used of one seed name.
const SEED_ADDRS_MAX: usize = 64;

/// Largest random step to a greater epoch: 17 minutes where epochs are milliseconds. Other nodes
/// may not know the highest epoch that a lost disk had. An epoch must not be used twice.
const EPOCH_STEP_MAX: u64 = 1 << 20;

/// Claims that this node has a greater epoch than this are ignored. Otherwise this node could run
/// out of greater epochs.
const OWN_EPOCH_MAX: u64 = 1 << 62;

/// Gossip stops when the own node id is seen elsewhere this often within [`CONFLICTS_PERIOD`].
const CONFLICTS_MAX: usize = 3;

/// Older conflicts than this do not count.
const CONFLICTS_PERIOD: Duration = Duration::from_secs(60);

/// How long a round waits for name lookups before it calls the addresses that are known.
const RESOLVE_PATIENCE: Duration = Duration::from_millis(500);

/// How long a call may take before the next address is tried in parallel, as in RFC 8305. On a LAN
/// an exchange takes some ms.
const CALL_PATIENCE: Duration = Duration::from_millis(500);

/// Most calls to join at once. This leaves some streams for other uses.
const CALLS_MAX: usize = 6;

/// Longest pause between rounds before the join, or when no other member is left.
const UNSYNCED_PAUSE_MAX: Duration = Duration::from_secs(5);

/// How long after its start a node expects other nodes to start too. Nodes are often started
/// together.
const STARTING: Duration = Duration::from_secs(30);

/// Longest pause during [`STARTING`] if a seed's name has no address, or its port is closed. New
/// topics wait for the join, and a call costs little.
const STARTING_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Rounds of calls to seeds. The rounds go on after the join, for seeds that are not members.
#[derive(Debug, Default)]
pub(super) struct Join {
    next_round: Option<Moment>,
    /// Seeds whose names are being looked up in this round.
    resolving: usize,
    /// Addresses of names that were looked up, not yet candidates.
    named: Vec<SocketAddr>,
    /// Addresses to try, the last one first.
    candidates: Vec<SocketAddr>,
    /// When to go on without pending lookups or unanswered calls.
    next_call: Option<Moment>,
    /// Whether this round has begun to call candidates.
    is_calling: bool,
    had_candidates: bool,
    /// When the first round began.
    begun: Option<Moment>,
    /// Whether a seed's name had no address in this round. The seed may be another node.
    has_nameless: bool,
    /// Whether an address refused the connection.
    has_closed: bool,
    /// Whether some candidates may lead to nodes that are not members.
    had_strangers: bool,
    /// Members of the last run.
    pub(super) peers: Vec<SocketAddr>,
    /// Addresses of seeds in this round.
    seeds_at: Vec<SocketAddr>,
    /// Nodes of other clusters or versions that the log has named.
    pub(super) told_apart: Vec<NodeId>,
    pub(super) seeds: Seeds,
    pause: Duration,
    pub(super) is_synced: bool,
    /// An epoch that is being written to disk.
    epoch_pending: Option<u64>,
    /// The address that this node takes with that epoch.
    address_pending: Option<SocketAddr>,
    /// The other node that answers at this node's own address.
    address_rival: Option<Identity>,
}

impl Join {
    pub(super) fn new(boot: &Boot) -> Self {
        Self { peers: boot.peers.clone(), pause: boot.timings.join_pause_min, ..Self::default() }
    }

    pub(super) fn next_wake(&self) -> Option<Moment> {
        self.next_round.into_iter().chain(self.next_call).min()
    }

    /// Whether `to` is known only from the last run, not from a seed.
    pub(super) fn is_guess(&self, to: SocketAddr) -> bool {
        self.peers.contains(&to) && !self.seeds_at.contains(&to)
    }
}

impl Cluster {
    /// Whether the last round found all seeds, and each is a member or this node.
    pub(super) fn has_all_seeds(&self) -> bool {
        let is_here = |addr: &SocketAddr| self.lead(*addr) != Lead::Unknown;
        let is_known = self.join.resolving == 0 && !self.join.has_nameless;
        self.boot.seeds == 0 || is_known && self.join.seeds_at.iter().all(is_here)
    }

    /// Whether no other node can know this one: it has no seeds, and has never had a member.
    pub fn is_unknown(&self) -> bool {
        self.boot.seeds == 0
            && self.join.peers.is_empty()
            && self.membership.active().is_empty()
            && self.membership.down().is_empty()
            && self.membership.left().is_empty()
    }

    /// Takes another port, which only a node may do that [`is_unknown`](Self::is_unknown).
    pub fn change_port(&mut self, port: u16) {
        debug_assert!(self.is_unknown(), "members would call the old port");
        let mut me = self.membership.me();
        me.addr.set_port(port);
        self.boot.addr.set_port(port);
        let rng = Xoshiro256PlusPlus::seed_from_u64(self.rng.random());
        self.membership = Membership::new(me, &self.boot.timings, self.codec.hash_key(), rng);
    }

    /// Starts a round: looks up the seeds, then calls one address after the other. Members of the
    /// last run come last: after a full restart elsewhere all of them may be gone.
    pub(super) fn begin_join(&mut self, now: Moment) {
        if self.boot.seeds == 0 && self.join.peers.is_empty() {
            return self.synced();
        }
        if self.join.next_round.take().is_some() && !self.join.is_synced {
            sometimes!("join_retried");
        }
        self.join.candidates = self.join.peers.clone();
        self.join.named.clear();
        self.join.seeds_at.clear();
        self.join.is_calling = false;
        self.join.had_candidates = false;
        self.join.had_strangers = false;
        self.join.has_nameless = false;
        self.join.has_closed = false;
        self.join.begun.get_or_insert(now);
        self.join.resolving = self.boot.seeds;
        self.join.next_call = Some(now + RESOLVE_PATIENCE);
        for seed in 0..self.boot.seeds {
            self.outputs.push_back(Output::Resolve(seed));
        }
        if self.boot.seeds == 0 {
            self.try_seeds(now);
        }
    }

    pub(super) fn join_if_due(&mut self, now: Moment) {
        if self.join.next_round.is_some_and(|at| at <= now) && !self.membership.has_left() {
            return self.begin_join(now);
        }
        if self.join.next_call.is_some_and(|at| at <= now) && !self.membership.has_left() {
            self.join.next_call = None;
            if !self.join.is_calling {
                self.try_seeds(now);
            } else if !self.join.is_synced && self.joins_open() < CALLS_MAX {
                sometimes!("call_not_waited_for");
                self.try_next_seed(now);
            }
        }
    }

    /// Calls the seeds sooner if no other member is left. Only seeds lead to a node that left and
    /// came back after its known members went down.
    pub(super) fn hurry_if_alone(&mut self, now: Moment) {
        if self.join.had_candidates && self.membership.active().is_empty() {
            let soon = now + UNSYNCED_PAUSE_MAX;
            self.join.next_round = self.join.next_round.map(|at| at.min(soon));
        }
    }

    pub(super) fn resolved(&mut self, now: Moment, seed: usize, addrs: Vec<SocketAddr>) {
        if seed >= self.boot.seeds || self.join.resolving == 0 {
            return;
        }
        self.join.has_nameless |= addrs.is_empty();
        self.join.seeds.resolved(seed, &addrs);
        self.join.named.extend(addrs.into_iter().take(SEED_ADDRS_MAX));
        self.join.resolving -= 1;
        if self.join.resolving == 0 || self.join.is_calling {
            self.try_seeds(now);
        }
    }

    /// Starts the calls of a round, when all names are looked up or have taken too long.
    fn try_seeds(&mut self, now: Moment) {
        self.join.is_calling = true;
        let mut named = std::mem::take(&mut self.join.named);
        self.join.seeds_at.extend(&named);
        let mut candidates = std::mem::take(&mut self.join.candidates);
        candidates.retain(|addr| !named.contains(addr));
        for addrs in [&mut candidates, &mut named] {
            addrs.sort_unstable();
            addrs.dedup();
            let is_other = |addr: &SocketAddr| !self.leads_here(*addr);
            self.join.had_candidates |= addrs.iter().any(is_other);
            addrs.retain(|addr| self.lead(*addr) != Lead::Settled);
            mutant!(NeverRedialsOwnAddress, addrs.retain(|addr| !self.leads_here(*addr)));
            self.join.had_strangers |= !addrs.is_empty();
            for at in (1..addrs.len()).rev() {
                let other = self.rng.random_range(0..=at);
                addrs.swap(at, other);
            }
        }
        candidates.extend(named);
        self.join.candidates = candidates;
        self.try_next_seed(now);
    }

    /// Whether `addr` leads to this node and to no other.
    fn leads_here(&self, addr: SocketAddr) -> bool {
        addr == self.boot.addr || self.lead(addr) == Lead::Own
    }

    /// Goes on after a call to `addr` has led back to this node.
    pub(super) fn reached_itself(&mut self, now: Moment, addr: SocketAddr) {
        // New topics wait for the join, so other nodes behind a load balancer are sought at once.
        if !self.join.is_synced && self.join.seeds.may_hide_others(addr, self.boot.node) {
            self.join.candidates.push(addr);
        }
        self.join.peers.retain(|peer| *peer != addr);
        self.try_next_seed(now);
    }

    /// Goes on after a seed has said which node it is. Joins that node if it is no member.
    pub(super) fn seed_is(&mut self, now: Moment, node: Identity) {
        if self.membership.active().contains_key(&node.node) {
            return self.try_next_seed(now);
        }
        sometimes!("seed_is_stranger");
        // Another call to the seed's address may lead to yet another node.
        self.join.seeds_at.push(node.addr);
        self.open_exchange(now, node.addr, Purpose::Join);
    }

    /// Tries the next address after a refusal. If this node takes a greater epoch, a new round
    /// starts instead.
    pub(super) fn try_seed_after_refusal(&mut self, now: Moment) {
        if self.join.epoch_pending.is_none() {
            self.try_next_seed(now);
        }
    }

    /// Handles a call to join that ended without an answer.
    pub(super) fn not_joined(&mut self, now: Moment, is_refused: bool) {
        self.join.has_closed |= is_refused;
        self.try_next_seed(now);
    }

    /// Tries the next address, or ends the round.
    pub(super) fn try_next_seed(&mut self, now: Moment) {
        if let Some(addr) = self.join.candidates.pop() {
            let are_left = !self.join.candidates.is_empty();
            self.join.next_call = are_left.then(|| now + CALL_PATIENCE);
            // An address that has led into this cluster probably does again, and a hello is cheap.
            if self.lead(addr) != Lead::Unknown && !self.membership.active().is_empty() {
                return self.ask_seed(now, addr);
            }
            return self.open_exchange(now, addr, Purpose::Join);
        }
        self.join.next_call = None;
        if self.join.resolving > 0 || self.joins_open() > 0 {
            return;
        }
        if !self.join.had_candidates && !self.join.has_nameless {
            // All seeds lead to this node, so it is the first of its cluster. Seeds without an
            // address and members of the last run count as other nodes.
            sometimes!("join_alone");
            self.synced();
        }
        let is_starting = self.join.begun.is_none_or(|begun| now.since(begun) < STARTING);
        if self.boot.seeds == 0 && !is_starting {
            // No member of the last run answers: this node starts alone, and goes on calling.
            self.synced();
        }
        let is_eager = is_starting && (self.join.has_nameless || self.join.has_closed);
        let timings = &self.boot.timings;
        let longest = match (self.join.is_synced, self.join.had_strangers) {
            (false, _) if is_eager => timings.join_pause_max.min(STARTING_PAUSE_MAX),
            (false, _) => timings.join_pause_max.min(UNSYNCED_PAUSE_MAX),
            // A seed that is not a member may belong to the other half of a cluster started in two
            // places. Call the seed soon, then at growing pauses.
            (true, true) => timings.seed_period,
            (true, false) => {
                self.join.pause = timings.seed_period;
                timings.seed_period
            }
        };
        let pause = self.join.pause;
        self.join.pause = (pause * 2).min(longest);
        let jitter = self.rng.random_range(0.75..1.25);
        self.join.next_round = Some(now + pause.mul_f64(jitter));
    }

    /// Records that the node at `to` let this node in.
    pub(super) fn joined_through(&mut self, now: Moment, to: SocketAddr, is_join: bool) {
        self.join.seeds.met(to);
        if is_join && self.join.is_synced {
            self.join.pause = (self.join.pause * 2).min(self.boot.timings.seed_period);
        }
        if !self.join.is_synced && self.join.peers.contains(&to) {
            sometimes!("join_by_peer");
        } else if !self.join.is_synced {
            sometimes!("join_by_seed");
        }
        self.joined(now);
    }

    /// Records a complete exchange with another node.
    pub(super) fn joined(&mut self, now: Moment) {
        self.exchanged_at = Some(now);
        self.inheritance.has_compared = true;
        self.join.candidates.clear();
        self.join.next_call = None;
        if !self.join.is_synced {
            self.join.pause = self.boot.timings.join_pause_min;
            self.grow_young(now);
        }
        if self.boot.seeds > 0 && self.join.resolving == 0 {
            let next = now + self.join.pause;
            self.join.next_round = Some(self.join.next_round.map_or(next, |at| at.min(next)));
        }
        self.synced();
    }

    fn synced(&mut self) {
        if !std::mem::replace(&mut self.join.is_synced, true) {
            self.event(ClusterEvent::Synced);
        }
    }

    /// Handles a refusal because `epoch` is already known for this node. Before the join, this node
    /// has lost its disk. Later, another process has appeared.
    pub(super) fn epoch_taken(&mut self, now: Moment, epoch: u64) {
        if !self.join.is_synced {
            self.take_greater_epoch(now, epoch);
        } else if epoch >= self.membership.me().epoch {
            self.own_id_elsewhere(now, epoch);
        }
    }

    /// Takes an epoch above `epoch`, which others hold for this node or its address.
    pub(super) fn take_greater_epoch(&mut self, now: Moment, epoch: u64) {
        mutant!(TakesEpochFromClock, return);
        if epoch > OWN_EPOCH_MAX || is_epoch_jump(epoch, self.membership.me().epoch) {
            sometimes!("epoch_jump_refused");
            return self.count("dropped_epoch_jump");
        }
        // An address that this node has lost may well belong to another.
        if self.join.address_pending.is_none() {
            self.call_own_address(now);
        }
        self.persist_epoch_above(epoch);
    }

    fn persist_epoch_above(&mut self, epoch: u64) {
        let floor = epoch.max(self.membership.me().epoch);
        if self.join.epoch_pending.is_none_or(|pending| pending <= floor) {
            let epoch = floor.saturating_add(self.rng.random_range(1..=EPOCH_STEP_MAX));
            self.join.epoch_pending = Some(epoch);
            self.outputs.push_back(Output::Persist(epoch));
        }
    }

    /// Begins to advertise `addr`. Without a new epoch, others would see two nodes with one id.
    pub(super) fn moved(&mut self, addr: SocketAddr) {
        mutant!(AdvertisesLostAddress, return);
        let is_known = self.join.address_pending.unwrap_or(self.boot.addr) == addr;
        if !is_known && !self.is_stopped && !self.membership.has_left() {
            sometimes!("address_changed");
            self.join.address_pending = Some(addr);
            self.persist_epoch_above(0);
        }
    }

    /// Starts to use `epoch`, which is on disk by now.
    pub(super) fn epoch_persisted(&mut self, now: Moment, epoch: u64) {
        if self.join.epoch_pending.is_none_or(|pending| pending != epoch) {
            return;
        }
        sometimes!("epoch_bumped");
        self.join.epoch_pending = None;
        let moved_to = self.join.address_pending.take();
        self.boot.addr = moved_to.unwrap_or(self.boot.addr);
        let identity = Identity { addr: self.boot.addr, node: self.boot.node, epoch, renew: 0 };
        self.membership.change_identity(now, identity);
        self.catalogue.set_own_epoch(epoch);
        self.broadcast_queue.add(self.boot.node, 0, None, now);
        if moved_to.is_some() {
            // Behind NAT, datagrams of a new identity are dropped until a stream has introduced it.
            for member in self.some_members(1) {
                self.open_exchange(now, member.addr, Purpose::Sync);
            }
        }
        if self.boot.seeds > 0 || !self.join.peers.is_empty() {
            self.join.next_round = Some(now);
        }
    }

    /// Checks whether others hold a version of this node's state that was written elsewhere.
    pub(super) fn check_twin(&mut self, now: Moment, epoch: u64, ver: u64) {
        let own = self.catalogue.own();
        if (epoch, ver) > (own.epoch, own.ver) {
            self.own_id_elsewhere(now, epoch);
        }
    }

    /// Handles another process with this node's id and an `epoch` not below the own. The first two
    /// times, the cause may be a forgotten earlier start: this node takes a greater epoch. The
    /// third time within a minute, the other process is a twin: this node leaves and stops.
    #[cold]
    pub(super) fn own_id_elsewhere(&mut self, now: Moment, epoch: u64) {
        if self.join.epoch_pending.is_some() || self.is_stopped || self.membership.has_left() {
            return;
        }
        // No start leads to such an epoch: the claim is false.
        if is_epoch_jump(epoch, self.membership.me().epoch) {
            sometimes!("epoch_jump_refused");
            return self.count("dropped_epoch_jump");
        }
        self.count("own_id_elsewhere");
        sometimes!("own_id_elsewhere");
        self.conflicts.retain(|&at| now.since(at) < CONFLICTS_PERIOD);
        self.conflicts.push(now);
        if self.conflicts.len() < CONFLICTS_MAX {
            return self.take_greater_epoch(now, epoch);
        }
        self.stop_as_rival(now);
    }

    /// Calls this node's own address, to find out whether another node answers there.
    fn call_own_address(&mut self, now: Moment) {
        self.open_exchange(now, self.boot.addr, Purpose::Sync);
    }

    /// Stops gossip because another node answers at this node's address, which was configured
    /// wrongly. This node says that it leaves, so that the other node is not disturbed.
    pub(super) fn own_address_elsewhere(&mut self, now: Moment, rival: Identity) {
        self.join.address_rival = Some(rival);
        self.stop_as_rival(now);
    }

    /// Whether gossip has stopped, because another node has this id or address.
    pub const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// The other node at this node's own address, if gossip stopped because of it.
    pub fn address_rival(&self) -> Option<Identity> {
        self.join.address_rival
    }

    fn stop_as_rival(&mut self, now: Moment) {
        self.say_goodbye(now);
        sometimes!("twin_detected");
        self.is_stopped = true;
        // A stopped node updates no remote states, so it answers only for itself.
        let owners: Vec<NodeId> = self.membership.active().keys().copied().collect();
        for owner in owners {
            self.catalogue.member_down(owner, now);
        }
        self.event(ClusterEvent::NodeIdConflict);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ClusterTime;
    use crate::cluster::Input;
    use crate::config::Timings;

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

    #[test]
    fn a_node_that_is_its_only_seed_is_the_first() {
        assert_eq!(run(&mut start(0, &[]), 0, &[]), (true, 0));
        assert_eq!(run(&mut start(1, &[]), 0, &[&[ME]]), (true, 0));
    }

    #[test]
    fn who_remembers_others_or_has_other_seeds_waits_for_them() {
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
