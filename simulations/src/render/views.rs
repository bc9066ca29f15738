//! Tracks which members each node lists during a run.
//!
//! Each set of members has a number, its fingerprint. A node is right if its fingerprint is that of
//! the running nodes. Nodes with equal fingerprints list the same members and get the same colour.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Plan;
use crate::rng::Draw;
use crate::trace::{MemberChange, ProcessChange};

/// Views that last less than this, in ns, are drawn as "changing". A starting node passes through
/// one view per member.
const SETTLED_NS: u64 = 150_000_000;
/// Agreement must last this long, in ns, to count.
pub(super) const AGREED_NS: u64 = 1_000_000_000;
/// Up to this many nodes, single changes are kept.
pub(super) const DETAIL_NODES_MAX: usize = 200;
/// Maximum number of changes kept. Later ones are dropped.
const CHANGES_MAX: usize = 150_000;
/// Maximum number of views whose members are kept.
const VIEWS_MAX: usize = 4_096;

/// True state of a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Process {
    /// It runs.
    Up,
    /// It does not run.
    Down,
    /// Paused, or in another cluster. Views may list the node or not.
    Either,
}

/// A node's view, compared with the true state.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum ViewState {
    /// The node does not run.
    Down,
    /// The view is correct.
    Right,
    /// The view changes several times in a short time.
    Changing,
    /// The view is wrong. The number is its fingerprint.
    Other(u64),
}

/// A change of one entry in a node's view.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Change {
    /// Time in ns.
    pub t: u64,
    /// The node whose view changed.
    pub node: u32,
    /// The member that was added or removed.
    pub about: u32,
    /// What the node has learned of it.
    pub to: MemberChange,
}

/// The moment when all other nodes had noticed that a node started or ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Verdict {
    /// Time in ns.
    pub t: u64,
    /// The node that started or ended.
    pub about: usize,
    /// `true`: the node is there.
    pub there: bool,
}

/// Views of all nodes.
#[derive(Debug, Default)]
pub(super) struct Views {
    nodes: usize,
    lists: Vec<bool>,
    truth: Vec<Process>,
    strangers: Vec<usize>,
    /// For each node: sum of the keys of its listed members.
    fingerprints: Vec<u64>,
    /// Sum of the keys of all running nodes.
    running: u64,
    /// Nodes in the state [`Process::Either`].
    either: Vec<usize>,
    /// Running nodes with a wrong view.
    wrong: BTreeSet<usize>,
    /// For each node: time and result of each change of its view.
    pub states: Vec<Vec<(u64, ViewState)>>,
    /// Members of views that lasted, by fingerprint.
    pub members: BTreeMap<u64, Vec<usize>>,
    /// Changes of all views, ordered by time.
    pub changes: Vec<Change>,
    /// Whether later changes were dropped.
    pub is_cut_short: bool,
    /// Times at which all views became correct (`true`) or no longer were.
    pub agreed: Vec<(u64, bool)>,
    /// Verdicts, ordered by time.
    pub verdicts: Vec<Verdict>,
    /// Nodes whose state changed and on which not all agree yet.
    open: Vec<bool>,
}

impl Views {
    /// Views before the first node starts.
    pub(super) fn new(plan: &Plan) -> Self {
        let nodes = plan.nodes;
        Self {
            nodes,
            lists: vec![false; nodes * nodes],
            truth: vec![Process::Down; nodes],
            strangers: plan.strangers.clone(),
            fingerprints: vec![0; nodes],
            states: vec![vec![(0, ViewState::Down)]; nodes],
            open: vec![false; nodes],
            ..Self::default()
        }
    }

    /// Whether `node` lists `about` as a member.
    pub(super) fn lists(&self, node: usize, about: usize) -> bool {
        self.lists[node * self.nodes + about]
    }

    /// Whether a node runs.
    pub(super) fn runs(&self, node: usize) -> bool {
        self.truth[node] == Process::Up
    }

