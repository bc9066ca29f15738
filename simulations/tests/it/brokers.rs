//! Random runs with brokers break no rule, and runs with a planted bug do.

use grapevine_simulations::execute::execute;
use grapevine_simulations::outcome::Outcome;
use grapevine_simulations::plan::{Plan, QueuePolicy};
use grapevine_simulations::scenario::{Scenario, builtin};
use grapevine_simulations::trace::{Record, Trace, What};

fn plan(seed: u64) -> Plan {
    builtin::find("broker").expect("it is built in").plan(seed)
}

fn run(seed: u64) -> Outcome {
    execute(&plan(seed), None)
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn brokers_keep_their_rules_in_200_runs_with_all_kinds_of_trouble() {
    let mut sums = std::collections::BTreeMap::<String, u64>::new();
    for seed in 0..200 {
        let outcome = run(seed);
        assert_eq!(outcome.violation, None, "seed {seed:#x}");
        for (name, count) in outcome.stats.messages {
            *sums.entry(name).or_default() += count;
        }
    }
    // Each case must occur often, or the runs prove nothing.
    for name in ["acknowledged", "refused", "requeued", "redelivered", "lost_allowed"] {
        assert!(sums[name] > 500, "{sums:?}");
    }
    assert!(sums["finished"] > sums["acknowledged"], "two channels: {sums:?}");
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_run_with_brokers_is_the_same_run_twice_also_when_it_is_recorded() {
    for seed in 0..5 {
        let mut trace = Trace::default();
        let first = run(seed);
        let second = execute(&plan(seed), Some(&mut trace));
        assert_eq!(first.hash, second.hash);
        assert_eq!(first.stats.messages, second.stats.messages);
        let is_of_brokers = |record: &&Record| matches!(record.what, What::Broker { .. });
        assert!(trace.records.iter().filter(is_of_brokers).count() > 1_000);
    }
}

/// Runs a built-in scenario with these seeds. Returns the sum of each metric of messages.
fn run_all(scenario: &str, seeds: std::ops::Range<u64>) -> std::collections::BTreeMap<String, u64> {
    let scenario = builtin::find(scenario).expect("it is built in");
    let mut sums = std::collections::BTreeMap::new();
    for seed in seeds {
        let outcome = execute(&scenario.plan(seed), None);
        assert_eq!(outcome.violation, None, "seed {seed:#x}");
        for (name, count) in outcome.stats.messages {
            *sums.entry(name).or_default() += count;
        }
    }
    sums
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn policies_keep_their_rules_and_do_something() {
    let sums = run_all("policies", 0..30);
    for name in ["overflowed", "dropped", "dead_letters"] {
        assert!(sums[name] > 50, "{sums:?}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn keys_keep_their_order_and_repeats_are_stored_once() {
    let sums = run_all("order", 0..30);
    for name in ["finished", "repeats", "dead_letters"] {
        assert!(sums[name] > 30, "{sums:?}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn what_policies_take_from_messages_with_replicas_is_finished_everywhere() {
    let scenario = builtin::find("copies").expect("it is built in");
    for (seed, policy) in (0..20).zip(QueuePolicy::ANY.into_iter().cycle()) {
        let mut plan = scenario.plan(seed);
        plan.broker.as_mut().expect("it has brokers").policy = policy;
        let outcome = execute(&plan, None);
        assert_eq!(outcome.violation, None, "seed {seed:#x} with {policy:?}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn no_key_stands_still_when_its_messages_are_taken_over() {
    let scenario = builtin::find("copies").expect("it is built in");
    for seed in 0..6 {
        let mut plan = scenario.plan(seed);
        plan.broker.as_mut().expect("it has brokers").policy = QueuePolicy::Order;
        // Half of the messages have one key. They fill its key queue, and take minutes to finish.
        plan.end *= 4;
        assert_eq!(execute(&plan, None).violation, None, "seed {seed:#x}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn replicas_keep_their_rules_in_100_runs_with_all_kinds_of_trouble() {
    let sums = run_all("copies", 0..100);
    for name in ["acknowledged", "finished", "degraded", "redelivered"] {
        assert!(sums[name] > 100, "{sums:?}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_of_replicas_are_found() {
    use grapevine_hooks::mutant::{Mutant, plant};

    let copies = builtin::find("copies").expect("it is built in");
    // Two primaries show only while their chapter is unfinished.
    let unconsumed = copies.set("broker.consumers", "0").expect("a key");
    // A failover that is too early shows in the order of a key.
    let handovers = builtin::find("handovers").expect("it is built in");
    // `model_tests` of the replication package looks for the other bugs of replicas.
    for (mutant, scenario) in [
        (Mutant::CountsSentAsStored, &copies),
        (Mutant::FailsOverWithoutAnswers, &handovers),
        (Mutant::ReplacesFinishesOnNewTerm, &copies),
        (Mutant::IgnoresGreaterTerm, &unconsumed),
        (Mutant::ReplicaOmitsChannel, &copies),
    ] {
        let run = |seed| plant(Some(mutant), || execute(&scenario.plan(seed), None)).violation;
        assert!((0..1_000).any(|seed| run(seed).is_some()), "{mutant}: {}", mutant.meaning());
    }
}

#[cfg(feature = "mutants")]
#[test]
fn each_planted_bug_breaks_its_rule() {
    use grapevine_hooks::mutant::{Mutant, Set, plant};

    let of_brokers = ["M1", "M1", "M2", "M3", "M6", "M6", "M5", "M4", "M7", "M1", "M1"];
    let of_policies = ["Q1", "Q2", "Q2", "Q3", "Q4"];
    let of_order = ["Q6", "Q6", "Q6", "Q5", "Q7", "M1", "Q8", "Q8"];
    for (set, name, rules) in [
        (Set::Brokers, "broker", &of_brokers[..]),
        (Set::Policies, "policies", &of_policies[..]),
        (Set::Order, "order", &of_order[..]),
    ] {
        let scenario = builtin::find(name).expect("it is built in");
        assert_eq!(Mutant::on(set).count(), rules.len());
        for (mutant, rule) in Mutant::on(set).zip(rules) {
            let run = |seed| plant(Some(mutant), || execute(&scenario.plan(seed), None)).violation;
            let mut found = (0..100).filter_map(run);
            assert!(found.any(|it| it.rule == *rule), "{mutant} breaks no {rule}");
        }
    }
}

/// In this run a restarted node keeps a finished part for replays, and gets more records.
#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_finished_chapter_that_grows_again_brings_nothing_that_is_finished() {
    let scenario = builtin::find("copies").expect("it is built in");
    assert_eq!(execute(&scenario.plan(0x905), None).violation, None);
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn replicas_keep_their_rules_on_slow_disks() {
    let scenario = builtin::find("copies").expect("it is built in");
    let scenario = scenario.set("broker.disk_delay", "1ms..30ms").expect("a key");
    for seed in 0..30 {
        assert_eq!(execute(&scenario.plan(seed), None).violation, None, "seed {seed:#x}");
    }
}

/// One after the other, the disk would have more than twice the work that it can do.
#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn the_replicas_of_many_topics_do_not_wait_for_each_other() {
    let degraded = |delay: &str| {
        let text = format!(
            "schema = 1\ncluster.nodes = 3\ntopics.count = 50\n\
             run = {{ heal = '15s', end = '60s' }}\n\
             broker = {{ replicas = 2, publish = 300.0, disk_delay = '{delay}' }}"
        );
        let scenario =
            grapevine_simulations::scenario::Scenario::parse(&text, "slow").expect("valid");
        let outcome = execute(&scenario.plan(1), None);
        let metrics = outcome.stats.messages;
        metrics["degraded"] * 100 / metrics["acknowledged"]
    };
    let quick = degraded("0s");
    let slow = degraded("20ms");
    let hanging = degraded("2s");
    assert!(
        slow <= quick + 5 && hanging > 50,
        "per cent with one replica: {quick} {slow} {hanging}"
    );
}

/// So many topics and so few messages that most topics are on one node when it goes.
const RARE_TOPICS: &str = r#"
schema = 1
name = "rare-topics"
description = "Nodes leave and die with topics that no other node has"
cluster = { nodes = 6 }
topics = { count = 30 }
broker = { publish = 1.0, consumers = 1, channels = 2 }
fault = [
    { at = "20s", leave = { node = 5, restart = "10s" } },
    { at = "23s", leave = { node = 4, restart = "2s" } },
    { at = "26s", crash = { node = 3, restart = "1s", disk = "lose" } },
]
run = { heal = "35s", end = "heal + 30s" }
"#;

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn names_outlive_the_only_node_of_their_topic() {
    let scenario = Scenario::parse(RARE_TOPICS, "rare-topics").expect("a valid scenario");
    for seed in 0..10 {
        assert_eq!(execute(&scenario.plan(seed), None).violation, None, "seed {seed:#x}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn the_planted_bug_that_drops_names_with_their_node_is_found() {
    use grapevine_hooks::mutant::{Mutant, plant};

    let scenario = Scenario::parse(RARE_TOPICS, "rare-topics").expect("a valid scenario");
    let run = |seed| execute(&scenario.plan(seed), None).violation;
    let mut found =
        (0..10).filter_map(|seed| plant(Some(Mutant::DropsNamesWithNode), || run(seed)));
    assert!(found.any(|it| it.rule == "V10"), "Y12 breaks no V10");
}
