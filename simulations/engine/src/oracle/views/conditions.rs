//! Tracks whether anything is wrong with the world. The tightest limits apply if nothing is.

use std::time::Duration;

use grapevine_protocol::Moment;

use super::links::Tolerance;
use crate::plan::{Fault, Plan, Severity};

/// How long a node that fell behind still judges others more slowly than usual. The delay shrinks
/// by a step each second; see `cluster::periodic::SLOWNESS_MAX`.
pub(super) const SLOW_AFTERWARDS: Duration = Duration::from_secs(8);

/// The active faults, and since when none of them is heavy.
#[derive(Debug)]
pub(super) struct Conditions {
    severities: Vec<Severity>,
    /// By fault: whether it makes a node slow.
    slows: Vec<bool>,
    /// Severity of the links as planned.
    links: Severity,
    is_active: Vec<bool>,
    heavy: usize,
    mild: usize,
    slow: usize,
    calm_since: Option<Moment>,
    /// When the last slow node is back at its usual speed.
    fast_at: Moment,
    is_core_healed: bool,
}

impl Conditions {
    pub(super) fn new(plan: &Plan) -> Self {
        let tolerance = Tolerance::new(plan);
        let rules = plan.link_rules.iter().map(|rule| tolerance.of_link(&rule.link));
        let links = rules.fold(tolerance.of_link(&plan.link), Ord::max);
        let faults = plan.faults.iter().map(|timed| tolerance.of_fault(&timed.fault));
        Self {
            severities: faults.collect(),
            slows: plan.faults.iter().map(|timed| slows(&timed.fault)).collect(),
            links,
            is_active: vec![false; plan.faults.len()],
            heavy: 0,
            mild: 0,
            slow: 0,
            calm_since: Some(Moment(0)),
            fast_at: Moment(0),
            is_core_healed: false,
        }
    }

    /// Whether this fault has begun, and has not ended.
    pub(super) fn is_active(&self, index: usize) -> bool {
        self.is_active.get(index) == Some(&true)
    }

    /// A fault begins or ends.
    pub(super) fn fault(&mut self, index: usize, begins: bool, now: Moment) {
        let Some(is_active) = self.is_active.get_mut(index) else { return };
        if std::mem::replace(is_active, begins) == begins {
            return;
        }
        if self.slows[index] {
            self.slow = if begins { self.slow + 1 } else { self.slow.saturating_sub(1) };
            self.fast_at = now + SLOW_AFTERWARDS;
        }
        let count = match self.severities[index] {
            Severity::None => return,
            Severity::Mild => &mut self.mild,
            Severity::Heavy => &mut self.heavy,
        };
        *count = if begins { *count + 1 } else { count.saturating_sub(1) };
        if self.is_core_healed {
            return;
        }
        if self.severities[index] == Severity::Heavy {
            self.calm_since = (self.heavy == 0).then_some(now);
        }
    }

    /// Whether no active fault affects a rule. Links as planned may be bad.
    pub(super) fn is_undisturbed(&self) -> bool {
        self.heavy == 0 && self.mild == 0
    }

    /// Called when the faults are repaired. With `is_core`, only some nodes are, and only they
    /// count.
    pub(super) fn healed(&mut self, is_core: bool, now: Moment) {
        if is_core {
            self.is_core_healed = true;
            self.calm_since = Some(now);
        }
    }

    /// Since when no heavy fault has been active. Ignores the links as planned.
    pub(super) fn calm_since(&self) -> Option<Moment> {
        self.calm_since
    }

    /// Like [`calm_since`](Self::calm_since), but also waits until no node is slow.
    pub(super) fn steady_since(&self) -> Option<Moment> {
        self.calm_since.map(|at| at.max(self.fast_at))
    }

    /// When the last slow node is back at its usual speed.
    pub(super) fn fast_at(&self) -> Moment {
        self.fast_at
    }

    /// Whether some node does not keep up.
    pub(super) fn is_slow(&self) -> bool {
        self.slow > 0
    }

    /// Whether the links as planned are as good as those of a LAN.
    pub(super) fn has_good_links(&self) -> bool {
        self.links < Severity::Heavy
    }

    /// Whether nothing at all is wrong.
    pub(super) fn is_clear(&self) -> bool {
        self.links == Severity::None && self.is_undisturbed()
    }

    /// Whether this fault is the only thing that is wrong.
    pub(super) fn is_alone(&self, index: usize) -> bool {
        let own = self.severities.get(index).copied();
        self.links == Severity::None
            && self.heavy == usize::from(own == Some(Severity::Heavy))
            && self.mild == usize::from(own == Some(Severity::Mild))
    }

    /// Whether faults may remain outside the core.
    pub(super) fn is_core_healed(&self) -> bool {
        self.is_core_healed
    }
}

/// Whether the fault makes a node fall behind.
fn slows(fault: &Fault) -> bool {
    match fault {
        Fault::Pause { .. } | Fault::SlowCpu { .. } => true,
        Fault::Clock { rate, .. } => (rate - 1.0).abs() > f64::EPSILON,
        _ => false,
    }
}
