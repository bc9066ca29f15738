//! Checks that idle chapters cost nothing, and still fail over. The tests count visits to replicas,
//! and measure no time.

use std::time::Duration;

use super::disk_tests::nodes::Nodes;
use crate::{Chapter, Config, Role};

const SECOND: Duration = Duration::from_secs(1);

/// Nodes with this many open chapters of one message each. They have been quiet for a while.
fn with_quiet_chapters(nodes: usize, chapters: usize) -> (Nodes, Vec<Chapter>) {
    let mut nodes = Nodes::new(nodes, Config::default());
    let mut quiet = Vec::new();
    for number in 0..chapters {
        quiet.push(nodes.begin(&format!("quiet{number}")));
        nodes.append(&quiet[number]);
    }
    nodes.run(5 * SECOND);
    (nodes, quiet)
}

/// The visits of two nodes to their replicas during `work`.
fn visits_of(nodes: &mut Nodes, work: impl FnOnce(&mut Nodes)) -> usize {
    let visits = |nodes: &Nodes| nodes.core(0).replicas.visits() + nodes.core(1).replicas.visits();
    let before = visits(nodes);
    work(nodes);
    visits(nodes) - before
}

#[test]
fn a_publish_takes_the_same_work_beside_2000_quiet_topics() {
    let [alone, beside] = [0, 2_000].map(|quiet| {
        let (mut nodes, _) = with_quiet_chapters(2, quiet);
        let busy = nodes.begin("busy");
        nodes.append(&busy);
        visits_of(&mut nodes, |nodes| nodes.append(&busy))
    });
    assert!(alone > 0 && beside <= alone + alone / 4, "{alone} visits alone, {beside} beside them");
}

#[test]
fn an_idle_second_visits_few_of_the_replicas() {
    let (mut nodes, quiet) = with_quiet_chapters(2, 2_000);
    assert_eq!(
        nodes.core(0).active_replicas().count() + nodes.core(1).active_replicas().count(),
        0
    );
    let visits = visits_of(&mut nodes, |nodes| nodes.run(SECOND));
    assert!(visits < quiet.len(), "{visits} visits");
}

#[test]
fn a_replica_does_not_send_records_back() {
    let (mut nodes, quiet) = with_quiet_chapters(2, 1);
    let before = nodes.reads();
    nodes.append(&quiet[0]);
    assert_eq!(nodes.reads() - before, 1);
}

#[test]
fn idle_chapters_fail_over_in_the_usual_time() {
    let (mut nodes, quiet) = with_quiet_chapters(2, 200);
    nodes.kill(0);
    nodes.run(Config::default().takeover_after + 3 * SECOND);
    let reports = nodes.core(1).report();
    assert_eq!(reports.iter().filter(|it| it.role == Role::Primary).count(), quiet.len());
    assert_eq!(nodes.core(1).under_replicated_messages(), quiet.len() as u64);
}

#[test]
fn idle_chapters_lack_their_replicas_as_soon_as_the_other_node_is_lost() {
    let (mut nodes, quiet) = with_quiet_chapters(2, 200);
    assert_eq!(nodes.core(0).under_replicated_messages(), 0);
    nodes.kill(1);
    assert_eq!(nodes.core(0).under_replicated_messages(), quiet.len() as u64);
    nodes.run(5 * SECOND);
    assert_eq!(nodes.core(0).under_replicated_messages(), quiet.len() as u64);
}
