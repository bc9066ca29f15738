//! Files take the verbs of the prompt of `grapevine cluster`.

use super::{Scenario, ScenarioError};
use crate::plan::{Fault, Partition};

fn parse(faults: &str) -> Result<Scenario, ScenarioError> {
    let text = format!("schema = 2\ncluster.names = ['n1', 'n2', 'n3']\nfault = [{faults}]");
    Scenario::parse(&text, "test")
}

#[test]
fn both_names_of_a_fault_give_the_same_plan_and_take_the_same_overrides() {
    let with = |verb| parse(&format!("{{ at = '1s..9s', {verb}.node = 'any' }}")).unwrap();
    for (old, new) in [("crash", "kill"), ("leave", "stop"), ("pause", "freeze")] {
        for seed in 0..10 {
            assert_eq!(with(old).plan(seed), with(new).plan(seed), "{new}");
        }
        for (written, set) in [(old, new), (new, old)] {
            let changed = with(written).set(&format!("fault.0.{set}.node"), "n3").unwrap();
            assert_eq!(changed.plan(0).faults[0].fault.node(), Some(2));
        }
    }
}

#[test]
fn heal_and_resume_end_only_their_own_earlier_faults() {
    let scenario = parse(
        "{ at = '1s', cut = ['n1', 'n3'] },
         { at = '2s', for = '1s', cut = { from = 'n2', to = 'n1' } },
         { at = '3s', freeze.node = ['n1', 'n2'] },
         { at = '5s', resume.node = 'n2' },
         { at = '8s', heal = true },
         { at = '8s', partition = 'halves' }",
    );
    let faults = scenario.unwrap().plan(0).faults;
    let seconds = Vec::from_iter(faults.iter().map(|it| it.lasts.map(|lasts| lasts.as_secs())));
    assert_eq!(seconds, [Some(7), Some(1), None, Some(2), None]);
    assert_eq!(faults[0].fault, Fault::Partition(Partition::Links(vec![(0, 2)])));
    assert_eq!(faults[1].fault, Fault::Partition(Partition::Oneway { from: vec![1], to: vec![0] }));
}

#[test]
fn a_mistake_is_told_in_the_words_of_the_file() {
    for (fault, part) in [
        ("kill = {}", "write kill = { node = 1 }"),
        ("for = '1s', stop.node = 1", "set stop.restart"),
        ("kill.node = 1, heal = true", "heal and kill are two faults"),
        ("cut = ['n1']", "two values"),
        ("cut = ['n1', 'n1']", "no link to itself"),
        ("cut.to = 'n1'", "\"from\" is missing"),
        ("heal = false", "write heal = true"),
        ("resume = {}", "has no node"),
    ] {
        let error = parse(&format!("{{ at = '1s', {fault} }}")).unwrap_err().to_string();
        assert!(error.contains(part), "{fault}: {error}");
    }
}
