//! Tracks which pairs of nodes a fault touches. A fault is no excuse between other nodes.

use grapevine_protocol::Moment;

use super::links::Tolerance;
use crate::network::BlockedLinks;
use crate::plan::{Fault, Link, Plan, Severity};

/// The path between two nodes, with both directions and both ends.
#[derive(Clone, Copy, Debug, Default)]
struct Path {
    /// Active faults that touch it. A bad link of the plan is one that never ends.
    faults: u32,
    /// When the last of them ended.
    repaired_at: Moment,
}

/// The paths between all nodes. The path from a node to itself stands for the node alone.
#[derive(Debug)]
pub(super) struct Paths {
    nodes: usize,
    tolerance: Tolerance,
    /// At `lower * nodes + higher`. Empty until something is wrong.
    paths: Vec<Path>,
}

impl Paths {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut paths = Self { nodes: plan.nodes, tolerance: Tolerance::new(plan), paths: vec![] };
        let links = plan.link_rules.iter().map(|rule| &rule.link).chain([&plan.link]);
        let tolerance = paths.tolerance;
        if links.into_iter().any(|link| tolerance.breaks(link)) {
            paths.count(true, Moment(0), |from, to| {
                from != to && tolerance.breaks(planned_link(plan, from, to))
            });
        }
        paths
    }

    /// A fault begins or ends.
    pub(super) fn fault(&mut self, fault: &Fault, begins: bool, now: Moment) {
        match fault {
            Fault::Partition(partition) => {
                let blocked = BlockedLinks::of(partition, self.nodes);
                self.count(begins, now, |from, to| blocked.contains(from, to));
            }
            Fault::StaleDns { .. } => self.count(begins, now, |from, to| from != to),
            Fault::Link { from: senders, to: receivers, link } => {
                if self.tolerance.breaks(link) {
                    self.count(begins, now, |from, to| {
                        from != to && is_among(senders, from) && is_among(receivers, to)
                    });
                }
            }
            _ => {
                if self.tolerance.of_fault(fault) == Severity::Heavy {
                    self.count(begins, now, |from, _| fault.node() == Some(from));
                }
            }
        }
    }

    /// Since when no fault has touched the two nodes, or the links between them.
    pub(super) fn untouched_since(&self, one: usize, other: usize) -> Option<Moment> {
        let at = one.min(other) * self.nodes + one.max(other);
        let path = self.paths.get(at).copied().unwrap_or_default();
        (path.faults == 0).then_some(path.repaired_at)
    }

    /// Whether some pair of nodes has been untouched since `at`.
    pub(super) fn is_any_untouched_since(&self, at: Moment) -> bool {
        let mut pairs = (0..self.nodes).flat_map(|one| (0..one).map(move |other| (one, other)));
        pairs.any(|(one, other)| self.untouched_since(one, other).is_some_and(|since| since <= at))
    }

    fn count(&mut self, begins: bool, now: Moment, touches: impl Fn(usize, usize) -> bool) {
        self.paths.resize(self.nodes * self.nodes, Path::default());
        for lower in 0..self.nodes {
            for higher in lower..self.nodes {
                if !touches(lower, higher) && !touches(higher, lower) {
                    continue;
                }
                let path = &mut self.paths[lower * self.nodes + higher];
                if begins {
                    path.faults += 1;
                } else {
                    path.faults = path.faults.saturating_sub(1);
                    path.repaired_at = now;
                }
            }
        }
    }
}

/// Whether one side of a link has `node`. An empty side has all nodes.
fn is_among(side: &[usize], node: usize) -> bool {
    side.is_empty() || side.contains(&node)
}

/// The link from one node to another while no fault is active.
fn planned_link(plan: &Plan, from: usize, to: usize) -> &Link {
    let rule = plan.link_rules.iter().rfind(|rule| {
        let leads = |from, to| is_among(&rule.from, from) && is_among(&rule.to, to);
        leads(from, to) || rule.both && leads(to, from)
    });
    rule.map_or(&plan.link, |rule| &rule.link)
}
