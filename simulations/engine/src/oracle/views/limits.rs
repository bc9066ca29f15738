//! Time limits of the rules.
//!
//! The limits are for the worst of thousands of runs, since chaos has long tails. A slow node waits
//! nine times as long, and a suspicion starts only after a round of probes. A node that was
//! partitioned renews its identity. Scenarios and populations check the tighter times of the
//! convergence table.

use std::time::Duration;

use grapevine_gossip::config::Timings;

use super::conditions::SLOW_AFTERWARDS;
use super::links::Tolerance;
use crate::plan::{Fault, Link, Plan};
use crate::world::slowest_timings;

/// Time limits, with the rules that use them.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeLimits {
    /// L1: after the healing, all nodes agree on the members and on every topic.
    pub(super) agreement: Duration,
    /// L2: each node lists a live node again.
    pub(super) member: Duration,
    /// L3: some node lists a node that started.
    pub(super) join: Duration,
    /// V1, L2: no view shows what is gone.
    pub(super) ghost: Duration,
    /// V1, V2: each view shows what a member wrote.
    pub(super) content: Duration,
    /// V7: no view lists an owner that has left. `leave_in_loss` is for links with some loss.
    pub(super) leave: Duration,
    pub(super) leave_in_loss: Duration,
    /// V9: a node without members tries to reach another node.
    pub(super) reconnect: Duration,
    /// V6: the node state of an owner that is down is forgotten.
    pub(super) retention: Duration,
    /// V5: after a fault between two nodes has ended, one may still declare the other dead.
    pub(super) blame: Duration,
}

impl TimeLimits {
    /// The limits while no heavy fault is active anywhere.
    pub(super) fn new(plan: &Plan) -> Self {
        Self::stretched(plan, stretch(plan, std::iter::empty()))
    }

    /// The limits between two nodes while faults touch only others. Updates may then have only the
    /// direct path, and each node takes its members in turn.
    pub(super) fn beside_faults(plan: &Plan) -> Self {
        let links = plan.faults.iter().filter_map(|timed| match &timed.fault {
            Fault::Link { link, .. } => Some(link),
            _ => None,
        });
        let calm = Self::stretched(plan, stretch(plan, links));
        let timings = slowest_timings(plan);
        let nodes = plan.nodes as u32;
        let round = nodes * timings.probe_period.max(timings.digest_period);
        Self {
            ghost: calm.ghost + 2 * round + timings.suspicion + SLOW_AFTERWARDS,
            content: calm.content + 4 * round + SLOW_AFTERWARDS,
            // Each of the two calls one of the members that are down, at random.
            member: calm.member + 7 * nodes * timings.reconnect_period,
            ..calm
        }
    }

    fn stretched(plan: &Plan, factor: f64) -> Self {
        let timings = slowest_timings(plan);
        let detection = detection(&timings, plan.nodes);
        let reconnect = 2 * timings.reconnect_period + 2 * timings.digest_period;
        let agreement = detection + reconnect + BASE;
        let content = 6 * timings.digest_period * rounds(plan.nodes) + BASE;
        let ghost = (detection + BASE).mul_f64(factor);
        let leave_in_loss = leave(plan.nodes) + 3 * timings.broadcast_period;
        Self {
            agreement: agreement.mul_f64(factor),
            member: (agreement + BASE).mul_f64(factor),
            join: (Duration::from_secs(8) + reconnect).mul_f64(factor),
            // A scenario may allow more time. If it allows less, the rule E9 checks that.
            ghost: ghost.max(plan.expect.phantom_max.unwrap_or_default()),
            content: content.mul_f64(factor),
            leave: leave(plan.nodes),
            leave_in_loss: leave_in_loss.mul_f64(factor),
            reconnect: (2 * timings.reconnect_period).mul_f64(1.3) + BASE,
            // Nodes check once a second, and their clocks may run at another rate.
            retention: timings.detached_retention.mul_f64(1.3) + BASE,
            blame: timings.suspicion + 2 * BASE,
        }
    }
}

/// The factor for the latency of the slowest link, among those of the plan and `more`.
fn stretch<'a>(plan: &'a Plan, more: impl Iterator<Item = &'a Link>) -> f64 {
    let tolerance = Tolerance::new(plan);
    let links = plan.link_rules.iter().map(|rule| &rule.link).chain([&plan.link]).chain(more);
    let working = links.filter(|link| !tolerance.breaks(link));
    working.map(|link| tolerance.stretch(link)).fold(1.0, f64::max)
}

/// Part of most limits: a handful of round trips, retries and ticks.
const BASE: Duration = Duration::from_secs(2);

/// How long rules about retention wait after a stall, since ticks are a second apart.
pub(super) const PAUSE_AFTER_STALL: Duration = Duration::from_secs(3);

/// Time until all nodes know that a node hangs: a probe, the suspicion, and the broadcast of its
/// death.
fn detection(timings: &Timings, nodes: usize) -> Duration {
    // Each node probes all others once in a round, in a new order each time. So it probes one
    // member at least every two rounds. Many nodes probe, so few periods are enough.
    let probes = (2 * nodes.saturating_sub(1)).clamp(1, 12) as u32;
    probes * timings.probe_period + timings.suspicion + 20 * timings.broadcast_period
}

/// Factor for rounds of digests in large clusters. Not all pairs of nodes compare soon, but updates
/// spread from those that did.
fn rounds(nodes: usize) -> u32 {
    1 + nodes.max(1).ilog2() / 4
}

/// Time until no node lists one that has left, by the number of nodes.
fn leave(nodes: usize) -> Duration {
    Duration::from_millis(match nodes {
        0..=10 => 500,
        11..=100 => 700,
        _ => 1_200,
    })
}
