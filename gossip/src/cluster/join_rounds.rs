//! Which addresses this node calls to join the cluster, in which order, and when.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;
use rand::RngExt;
use rand_xoshiro::Xoshiro256PlusPlus;

use super::Boot;
use super::seeds::Destination;
use crate::config::Timings;

/// Most addresses used of one seed name.
const SEED_ADDRS_MAX: usize = 64;

/// How long a round waits for name lookups before it calls the addresses that are known.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a call may take before the next address is tried in parallel, as in RFC 8305. On a LAN
/// an exchange takes some ms.
const NEXT_CALL_DELAY: Duration = Duration::from_millis(500);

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
pub(super) struct JoinRounds {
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
    has_unresolved: bool,
    /// Whether an address refused the connection.
    has_closed: bool,
    /// Whether some candidates may lead to nodes that are not members.
    had_strangers: bool,
    /// Members of the last run.
    peers: Vec<SocketAddr>,
    /// Addresses of seeds in this round.
    seeds_at: Vec<SocketAddr>,
    pause: Duration,
    /// Whether this node has the cluster's state, or has found no other node.
    is_synced: bool,
}

impl JoinRounds {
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

    pub(super) fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Notes that the join is over. Returns whether that is new.
    pub(super) fn set_synced(&mut self) -> bool {
        !std::mem::replace(&mut self.is_synced, true)
    }

    /// The members of the last run.
    pub(super) fn peers(&self) -> &[SocketAddr] {
        &self.peers
    }

    pub(super) fn forget_peer(&mut self, addr: SocketAddr) {
        self.peers.retain(|peer| *peer != addr);
    }

    /// The addresses of all seeds; `None` while a name is being looked up or has no address.
    pub(super) fn seed_addrs(&self) -> Option<&[SocketAddr]> {
        (self.resolving == 0 && !self.has_unresolved).then_some(&self.seeds_at)
    }

    pub(super) fn add_seed_addr(&mut self, addr: SocketAddr) {
        self.seeds_at.push(addr);
    }

    pub(super) fn is_round_due(&self, now: Moment) -> bool {
        self.next_round.is_some_and(|at| at <= now)
    }

    pub(super) fn schedule_round(&mut self, at: Moment) {
        self.next_round = Some(at);
    }

    /// Brings the next round forward, unless all seeds lead to this node.
    pub(super) fn hurry(&mut self, now: Moment) {
        if self.had_candidates {
            let soon = now + UNSYNCED_PAUSE_MAX;
            self.next_round = self.next_round.map(|at| at.min(soon));
        }
    }

    /// Begins a round, which first waits for the addresses of this many `seeds`.
    pub(super) fn begin_round(&mut self, now: Moment, seeds: usize) {
        if self.next_round.take().is_some() && !self.is_synced {
            sometimes!("join_retried");
        }
        self.candidates = self.peers.clone();
        self.named.clear();
        self.seeds_at.clear();
        self.is_calling = false;
        self.had_candidates = false;
        self.had_strangers = false;
        self.has_unresolved = false;
        self.has_closed = false;
        self.begun.get_or_insert(now);
        self.resolving = seeds;
        self.next_call = Some(now + RESOLVE_TIMEOUT);
    }

    pub(super) fn is_resolving(&self) -> bool {
        self.resolving > 0
    }

    /// Takes the addresses of one seed. Returns whether to call them now.
    pub(super) fn resolved(&mut self, addrs: Vec<SocketAddr>) -> bool {
        self.has_unresolved |= addrs.is_empty();
        self.named.extend(addrs.into_iter().take(SEED_ADDRS_MAX));
        self.resolving -= 1;
        self.resolving == 0 || self.is_calling
    }

    pub(super) fn is_calling(&self) -> bool {
        self.is_calling
    }

    /// Whether the time to wait for lookups or unanswered calls is over. Returns true only once.
    pub(super) fn take_timeout(&mut self, now: Moment) -> bool {
        self.next_call.take_if(|at| *at <= now).is_some()
    }

