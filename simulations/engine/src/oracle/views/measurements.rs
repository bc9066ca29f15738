//! Measures how long the cluster needs for a join or a departure while nothing else is wrong.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use super::table::{Step, Table};
use crate::outcome::Departure;

/// An owner that departed and is still listed by some nodes.
#[derive(Debug)]
struct Departing {
    why: Departure,
    at: Moment,
    /// Nodes that list it.
    listed: usize,
    /// Time limit for an owner that has left.
    most: Duration,
    /// Whether the time counts among the metrics: only if nothing else was wrong.
    is_clear: bool,
}

/// Times that were measured, and measurements under way.
#[derive(Debug, Default)]
pub(super) struct Measurements {
    /// Nodes that started and do not know everything yet, with the time of their start.
    joining: BTreeMap<usize, Moment>,
    /// By owner.
    departing: BTreeMap<usize, Departing>,
    /// The side of each node in a partition.
    pub(super) sides: Vec<usize>,
    pub(super) joined_ms: Vec<f32>,
    pub(super) gone_ms: Vec<(Departure, f32)>,
}

impl Measurements {
    /// Starts to measure a join. Called if nothing was wrong and all nodes agreed.
    pub(super) fn joins(&mut self, node: usize, now: Moment) {
        self.joining.insert(node, now);
    }

    /// Drops all measurements under way, because a fault disturbs them.
    pub(super) fn disturbed(&mut self) {
        self.joining.clear();
        self.departing.clear();
    }

    /// Notes that a process starts, and drops the measurement of its owner's departure.
    pub(super) fn viewer_starts(&mut self, owner: usize) {
        self.joining.clear();
        self.departing.remove(&owner);
    }

    /// Starts to measure how long an owner stays listed. In a partition, only other sides count.
    pub(super) fn departs(
        &mut self,
        owner: usize,
        why: Departure,
        most: Duration,
        is_clear: bool,
        table: &Table,
        now: Moment,
    ) {
        let node = table.owners[owner].node;
        let concerned =
            |at: &usize| *at != node && table.is_judged(*at) && self.is_concerned(why, *at, node);
        let mut listed = 0;
        for at in (0..table.viewers.len()).filter(concerned) {
            // A node sends its leave message only to those that it lists.
            let is_notified =
                why != Departure::Leave || table.is_listed(node, table.viewers[at].owner);
            if !table.is_listed(at, owner) || !is_notified {
                return;
            }
            listed += 1;
        }
        if listed > 0 {
            self.departing.insert(owner, Departing { why, at: now, listed, most, is_clear });
        }
    }

    fn is_concerned(&self, why: Departure, at: usize, node: usize) -> bool {
        why != Departure::Partition || self.sides.get(at) != self.sides.get(node)
    }

    /// Removes node `at`, which ended, from the measurements of departures.
    pub(super) fn viewer_ends(&mut self, at: usize, table: &Table, now: Moment) {
        self.joining.clear();
        for owner in Vec::from_iter(self.departing.keys().copied()) {
            if table.is_judged(at) && table.is_listed(at, owner) {
                self.unlisted(at, owner, table, now);
            }
        }
    }

    /// Updates the measurements after a cell of node `at` changed. Returns how long an owner stayed
    /// listed after its leave message, if that was over the limit.
    pub(super) fn step(
        &mut self,
        at: usize,
        step: &Step,
        table: &Table,
        now: Moment,
    ) -> Option<Duration> {
        let is_measuring = !self.joining.is_empty() || !self.departing.is_empty();
        if !is_measuring || !table.is_judged(at) {
            return None;
        }
        if table.is_right(at)
            && let Some(since) = self.joining.remove(&at)
        {
            self.joined_ms.push(now.since(since).as_secs_f32() * 1e3);
        }
        match (step.before.epoch, step.after.epoch) {
            (None, None) => None,
            (_, None) => self.unlisted(at, step.owner, table, now),
            (None, _) => {
                self.departure_for(at, step.owner, table)?.listed += 1;
                None
            }
            (..) => None,
        }
    }

    /// The departure of `owner`, if it is measured and the view of node `at` counts in it.
    fn departure_for(&mut self, at: usize, owner: usize, table: &Table) -> Option<&mut Departing> {
        let why = self.departing.get(&owner)?.why;
        let is_concerned = self.is_concerned(why, at, table.owners[owner].node);
        self.departing.get_mut(&owner).filter(|_| is_concerned)
    }

    fn unlisted(
        &mut self,
        at: usize,
        owner: usize,
        table: &Table,
        now: Moment,
    ) -> Option<Duration> {
        let departing = self.departure_for(at, owner, table)?;
        departing.listed = departing.listed.saturating_sub(1);
        if departing.listed > 0 {
            return None;
        }
        let Departing { why, at: since, most, is_clear, .. } = self.departing.remove(&owner)?;
        let took = now.since(since);
        if is_clear {
            self.gone_ms.push((why, took.as_secs_f32() * 1e3));
        }
        (why == Departure::Leave && took > most).then_some(took)
    }

    /// Owners that are listed too long after their leave message, with the time since then.
    pub(super) fn overdue(&self, now: Moment) -> impl Iterator<Item = (usize, Duration)> {
        let leaving = self.departing.iter().filter(|(_, it)| it.why == Departure::Leave);
        let aged = leaving.map(move |(&owner, it)| (owner, now.since(it.at), it.most));
        aged.filter(|&(_, age, most)| age > most).map(|(owner, age, _)| (owner, age))
    }
}