    /// Members that a node lists.
    pub(super) fn members_of(&self, node: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes).filter(move |about| self.lists(node, *about))
    }

    /// Updates a node's view of another.
    pub(super) fn member(&mut self, t: u64, node: usize, about: usize, to: MemberChange) {
        if node == about || self.truth[node] == Process::Down {
            return;
        }
        self.set_listed(node, about, matches!(to, MemberChange::Up | MemberChange::Renewed));
        self.keep(Change { t, node: node as u32, about: about as u32, to });
        self.compare(t, node);
        self.judge(t, about);
        self.note_agreement(t);
    }

    /// Updates the state of a node's process.
    pub(super) fn process(&mut self, t: u64, node: usize, to: ProcessChange) {
        self.truth[node] = match to {
            _ if self.strangers.contains(&node) => Process::Either,
            ProcessChange::Up | ProcessChange::Resumed => Process::Up,
            ProcessChange::Paused => Process::Either,
            ProcessChange::Crashed | ProcessChange::Left => Process::Down,
        };
        if !matches!(to, ProcessChange::Resumed | ProcessChange::Paused) {
            let is_there = self.truth[node] != Process::Down;
            for about in 0..self.nodes {
                self.set_listed(node, about, about == node && is_there);
            }
            let at = node as u32;
            let to = if to == ProcessChange::Up { MemberChange::Up } else { MemberChange::Down };
            self.keep(Change { t, node: at, about: at, to });
        }
        self.open[node] = true;
        let truths = &self.truth;
        let with = |truth| (0..truths.len()).filter(move |at| truths[*at] == truth);
        self.running = with(Process::Up).fold(0, |sum, at| sum.wrapping_add(key_of(at)));
        self.either = with(Process::Either).collect();
        for at in 0..self.nodes {
            self.compare(t, at);
            self.judge(t, at);
        }
        self.note_agreement(t);
    }

    fn keep(&mut self, change: Change) {
        if self.nodes > DETAIL_NODES_MAX || self.changes.len() >= CHANGES_MAX {
            self.is_cut_short = true;
            return;
        }
        self.changes.push(change);
    }

    fn set_listed(&mut self, node: usize, about: usize, is: bool) {
        if std::mem::replace(&mut self.lists[node * self.nodes + about], is) != is {
            let fingerprint = self.fingerprints[node];
            let key = key_of(about);
            self.fingerprints[node] =
                if is { fingerprint.wrapping_add(key) } else { fingerprint.wrapping_sub(key) };
        }
    }

    /// Whether a running node has a correct view.
    fn is_right(&self, node: usize) -> bool {
        let either = self.either.iter().filter(|about| self.lists(node, **about));
        let fingerprint = either
            .fold(self.fingerprints[node], |fingerprint, at| fingerprint.wrapping_sub(key_of(*at)));
        fingerprint == self.running
    }

    /// Compares a node's view with the true state and notes changes.
    fn compare(&mut self, t: u64, node: usize) {
        let state = match self.truth[node] {
            Process::Down => ViewState::Down,
            Process::Up if !self.is_right(node) => ViewState::Other(self.fingerprints[node]),
            Process::Up | Process::Either => ViewState::Right,
        };
        if matches!(state, ViewState::Other(_)) {
            self.wrong.insert(node);
        } else {
            self.wrong.remove(&node);
        }
        let states = &mut self.states[node];
        let Some(&(since, last)) = states.last() else { return };
        if last == state {
            return;
        }
        if matches!(last, ViewState::Other(_)) && t - since < SETTLED_NS {
            states.pop();
            if !matches!(states.last(), Some((_, ViewState::Changing))) {
                states.push((since, ViewState::Changing));
            }
        }
        states.push((t, state));
    }

    /// Stores the members of views that have lasted. Called for each sample, since doing this for
    /// every change would be slow.
    pub(super) fn sampled(&mut self, t: u64) {
        for node in 0..self.nodes {
            if let Some(&(since, ViewState::Other(fingerprint))) = self.states[node].last()
                && t - since >= SETTLED_NS
                && self.members.len() < VIEWS_MAX
                && !self.members.contains_key(&fingerprint)
            {
                self.members.insert(fingerprint, self.members_of(node).collect());
            }
        }
    }

    /// Adds a verdict if all other nodes now agree on `about`.
    fn judge(&mut self, t: u64, about: usize) {
        if !self.open[about] || self.strangers.contains(&about) {
            return;
        }
        let there = self.runs(about);
        let mut others = (0..self.nodes).filter(|at| *at != about && self.runs(*at)).peekable();
        if others.peek().is_some() && others.all(|at| self.lists(at, about) == there) {
            self.open[about] = false;
            self.verdicts.push(Verdict { t, about, there });
        }
    }

    fn note_agreement(&mut self, t: u64) {
        let is = self.wrong.is_empty();
        match self.agreed.last_mut() {
            Some((_, last)) if *last == is => {}
            Some((since, last)) if *since == t => *last = is,
            _ => self.agreed.push((t, is)),
        }
    }

    /// The first time from `from` on at which all agreed for a while. `end` is the end of the run.
    pub(super) fn agreed_from(&self, from: u64, end: u64) -> Option<u64> {
        self.agreed.iter().enumerate().find_map(|(index, &(since, is))| {
            let until = self.agreed.get(index + 1).map_or(end, |(until, _)| *until);
            let since = since.max(from);
            let lasts = until.saturating_sub(since);
            (is && until > from && (lasts >= AGREED_NS || until == end)).then_some(since)
        })
    }
}

/// A pseudo-random number for each member, so that different sets have different sums.
fn key_of(node: usize) -> u64 {
    Draw(0).bits(node as u64)
}