    /// Makes candidates of the known addresses: the seeds in random order, then the members of the
    /// last run. `own` is this node's address.
    pub(super) fn begin_calls(
        &mut self,
        own: SocketAddr,
        destination: impl Fn(SocketAddr) -> Destination,
        rng: &mut Xoshiro256PlusPlus,
    ) {
        let leads_here = |addr: SocketAddr| addr == own || destination(addr) == Destination::Own;
        self.is_calling = true;
        let mut named = std::mem::take(&mut self.named);
        self.seeds_at.extend(&named);
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.retain(|addr| !named.contains(addr));
        for addrs in [&mut candidates, &mut named] {
            addrs.sort_unstable();
            addrs.dedup();
            self.had_candidates |= addrs.iter().any(|addr| !leads_here(*addr));
            // Members may find this node by datagrams, which bring no full state.
            let is_settled = |addr| self.is_synced && destination(addr) == Destination::Settled;
            addrs.retain(|addr| *addr != own && !is_settled(*addr));
            mutant!(NeverRedialsOwnAddress, addrs.retain(|addr| !leads_here(*addr)));
            self.had_strangers |= !addrs.is_empty();
            for at in (1..addrs.len()).rev() {
                let other = rng.random_range(0..=at);
                addrs.swap(at, other);
            }
        }
        candidates.extend(named);
        self.candidates = candidates;
    }

    /// Makes `addr` the next candidate.
    pub(super) fn call_again(&mut self, addr: SocketAddr) {
        self.candidates.push(addr);
    }

    /// Takes the next address to call.
    pub(super) fn next_candidate(&mut self, now: Moment) -> Option<SocketAddr> {
        let next = self.candidates.pop();
        self.next_call = (!self.candidates.is_empty()).then(|| now + NEXT_CALL_DELAY);
        next
    }

    /// Notes a call that ended without an answer.
    pub(super) fn call_failed(&mut self, is_refused: bool) {
        self.has_closed |= is_refused;
    }

    /// Whether all seeds of this round lead to this node. Seeds without an address and members of
    /// the last run count as other nodes.
    pub(super) fn found_only_itself(&self) -> bool {
        !self.had_candidates && !self.has_unresolved
    }

    /// Whether other nodes may still be starting together with this one.
    pub(super) fn is_starting(&self, now: Moment) -> bool {
        self.begun.is_none_or(|begun| now.since(begun) < STARTING)
    }

    /// Schedules the next round, after one that has run out of candidates.
    pub(super) fn end_round(
        &mut self,
        now: Moment,
        timings: &Timings,
        rng: &mut Xoshiro256PlusPlus,
    ) {
        let is_eager = self.is_starting(now) && (self.has_unresolved || self.has_closed);
        let longest = match (self.is_synced, self.had_strangers) {
            (false, _) if is_eager => timings.join_pause_max.min(STARTING_PAUSE_MAX),
            (false, _) => timings.join_pause_max.min(UNSYNCED_PAUSE_MAX),
            // A seed that is not a member may belong to the other half of a cluster started in two
            // places. Call the seed soon, then at growing pauses.
            (true, true) => timings.seed_period,
            (true, false) => {
                self.pause = timings.seed_period;
                timings.seed_period
            }
        };
        let pause = self.pause;
        self.lengthen_pause(longest);
        let jitter = rng.random_range(0.75..1.25);
        self.next_round = Some(now + pause.mul_f64(jitter));
    }

    /// Doubles the pause between rounds, up to `longest`.
    pub(super) fn lengthen_pause(&mut self, longest: Duration) {
        self.pause = (self.pause * 2).min(longest);
    }

    /// Ends the calls of this round, after a complete exchange with another node.
    pub(super) fn exchanged(&mut self, now: Moment, boot: &Boot) {
        self.candidates.clear();
        self.next_call = None;
        if !self.is_synced {
            self.pause = boot.timings.join_pause_min;
        }
        if boot.seeds > 0 && self.resolving == 0 {
            let next = now + self.pause;
            self.next_round = Some(self.next_round.map_or(next, |at| at.min(next)));
        }
    }
}
