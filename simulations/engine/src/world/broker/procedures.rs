//! An operator who follows the manual's procedures, one right after the other, and the rules R12
//! and R13 for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_executor::{Executor, Host as _};
use grapevine_replication::Leaving;

use super::{BrokerEvent, Result};
use crate::broker::procedures::{Procedure, Step};
use crate::broker::replication::{readable, records};
use crate::broker::{Brokers, PROCEDURE, names};
use crate::oracle::violation;
use crate::plan::DiskFate;
use crate::world::{World, nanos};

/// When the first procedure begins. Some messages wait by then.
pub(super) const FIRST_AT: Duration = Duration::from_secs(8);

/// Time between two looks at the cluster, and the number of clean ones that end a wait for
/// replicas; see `src/tools/replicated.rs`.
const POLL_PERIOD: Duration = Duration::from_millis(500);
const CLEAN_POLLS: u32 = 3;

/// R13: the longest time that a step takes while no fault is active.
const STEP_MAX: Duration = Duration::from_secs(45);

/// Time in which the nodes notice that a machine is gone.
const NOTICED_WITHIN: Duration = Duration::from_secs(15);

/// The longest time by which one node starts after the others, when all were stopped.
const LATE_START_MAX: Duration = Duration::from_secs(30);

/// With `everything` and a short `forget_after`: the share of the procedures that kill a machine.
const KILL_SHARE: f64 = 0.5;

