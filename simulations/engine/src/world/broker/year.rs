//! The weekly events of a run with `week`: the checks of the rules Y1 to Y3, topics that come and
//! go, restarts and new machines.

use grapevine_executor::{Executor, Request};
use grapevine_replication::{Chapter, RemoteSettings};

use super::{BrokerEvent, Result};
use crate::broker::procedures::Procedure;
use crate::broker::replication::readable;
use crate::broker::year::{CHAPTER_WEEKS_MAX, FORGET_WEEKS, Usage, WEEKS_PER_MONTH};
use crate::broker::{Brokers, LocalTopic, WEEK};
use crate::oracle::violation;
use crate::world::World;

/// Share of the weeks in which the nodes are killed, and not stopped.
const KILL_SHARE: f64 = 0.25;

impl World<'_> {
    /// Ends the week with this number, and begins the next one.
    pub(super) fn end_week(&mut self, b: &mut Brokers, number: u32) -> Result {
        if self.is_healed {
            return Ok(());
        }
        self.broker_after(b.plan.week, BrokerEvent::Week { number: number + 1 });
        // A fault of some seconds is one of days here, in which a node deletes nothing.
        if self.plan.faults.is_empty() {
            self.check_leftovers(b)?;
        }
        let draw = b.rng.draw(&[WEEK, u64::from(number)]);
        let all = Vec::from_iter(0..self.nodes.len());
        let running = Vec::from_iter(all.iter().copied().filter(|it| self.takes_requests(b, *it)));
        if let Some(&index) = running.get(draw.pick(0, running.len().max(1))) {
            self.drop_old_settings(b, index);
            self.change_tenant(b, LocalTopic { node: index, topic: b.topics + number })?;
        }
        if b.operator.step().is_some() {
            return Ok(());
        }

        let mut procedures = Vec::new();
        if number.is_multiple_of(WEEKS_PER_MONTH) && all.len() > 2 {
            let node = draw.pick(1, all.len());
            if b.factor() > 1 && draw.chance(2, 0.5) {
                procedures.push(Procedure::ReturnWithEmptyDisk(node));
            } else {
                procedures.extend([Procedure::Remove(node), Procedure::Add(node)]);
            }
        }
        procedures.push(match draw.chance(3, KILL_SHARE) {
            true => Procedure::RollingKill(all),
            false => Procedure::RollingRestart(all),
        });
        if let Some(year) = &mut b.year {
            year.plan_procedures(procedures);
        }
        // The requests reach all nodes before a machine is lost.
        self.broker_after(b.plan.week / 14, BrokerEvent::Procedure);
        Ok(())
    }

    /// Creates a tenant's topic, and deletes that of an earlier week.
    fn change_tenant(&mut self, b: &mut Brokers, new: LocalTopic) -> Result {
        self.make_request(b, new, Some(0), Request::Create)?;
        if let Some(year) = &mut b.year
            && let Some(old) = year.add_tenant(new.topic)
        {
            for number in year.messages_of(|topic| topic == old) {
                b.replica_ledger.excuse(number, |_| true);
            }
            self.make_request(b, LocalTopic { topic: old, ..new }, None, Request::Delete)?;
        }
        self.settings_applied(b, new.node)
    }

    /// Moves the horizon if all nodes have the same settings; see
    /// `src/node/cluster_settings/horizon.rs`.
    fn drop_old_settings(&self, b: &mut Brokers, index: usize) {
        for other in 0..self.nodes.len() {
            if !self.takes_requests(b, other) || self.compare_tables(b, index, other).is_some() {
                return;
            }
        }
        let age = b.plan.week * FORGET_WEEKS;
        self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            if let Some(horizon) = executor.review_settings(age) {
                _ = executor.merge_settings(RemoteSettings { entries: Vec::new(), horizon });
            }
        });
    }

    /// Y1 to Y3, for the disks and the memory of all nodes.
    fn check_leftovers(&self, b: &mut Brokers) -> Result {
        let Some(year) = &mut b.year else { return Ok(()) };
        let mut usage = Usage::new();
        let mut add = |name, amount: usize| *usage.entry(name).or_default() += amount as u64;
        for (index, host) in b.hosts.iter().enumerate() {
            let state_of = |chapter: &Chapter| {
                let replicator = host.process.as_ref().and_then(|it| it.replicator());
                format!("{:?}", replicator.as_ref().and_then(|it| it.state(chapter)))
            };
            for (chapter, number) in readable(&host.store) {
                if let Some(age) = year.excessive_age(number, self.now) {
                    let state = state_of(&chapter);
                    let what = format!("chapter={chapter} message={number} age={age:.1?} {state}");
                    return Err(violation("Y1", "retention-ends", index, what));
                }
            }
            for chapter in host.store.chapters() {
                let weeks = year.note_chapter(&chapter, self.now);
                if weeks >= u64::from(CHAPTER_WEEKS_MAX) {
                    let what = format!("chapter={chapter} weeks={weeks} {}", state_of(&chapter));
                    return Err(violation("Y2", "chapters-end", index, what));
                }
            }
            add("bytes-stored", host.store.chapter_bytes() as usize);
            add("files", host.store.file_count());
            add("topics", host.store.topics().len());
            if let Some(replicator) = host.process.as_ref().and_then(|it| it.replicator()) {
                add("replicas", replicator.report().len());
                add("settings", replicator.settings().len());
            }
            if let Some(cluster) = &self.nodes[index].cluster {
                add("inherited-names", cluster.catalogue().inherited_names().len());
                add("node-states", cluster.catalogue().remote_states().count());
            }
        }
        year.end_week(usage)
    }
}
