//! Which node lists which owner: one cell for each pair, and how many cells are right.
//!
//! The counts are updated with each change, so that agreement is known at every moment.

use std::collections::VecDeque;

use grapevine_gossip::NodeId;
use grapevine_gossip::catalogue::RemoteState;
use grapevine_gossip::node_state::NodeState;
use grapevine_protocol::Moment;
use rustc_hash::FxHashMap;

/// Writes of an owner that are remembered with their times. Without the oldest, a remote state
/// seems less old than it is.
const WRITES_MAX: usize = 4096;

/// Index that stands for no node.
pub(super) const NOBODY: usize = usize::MAX;

/// What one node shows of one owner.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cell {
    /// Hash of epoch, version and live keys. 0: the remote state may not be shown.
    pub(super) shown: u64,
    /// Version of the remote state.
    pub(super) ver: u64,
    /// Epoch in which this node lists the owner as a member.
    pub(super) epoch: Option<u64>,
    /// When `epoch` last changed.
    pub(super) listed_at: Moment,
    /// When `shown` last changed.
    pub(super) shown_at: Moment,
}

/// What the views must show of an owner.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum Standing {
    /// All nodes must list its present epoch.
    Member,
    /// No node may list it.
    #[default]
    Gone,
    /// No rule applies: the owner has a twin, or is outside the healed core.
    Any,
}

/// A node id, and the node that has it.
#[derive(Debug, Default)]
pub(super) struct Owner {
    pub(super) id: NodeId,
    /// Node that runs with this id, or the last that did.
    pub(super) node: usize,
    /// Epoch of its present incarnation.
    pub(super) epoch: u64,
    pub(super) standing: Standing,
    /// Since when `standing` and `epoch` have these values.
    pub(super) since: Moment,
    /// Another node has listed its present epoch.
    pub(super) is_admitted: bool,
    /// Like [`Cell::shown`], but for the owner's own state.
    pub(super) head: u64,
    pub(super) ver: u64,
    writes: VecDeque<(u64, Moment)>,
    /// Epoch in which it last left.
    pub(super) left_epoch: Option<u64>,
    /// When a node first knew that the present incarnation has left.
    pub(super) left_at: Option<Moment>,
    /// Two processes had the id at once.
    pub(super) has_twin: bool,
    runs: bool,
}

impl Owner {
    /// When the first write after `ver` was made.
    pub(super) fn written_after(&self, ver: u64) -> Option<Moment> {
        let at = self.writes.partition_point(|(written, _)| *written <= ver);
        self.writes.get(at).map(|(_, at)| *at)
    }
}

/// One node and what it shows.
#[derive(Debug, Default)]
pub(super) struct Viewer {
    /// Index of the node's own entry among the owners.
    pub(super) owner: usize,
    pub(super) runs: bool,
    /// Start of its process.
    pub(super) since: Moment,
    pub(super) cells: Vec<Cell>,
    /// Cells that list a member in its present epoch.
    right: i32,
    /// Cells counted in `right` that also show the owner's last write.
    current: i32,
    /// Cells that list an owner that is gone.
    ghosts: i32,
}

/// What each node shows of each owner.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) owners: Vec<Owner>,
    pub(super) viewers: Vec<Viewer>,
    owner_of: FxHashMap<NodeId, usize>,
    /// Number of members. Each of them is a node whose view counts.
    pub(super) members: usize,
    /// If set, only these nodes count.
    core: Option<Vec<usize>>,
}

/// How a cell changed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) owner: usize,
    pub(super) before: Cell,
    pub(super) after: Cell,
}

impl Table {
    pub(super) fn new(nodes: usize) -> Self {
        let viewers = (0..nodes).map(|_| Viewer { owner: NOBODY, ..Viewer::default() });
        Self { viewers: viewers.collect(), ..Self::default() }
    }

    /// Whether all running nodes list each other and no other owner.
    pub(super) fn is_agreed(&self) -> bool {
        let others = self.members.saturating_sub(1) as i32;
        self.members > 0 && self.judged().all(|it| it.ghosts == 0 && it.right == others)
    }

    /// Whether all nodes agree and show each other's last writes.
    pub(super) fn is_current(&self) -> bool {
        let others = self.members.saturating_sub(1) as i32;
        self.is_agreed() && self.judged().all(|it| it.current == others)
    }

    /// The share of pairs in which one node shows what the other wrote.
    pub(super) fn agreement(&self) -> f64 {
        // A lone survivor is in no pair, and is right once it lists no other node.
        if self.members == 1 {
            return if self.is_agreed() { 1.0 } else { 0.0 };
        }
        let current: i32 = self.judged().map(|it| it.current).sum();
        let pairs = self.members * self.members.saturating_sub(1);
        f64::from(current) / pairs.max(1) as f64
    }

