//! Runs a [`Plan`] on the cores that ship.
//!
//! ```text
//! Queue --(time, Event)--> World --Input--> Cluster of a node
//!   ^                        |                  | Output
//!   +--- network, streams, disks, clocks <------+        after every input: oracle, hash, recorder
//! ```
//!
//! Times in this module are in ns from the start of the run. A core sees only the clocks of its own
//! node.

mod arrivals;
pub(crate) mod broker;
mod clock;
mod dns;
mod evidence;
mod faults;
mod hooks;
mod incarnations;
mod keys;
mod lookups;
mod node;
mod outputs;
mod progress;
mod queue;
mod record;
mod replacements;
mod samples;
mod streams;
mod work;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use grapevine_gossip::cluster::{Cluster, Input};
use grapevine_hooks::coverage::watch;
use grapevine_protocol::Moment;

use crate::broker::Brokers;
use crate::coverage::Pairs;
use crate::network::Network;
use crate::oracle::{Oracle, violation};
use crate::outcome::{Outcome, Stats, Violation};
use crate::plan::Plan;
use crate::rng::Domain;
use crate::trace::{Recorder, SAMPLE_PERIOD};

use node::{Arrival, Node};
use queue::{Event, Queue, Task};
use streams::Pipes;

pub(crate) use hooks::{Action, Cause, End, NodeView, key_name, producer, topic_name};
pub(crate) use incarnations::{quickest_timings, slowest_timings};
pub use lookups::Lookups;
pub(crate) use node::index_of;
pub use progress::Progress;
use progress::{kind, summary};

/// Time between checks of the rules about all nodes.
pub const CHECK_PERIOD: Duration = Duration::from_millis(500);

/// Most wakes of one node at one instant. More would mean an endless loop.
const WAKES_AT_ONCE_MAX: u32 = 10_000;

/// Time after which an event of a paused broker is retried.
const STANDSTILL: Duration = Duration::from_millis(50);

/// The last wake of any node, by which an endless loop is noticed.
#[derive(Clone, Copy, Default)]
struct LastWake {
    at: u64,
    node: usize,
    /// How often the node was woken before at the same instant.
    repeats: u32,
}

/// A run in progress.
pub struct World<'r> {
    plan: Plan,
    end: u64,
    now: u64,
    queue: Queue,
    nodes: Vec<Node>,
    network: Network,
    pipes: Pipes,
    oracle: Oracle,
    recorder: Option<&'r mut dyn Recorder>,
    stats: Stats,
    /// The second of the run in which bytes are being counted, and those of each node so far.
    second: u64,
    second_bytes: Vec<u64>,
    messages: u64,
    hash: u64,
    checkpoints: Vec<u64>,
    /// The places in the plan of the faults that are active.
    active: BTreeSet<usize>,
    is_healed: bool,
    pairs: Pairs,
    workload: Domain,
    brokers: Option<Box<Brokers>>,
    /// Since when no fault is active (ns). `u64::MAX`: some fault is.
    quiet_since: u64,
    /// Until when the seeds' names give wrong answers (ns).
    dns_stale_until: u64,
    last_wake: LastWake,
    /// Whether a timer caused the outputs that are carried out.
    is_waking: bool,
    progress: Rc<Cell<Progress>>,
}

impl<'r> World<'r> {
    /// The world of `plan` at its start.
    pub fn new(plan: &Plan) -> Self {
        let mut world = Self {
            end: nanos(plan.end),
            now: 0,
            queue: Queue::default(),
            nodes: (0..plan.nodes).map(|index| Node::new(plan, index)).collect(),
            network: Network::new(plan),
            pipes: Pipes::default(),
            oracle: Oracle::new(plan),
            recorder: None,
            stats: Stats::default(),
            second: 0,
            second_bytes: vec![0; plan.nodes],
            messages: 0,
            hash: plan.seed,
            checkpoints: Vec::new(),
            active: BTreeSet::new(),
            is_healed: false,
            pairs: Pairs::default(),
            workload: Domain::new(plan.seed, "workload"),
            brokers: Brokers::new(plan),
            quiet_since: 0,
            dns_stale_until: 0,
            last_wake: LastWake::default(),
            is_waking: false,
            progress: Rc::default(),
            plan: plan.clone(),
        };
        world.schedule();
        world
    }

