//! Time limits that apply once nothing is wrong.
//!
//! The limits are for the worst of thousands of runs, since chaos has long tails. A slow node waits
//! nine times as long, and a suspicion starts only after a round of probes. A node that was cut off
//! renews its identity. Scenarios and populations check the tighter times of the convergence table.

use std::time::Duration;

use grapevine_gossip::config::Timings;

use crate::plan::Plan;
use crate::world::timings;

/// Time limits, with the rules that use them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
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
    /// V7: no view lists an owner that said goodbye. `leave_in_loss` is for links with some loss.
    pub(super) leave: Duration,
    pub(super) leave_in_loss: Duration,
    /// V9: a node without members tries to reach another node.
    pub(super) knock: Duration,
    /// V6: the section of an owner that is down is forgotten.
    pub(super) retention: Duration,
}

impl Bounds {
    pub(super) fn new(plan: &Plan) -> Self {
        let timings = timings(&plan.knobs);
        let detection = detection(&timings, plan.nodes);
        let reconnect = 2 * timings.reconnect_period + 2 * timings.digest_period;
        let agreement = detection + reconnect + BASE;
        Self {
            agreement,
            member: agreement + BASE,
            join: Duration::from_secs(8) + reconnect,
            ghost: plan.expect.phantom_max.unwrap_or(detection + BASE),
            content: 6 * timings.digest_period * rounds(plan.nodes) + BASE,
            leave: leave(plan.nodes),
            leave_in_loss: leave(plan.nodes) + 3 * timings.spread_period,
            knock: (2 * timings.reconnect_period).mul_f64(1.3) + BASE,
            // Nodes check once a second, and their clocks may run at another rate.
            retention: timings.detached_kept.mul_f64(1.3) + BASE,
        }
    }
}

/// Part of most limits: a handful of round trips, retries and ticks.
const BASE: Duration = Duration::from_secs(2);

/// How long rules about retention wait after a stall, since ticks are a second apart.
pub(super) const PAUSE_AFTER_STALL: Duration = Duration::from_secs(3);

/// Time until all nodes know that a node hangs: a probe, the suspicion, and the spread of the news.
fn detection(timings: &Timings, nodes: usize) -> Duration {
    // Each node probes all others once in a round, in a new order each time. So it probes one
    // member at least every two rounds. Many nodes probe, so few periods are enough.
    let probes = (2 * nodes.saturating_sub(1)).clamp(1, 12) as u32;
    probes * timings.probe_period + timings.suspicion + 20 * timings.spread_period
}

/// Factor for rounds of digests in large clusters. Not all pairs of nodes compare soon, but news
/// spreads from those that did.
fn rounds(nodes: usize) -> u32 {
    1 + nodes.max(1).ilog2() / 4
}

/// Time until no node lists one that said goodbye, by the number of nodes.
fn leave(nodes: usize) -> Duration {
    Duration::from_millis(match nodes {
        0..=10 => 500,
        11..=100 => 700,
        _ => 1_200,
    })
}
