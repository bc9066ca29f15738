//! Measures how long a change takes to arrive at all nodes that can reach its owner.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_gossip::audit::Touch;
use grapevine_protocol::Moment;

use super::findings::{Finding, Findings, Subject};
use super::table::{Owner, Standing, Step, Table};
use super::touches::{is_removal, main_touch};
use crate::network::Components;

/// A write that some nodes do not show yet.
#[derive(Debug)]
struct Change {
    epoch: u64,
    ver: u64,
    at: Moment,
    subject: Subject,
    topic: Option<Arc<str>>,
    /// Whether it removes a producer from the topic. A node that lacks it then lists a phantom.
    is_removal: bool,
    /// The nodes that do not show it yet, in order.
    waiting: Vec<usize>,
}

impl Change {
    fn finding(&self, node: usize, owner: &Owner, now: Moment) -> Finding {
        Finding::new(self.subject, node, owner, self.at, now).about(self.topic.as_deref())
    }

    /// The phantom of a node that lacks this removal, and has listed the owner since `listed_at`.
    fn phantom(&self, node: usize, owner: &Owner, listed_at: Moment, now: Moment) -> Finding {
        let since = self.at.max(listed_at);
        Finding::new(Subject::Phantom, node, owner, since, now).about(self.topic.as_deref())
    }
}

/// The changes that are on their way.
#[derive(Debug, Default)]
pub(super) struct Staleness {
    by_owner: BTreeMap<usize, Vec<Change>>,
}

impl Staleness {
    /// Starts to measure the last write of `node`, which changed the keys of `touches`.
    pub(super) fn wrote(
        &mut self,
        node: usize,
        touches: &[Touch],
        subject: Subject,
        table: &Table,
        components: &Components,
        now: Moment,
    ) {
        // The time that a new process needs to meet the others is measured as its join.
        let has_joined =
            |at: usize| table.is_judged(at) && table.owners[table.viewers[at].owner].is_admitted;
        if !has_joined(node) {
            return;
        }
        let others = (0..table.viewers.len()).filter(|&at| at != node && has_joined(at));
        let waiting = Vec::from_iter(others.filter(|&at| components.connects(at, node)));
        if waiting.is_empty() {
            return;
        }
        let index = table.viewers[node].owner;
        let touch = main_touch(touches);
        self.by_owner.entry(index).or_default().push(Change {
            epoch: table.owners[index].epoch,
            ver: table.owners[index].ver,
            at: now,
            subject,
            topic: touch.map(|touch| Arc::clone(&touch.key.topic)),
            is_removal: touch.is_some_and(is_removal),
            waiting,
        });
    }

    /// From now on, the changes that are on their way count as changes during a fault.
    pub(super) fn disturbed(&mut self) {
        for change in self.by_owner.values_mut().flatten() {
            change.subject = Subject::ChangeDuringFault;
        }
    }

    /// Updates the measurements after a cell of `node` changed.
    pub(super) fn step(
        &mut self,
        node: usize,
        step: &Step,
        table: &Table,
        now: Moment,
        findings: &mut Findings,
    ) {
        let Some(changes) = self.by_owner.get_mut(&step.owner) else { return };
        let owner = &table.owners[step.owner];
        let Step { before, after, .. } = step;
        for change in changes.iter_mut() {
            let Ok(place) = change.waiting.binary_search(&node) else { continue };
            let is_current =
                after.epoch.is_some_and(|epoch| (epoch, after.ver) >= (change.epoch, change.ver));
            let was_phantom = change.is_removal && before.shown != 0 && before.ver < change.ver;
            if was_phantom && (is_current || after.shown == 0) {
                findings.add(change.phantom(node, owner, before.listed_at, now).repaired());
            }
            if is_current && after.shown != 0 {
                change.waiting.remove(place);
                if change.waiting.is_empty() {
                    findings.add(change.finding(node, owner, now).repaired());
                }
            }
        }
        changes.retain(|change| !change.waiting.is_empty());
        if changes.is_empty() {
            self.by_owner.remove(&step.owner);
        }
    }

    /// Stops waiting for the nodes that no longer reach an owner. Their time so far counts, or a
    /// change that never arrives would be within every limit.
    pub(super) fn regroup(
        &mut self,
        table: &Table,
        components: &Components,
        now: Moment,
        findings: &mut Findings,
    ) {
        for (&index, changes) in &mut self.by_owner {
            let owner = &table.owners[index];
            let is_cut_off = |node: &mut usize| {
                owner.standing != Standing::Member
                    || !table.is_judged(*node)
                    || !components.connects(*node, owner.node)
            };
            for change in changes.iter_mut() {
                let cut_off = Vec::from_iter(change.waiting.extract_if(.., is_cut_off));
                for &node in &cut_off {
                    let cell = table.cell(node, index).unwrap_or_default();
                    if change.is_removal && cell.shown != 0 {
                        findings.add(change.phantom(node, owner, cell.listed_at, now));
                    }
                }
                // Without a fault, the rules V1 and V2 find a change that never arrives.
                if change.waiting.is_empty() && change.subject == Subject::ChangeDuringFault {
                    findings.add(change.finding(cut_off[0], owner, now));
                }
            }
            changes.retain(|change| !change.waiting.is_empty());
        }
        self.by_owner.retain(|_, changes| !changes.is_empty());
    }
}