impl World<'_> {
    /// Takes the steps that are due. They start and end processes, so the brokers are not borrowed
    /// in between.
    pub(super) fn follow_procedures(&mut self) -> Result {
        while let Some(step) = self.present_step() {
            if !self.take_step(step)? {
                self.broker_after(POLL_PERIOD, BrokerEvent::Procedure);
                return self.check_progress(step);
            }
            let now = self.now;
            self.operated().operator.end_step(now);
        }
        Ok(())
    }

    fn operated(&mut self) -> &mut Brokers {
        self.brokers.as_deref_mut().expect("only runs with brokers have procedures")
    }

    /// The step under way, or else the first of another procedure. `None`: the run is healed and
    /// all machines are back, or the work of a week is done.
    fn present_step(&mut self) -> Option<Step> {
        if self.operated().operator.step().is_none() {
            let procedure = self.next_procedure()?;
            let now = self.now;
            self.operated().operator.begin(procedure, now);
        }
        self.operated().operator.step()
    }

    fn next_procedure(&mut self) -> Option<Procedure> {
        let (gone, members): (Vec<usize>, Vec<usize>) =
            (0..self.nodes.len()).partition(|&index| self.nodes[index].has_left);
        let is_healed = self.is_healed;
        let b = self.operated();
        if let Some(year) = b.year.as_mut().filter(|_| !is_healed) {
            return year.next_procedure();
        }
        let draw = b.rng.draw(&[PROCEDURE, b.operator.procedures_begun()]);
        let factor = b.factor();
        let spare = gone.first().copied();
        if is_healed || members.len() < factor {
            return spare.map(Procedure::Add);
        }
        let node = members[draw.pick(0, members.len())];
        if b.workers.is_some() {
            // Each acknowledged job has a second replica, and the wait for the machine ends soon.
            let may_lose_machine = b.plan.min_replicas > 1
                && members.len() > 2
                && b.plan.forget_after_at(node) + NOTICED_WITHIN <= STEP_MAX;
            if may_lose_machine && draw.chance(2, KILL_SHARE) {
                return Some(Procedure::ReplaceByKill(node));
            }
            // A node that returns after its `forget_after` may deliver finished jobs again.
            let late_start_max = LATE_START_MAX.min(b.plan.forget_after_at(0) / 4);
            return Some(Procedure::without_loss(draw, &members, spare, factor, late_start_max));
        }
        let mut possible = Vec::new();
        if factor < members.len().min(3) {
            possible.push(Procedure::RaiseFactor);
        }
        if factor > 1 {
            possible.push(Procedure::RollingRestart(members.clone()));
            possible.push(Procedure::ReturnWithEmptyDisk(node));
            possible.extend(spare.map(|new| Procedure::Replace { old: node, new }));
            if members.len() > 2 {
                possible.push(Procedure::Remove(node));
            }
            if members.len() > factor {
                possible.push(Procedure::Forget(node));
            }
        }
        (!possible.is_empty()).then(|| possible.swap_remove(draw.pick(1, possible.len())))
    }

    /// Returns whether the step has ended.
    fn take_step(&mut self, step: Step) -> Result<bool> {
        let now = self.now;
        let index = step.node().unwrap_or(0);
        // A frozen process gets requests and signals only when it goes on.
        let needs_process = matches!(step, Step::Drain(_) | Step::UndoDrain(_) | Step::Stop(_));
        if needs_process && self.nodes[index].is_paused() {
            return Ok(false);
        }
        match step {
            Step::Drain(_) => return self.drain_for_removal(index),
            Step::UndoDrain(_) => self.with_brokers(|world, b| world.end_drain(b, index))?,
            Step::AwaitReplicas => return self.await_replicas(),
            Step::AwaitEnd(_) => return Ok(self.nodes[index].cluster.is_none()),
            Step::Wait(time) => {
                return Ok(now >= self.operated().operator.step_began() + nanos(time));
            }
            Step::NoteStopsInTurn => {
                if let Some(workers) = &mut self.operated().workers {
                    workers.note_stops_in_turn(now);
                }
            }
            Step::NoteOutage { begins } => {
                if let Some(workers) = &mut self.operated().workers {
                    workers.note_outage(now, begins);
                }
            }
            Step::Forget(_) => return self.forget_everywhere(index),
            Step::Stop(_) => self.leave(index, true)?,
            Step::Kill(_) => self.crash(index, DiskFate::Keep, false),
            Step::Start(_) => self.start(index, u32::MAX)?,
            Step::Wipe { keeps_address, .. } => self.wipe(index, keeps_address)?,
            Step::Vanish(_) => self.vanish(index),
            Step::RaiseFactor => return self.raise_factor(),
        }
        // The rules that need a quiet cluster count from here.
        self.quiet_since = self.quiet_since.max(self.now);
        Ok(true)
    }

    fn check_progress(&mut self, step: Step) -> Result {
        let since = self.quiet_since.max(self.operated().operator.step_began());
        // A drain waits for the jobs that are running.
        let job_max =
            self.operated().plan.everything.as_ref().map(crate::plan::Everything::job_max);
        let time_max = STEP_MAX + job_max.unwrap_or_default();
        let time = self.now.saturating_sub(since);
        if time < nanos(time_max) {
            return Ok(());
        }
        let mut what = format!("step={step:?}");
        self.with_brokers(|world, b| {
            for index in 0..world.nodes.len() {
                let reasons = world.on_machine(b, index, |machine| {
                    let needs = (step.node() == Some(index)).then(|| {
                        (Executor::new(machine).needs(), Executor::new(machine).unfinished())
                    });
                    let (replicator, now) = (machine.replicator(), machine.now().mono);
                    let (shortage, absent) =
                        (replicator.why_under_replicated(now), replicator.absent_nodes(now));
                    format!(" n{index}={needs:?},{shortage:?},{absent:?}")
                });
                what.extend(reasons);
            }
            Err(violation("R13", "procedure-ends", step.node().unwrap_or(0), what))
        })
    }

    /// The machine is lost with its disk. The next process at this place is a new node.
    fn wipe(&mut self, index: usize, keeps_address: bool) -> Result {
        let id = self.nodes[index].id;
        if self.nodes[index].has_left {
            self.operated().operator.note_removed(id);
        } else {
            self.note_lost_machine();
            if self.is_any_node_away()? {
                self.operated().operator.note_second_failure();
            }
        }
        self.crash(index, DiskFate::Destroyed, false);
        self.apply_disk_fate(index);
        let b = self.operated();
        b.operator.note_lost(id);
        b.hosts[index].machine += u32::from(!keeps_address);
        Ok(())
    }

    /// The machine is lost with its disk, its name and its address.
    fn vanish(&mut self, index: usize) {
        self.note_lost_machine();
        self.destroy_machine(index);
    }

    fn note_lost_machine(&mut self) {
        let now = self.now;
        if let Some(workers) = &mut self.operated().workers {
            workers.note_lost_machine(now);
        }
    }

    /// Whether a member does not run, or misses a node that it expects.
    fn is_any_node_away(&mut self) -> Result<bool> {
        let mut is_away = false;
        self.with_brokers(|world, b| {
            let mut members = (0..world.nodes.len()).filter(|&index| !world.nodes[index].has_left);
            is_away = members.any(|index| {
                let absent =
                    world.on_machine(b, index, |it| it.replicator().absent_nodes(it.now().mono));
                absent.is_none_or(|absent| !absent.is_empty())
            });
            Ok(())
        })?;
        Ok(is_away)
    }

    /// Whether a member has not found its cluster. If it is new, only it can say so.
    fn is_any_node_alone(&self) -> bool {
        let clusters = Vec::from_iter(self.nodes.iter().filter_map(|node| node.cluster.as_ref()));
        clusters.len() > 1 && clusters.iter().any(|it| it.membership().active().is_empty())
    }

    /// `grapevine members forget`, for a removed node that `status -wait` names. If a disk is lost
    /// while another node is away, no node may be left that knows of the removal.
    fn forget_removed_nodes(&mut self) -> Result {
        self.with_brokers(|world, b| {
            let removed = b.operator.removed_before_second_failure().to_vec();
            for index in (0..world.nodes.len()).filter(|_| !removed.is_empty()) {
                world.on_machine(b, index, |machine| {
                    let absent = machine.replicator().absent_nodes(machine.now().mono);
                    for absent in absent.iter().filter(|it| removed.contains(&it.node)) {
                        Executor::new(machine).forget_node(absent.node);
                    }
                });
                world.run_replicator(b, index)?;
            }
            Ok(())
        })
    }

    /// `grapevine drain -wait`
    fn drain_for_removal(&mut self, index: usize) -> Result<bool> {
        let mut is_drained = false;
        self.with_brokers(|world, b| {
            let host = &b.hosts[index];
            if host.process.is_none() {
                return Ok(());
            }
            // A real node remembers its drain when it crashes.
            if host.leaving == Leaving::No {
                return world.set_draining(b, index, true);
            }
            let is_empty = world.has_nothing_left(b, index);
            is_drained = b.hosts[index].is_drained && is_empty;
            if is_drained { world.check_replicas(b, Some(index)) } else { Ok(()) }
        })?;
        Ok(is_drained)
    }

    /// `grapevine members forget`, once the others regard the node as down.
    fn forget_everywhere(&mut self, index: usize) -> Result<bool> {
        let Some(id) = self.operated().operator.last_lost() else { return Ok(true) };
        let mut clusters = self.nodes.iter().filter_map(|node| node.cluster.as_ref());
        if clusters.any(|cluster| cluster.membership().active().contains_key(&id)) {
            return Ok(false);
        }
        let mut is_heard = false;
        self.with_brokers(|world, b| {
            for other in (0..world.nodes.len()).filter(|other| *other != index) {
                is_heard |=
                    world.on_machine(b, other, |it| Executor::new(it).forget_node(id)).is_some();
                world.run_replicator(b, other)?;
            }
            Ok(())
        })?;
        Ok(is_heard)
    }

    /// `POST /topic/replicas`, for each topic and at each node that runs.
    fn raise_factor(&mut self) -> Result<bool> {
        let mut is_heard = false;
        self.with_brokers(|world, b| {
            let factor = b.factor() as u8 + 1;
            let topics = Vec::from_iter((0..b.topics).map(names::topic));
            for index in 0..world.nodes.len() {
                let asked = world.on_machine(b, index, |machine| {
                    for topic in &topics {
                        // A node that stops refuses it, and learns it from the others.
                        _ = Executor::new(machine).set_factor(topic, factor);
                    }
                });
                is_heard |= asked.is_some();
                world.run_replicator(b, index)?;
            }
            if is_heard {
                b.operator.note_factor(factor.into());
            }
            Ok(())
        })?;
        Ok(is_heard)
    }

    /// `grapevine status -wait`, at the node that was started last.
    fn await_replicas(&mut self) -> Result<bool> {
        self.forget_removed_nodes()?;
        let are_all_here = !self.is_any_node_away()? && !self.is_any_node_alone();
        let mut is_over = false;
        self.with_brokers(|world, b| {
            let mut members = (0..world.nodes.len()).filter(|&index| !world.nodes[index].has_left);
            let is_clean = are_all_here
                && members.all(|index| {
                    world.on_machine(b, index, |it| it.replicator().under_replicated_messages())
                        == Some(0)
                });
            is_over = b.operator.note_poll(is_clean) == CLEAN_POLLS;
            if is_over { world.check_replicas(b, None) } else { Ok(()) }
        })?;
        Ok(is_over)
    }

    /// R12: any one machine may be lost now. After a drain, that concerns the messages that the
    /// `drained` node has, and the disks of the others.
    fn check_replicas(&self, b: &mut Brokers, drained: Option<usize>) -> Result {
        let stays = |index: &usize| !self.nodes[*index].has_left && Some(*index) != drained;
        let staying = Vec::from_iter((0..self.nodes.len()).filter(stays));
        let mut replicas = BTreeMap::<u64, usize>::new();
        for &index in &staying {
            let numbers = readable(&b.hosts[index].store).into_iter().map(|(_, number)| number);
            for number in BTreeSet::from_iter(numbers) {
                *replicas.entry(number).or_default() += 1;
            }
        }
        let concerned = drained.map(|index| needed_at(b, index));
        let wanted = b.factor().min(staying.len());
        b.replica_ledger.are_replicated(&replicas, wanted, concerned.as_ref(), self.now)
    }
}

/// The messages on a node's disk that it does not know to be finished, or that it retains.
fn needed_at(b: &Brokers, index: usize) -> BTreeSet<u64> {
    let host = &b.hosts[index];
    let Some(replicator) = host.process.as_ref().and_then(|it| it.replicator()) else {
        return BTreeSet::new();
    };
    let needed = records(&host.store).into_iter().filter(|((chapter, seq), _)| {
        replicator
            .state(chapter)
            .is_some_and(|(state, _)| state.first_needed(*seq, seq + 1) == *seq)
    });
    needed.map(|(_, number)| number).collect()
}
