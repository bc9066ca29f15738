//! Plays each outage with several seeds, and keeps the worst run. The outages of nodes that are
//! alike share their runs, so that a cluster takes about as long as one with few nodes.

use super::cluster::{Cluster, Node};
use super::{Outage, Played, Rehearsal};
use crate::results::Figures;

/// The number of runs of an outage.
pub(crate) const SEEDS: u64 = 3;

/// One run, and the outages that it stands for. Numbers are indexes of rehearsals.
pub(crate) struct Trial {
    pub(crate) rehearsal: usize,
    pub(crate) seed: u64,
    alike: Vec<usize>,
}

/// All runs. The longest are first, so that all threads end at about the same time.
pub(crate) fn trials(cluster: &Cluster, rehearsals: &[Rehearsal]) -> Vec<Trial> {
    let mut trials = Vec::new();
    for (index, rehearsal) in rehearsals.iter().enumerate() {
        let is_alike =
            |other: &usize| are_alike(cluster, &rehearsal.outage, &rehearsals[*other].outage);
        let alike = Vec::from_iter((0..rehearsals.len()).filter(is_alike));
        if alike[0] == index {
            let in_turn = (0..SEEDS).zip(alike.iter().cycle());
            trials.extend(in_turn.map(|(seed, &rehearsal)| Trial {
                rehearsal,
                seed,
                alike: alike.clone(),
            }));
        }
    }
    trials.sort_by_key(|trial| std::cmp::Reverse(rehearsals[trial.rehearsal].plan.end));
    trials
}

/// The worst of the runs that stand for the rehearsal with this index.
pub(crate) fn worst(index: usize, runs: &[(Trial, Played)]) -> &(Trial, Played) {
    // Of equal runs, the last one counts.
    let own = runs.iter().rev().filter(|(trial, _)| trial.alike.contains(&index));
    own.max_by_key(|(_, played)| badness(played)).expect("each outage has runs")
}

fn badness(played: &Played) -> (bool, [u64; 6]) {
    let it = played.results().map_or_else(Figures::default, |results| results.total);
    let wait = it.message_wait_s.max(it.publisher_wait_s) as u64;
    let figures =
        [it.lost, it.never_acknowledged, it.out_of_order, it.refused, wait, it.delivered_twice];
    (played.outcome.violation.is_some(), figures)
}

fn are_alike(cluster: &Cluster, one: &Outage, other: &Outage) -> bool {
    let (&[first], &[second]) = (one.nodes(), other.nodes()) else { return one == other };
    let consumers = cluster.places_of_consumers();
    let description = |node: usize| {
        let topics = cluster.topics.iter();
        let load = topics.map(|it| (it.backlog[node], it.replicas[node], it.home == Some(node)));
        let settings = Node { name: String::new(), ..cluster.nodes[node].clone() };
        (settings, Vec::from_iter(load), consumers.contains(&node))
    };
    one.kind() == other.kind() && description(first) == description(second)
}