    /// Stops after `end` instead of at the plan's end. Such a run skips the checks that belong to
    /// the plan's end.
    pub fn until(mut self, end: Duration) -> Self {
        self.end = self.end.min(nanos(end));
        self
    }

    /// Runs to the end, or to the first violation.
    pub fn run(self, recorder: Option<&'r mut dyn Recorder>) -> Outcome {
        let deviation = self.plan.knobs.buggify;
        let seed = Domain::new(self.plan.seed, "buggify").draw(&[]).bits(0);
        let (mut outcome, reached) = watch(deviation, seed, || self.run_watched(recorder));
        outcome.stats.coverage.extend(reached.names().map(str::to_owned));
        outcome
    }

    fn run_watched(mut self, recorder: Option<&'r mut dyn Recorder>) -> Outcome {
        self.recorder = recorder;
        if self.recorder.is_some() {
            self.queue.add(0, Event::Sample);
        }
        let mut result = self.run_events();
        if result.is_ok() {
            self.now = self.end;
        }
        self.fill_seconds();
        if result.is_ok() {
            result = self.finish();
        }
        let violation = result.err().map(|violation| Violation {
            at: Duration::from_nanos(self.now),
            event: self.stats.events,
            ..violation
        });
        self.oracle.views.measured(self.moment(), &mut self.stats);
        self.keep_findings(None);
        self.close_stats();
        self.stats.coverage.extend(self.pairs.names());
        if let Some(recorder) = self.recorder {
            recorder.end(Duration::from_nanos(self.now), violation.as_ref());
        }
        Outcome { hash: self.hash, checkpoints: self.checkpoints, stats: self.stats, violation }
    }

    fn run_events(&mut self) -> Result<(), Violation> {
        while let Some((at, event)) = self.queue.next(self.end) {
            self.now = at;
            self.note_progress(event.node());
            self.happen(event)?;
            self.keep_findings(None);
        }
        Ok(())
    }

