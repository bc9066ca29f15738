//! The manual's procedures as lists of steps, and how far an operator has got with them.

use std::collections::VecDeque;
use std::time::Duration;

use grapevine_gossip::NodeId;

use crate::rng::Draw;

/// Share of the full restarts in which the nodes stop one after another, and the longest time
/// between two of them.
const IN_TURN_SHARE: f64 = 0.5;
const STOP_GAP_MAX: Duration = Duration::from_secs(4);

/// A procedure of `docs/operations.md`, with the nodes that it concerns.
#[derive(Clone, Debug)]
pub(crate) enum Procedure {
    Add(usize),
    /// Also the way to scale down.
    Remove(usize),
    Replace {
        old: usize,
        new: usize,
    },
    /// The machine is lost, and a new one gets its address.
    ReturnWithEmptyDisk(usize),
    /// The machine is lost for good.
    Forget(usize),
    /// An autoscaler kills the machine, and adds one under a new name. Nobody forgets the old one.
    ReplaceByKill(usize),
    RollingRestart(Vec<usize>),
    /// A rolling restart by a supervisor that does not wait for a clean stop.
    RollingKill(Vec<usize>),
    /// All nodes stop, together or with a `gap`. The `late` one starts so much after the others.
    FullRestart {
        nodes: Vec<usize>,
        gap: Option<Duration>,
        late: usize,
        by: Duration,
    },
    RaiseFactor,
    /// The node drains for maintenance, and then stays.
    DrainAndUndo(usize),
}

/// One command of an operator, or one thing that happens to a machine.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Drain(usize),
    UndoDrain(usize),
    Stop(usize),
    Kill(usize),
    AwaitEnd(usize),
    Start(usize),
    Wipe {
        node: usize,
        keeps_address: bool,
    },
    Vanish(usize),
    Forget(usize),
    RaiseFactor,
    AwaitReplicas,
    Wait(Duration),
    /// Tells the rules that the nodes begin to stop one after another.
    NoteStopsInTurn,
    /// Tells the rules that all nodes are about to stop, or that all run again.
    NoteOutage {
        begins: bool,
    },
}

impl Step {
    pub(crate) const fn node(self) -> Option<usize> {
        match self {
            Self::Drain(node)
            | Self::UndoDrain(node)
            | Self::Stop(node)
            | Self::Kill(node)
            | Self::AwaitEnd(node)
            | Self::Start(node)
            | Self::Wipe { node, .. }
            | Self::Vanish(node)
            | Self::Forget(node) => Some(node),
            Self::RaiseFactor
            | Self::AwaitReplicas
            | Self::Wait(_)
            | Self::NoteStopsInTurn
            | Self::NoteOutage { .. } => None,
        }
    }
}

impl Procedure {
    /// One of the procedures in which no machine is lost. `spare` is a free place for a new node.
    pub(crate) fn without_loss(
        draw: Draw,
        members: &[usize],
        spare: Option<usize>,
        factor: usize,
        late_start_max: Duration,
    ) -> Self {
        let node = members[draw.pick(0, members.len())];
        let mut possible = vec![Self::RollingRestart(members.repeat(2))];
        let by = late_start_max.mul_f64(draw.unit(3));
        let gap = draw.chance(4, IN_TURN_SHARE).then(|| STOP_GAP_MAX.mul_f64(draw.unit(5)));
        possible.push(Self::FullRestart { nodes: members.to_vec(), gap, late: node, by });
        possible.extend(spare.map(|new| Self::Replace { old: node, new }));
        if members.len() > factor {
            possible.push(Self::DrainAndUndo(node));
        }
        if members.len() > factor.max(3) {
            possible.push(Self::Remove(node));
        }
        possible.swap_remove(draw.pick(1, possible.len()))
    }

