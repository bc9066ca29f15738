//! Records a run in little memory, for drawing.
//!
//! Finds the possible causes of an event: earlier events at its node, and those before received
//! messages.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use grapevine_engine::BlockedLinks;

use crate::execute::execute;
use crate::expect::{self, Miss};
use crate::outcome::{Outcome, Violation};
use crate::plan::{DiskFate, Fault, Partition, Plan};
use crate::render::answers::Answers;
use crate::render::heat::Heat;
use crate::render::partitions;
use crate::render::traffic::{Traffic, push_recent};
use crate::render::views::Views;
use crate::trace::{MemberChange, ProcessChange, Record, Recorder, Sample, What};
use crate::world::Lookups;

/// Records a run for [`html`](super::html) and [`svg`](super::svg()).
///
/// Memory depends on the number of nodes and faults, not on the length of the run. It is some MB
/// for 100 nodes and some tens of MB for 1000.
#[derive(Debug, Default)]
pub struct Recording {
    pub(super) nodes: usize,
    pub(super) groups: Vec<(String, Vec<usize>)>,
    pub(super) views: Views,
    pub(super) traffic: Traffic,
    pub(super) heat: Heat,
    pub(super) answers: Answers,
    /// For each node: time, new state and epoch of each change.
    pub(super) process_changes: Vec<Vec<(u64, ProcessChange, u64)>>,
    /// For each fault of the plan: its real start and end.
    pub(super) spans: Vec<Span>,
    /// For each partition that began: when each side noticed it.
    pub(super) noticed: Vec<Notice>,
    pub(super) healed: Option<u64>,
    /// The running nodes that some node has declared dead.
    pub(super) mistaken: BTreeSet<usize>,
    pub(super) end: u64,
    pub(super) history: Option<CausalHistory>,
    /// For each node and owner: epoch and version of the node's replica. Small clusters only.
    pub(super) applied: Vec<(u64, u64)>,
    /// For each node: the version of its own state.
    pub(super) written: Vec<u64>,
    /// The command that draws this run again, if known.
    pub(super) command: Option<String>,
    faults: Vec<Fault>,
    /// The last events of the run.
    recent: VecDeque<Record>,
    /// The expectation that this run is known to miss.
    miss: Option<Miss>,
}

/// Start and end of a fault, in ns.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Span {
    /// `None`: the fault never began.
    pub from: Option<u64>,
    /// `None`: the fault lasted until the end of the run, or was a single event.
    pub to: Option<u64>,
}

/// When the sides of a partition noticed it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Notice {
    /// Index of the fault.
    pub fault: usize,
    /// Its sides.
    pub sides: Vec<Vec<usize>>,
    blocked_links: BlockedLinks,
    /// For each side: number of views that still list an unreachable node.
    still_listed: Vec<u32>,
    /// For each side: when that number became 0.
    pub at: Vec<Option<u64>>,
    /// Whether the partition still lasts.
    is_open: bool,
    /// Whether a process started or ended meanwhile. The times are then not shown.
    pub is_spoiled: bool,
}

impl Recording {
    /// An empty recording for a run of this plan.
    pub fn new(plan: &Plan) -> Self {
        let groups = partitions::groups(plan);
        let detail = if plan.nodes <= super::views::DETAIL_NODES_MAX { plan.nodes } else { 0 };
        Self {
            nodes: plan.nodes,
            views: Views::new(plan),
            answers: Answers::new(plan.nodes, None),
            traffic: Traffic::new(plan, &groups),
            process_changes: vec![Vec::new(); plan.nodes],
            spans: vec![Span::default(); plan.faults.len()],
            applied: vec![(0, 0); detail * detail],
            written: vec![0; plan.nodes],
            faults: plan.faults.iter().map(|timed| timed.fault.clone()).collect(),
            groups,
            ..Self::default()
        }
    }

    /// Sets the command that draws this run again: `simulate render case-a-2a.sim`.
    pub fn named(mut self, command: String) -> Self {
        self.command = Some(command);
        self
    }

    /// Records the run again if it missed an expectation. Only its end tells which topic, packets
    /// and events have to be kept for that.
    pub fn focused(self, plan: &Plan, outcome: &Outcome) -> Self {
        let Some(miss) = expect::miss(plan, outcome) else { return self };
        let topic = miss.view().and_then(|view| view.topic.clone());
        let mut again = Self {
            answers: Answers::new(plan.nodes, topic),
            miss: Some(miss),
            command: self.command,
            ..Self::new(plan)
        };
        execute(plan, Some(&mut again));
        again
    }