    fn judged(&self) -> impl Iterator<Item = &Viewer> {
        (0..self.viewers.len()).filter(|at| self.is_judged(*at)).map(|at| &self.viewers[at])
    }

    /// Whether the view of node `at` counts.
    pub(super) fn is_judged(&self, at: usize) -> bool {
        let viewer = &self.viewers[at];
        viewer.runs
            && self
                .owners
                .get(viewer.owner)
                .is_some_and(|own| own.node == at && own.standing == Standing::Member)
    }

    /// Whether node `at` shows the last write of every member, and lists no other owner.
    pub(super) fn is_right(&self, at: usize) -> bool {
        let viewer = &self.viewers[at];
        let others = self.members.saturating_sub(1) as i32;
        viewer.ghosts == 0 && viewer.right == others && viewer.current == others
    }

    /// The owner with this id, if there ever was one.
    pub(super) fn find(&self, id: NodeId) -> Option<usize> {
        self.owner_of.get(&id).copied()
    }

    /// The index of the owner with this id, which is added if it is new.
    pub(super) fn owner(&mut self, id: NodeId, now: Moment) -> usize {
        *self.owner_of.entry(id).or_insert_with(|| {
            self.owners.push(Owner { id, node: NOBODY, since: now, ..Owner::default() });
            self.owners.len() - 1
        })
    }

    /// Notes that a process of node `at` starts. `counts`: others must list it.
    pub(super) fn started(&mut self, at: usize, id: NodeId, epoch: u64, counts: bool, now: Moment) {
        let index = self.owner(id, now);
        let owner = &mut self.owners[index];
        owner.has_twin |= owner.runs && owner.node != at;
        let has_twin = owner.has_twin;
        if has_twin {
            self.stand(index, Standing::Any, now);
        }
        self.owners[index].node = at;
        self.owners[index].runs = true;
        let cells = vec![Cell::default(); self.owners.len()];
        self.viewers[at] =
            Viewer { owner: index, runs: true, since: now, cells, ..Viewer::default() };
        let is_in = self.core.as_ref().is_none_or(|core| core.contains(&at));
        self.begin_incarnation(index, epoch, now);
        let standing = match (counts, has_twin || !is_in) {
            (_, true) => Standing::Any,
            (true, _) => Standing::Member,
            (false, _) => Standing::Gone,
        };
        self.stand(index, standing, now);
    }

    /// Notes that the process of node `at` ended.
    pub(super) fn ended(&mut self, at: usize, now: Moment) {
        let ended = Viewer { owner: NOBODY, ..Viewer::default() };
        let own = std::mem::replace(&mut self.viewers[at], ended).owner;
        if let Some(owner) = self.owners.get_mut(own)
            && owner.node == at
        {
            owner.runs = false;
            self.dismiss(own, now);
        }
    }

    /// From this moment no node may list the owner.
    pub(super) fn dismiss(&mut self, index: usize, now: Moment) {
        if self.owners[index].standing == Standing::Member {
            self.stand(index, Standing::Gone, now);
        }
    }

    /// From this moment only these nodes count.
    pub(super) fn restrict(&mut self, core: &[usize], now: Moment) {
        for index in 0..self.owners.len() {
            if !core.contains(&self.owners[index].node) {
                self.stand(index, Standing::Any, now);
            }
        }
        self.core = Some(core.to_vec());
    }

    /// Starts the incarnation `epoch` of owner `index`.
    pub(super) fn begin_incarnation(&mut self, index: usize, epoch: u64, now: Moment) {
        self.update(index, |owner| {
            owner.epoch = epoch;
            owner.since = now;
            owner.is_admitted = false;
            owner.left_at = None;
            owner.head = 0;
            owner.ver = 0;
            owner.writes.clear();
        });
    }

    fn stand(&mut self, index: usize, standing: Standing, now: Moment) {
        let was = self.owners[index].standing;
        if was == standing {
            return;
        }
        self.members += usize::from(standing == Standing::Member);
        self.members -= usize::from(was == Standing::Member);
        self.update(index, |owner| {
            owner.standing = standing;
            owner.since = now;
        });
    }

    /// Changes an owner, and counts the views of it again.
    fn update(&mut self, index: usize, change: impl FnOnce(&mut Owner)) {
        for at in 0..self.viewers.len() {
            self.count(at, index, -1);
        }
        change(&mut self.owners[index]);
        for at in 0..self.viewers.len() {
            self.count(at, index, 1);
        }
    }

