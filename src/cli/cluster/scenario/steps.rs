//! Turns the faults of a plan, which have durations and overlap, into actions at fixed times.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_simulations::plan::{DiskFate, Fault, Partition, Plan};

use crate::cli::cluster::action::Action;
use crate::cli::cluster::cuts::Cuts;
use crate::cli::cluster::lookups::NodeSet;

/// The simulator spreads the first starts a little. Nodes that start within this time run when the
/// cluster is ready.
const FIRST_STARTS: Duration = Duration::from_secs(1);

/// All that happens at one time.
#[derive(Debug, Default)]
pub(super) struct Step {
    at: Duration,
    actions: Vec<Action>,
    event: String,
    surroundings: Surroundings,
}

/// What the faults do to clients that run beside nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Surroundings {
    /// The links that partitions cut.
    pub(super) cuts: Cuts,
    /// The nodes whose machines are destroyed, or are being replaced.
    pub(super) gone: NodeSet,
}

impl Step {
    /// The state after it.
    pub(super) const fn surroundings(&self) -> &Surroundings {
        &self.surroundings
    }

    pub(super) const fn at(&self) -> Duration {
        self.at
    }

    pub(super) fn actions(&self) -> &[Action] {
        &self.actions
    }

    /// The actions in words.
    pub(super) fn event(&self) -> &str {
        &self.event
    }
}

/// Something that the plan schedules. Numbers are indexes of faults, except for `Start`.
enum Event {
    Start(usize),
    Begin(usize),
    End(usize),
    Heal,
}

pub(super) fn first_nodes(plan: &Plan) -> NodeSet {
    (0..plan.nodes).filter(|node| plan.starts[*node].is_some_and(|at| at < FIRST_STARTS)).collect()
}

/// The steps in their order. The last one is the end of the plan, and has no actions.
pub(super) fn of(plan: &Plan) -> Vec<Step> {
    let mut timeline = Timeline {
        plan,
        steps: Vec::new(),
        now: Duration::ZERO,
        active: BTreeSet::new(),
        running: first_nodes(plan),
        returning: NodeSet::new(),
        destroyed: NodeSet::new(),
        leaving: NodeSet::new(),
    };
    for (at, event) in events(plan) {
        timeline.now = at;
        match event {
            Event::Start(node) => timeline.start(node),
            Event::Begin(fault) => timeline.begin(fault),
            Event::End(fault) => timeline.end(fault),
            Event::Heal => timeline.heal(),
        }
        let surroundings = timeline.surroundings();
        if let Some(step) = timeline.steps.last_mut().filter(|step| step.at == at) {
            step.surroundings = surroundings;
        }
    }
    let (event, surroundings) = ("the end".to_owned(), timeline.surroundings());
    timeline.steps.push(Step { at: plan.end, actions: Vec::new(), event, surroundings });
    timeline.steps
}

fn events(plan: &Plan) -> Vec<(Duration, Event)> {
    let mut events = Vec::new();
    for (node, start) in plan.starts.iter().enumerate() {
        events.extend(start.filter(|at| *at >= FIRST_STARTS).map(|at| (at, Event::Start(node))));
    }
    for (index, timed) in plan.faults.iter().enumerate() {
        if plan.heal_at.is_some_and(|heal| timed.at >= heal) {
            continue;
        }
        events.push((timed.at, Event::Begin(index)));
        events.extend(timed.lasts.map(|lasts| (timed.at + lasts, Event::End(index))));
        if let Fault::Crash { node, restart, .. } | Fault::Leave { node, restart } = timed.fault {
            events.extend(restart.map(|down| (timed.at + down, Event::Start(node))));
        }
        if let Fault::Replace { node, gap, .. } = timed.fault {
            events.push((timed.at + gap, Event::Start(node)));
        }
    }
    events.extend(plan.heal_at.map(|at| (at, Event::Heal)));
    events.retain(|(at, _)| *at < plan.end);
    events.sort_by_key(|(at, _)| *at);
    events
}

