//! Random runs of four machines with real [`Replicator`](crate::Replicator)s. Each run checks all
//! rules:
//!
//! | rule | |
//! |---|---|
//! | R1 one-writer | a record of a chapter is the same message in every replica |
//! | R2 kept | an acknowledged message that a channel needs is lost only with all its replicas |
//! | R3 finished-stays | a node that was told that a message is finished does not deliver it |
//! | R4 asks-first | nor does a new primary, if a node that it asked knew |
//! | R5 once | without a fault no message is delivered after its FIN |
//! | R6 one-primary | without a partition one node delivers a chapter; after a heal exactly one |
//! | R7 repaired | after a heal each unfinished message has as many replicas as asked for |
//! | R8 freed | once all is finished and all nodes are back, no replica is left or returns |
//! | R9 drained | a draining node ends without unfinished records, if there are others |
//!
//! `GRAPEVINE_COPIES_RUNS=20000` runs more seeds. `GRAPEVINE_COPIES_SEED=7` runs only one, and
//! prints each step. `GRAPEVINE_COPIES_BUG=C11` plants only that bug.

mod brokers;
mod checks;
mod faults;
mod machine;
mod world;

use grapevine_hooks::mutant::{Mutant, plant};

use self::world::World;

/// Number of seeds in `cargo test`.
const SHORT_RUN: u64 = 30;
/// Number of seeds in the long run, and for each planted bug.
const RUNS: u64 = 400;

#[allow(clippy::disallowed_methods, reason = "the tests, not the core")]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

fn number(name: &str) -> Option<u64> {
    variable(name)?.parse().ok()
}

/// Runs seeds until a rule is broken. Returns the seed and the rule.
fn first_broken(seeds: impl Iterator<Item = u64>, mutant: Option<Mutant>) -> Option<(u64, String)> {
    let is_traced = number("GRAPEVINE_COPIES_SEED").is_some();
    seeds.into_iter().find_map(|seed| {
        let run = || World::new(seed, is_traced).run(300 + seed as usize * 7 % 1200);
        plant(mutant, run).err().map(|rule| (seed, rule))
    })
}

#[test]
fn no_rule_of_replication_is_broken_whatever_happens() {
    let runs = number("GRAPEVINE_COPIES_RUNS").unwrap_or(SHORT_RUN);
    let seeds = number("GRAPEVINE_COPIES_SEED").map_or(1..=runs, |seed| seed..=seed);
    assert_eq!(first_broken(seeds, None), None);
}

#[test]
#[ignore = "a long run; .ci/run runs it"]
fn long_run_breaks_no_rule() {
    assert_eq!(first_broken(1..=RUNS, None), None);
}

#[test]
#[ignore = "a long run; .ci/run runs it"]
fn long_run_has_enough_of_everything() {
    let mut sums = std::collections::BTreeMap::<&str, usize>::new();
    for seed in 1..=200 {
        let mut world = World::new(seed, false);
        world.run(1000).unwrap();
        for (&what, many) in world.counts.iter() {
            *sums.entry(what).or_default() += many;
        }
    }
    for (what, least) in [
        ("replicated", 500),
        ("degraded", 50),
        ("refused", 10),
        ("deliveries", 2000),
        ("deliveries after FIN", 5),
        ("crashes", 100),
        ("taken over", 100),
        ("forgotten", 200),
        ("left out", 5),
    ] {
        assert!(sums.get(what).is_some_and(|&many| many >= least), "{what}: {sums:?}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn each_planted_bug_breaks_its_rule() {
    use grapevine_hooks::mutant::Set;

    // Random runs seldom or never find the bugs in `rare`. Each has a test in `case_tests`.
    let runs = number("GRAPEVINE_COPIES_RUNS").unwrap_or(RUNS);
    let mut missed = Vec::new();
    let one = variable("GRAPEVINE_COPIES_BUG");
    let is_wanted = |mutant: &Mutant| one.as_ref().is_none_or(|id| id == mutant.id());
    for mutant in Mutant::on(Set::Copies).filter(is_wanted) {
        let found = first_broken(1..=runs, Some(mutant));
        println!("{mutant} {found:?}: {}", mutant.meaning());
        if found.is_none() {
            missed.push(mutant.id());
        }
    }
    let rare = ["C07", "C08", "C09", "C11", "C14", "C17", "C20"];
    missed.retain(|id| !rare.contains(id));
    assert_eq!(missed, [""; 0]);
}
