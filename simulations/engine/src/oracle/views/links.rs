//! Judges how bad a link or a fault is for gossip with the timings of a plan.

use std::time::Duration;

use crate::network::NORMAL_P99;
use crate::plan::{Delay, Fault, Link, Plan, Severity};
use crate::world::quickest_timings;

/// Most loss that counts as mild, with all that acts like loss. A LAN does not lose more.
const MILD_LOSS_MAX: f64 = 0.05;

/// Late datagrams up to this share are ignored: one in a thousand.
const LATE_NONE_MAX: f64 = 1e-3;

/// Most drift of a clock that counts as mild.
const MILD_DRIFT_MAX: f64 = 0.25;

/// The delays in one direction that gossip must tolerate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    /// A datagram that takes longer makes the answer to a probe late.
    late_after: Duration,
    /// A datagram that takes longer counts as lost. A suspicion has time for four such round trips.
    lost_after: Duration,
}

impl Tolerance {
    pub(super) fn new(plan: &Plan) -> Self {
        let timings = quickest_timings(plan);
        let late_after = timings.probe_rtt / 2;
        Self { late_after, lost_after: late_after.max(timings.suspicion / 8) }
    }

    /// Whether two nodes may lose each other over this link. Latency alone is no reason, nor is a
    /// firewall that passes TCP.
    pub(super) fn breaks(self, link: &Link) -> bool {
        let has_limit = link.burst.is_some() || link.rate.is_some() || link.mtu.is_some();
        has_limit || self.lost(link, self.lost_after) > MILD_LOSS_MAX
    }

    /// The factor by which the latency of a link stretches the times of rules; at least 1.
    pub(super) fn stretch(self, link: &Link) -> f64 {
        const STEP: f64 = 1.1;
        let mut factor = 1.0;
        while self.late_after.mul_f64(factor) < self.lost_after
            && later_than(&link.delay, self.late_after.mul_f64(factor)) > LATE_NONE_MAX
        {
            factor *= STEP;
        }
        factor
    }

    /// How bad a link of the plan is. The times of rules are [stretched](Self::stretch) for it.
    pub(super) fn of_link(self, link: &Link) -> Severity {
        let is_slow = later_than(&link.delay, self.late_after / 2) > LATE_NONE_MAX;
        let is_lossy = self.lost(link, self.lost_after) > 0.0;
        if self.breaks(link) || link.blocks_udp {
            Severity::Heavy
        } else if is_lossy || link.dup > 0.0 || link.reorder > 0.0 || is_slow {
            Severity::Mild
        } else {
            Severity::None
        }
    }

    /// How bad a fault is for the limits that hold while the whole cluster is calm.
    pub(super) fn of_fault(self, fault: &Fault) -> Severity {
        match fault {
            Fault::Link { link, .. } if self.lost(link, self.late_after) > MILD_LOSS_MAX => {
                Severity::Heavy
            }
            Fault::Link { link, .. } => self.of_link(link),
            Fault::Clock { rate, .. } if (rate - 1.0).abs() < f64::EPSILON => Severity::None,
            Fault::Clock { rate, .. } if (rate - 1.0).abs() <= MILD_DRIFT_MAX => Severity::Mild,
            other => other.severity(),
        }
    }

    /// Share of datagrams that are lost, damaged, overtaken, or on their way for more than `most`.
    fn lost(self, link: &Link, most: Duration) -> f64 {
        let overtaken = if link.reorder_by > self.late_after { link.reorder } else { 0.0 };
        let late = Some(later_than(&link.delay, most)).filter(|late| *late > LATE_NONE_MAX);
        link.loss + link.corrupt + link.truncate + overtaken + late.unwrap_or(0.0)
    }
}

/// Share of datagrams that take longer than `most`.
fn later_than(delay: &Delay, most: Duration) -> f64 {
    let is_later = |delay: Duration| if delay > most { 1.0 } else { 0.0 };
    let most_s = most.as_secs_f64();
    match *delay {
        Delay::Const(delay) => is_later(delay),
        Delay::Uniform(least, most) if most <= least => is_later(least),
        Delay::Uniform(least, most) => {
            let least = least.as_secs_f64();
            let most = most.as_secs_f64();
            ((most - most_s) / (most - least)).clamp(0.0, 1.0)
        }
        Delay::Exp { min, mean } => {
            let rest = most_s - min.as_secs_f64();
            if rest <= 0.0 { is_later(min) } else { libm::exp(-rest / mean.as_secs_f64()) }
        }
        Delay::Lognormal { median, p99 } => {
            let median = median.as_secs_f64();
            let p99 = p99.as_secs_f64();
            let sigma = libm::log((p99 / median).max(1.0)) / NORMAL_P99;
            0.5 * libm::erfc(libm::log(most_s / median) / (sigma * std::f64::consts::SQRT_2))
        }
        Delay::Pareto { min, alpha } => {
            libm::pow(min.as_secs_f64() / most_s, alpha.max(0.1)).min(1.0)
        }
        Delay::Bimodal { fast, slow, p_slow } => {
            is_later(slow) * p_slow + is_later(fast) * (1.0 - p_slow)
        }
    }
}