    /// Keeps the packets and the causes of a missed expectation, once `next` is beyond its repair.
    fn pass_miss(&mut self, next: &Record) {
        let Some(miss) = self.miss.as_ref().filter(|_| self.history.is_none()) else { return };
        let is_beyond = match miss.repair() {
            Some((repair, _)) => next.i > repair.event,
            None => Duration::from_nanos(next.t) > miss.at(),
        };
        if is_beyond {
            self.traffic.edge(next.t);
            self.history = Some(CausalHistory::of(&self.recent, miss.node()));
        }
    }

    /// Nodes in the order of their lanes.
    pub(super) fn order(&self) -> Vec<usize> {
        self.groups.iter().flat_map(|(_, nodes)| nodes.iter().copied()).collect()
    }

    /// Start and end of a fault. If no end was recorded, the method uses the planned one.
    pub(super) fn span(&self, plan: &Plan, index: usize) -> Option<(u64, u64)> {
        let span = self.spans.get(index)?;
        let from = span.from?;
        let timed = &plan.faults[index];
        let nanos = |duration: Duration| duration.as_nanos() as u64;
        let planned = match (&timed.fault, timed.lasts) {
            (_, Some(lasts)) => from + nanos(lasts),
            (Fault::Crash { node, .. } | Fault::Leave { node, .. }, None) => self.process_changes
                [*node]
                .iter()
                .find(|(t, to, _)| *t > from && *to == ProcessChange::Up)
                .map_or(self.end, |(t, _, _)| *t),
            (Fault::Start { .. } | Fault::Burst { .. } | Fault::Tombstone { .. }, None) => from,
            (Fault::Clock { rate, .. }, None) if (*rate - 1.0).abs() < f64::EPSILON => from,
            (_, None) => self.healed.unwrap_or(self.end),
        };
        // The healing does not bring a destroyed machine back.
        let is_for_good = matches!(timed.fault, Fault::Crash { disk: DiskFate::Destroyed, .. });
        let to = span.to.filter(|to| *to > from && !is_for_good).unwrap_or(planned);
        // A node may start again long before the healing.
        let has_restart = matches!(timed.fault, Fault::Crash { .. } | Fault::Leave { .. });
        let to = if has_restart { to.min(planned) } else { to };
        Some((from, to.min(self.end).max(from)))
    }

    fn fault(&mut self, t: u64, index: usize, begins: bool) {
        let Some(span) = self.spans.get_mut(index) else { return };
        if begins {
            span.from.get_or_insert(t);
        } else {
            span.to = Some(t);
        }
        self.traffic.edge(t);
        if let Fault::Partition(partition) = self.faults[index].clone() {
            if begins {
                self.watch(t, index, &partition);
            } else {
                self.close(|notice| notice.fault == index);
            }
        }
    }

    fn close(&mut self, which: impl Fn(&Notice) -> bool) {
        for it in self.noticed.iter_mut().filter(|notice| which(notice)) {
            it.is_open = false;
        }
    }

    /// Starts to count which nodes still list unreachable ones.
    fn watch(&mut self, t: u64, fault: usize, partition: &Partition) {
        let sides = partitions::sides(partition, self.nodes);
        if sides.len() < 2 || matches!(partition, Partition::Oneway { .. }) {
            return;
        }
        let blocked_links = BlockedLinks::of(partition, self.nodes);
        let unreachable = |&node: &usize| {
            let listed =
                self.views.members_of(node).filter(|&about| blocked_links.contains(node, about));
            if self.views.runs(node) { listed.count() as u32 } else { 0 }
        };
        let still_listed: Vec<u32> =
            sides.iter().map(|it| it.iter().map(unreachable).sum()).collect();
        let at = still_listed.iter().map(|left| (*left == 0).then_some(t)).collect();
        let notice = Notice {
            fault,
            sides,
            blocked_links,
            still_listed,
            at,
            is_open: true,
            is_spoiled: false,
        };
        self.noticed.push(notice);
    }