    /// The world of the same plan at an earlier time. Runs are deterministic, so it is exactly what
    /// this one was then.
    fn as_it_was(&self, then: Duration) -> Result<World<'static>, Violation> {
        let mut world = World::new(&self.plan).until(then);
        let seed = Domain::new(self.plan.seed, "buggify").draw(&[]).bits(0);
        watch(self.plan.knobs.buggify, seed, || world.run_events()).0?;
        Ok(world)
    }

    /// Adds the plan's starts, faults and healing to the queue.
    fn schedule(&mut self) {
        for (node, start) in (0..).zip(&self.plan.starts) {
            if let Some(at) = start {
                self.queue.add(nanos(*at), Event::Start { node, fault: u32::MAX });
            }
        }
        for (fault, timed) in (0..).zip(&self.plan.faults) {
            if self.plan.heal_at.is_none_or(|heal| timed.at < heal) {
                self.queue.add(nanos(timed.at), Event::Begin { fault });
            }
        }
        if let Some(heal) = self.plan.heal_at {
            self.queue.add(nanos(heal), Event::Heal);
        }
        self.queue.add(nanos(CHECK_PERIOD), Event::CheckAll);
        self.schedule_work();
        self.schedule_broker();
    }

    fn after(&mut self, delay: Duration, event: Event) {
        self.queue.add(self.now.saturating_add(nanos(delay)), event);
    }

    /// Schedules a task of the present process of a node.
    fn later(&mut self, delay: Duration, index: usize, task: Task) {
        self.after(
            delay,
            Event::Task { node: index as u32, incarnation: self.nodes[index].incarnation, task },
        );
    }

    fn moment(&self) -> Moment {
        Moment(self.now)
    }

    fn happen(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Datagram { to, packet } => self.datagram_arrives(to as usize, packet),
            Event::Wake { node } => self.wake(node as usize),
            Event::Resume { node } => {
                self.nodes[node as usize].resume_at = None;
                self.go_on(node as usize)
            }
            Event::Pipe { pipe, side } => self.deliver(pipe, side),
            Event::Start { node, fault } => self.start(node as usize, fault),
            Event::Task { node, incarnation, .. }
                if self.nodes[node as usize].incarnation != incarnation =>
            {
                Ok(())
            }
            Event::Task { node, task, .. } => self.run_task(node as usize, task),
            Event::Begin { fault } => self.begin_fault(fault as usize),
            Event::End { fault } => self.end_fault(fault as usize),
            Event::Remove { fault } => self.remove_machine(fault as usize),
            Event::Add { fault } => self.add_machine(fault as usize),
            Event::Junk { fault, number } => self.junk(fault as usize, number),
            Event::Churn { number } => self.churn(number),
            Event::Lookup { number } => self.lookup(number),
            Event::Broker(event) => self.broker(0, event),
            Event::Heal => self.heal(),
            Event::CheckAll => self.check_all(),
            Event::Sample => {
                self.sample();
                self.after(SAMPLE_PERIOD, Event::Sample);
                Ok(())
            }
        }
    }

    fn run_task(&mut self, index: usize, task: Task) -> Result<(), Violation> {
        match task {
            Task::Resolved(seed) => return self.give(index, Arrival::Resolved(seed)),
            Task::Written(write) => return self.written(index, write),
            Task::Booted => return self.booted(index),
            Task::Gone => self.end_process(index, End::Left),
            Task::Ping => return self.ping(index),
            Task::Broker(event)
                if self.nodes[index].is_paused() || self.waits_for_disk(index, event) =>
            {
                self.later(STANDSTILL, index, task)
            }
            Task::Broker(event) => return self.broker(index, event),
        }
        Ok(())
    }

    /// Gives something to a node's process. A process that is paused or busy gets it later.
    fn give(&mut self, index: usize, arrival: Arrival) -> Result<(), Violation> {
        let now = self.now;
        let node = &mut self.nodes[index];
        if node.cluster.is_none() {
            return Ok(());
        }
        if node.is_paused() || node.busy_until > now || !node.inbox.is_empty() {
            if let Some(dropped) = node.inbox.add(arrival) {
                self.drop_packet(index, &dropped, "buffer");
            }
            return self.go_on(index);
        }
        self.give_now(index, arrival)
    }

    /// Handles all that waits, as the agent does: datagrams first, then timers, then the rest.
    fn go_on(&mut self, index: usize) -> Result<(), Violation> {
        loop {
            let now = self.now;
            let node = &mut self.nodes[index];
            if node.cluster.is_none() || node.is_paused() {
                return Ok(());
            }
            if node.busy_until > now {
                if node.resume_at.is_none() {
                    node.resume_at = Some(node.busy_until);
                    self.queue.add(node.busy_until, Event::Resume { node: index as u32 });
                }
                return Ok(());
            }
            if let Some(packet) = node.inbox.datagrams.pop_front() {
                self.give_now(index, Arrival::Datagram(packet))?;
            } else if node.is_wake_due(now) {
                self.wake_now(index)?;
            } else if let Some(arrival) = node.inbox.others.pop_front() {
                self.give_now(index, arrival)?;
            } else {
                return Ok(());
            }
        }
    }

    fn wake(&mut self, index: usize) -> Result<(), Violation> {
        let now = self.now;
        let node = &mut self.nodes[index];
        if node.armed_at != now {
            return Ok(());
        }
        node.armed_at = u64::MAX;
        if node.is_paused() || node.busy_until > now || !node.inbox.is_empty() {
            return self.go_on(index);
        }
        if node.is_wake_due(now) { self.wake_now(index) } else { self.arm(index) }
    }

    fn wake_now(&mut self, index: usize) -> Result<(), Violation> {
        let last = self.last_wake;
        let is_again = last.at == self.now && last.node == index;
        let at_once = if is_again { last.repeats + 1 } else { 0 };
        self.last_wake = LastWake { at: self.now, node: index, repeats: at_once };
        if at_once > WAKES_AT_ONCE_MAX {
            let what = format!("wakes={at_once}");
            return Err(violation("V8", "no-storm", index, what));
        }
        let now = self.now;
        let outside = self.note_progress(Some(index as u32));
        self.read_keys(index);
        let node = &mut self.nodes[index];
        let time = node.clock.read(now);
        let Some(cluster) = node.cluster.as_mut() else { return Ok(()) };
        cluster.handle(time, Input::Wake);
        self.link(kind::WAKE, index, 0);
        self.record_timer(index);
        self.is_waking = true;
        let settled = self.take_outputs(index, Cause::Wake);
        self.keep_findings(None);
        self.is_waking = false;
        self.note_progress(outside);
        settled
    }

    /// Follows each call of a core: checks its state, carries out its outputs, and sets its next
    /// timer.
    fn take_outputs(&mut self, index: usize, cause: Cause) -> Result<(), Violation> {
        self.notice_missed_channels(index);
        let now = self.moment();
        let Some(cluster) = self.nodes[index].cluster.as_mut() else { return Ok(()) };
        let touched = cluster.take_touched();
        self.oracle.handled(index, cluster, &touched, now, cause)?;
        self.record_learned(index, &touched);
        self.record_lookups(index, &touched);
        if cause == Cause::Leave {
            self.regroup();
        }
        while let Some(output) = self.nodes[index].cluster.as_mut().and_then(Cluster::poll) {
            self.perform(index, output)?;
        }
        let node = &mut self.nodes[index];
        if let (Some(cluster), Some(rows)) = (&mut node.cluster, &node.rows) {
            cluster.publish_rows(rows);
        }
        if let Some(per_input) = node.slow {
            node.busy_until = self.now.saturating_add(per_input);
            return self.go_on(index);
        }
        self.arm(index)
    }

    /// Schedules the next wake of a node.
    fn arm(&mut self, index: usize) -> Result<(), Violation> {
        let node = &mut self.nodes[index];
        let Some(cluster) = &node.cluster else { return Ok(()) };
        if let Some(moment) = cluster.next_wake() {
            let at = node.clock.when(moment).max(self.now);
            if at < node.armed_at {
                node.armed_at = at;
                self.queue.add(at, Event::Wake { node: index as u32 });
            }
        }
        Ok(())
    }

    fn check_all(&mut self) -> Result<(), Violation> {
        self.after(CHECK_PERIOD, Event::CheckAll);
        self.sample_replicas();
        self.check_absences()?;
        let now = self.moment();
        let views: Vec<NodeView<'_>> = self.nodes.iter().map(Node::view).collect();
        self.oracle.check_all(&views, now)
    }

    fn finish(&mut self) -> Result<(), Violation> {
        let now = self.moment();
        if self.end < nanos(self.plan.end) {
            return Ok(());
        }
        let views: Vec<NodeView<'_>> = self.nodes.iter().map(Node::view).collect();
        self.oracle.finish(&views, now, &self.stats)?;
        self.finish_broker()
    }

    /// The node that has this address at present.
    fn index_of(&self, addr: SocketAddr) -> Option<usize> {
        let index = node::index_of(addr)?;
        (self.nodes.get(index)?.addr() == addr).then_some(index)
    }
}

/// Converts seconds to a duration. One that is too long becomes the longest possible.
fn pause(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
}

/// A duration in ns.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