    /// What node `at` shows of owner `index`. `None` if the node is down or is that owner.
    pub(super) fn cell(&self, at: usize, index: usize) -> Option<Cell> {
        let viewer = &self.viewers[at];
        if !viewer.runs || viewer.owner == index {
            return None;
        }
        Some(viewer.cells.get(index).copied().unwrap_or_default())
    }

    /// Whether node `at` lists owner `index`, in any epoch.
    pub(super) fn is_listed(&self, at: usize, index: usize) -> bool {
        self.cell(at, index).is_some_and(|cell| cell.epoch.is_some())
    }

    /// Adds a cell of node `at` to the node's counts, or with a `sign` of -1 subtracts it.
    fn count(&mut self, at: usize, index: usize, sign: i32) {
        let owner = &self.owners[index];
        let Some(cell) = self.cell(at, index) else { return };
        let viewer = &mut self.viewers[at];
        match owner.standing {
            Standing::Member if cell.epoch == Some(owner.epoch) => {
                viewer.right += sign;
                viewer.current += sign * i32::from(cell.shown == owner.head);
            }
            Standing::Gone if cell.epoch.is_some() => viewer.ghosts += sign,
            Standing::Member | Standing::Gone | Standing::Any => {}
        }
    }

    fn change(&mut self, at: usize, index: usize, what: impl FnOnce(&mut Cell)) -> Option<Step> {
        let before = self.cell(at, index)?;
        let mut after = before;
        what(&mut after);
        if (before.epoch, before.shown, before.ver) == (after.epoch, after.shown, after.ver) {
            return None;
        }
        self.count(at, index, -1);
        let cells = &mut self.viewers[at].cells;
        if cells.len() <= index {
            cells.resize(self.owners.len(), Cell::default());
        }
        cells[index] = after;
        self.count(at, index, 1);
        Some(Step { owner: index, before, after })
    }

    /// Notes that node `at` lists `id` in this epoch, or with `None` no longer lists it.
    pub(super) fn lists(
        &mut self,
        at: usize,
        id: NodeId,
        epoch: Option<u64>,
        now: Moment,
    ) -> Option<Step> {
        let index = self.owner(id, now);
        let step = self.change(at, index, |cell| {
            if cell.epoch != epoch {
                cell.epoch = epoch;
                cell.listed_at = now;
            }
        });
        let owner = &mut self.owners[index];
        owner.is_admitted |= step.is_some() && epoch == Some(owner.epoch);
        step
    }

    /// Updates what node `at` holds of owner `index`.
    pub(super) fn holds(
        &mut self,
        at: usize,
        index: usize,
        replica: Option<&RemoteState>,
        now: Moment,
    ) -> Option<Step> {
        let shown = replica.filter(|replica| replica.is_shown());
        let shown = shown.map_or(0, |replica| fingerprint(&replica.node_state));
        let ver = replica.map_or(0, |replica| replica.node_state.ver);
        self.change(at, index, |cell| {
            cell.ver = ver;
            if cell.shown != shown {
                cell.shown = shown;
                cell.shown_at = now;
            }
        })
    }

    /// Whether the owner of node `at` wrote to its own state since the last call of
    /// [`wrote`](Self::wrote).
    pub(super) fn has_written(&self, at: usize, own: &NodeState) -> bool {
        let owner = &self.owners[self.viewers[at].owner];
        owner.head != fingerprint(own) && owner.node == at
    }

    /// Notes a write of the owner of node `at` to its own state.
    pub(super) fn wrote(&mut self, at: usize, own: &NodeState, now: Moment) {
        let index = self.viewers[at].owner;
        if self.owners[index].epoch != own.epoch {
            self.begin_incarnation(index, own.epoch, now);
        }
        self.update(index, |owner| {
            owner.head = fingerprint(own);
            owner.ver = own.ver;
            if owner.writes.back().is_none_or(|(ver, _)| *ver < own.ver) {
                owner.writes.push_back((own.ver, now));
            }
            if owner.writes.len() > WRITES_MAX {
                owner.writes.pop_front();
            }
        });
    }
}

/// A hash of epoch, version and live keys of a node state. Never 0.
fn fingerprint(node_state: &NodeState) -> u64 {
    let words = [node_state.epoch, node_state.ver, node_state.live_hash().unwrap_or(0)];
    let mixed = words.into_iter().fold(0, |hash: u64, word| {
        let mixed = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 29)
    });
    mixed | 1
}