    fn member(&mut self, t: u64, node: usize, about: usize, to: MemberChange) {
        let was = self.views.lists(node, about);
        if to == MemberChange::Down && was && self.views.runs(about) {
            self.mistaken.insert(about);
        }
        self.views.member(t, node, about, to);
        let is = self.views.lists(node, about);
        if was == is {
            return;
        }
        for notice in self.noticed.iter_mut().filter(|notice| notice.is_open) {
            if !notice.blocked_links.contains(node, about) {
                continue;
            }
            let Some(side) = notice.sides.iter().position(|side| side.contains(&node)) else {
                continue;
            };
            notice.still_listed[side] =
                notice.still_listed[side].saturating_add_signed(if is { 1 } else { -1 });
            if notice.still_listed[side] == 0 && notice.at[side].is_none() {
                notice.at[side] = Some(t);
            }
        }
    }

    fn process(&mut self, t: u64, node: usize, to: ProcessChange, epoch: u64) {
        self.process_changes[node].push((t, to, epoch));
        self.views.process(t, node, to);
        if matches!(to, ProcessChange::Crashed | ProcessChange::Left) {
            self.answers.ended(t, node);
        }
        for notice in self.noticed.iter_mut() {
            notice.is_spoiled |= notice.is_open;
        }
        self.traffic.edge(t);
    }
}

impl Recorder for Recording {
    fn record(&mut self, record: &Record) {
        self.pass_miss(record);
        push_recent(&mut self.recent, record.clone(), RECENT_MAX);
        self.traffic.record(record);
        self.end = self.end.max(record.t);
        let node = record.n.map(|node| node as usize).filter(|node| *node < self.nodes);
        match (&record.what, node) {
            (What::Member { about, to }, Some(node)) if (*about as usize) < self.nodes => {
                self.member(record.t, node, *about as usize, *to);
            }
            (What::Process { to, epoch }, Some(node)) => self.process(record.t, node, *to, *epoch),
            (What::Fault { index, begins }, _) => self.fault(record.t, *index as usize, *begins),
            (What::Heal, _) => {
                self.healed = Some(record.t);
                self.traffic.edge(record.t);
                self.close(|_| true);
            }
            (What::Write { ver, .. }, Some(node)) => self.written[node] = *ver,
            (What::Apply { owner, epoch, ver }, Some(node))
                if (*owner as usize) < self.applied.len().isqrt() =>
            {
                self.applied[node * self.nodes + *owner as usize] = (*epoch, *ver);
            }
            _ => {}
        }
    }

    fn sample(&mut self, sample: &Sample) {
        self.end = self.end.max(sample.t);
        self.heat.sample(sample);
        self.views.sampled(sample.t);
    }

    fn lookups(&mut self, t: u64, node: usize, lookups: &Lookups<'_>) {
        self.answers.update(t, node, lookups);
    }

    fn end(&mut self, at: Duration, violation: Option<&Violation>) {
        self.end = at.as_nanos() as u64;
        self.traffic.end(self.end, violation.is_some());
        if let Some(violation) = violation {
            self.history = Some(CausalHistory::of(&self.recent, violation.node));
        }
    }
}

/// Number of events kept in case a rule breaks.
const RECENT_MAX: usize = 20_000;
/// Maximum number of causes shown.
pub(super) const WHY_MAX: usize = 20;

/// Possible causes of a violation.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct CausalHistory {
    /// Ids of the messages that connect the causes.
    pub messages: BTreeSet<u64>,
    /// The last causes, oldest first. Timers and unrelated messages are left out.
    pub why: Vec<Record>,
}

impl CausalHistory {
    /// Follows the causes back from the last of the `recent` events of a node.
    fn of(recent: &VecDeque<Record>, node: Option<usize>) -> Self {
        let mut history = Self::default();
        let mut reached = BTreeSet::from_iter(node.map(|node| node as u32));
        let mut wanted = BTreeSet::new();
        for record in recent.iter().rev() {
            let is_cause = match &record.what {
                What::Recv { id, .. } => {
                    record.n.is_some_and(|node| reached.contains(&node)) && wanted.insert(*id)
                }
                What::Send { id, .. } => {
                    let is_wanted = wanted.contains(id);
                    if is_wanted {
                        history.messages.insert(*id);
                        reached.extend(record.n);
                    }
                    is_wanted
                }
                What::Drop { .. } | What::Timer => false,
                What::Fault { .. } | What::Heal => true,
                _ => record.n.is_some_and(|node| reached.contains(&node)),
            };
            if is_cause && history.why.len() < WHY_MAX {
                history.why.push(record.clone());
            }
        }
        history.why.reverse();
        history
    }
}