/// The steps up to `now`, and the state that they lead to.
struct Timeline<'a> {
    plan: &'a Plan,
    steps: Vec<Step>,
    now: Duration,
    /// The indexes of the faults that have begun and not ended.
    active: BTreeSet<usize>,
    running: NodeSet,
    /// Nodes that are down, and start again at the latest with the healing.
    returning: NodeSet,
    /// Nodes whose machines are gone, so that their ports do not even refuse connections.
    destroyed: NodeSet,
    /// Nodes that stop, and whose machines are then replaced.
    leaving: NodeSet,
}

impl Timeline<'_> {
    fn surroundings(&self) -> Surroundings {
        let mut cuts = Cuts::default();
        for index in &self.active {
            if let Fault::Partition(partition) = &self.plan.faults[*index].fault {
                cuts.add(partition, self.plan.nodes);
            }
        }
        Surroundings { cuts, gone: &self.destroyed | &self.leaving }
    }

    fn begin(&mut self, index: usize) {
        self.active.insert(index);
        let timed = &self.plan.faults[index];
        match timed.fault {
            Fault::Partition(ref partition) => {
                self.update_links();
                self.say(&describe(self.plan, partition));
            }
            Fault::Replace { node, is_graceful: true, .. } => {
                self.leaving.insert(node);
                self.add(Action::Stop, "stop", node);
                self.note_down(node, false);
            }
            Fault::Crash { node, disk: DiskFate::Destroyed, .. } | Fault::Replace { node, .. } => {
                self.destroyed.insert(node);
                self.update_links();
                self.add(Action::LoseDisk, "destroy the machine of", node);
                self.note_down(node, false);
            }
            Fault::Crash { node, disk: DiskFate::Lose, .. } => {
                self.add(Action::LoseDisk, "kill and wipe", node);
                self.note_down(node, true);
            }
            Fault::Crash { node, .. } => {
                self.add(Action::Kill, "kill", node);
                self.note_down(node, true);
            }
            Fault::Leave { node, restart } => {
                self.add(Action::Stop, "stop", node);
                self.note_down(node, restart.is_some());
            }
            Fault::Start { node } => self.start(node),
            Fault::Pause { node } => self.add(Action::Freeze, "freeze", node),
            _ => unreachable!("a scenario with the fault {} is refused", timed.fault.name()),
        }
    }

    fn end(&mut self, index: usize) {
        let was_active = self.active.remove(&index);
        match self.plan.faults[index].fault {
            _ if !was_active => {}
            Fault::Partition(ref partition) => {
                self.update_links();
                self.say(&format!("heal {}", describe(self.plan, partition)));
            }
            Fault::Pause { node } if !self.is_paused(node) => {
                self.add(Action::Resume, "resume", node);
            }
            _ => {}
        }
    }

    fn heal(&mut self) {
        for index in self.active.clone() {
            self.end(index);
        }
        for node in self.returning.clone() {
            self.start(node);
        }
    }

    fn start(&mut self, node: usize) {
        if self.running.contains(&node) {
            return;
        }
        if self.destroyed.contains(&node) {
            self.destroyed.remove(&node);
            self.update_links();
        }
        if self.leaving.remove(&node) {
            self.add(Action::Discard, "discard the disk of", node);
        }
        self.running.insert(node);
        self.returning.remove(&node);
        self.add(Action::Start, "start", node);
        if self.is_paused(node) {
            self.add(Action::Freeze, "freeze", node);
        }
    }

    fn note_down(&mut self, node: usize, returns: bool) {
        let was_running = self.running.remove(&node);
        if !returns {
            self.returning.remove(&node);
        } else if was_running {
            self.returning.insert(node);
        }
    }

    fn is_paused(&self, node: usize) -> bool {
        self.active.iter().any(|index| self.plan.faults[*index].fault == Fault::Pause { node })
    }

    /// Sets all links anew, because two partitions may cut the same one.
    fn update_links(&mut self) {
        let mut actions = vec![Action::Heal];
        for index in &self.active {
            if let Fault::Partition(partition) = &self.plan.faults[*index].fault {
                actions.push(Action::Cut(partition.clone()));
            }
        }
        for node in &self.destroyed {
            actions.push(Action::Cut(Partition::Split(vec![vec![*node]])));
        }
        self.step().actions.extend(actions);
    }

    fn add(&mut self, action: fn(usize) -> Action, verb: &str, node: usize) {
        self.step().actions.push(action(node));
        self.say(&format!("{verb} {}", self.plan.name_of(node)));
    }

    fn say(&mut self, words: &str) {
        let event = &mut self.step().event;
        if !event.is_empty() {
            event.push_str("; ");
        }
        event.push_str(words);
    }

    fn step(&mut self) -> &mut Step {
        if self.steps.last().is_none_or(|step| step.at != self.now) {
            self.steps.push(Step { at: self.now, ..Step::default() });
        }
        self.steps.last_mut().expect("there is one now")
    }
}

