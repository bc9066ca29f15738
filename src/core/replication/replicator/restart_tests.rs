//! A writer that restarts keeps its replicas, through which it gets its chapters back.

use std::time::Duration;

use grapevine_hooks::mutant::{IS_AVAILABLE, Mutant, plant};

use super::disk_tests::nodes::Nodes;
use crate::{Chapter, Config, Role};

const A_WHILE: Duration = Duration::from_secs(5);

/// Node 0 has handed a chapter over for its stop, and both other nodes have it by now. Its process
/// still runs.
fn with_stopping_writer() -> (Nodes, Chapter) {
    let mut nodes = Nodes::new(3, Config { min_replicas: 2, ..Config::default() });
    let chapter = nodes.write_chapter(10, 10, 2);
    nodes.begin_stop(0);
    nodes.run(A_WHILE);
    assert!(nodes.disk(1, &chapter).is_some() && nodes.disk(2, &chapter).is_some());
    (nodes, chapter)
}

#[test]
fn a_node_that_stops_takes_no_chapter_over_but_for_a_planted_bug() {
    let takes_over = || {
        let mut nodes = Nodes::new(2, Config::default());
        let (_, replica) = nodes.publish(10, 10);
        nodes.begin_stop(replica);
        nodes.lose_sight_of(replica, 0);
        nodes.run(6 * A_WHILE);
        nodes.core(replica).report().iter().any(|it| it.role != Role::Secondary)
    };
    assert!(!takes_over());
    assert!(!IS_AVAILABLE || plant(Some(Mutant::StoppingNodeTakesOver), takes_over));
}

#[test]
fn a_writer_that_stops_keeps_its_replica() {
    let (nodes, chapter) = with_stopping_writer();
    assert!(nodes.disk(0, &chapter).is_some());
}

#[test]
fn a_writer_keeps_its_replica_if_its_stream_opens_before_gossip_reports_it() {
    let (mut nodes, chapter) = with_stopping_writer();
    let is_primary =
        |it: &usize| matches!(nodes.core(*it).state(&chapter), Some((_, Role::Primary)));
    let primary = (1..3).find(is_primary).unwrap();
    nodes.kill(0);
    nodes.start(0);
    nodes.miss_member(primary, 0);
    nodes.run(A_WHILE);
    assert!(nodes.disk(0, &chapter).is_some());

    nodes.tell_members();
    nodes.run(A_WHILE);
    assert!(nodes.disk(0, &chapter).is_some());
    assert!(nodes.disk(3 - primary, &chapter).is_none(), "the stand-in is surplus");
}
