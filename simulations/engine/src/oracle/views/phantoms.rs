//! Measures how long each node lists an owner that is gone, frozen, or beyond a partition.

use std::collections::BTreeMap;

use grapevine_protocol::Moment;

use super::findings::{Finding, Findings, Subject};
use super::table::{NOBODY, Standing, Table};
use crate::network::Components;

/// The phantoms that are listed at present.
#[derive(Debug, Default)]
pub(super) struct Phantoms {
    /// For each owner that some node cannot reach: since when each node has listed it in vain.
    since: BTreeMap<usize, Vec<Option<Moment>>>,
    /// By owner: whether it is gone, and no node lists it. A long run has thousands of these.
    is_unlisted: Vec<bool>,
}

impl Phantoms {
    /// Starts and ends measurements after a process or the network has changed.
    pub(super) fn regroup(
        &mut self,
        table: &Table,
        components: &Components,
        now: Moment,
        findings: &mut Findings,
    ) {
        let nodes = table.viewers.len();
        self.is_unlisted.resize(table.owners.len(), false);
        for (index, owner) in table.owners.iter().enumerate() {
            if self.is_unlisted[index] && owner.standing == Standing::Gone {
                continue;
            }
            let is_reached = owner.standing == Standing::Member && components.all_reach(owner.node);
            if owner.node == NOBODY || is_reached && !self.since.contains_key(&index) {
                continue;
            }
            self.since.entry(index).or_insert_with(|| vec![None; nodes]);
            for node in 0..nodes {
                if let Some(finding) = self.update(node, index, table, components, now) {
                    findings.add(finding);
                }
            }
            self.is_unlisted[index] = owner.standing == Standing::Gone
                && (0..nodes).all(|node| !table.is_listed(node, index));
            if is_reached {
                self.since.remove(&index);
            }
        }
    }

    /// Compares what `node` lists of the owner `index` with the truth. Returns a phantom that ends.
    pub(super) fn update(
        &mut self,
        node: usize,
        index: usize,
        table: &Table,
        components: &Components,
        now: Moment,
    ) -> Option<Finding> {
        let since = &mut self.since.get_mut(&index)?[node];
        self.is_unlisted[index] = false;
        let owner = &table.owners[index];
        let is_unreachable = match owner.standing {
            Standing::Member => !components.connects(node, owner.node),
            Standing::Gone => true,
            Standing::Any => false,
        };
        // A frozen node answers no lookups, so what it lists does not count.
        if is_unreachable
            && components.works(node)
            && table.is_judged(node)
            && table.is_listed(node, index)
        {
            since.get_or_insert(now);
            return None;
        }
        Some(Finding::new(Subject::Phantom, node, owner, since.take()?, now))
    }
}