/// A partition in the words of the prompt, where that has some.
fn describe(plan: &Plan, partition: &Partition) -> String {
    let name = |node: &usize| plan.name_of(*node);
    let group = |nodes: &Vec<usize>| Vec::from_iter(nodes.iter().map(name)).join(",");
    match partition {
        Partition::Split(groups) => {
            format!("partition {}", Vec::from_iter(groups.iter().map(group)).join(" "))
        }
        Partition::Oneway { from, to } => format!("cut {} -> {}", group(from), group(to)),
        Partition::Links(links) => {
            let links = links.iter().map(|(one, other)| format!("{} {}", name(one), name(other)));
            format!("cut {}", Vec::from_iter(links).join(" and "))
        }
        Partition::Bridge { bridge, side } => {
            format!("partition {} with {} as a bridge", group(side), name(bridge))
        }
        Partition::Star { hub } => format!("partition into a star around {}", name(hub)),
        Partition::Ring { .. } => "partition into a ring".to_owned(),
        Partition::Chain => "partition into a chain".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use grapevine_simulations::scenario::Scenario;

    use super::*;

    fn steps_of(faults: &str) -> Vec<Step> {
        let run = "run = { heal = '20s', end = '60s' }";
        let text =
            format!("schema = 1\ncluster.names = ['n1', 'n2', 'n3']\n{run}\nfault = [{faults}]");
        of(&Scenario::parse(&text, "test").unwrap().plan(0))
    }

    #[test]
    fn the_end_of_a_fault_leaves_those_that_overlap_it() {
        let steps = steps_of(
            "{ at = '2s', for = '4s', partition = { links = [[0, 1]] } },
             { at = '3s', for = '9s', partition = { links = [[0, 2]] } },
             { at = '4s', for = '3s', pause = { node = 1 } },
             { at = '5s', for = '3s', pause = { node = 1 } }",
        );
        let at = |seconds| steps.iter().find(|it| it.at.as_secs() == seconds).map(Step::actions);
        assert_eq!(at(6).unwrap(), [Action::Heal, Action::Cut(Partition::Links(vec![(0, 2)]))]);
        assert_eq!(at(7), None);
        assert_eq!(at(8).unwrap(), [Action::Resume(1)]);
    }

    #[test]
    fn the_healing_starts_a_crashed_node_but_not_one_that_has_left() {
        let steps =
            steps_of("{ at = '2s', crash = { node = 0 } }, { at = '2s', leave = { node = 1 } }");
        let events = Vec::from_iter(steps.iter().map(|it| (it.at.as_secs(), it.event())));
        assert_eq!(events, [(2, "kill n1; stop n2"), (20, "start n1"), (60, "the end")]);
    }
}