    fn steps(self) -> Vec<Step> {
        use Step::{AwaitEnd, AwaitReplicas, Drain, Start, Stop, Wipe};
        match self {
            Self::Add(node) => vec![Start(node), AwaitReplicas],
            Self::Remove(node) => {
                vec![Drain(node), Stop(node), AwaitEnd(node), Wipe { node, keeps_address: false }]
            }
            Self::Replace { old, new } => {
                [Self::Add(new).steps(), Self::Remove(old).steps()].concat()
            }
            Self::ReturnWithEmptyDisk(node) => {
                vec![Wipe { node, keeps_address: true }, Start(node), AwaitReplicas]
            }
            Self::Forget(node) => {
                vec![Wipe { node, keeps_address: false }, Step::Forget(node), AwaitReplicas]
            }
            Self::ReplaceByKill(node) => {
                vec![AwaitReplicas, Step::Vanish(node), Start(node), AwaitReplicas]
            }
            Self::RollingRestart(nodes) => {
                let restart = |node| [Stop(node), AwaitEnd(node), Start(node), AwaitReplicas];
                nodes.into_iter().flat_map(restart).collect()
            }
            Self::RollingKill(nodes) => {
                let restart = |node| [Step::Kill(node), Start(node), AwaitReplicas];
                nodes.into_iter().flat_map(restart).collect()
            }
            Self::FullRestart { nodes, gap, late, by } => {
                let mut steps = vec![AwaitReplicas];
                let mut last = nodes.clone();
                if let Some(gap) = gap {
                    // The late one knows most, because it stops last.
                    steps.push(Step::NoteStopsInTurn);
                    for node in last.extract_if(.., |node| *node != late) {
                        steps.extend([Stop(node), AwaitEnd(node), Step::Wait(gap)]);
                    }
                }
                steps.push(Step::NoteOutage { begins: true });
                steps.extend(last.iter().copied().map(Stop));
                steps.extend(last.into_iter().map(AwaitEnd));
                steps.extend(nodes.into_iter().filter(|node| *node != late).map(Start));
                steps.extend([Step::Wait(by), Start(late), Step::NoteOutage { begins: false }]);
                steps.push(AwaitReplicas);
                steps
            }
            Self::DrainAndUndo(node) => vec![Drain(node), Step::UndoDrain(node), AwaitReplicas],
            Self::RaiseFactor => vec![Step::RaiseFactor, AwaitReplicas],
        }
    }
}

/// The operator of a run with procedures.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    steps: VecDeque<Step>,
    /// When the first of them began (ns of the run).
    step_began: u64,
    clean_polls: u32,
    procedures_begun: u64,
    last_lost: Option<NodeId>,
    /// The nodes that were drained and stopped, in that order.
    removed: Vec<NodeId>,
    /// How many of them there were when a disk was last lost while a node was away.
    removed_before_second_failure: usize,
    factor: Option<usize>,
}

impl Operator {
    pub(crate) fn begin(&mut self, procedure: Procedure, now: u64) {
        self.steps = procedure.steps().into();
        self.step_began = now;
        self.procedures_begun += 1;
    }

    pub(crate) fn step(&self) -> Option<Step> {
        self.steps.front().copied()
    }

    pub(crate) fn end_step(&mut self, now: u64) {
        self.steps.pop_front();
        self.step_began = now;
        self.clean_polls = 0;
    }

    pub(crate) const fn step_began(&self) -> u64 {
        self.step_began
    }

    pub(crate) const fn procedures_begun(&self) -> u64 {
        self.procedures_begun
    }

    /// Returns the number of clean polls in a row.
    pub(crate) const fn note_poll(&mut self, is_clean: bool) -> u32 {
        self.clean_polls = if is_clean { self.clean_polls + 1 } else { 0 };
        self.clean_polls
    }

    pub(crate) const fn note_lost(&mut self, node: NodeId) {
        self.last_lost = Some(node);
    }

    pub(crate) fn note_removed(&mut self, node: NodeId) {
        self.removed.push(node);
    }

    /// Notes that a disk is lost while a node is away.
    pub(crate) const fn note_second_failure(&mut self) {
        self.removed_before_second_failure = self.removed.len();
    }

    /// The nodes whose removal only that disk may have recorded.
    pub(crate) fn removed_before_second_failure(&self) -> &[NodeId] {
        &self.removed[..self.removed_before_second_failure]
    }

    /// The node whose disk was wiped last.
    pub(crate) const fn last_lost(&self) -> Option<NodeId> {
        self.last_lost
    }

    pub(crate) const fn note_factor(&mut self, factor: usize) {
        self.factor = Some(factor);
    }

    /// The replication factor that the operator has set.
    pub(crate) const fn factor(&self) -> Option<usize> {
        self.factor
    }
}
