//! Follows the views while they converge, and finds the node that is last.

use std::time::Duration;

use grapevine_gossip::audit::{Touch, Touched};
use grapevine_gossip::cluster::Cluster;
use grapevine_protocol::Moment;

use super::Views;
use super::findings::{Finding, Subject};
use super::staleness::Staleness;
use super::table::{Standing, Step};
use super::touches::{is_addition, main_touch};
use crate::network::Components;
use crate::outcome::Violation;

impl Views {
    /// Tells the oracle which nodes reach each other from now on.
    pub(crate) fn regroup(&mut self, components: Components, now: Moment) {
        self.staleness.regroup(&self.table, &components, now, &mut self.findings);
        self.phantoms.regroup(&self.table, &components, now, &mut self.findings);
        self.components = components;
    }

    /// Notes that a node wrote to its own state.
    pub(super) fn wrote(
        &mut self,
        node: usize,
        cluster: &Cluster,
        touched: &[Touched],
        now: Moment,
    ) {
        let is_calm = self.conditions.is_undisturbed() && self.table.is_agreed();
        self.table.wrote(node, cluster.catalogue().own(), now);
        if is_calm || !self.is_forming {
            let subject = if is_calm { Subject::Change } else { Subject::ChangeDuringFault };
            let own = touched.iter().find(|it| it.owner == cluster.catalogue().me());
            let touches = own.map_or(&[][..], |own| &own.touches);
            self.staleness.wrote(node, touches, subject, &self.table, &self.components, now);
        }
        self.note_agreement(now);
    }

    /// Notes that a process has started, ended or left.
    pub(super) fn incarnations_changed(&mut self, now: Moment) {
        // The first start of a node is not a fault.
        if self.is_forming {
            self.staleness = Staleness::default();
        }
        self.staleness.disturbed();
        self.incarnations_changed_at = now;
        self.note_agreement(now);
    }

    /// Updates the measurements after a cell changed. `touches` has the keys that changed with it.
    pub(super) fn step(
        &mut self,
        node: usize,
        step: &Step,
        touches: &[Touch],
        now: Moment,
    ) -> Result<(), Violation> {
        let took = self.measurements.step(node, step, &self.table, now);
        self.staleness.step(node, step, &self.table, now, &mut self.findings);
        if let Some(phantom) =
            self.phantoms.update(node, step.owner, &self.table, &self.components, now)
        {
            self.findings.add(phantom.repaired());
        }

        let members_differed = self.members_agreed.is_none();
        let lookups_differed = self.lookups_agreed.is_none();
        self.note_agreement(now);
        if let Some(healed_at) = self.healed_at {
            let last = |subject, limit: Option<Duration>| {
                let topic = wrong_topic(step, touches, healed_at + limit.unwrap_or_default());
                Finding::new(subject, node, &self.table.owners[step.owner], healed_at, now)
                    .about(topic)
                    .repaired()
            };
            if members_differed && self.members_agreed.is_some() {
                self.findings.add(last(Subject::Members, self.plan.expect.membership_agree));
            }
            if lookups_differed && self.lookups_agreed.is_some() {
                self.findings.add(last(Subject::Lookups, self.plan.expect.lookups_agree));
            }
        }
        took.map_or(Ok(()), |took| Err(self.slow_leave(node, step.owner, took)))
    }

    /// Notes since when all nodes agree.
    pub(super) fn note_agreement(&mut self, now: Moment) {
        if !self.table.is_agreed() {
            self.members_agreed = None;
            self.lookups_agreed = None;
            return;
        }
        if self.is_forming {
            let planned = self.plan.starts.iter().flatten().count();
            self.is_forming = self.table.members + self.plan.strangers.len() < planned;
        }
        if self.healed_at.is_some() {
            self.members_agreed.get_or_insert(now);
            if self.lookups_agreed.is_none() && self.table.is_current() {
                self.lookups_agreed = Some(now);
            }
        }
    }

    /// Ends all measurements, because the run ends.
    pub(super) fn end_measurements(&mut self, now: Moment) {
        self.regroup(Components::new(self.plan.nodes, |_| false, |_, _| false), now);
        for (subject, agreed) in
            [(Subject::Members, self.members_agreed), (Subject::Lookups, self.lookups_agreed)]
        {
            if agreed.is_none()
                && let Some(finding) = self.still_wrong(subject, now)
            {
                self.findings.add(finding);
            }
        }
    }

    /// A view whose members or lookups have not become right since the healing.
    fn still_wrong(&self, subject: Subject, now: Moment) -> Option<Finding> {
        let healed_at = self.healed_at?;
        for node in (0..self.plan.nodes).filter(|node| self.table.is_judged(*node)) {
            for (index, owner) in self.table.owners.iter().enumerate() {
                let Some(cell) = self.table.cell(node, index) else { continue };
                let is_wrong = match owner.standing {
                    Standing::Member if cell.epoch != Some(owner.epoch) => true,
                    Standing::Member => subject == Subject::Lookups && cell.shown != owner.head,
                    Standing::Gone => cell.epoch.is_some(),
                    Standing::Any => false,
                };
                if is_wrong {
                    return Some(Finding::new(subject, node, owner, healed_at, now));
                }
            }
        }
        None
    }
}

/// A topic that a step has corrected, and that was wrong at `deadline`. `None`: the node did not
/// show the owner then, so any topic of the owner was wrong.
fn wrong_topic<'a>(step: &Step, touches: &'a [Touch], deadline: Moment) -> Option<&'a str> {
    let was_shown = step.before.shown != 0 && step.before.listed_at <= deadline;
    let added = touches.iter().find(|touch| is_addition(touch));
    let touch = added.or_else(|| main_touch(touches).filter(|_| was_shown))?;
    Some(&touch.key.topic)
}
