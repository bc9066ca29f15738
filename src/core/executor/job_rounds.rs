//! Decides when a retry or a cancellation has reached all jobs of a channel.
//!
//! The request goes to all nodes. A job that moves between two of them may be seen by neither. So
//! each node names the chapters that it has searched, and those in which it knows of jobs. The
//! request is repeated until these match. A repeated retry leaves out what is done, because a job
//! that has failed again would lose another attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Stands for a node's messages without replicas, in a list of chapters.
pub const OWN_LOGS: &str = "own";

/// Most chapters that a repeated request names as done. It must fit into a URL.
pub const DONE_CHAPTERS_MAX: usize = 100;

/// The time between two rounds.
pub const JOB_ROUND_PAUSE: Duration = Duration::from_millis(500);

/// How a request has ended at one node. Chapters are named by their text.
#[derive(Clone, Debug, Default)]
pub struct JobOutcome {
    /// Whether the node has seen all its jobs, and its replicas have confirmed the change.
    pub is_complete: bool,
    /// Whether it has cancelled jobs that another node may still run, or may have run.
    pub may_still_run: bool,
    /// The chapters in which it has seen all jobs, if it is complete.
    pub searched: Vec<String>,
    /// The chapters in which it knows of unfinished messages.
    pub unfinished: Vec<String>,
    /// The chapters that it has changed from beginning to end, complete or not, and [`OWN_LOGS`].
    pub done: Vec<String>,
}

/// Why a request has not succeeded at a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum JobObstacle {
    /// Jobs were moving, or a replica was late. The next round may succeed.
    Incomplete,
    /// See [`JobOutcome::may_still_run`]. A later round would not find these jobs any more.
    MayStillRun,
}

/// The rounds of one request so far. `N` names a node.
#[derive(Debug)]
pub struct JobRounds<N> {
    done: BTreeSet<String>,
    /// The nodes that have searched their own logs, each with the chapters that it knows of.
    visited: BTreeMap<N, Vec<String>>,
    obstacles: BTreeMap<N, JobObstacle>,
}

impl<N> Default for JobRounds<N> {
    fn default() -> Self {
        Self { done: BTreeSet::new(), visited: BTreeMap::new(), obstacles: BTreeMap::new() }
    }
}

impl<N: Clone + Ord> JobRounds<N> {
    /// Takes the outcomes at the nodes that have answered in a round.
    pub fn add(&mut self, round: &[(N, JobOutcome)]) {
        self.obstacles.retain(|_, obstacle| *obstacle == JobObstacle::MayStillRun);
        let searched = BTreeSet::from_iter(round.iter().flat_map(|(_, it)| &it.searched));
        for (node, outcome) in round {
            let is_covered = outcome.unfinished.iter().all(|chapter| searched.contains(chapter));
            if outcome.may_still_run {
                self.obstacles.insert(node.clone(), JobObstacle::MayStillRun);
            } else if !outcome.is_complete || !is_covered {
                self.obstacles.entry(node.clone()).or_insert(JobObstacle::Incomplete);
            }

            if !outcome.done.is_empty() {
                self.done.extend(outcome.done.iter().filter(|it| *it != OWN_LOGS).cloned());
                let known = outcome.done.iter().chain(&outcome.unfinished);
                self.visited.insert(node.clone(), known.cloned().collect());
            }
        }
    }

    /// The nodes at which the request has not succeeded.
    pub const fn obstacles(&self) -> &BTreeMap<N, JobObstacle> {
        &self.obstacles
    }

    /// Whether another round may reach more jobs.
    pub fn is_worth_repeating(&self) -> bool {
        self.obstacles.values().any(|obstacle| *obstacle == JobObstacle::Incomplete)
    }

    /// The chapters that a repeated retry must leave out at this node, and [`OWN_LOGS`].
    pub fn done_for(&self, node: &N) -> BTreeSet<String> {
        let mut done = BTreeSet::new();
        let Some(known) = self.visited.get(node) else { return done };
        done.insert(OWN_LOGS.to_owned());
        // If there are too many, those come first that this node has or may take over.
        for chapter in known.iter().filter(|it| self.done.contains(*it)).chain(&self.done) {
            if done.len() < DONE_CHAPTERS_MAX {
                done.insert(chapter.clone());
            }
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chapter() -> Vec<String> {
        vec!["1-2-3".to_owned()]
    }

    #[test]
    fn a_chapter_that_no_node_has_searched_needs_another_round() {
        let replica =
            JobOutcome { is_complete: true, unfinished: chapter(), ..JobOutcome::default() };
        let primary = JobOutcome { searched: chapter(), ..replica.clone() };
        let mut rounds = JobRounds::default();
        rounds.add(&[("a", replica.clone()), ("b", replica.clone())]);
        assert!(rounds.is_worth_repeating());
        rounds.add(&[("a", replica), ("b", primary)]);
        assert!(rounds.obstacles().is_empty());
    }

    #[test]
    fn a_later_round_does_not_confirm_a_cancellation_that_came_too_late() {
        let mut rounds = JobRounds::default();
        rounds.add(&[("a", JobOutcome { may_still_run: true, ..JobOutcome::default() })]);
        rounds.add(&[("a", JobOutcome { is_complete: true, ..JobOutcome::default() })]);
        assert_eq!(rounds.obstacles()["a"], JobObstacle::MayStillRun);
    }

    #[test]
    fn a_repeat_leaves_out_a_chapter_that_another_node_has_done() {
        let own = vec![OWN_LOGS.to_owned()];
        let mut rounds = JobRounds::default();
        rounds.add(&[
            ("a", JobOutcome { done: [chapter(), own.clone()].concat(), ..JobOutcome::default() }),
            ("b", JobOutcome { done: own.clone(), ..JobOutcome::default() }),
            ("old", JobOutcome::default()),
        ]);
        assert_eq!(Vec::from_iter(rounds.done_for(&"b")), [chapter(), own].concat());
        assert!(rounds.done_for(&"old").is_empty());
    }
}
