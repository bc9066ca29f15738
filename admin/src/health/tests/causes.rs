//! One cause is one problem, and nothing is claimed of a node that does not answer.

use super::*;

fn problems(found: &Health) -> Vec<(Kind, Vec<Kind>)> {
    let kinds = |all: &[&Trouble]| all.iter().map(|it| it.kind).collect();
    let problems = Problem::all_of(&found.troubles);
    problems.iter().map(|it| (it.cause().kind, kinds(it.consequences()))).collect()
}

fn changed(mut one: SurveyedNode, change: impl FnOnce(&mut Report)) -> SurveyedNode {
    let Some(Ok(report)) = &mut one.answer else { panic!("a report") };
    change(report);
    one
}

fn own(kind: Kind) -> OwnTrouble {
    OwnTrouble { kind, text: kind.tag().to_owned() }
}

fn last_report(node: &str, only_here: u64) -> ReportedBacklog {
    let backlog = Backlog { unfinished: only_here, only_here };
    ReportedBacklog { node: node.to_owned(), backlog, milliseconds: 200_000, ..Default::default() }
}

#[test]
fn a_partition_has_its_consequences_below_it_but_not_other_faults() {
    let cut_off = changed(missing("c", &["a", "b", "dead"]), |report| {
        report.troubles = vec![own(Kind::TooFewNodes), own(Kind::Replicas), own(Kind::Storage)];
        report.queues.push(Queue { consumers: 0, ..late() });
    });
    let [a, b] = ["a", "b"].map(|name| missing(name, &["c", "dead"]));
    assert_eq!(
        problems(&health(&[a, b, cut_off, silent("dead", true)])),
        [
            (Kind::Split, vec![Kind::TooFewNodes, Kind::Replicas, Kind::NoConsumer]),
            (Kind::Down, vec![]),
            (Kind::Storage, vec![]),
        ]
    );
}

#[test]
fn twelve_dead_nodes_are_one_problem_that_names_a_few() {
    let names = Vec::from_iter((10..22).map(|number| format!("n{number}")));
    let survivor = missing("a", &Vec::from_iter(names.iter().map(String::as_str)));
    let mut heard = vec![changed(survivor, |report| {
        report.troubles.push(own(Kind::Replicas));
        report.neighbours = vec![last_report("n15", 500), last_report("n16", 0)];
    })];
    heard.extend(names.iter().map(|name| silent(name, true)));
    let found = health(&heard);
    assert_eq!(problems(&found), [(Kind::Down, vec![Kind::Replicas])]);
    let down = &found.troubles[0];
    assert_eq!(
        down.text,
        "12 nodes are down: n10, n11, n12 and 9 more. The first went silent at 07:57 UTC. \
         According to their last reports, up to 3 min 20 s ago, 500 messages are stored only \
         there, and cannot be delivered meanwhile. The backlog of 10 of the nodes is unknown."
    );
    assert_eq!((&down.nodes, down.messages, down.parts().len()), (&names, 500, 12));
    assert!(down.advice.contains("`grapevine members forget -down`"), "{down:?}");
}

#[test]
fn twelve_stopped_nodes_are_one_problem_with_or_without_messages() {
    let stop = |number: u64| Stop {
        node: format!("id{number}"),
        name: format!("n{number}"),
        stage: StopStage::Ended,
        seconds: 180,
        only_here: number % 2,
        ..Stop::default()
    };
    let stops = Vec::from_iter((10..22).map(stop));
    let absent = stops.iter().map(|it| Absent { node: it.node.clone(), name: it.name.clone() });
    let absent = absent.collect();
    let found = health(&[node("a", Report { stops, absent, ..Report::default() })]);
    assert_eq!(problems(&found), [(Kind::Stopped, vec![Kind::Missing])]);
    assert_eq!(
        found.troubles[0].text,
        "6 nodes are stopped: n11, n13, n15 and 3 more. The first stopped at 07:57 UTC. They have \
         6 messages that no other node has."
    );
}

#[test]
fn a_silent_node_that_was_empty_is_never_said_to_be_empty_now() {
    let survivor = changed(missing("a", &["c"]), |report| {
        report.protection = Some(Protection::default());
        report.neighbours.push(last_report("c", 0));
    });
    let found = health(&[survivor, silent("c", false)]);
    let old = KnownBacklog { unfinished: 0, only_here: 0, age_seconds: Some(200) };
    assert_eq!(found.nodes[1].backlog, Some(old));
    assert!(found.survives.ends_with("that do not answer are not known."), "{found:?}");
    let text = "Its backlog is unknown. It was empty at its last report, 3 min 20 s ago.";
    assert!(found.troubles[0].text.ends_with(text), "{found:?}");
    let cost = found.nodes[1].cost_of_forgetting();
    assert!(cost.starts_with("It is not known") && cost.contains("3 min 20 s ago"), "{cost}");
}

#[test]
fn a_node_that_loads_its_topics_has_no_known_backlog() {
    let starting = node("a", Report { troubles: vec![own(Kind::Starting)], ..Report::default() });
    assert_eq!(health(&[starting]).nodes[0].backlog, None);
}

#[test]
fn an_address_is_foreign_unless_a_new_member_has_it() {
    let taken = NoReport { reason: NoReport::ADDRESS_TAKEN.to_owned(), is_reached: true };
    let old = SurveyedNode { answer: Some(Err(taken)), ..silent("a", true) };
    assert_eq!(health(std::slice::from_ref(&old)).foreign_addresses(), ["a"].into());
    let new = SurveyedNode { id: "new".to_owned(), ..missing("a", &[]) };
    assert!(health(&[old, new]).foreign_addresses().is_empty());
}
