//! Cases in which retained messages meet nodes that are short of space.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_storage::Reader;

use super::disk_tests::nodes::{Nodes, channel};
use super::home_tests::with_home;
use crate::{Capacity, Chapter, Config, HomeRole, Input, Role, Space};

const A_WHILE: Duration = Duration::from_secs(5);

/// A chapter of these tests has 500 bytes.
const AMPLE: Capacity = Capacity::of(Space::new(10_000, 10_000));
const TIGHT_DISK: Capacity = Capacity::of(Space::new(400, 10_000));
const NEAR_LIMIT: Capacity = Capacity::of(Space::new(10_000, 400));

/// Node 0 writes a chapter that only the retention needs.
fn write_retained(nodes: &mut Nodes, factor: u8) -> Chapter {
    let chapter = nodes.write_chapter(10, 10, factor);
    nodes.finish(0, &chapter, &Reader::Retention.encode(), 0);
    nodes.finish(0, &chapter, &channel(), 10);
    chapter
}

/// The nodes besides node 0 that have a chapter.
fn others_with(nodes: &Nodes, chapter: &Chapter) -> Vec<usize> {
    let others = nodes.running().into_iter().filter(|it| *it > 0);
    others.filter(|it| nodes.disk(*it, chapter).is_some()).collect()
}

fn primary_of(nodes: &Nodes, chapter: &Chapter) -> Option<usize> {
    let is_primary =
        |it: &usize| matches!(nodes.core(*it).state(chapter), Some((_, Role::Primary)));
    nodes.running().into_iter().find(is_primary)
}

#[test]
fn a_node_that_is_short_of_space_gives_retained_messages_up_and_gets_them_again_later() {
    for count in [2, 3] {
        let mut nodes = with_home(count);
        let chapter = write_retained(&mut nodes, 2);
        let replica = others_with(&nodes, &chapter)[0];

        nodes.set_capacity(replica, TIGHT_DISK);
        nodes.run(A_WHILE);
        assert_eq!(others_with(&nodes, &chapter), [replica]);

        for capacity in [Capacity::LOW, TIGHT_DISK] {
            nodes.set_capacity(replica, capacity);
            nodes.run(A_WHILE);
            assert!(nodes.disk(replica, &chapter).is_none());
            assert_eq!(others_with(&nodes, &chapter).len(), count - 2, "another takes its place");
        }

        nodes.set_capacity(replica, NEAR_LIMIT);
        nodes.run(A_WHILE);
        assert_eq!(others_with(&nodes, &chapter).len(), 1);
    }
}

#[test]
fn a_drain_gives_retained_messages_only_to_a_node_that_keeps_them() {
    for capacity in [Capacity::LOW, TIGHT_DISK, NEAR_LIMIT] {
        for (factor, short) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            if capacity == TIGHT_DISK && factor == 2 {
                continue; // a node that has a replica needs no more disk space
            }
            let mut nodes = Nodes::new(3, Config::default());
            let chapter = write_retained(&mut nodes, factor);
            nodes.set_capacity(1, capacity);
            nodes.set_capacity(2, capacity);
            nodes.drain(0);
            nodes.run(A_WHILE);
            assert_eq!(primary_of(&nodes, &chapter), Some(0));
            assert_eq!(nodes.core(0).retained_to_hand_over(nodes.now()), 0, "it does not wait");

            nodes.set_capacity(3 - short, AMPLE);
            nodes.run(A_WHILE);
            assert_eq!(primary_of(&nodes, &chapter), Some(3 - short), "{capacity:?}, {factor}");
        }
    }
}

#[test]
fn retained_messages_return_to_their_writer_after_its_drain_if_it_has_capacity() {
    for factor in [1, 2] {
        let mut nodes = Nodes::new(3, Config::default());
        let chapter = write_retained(&mut nodes, factor);
        nodes.drain(0);
        nodes.run(A_WHILE);
        nodes.set_capacity(0, TIGHT_DISK);
        nodes.end_drain(0);
        nodes.run(A_WHILE);
        assert!(nodes.disk(0, &chapter).is_none());

        nodes.set_capacity(0, AMPLE);
        nodes.run(A_WHILE);
        assert_eq!(primary_of(&nodes, &chapter), Some(0));
        assert_eq!(others_with(&nodes, &chapter).len() + 1, usize::from(factor));
    }
}

#[test]
fn a_home_moves_to_a_node_with_capacity_for_its_retained_messages() {
    for short in [1, 2] {
        let mut nodes = with_home(3);
        let chapter = write_retained(&mut nodes, 1);
        nodes.set_capacity(short, TIGHT_DISK);
        nodes.stop(0);
        assert_eq!(nodes.role(3 - short), HomeRole::Serves);
        assert_eq!(primary_of(&nodes, &chapter), Some(3 - short));
    }
}

#[test]
fn retained_messages_wait_until_their_new_home_has_capacity() {
    for capacity in [Capacity::LOW, Capacity::SHORT] {
        let mut nodes = with_home(2);
        let chapter = write_retained(&mut nodes, 1);
        nodes.set_capacity(1, capacity);
        nodes.drain(0);
        nodes.run(A_WHILE);
        assert_eq!((nodes.role(1), primary_of(&nodes, &chapter)), (HomeRole::Serves, Some(0)));
        assert!(nodes.core(0).has_left_homes(), "neither a drain nor a stop waits for them");
        assert_eq!(nodes.core(0).retained_to_hand_over(nodes.now()), 0);

        nodes.set_capacity(1, AMPLE);
        nodes.run(A_WHILE);
        assert_eq!(primary_of(&nodes, &chapter), Some(1));
    }
}

#[test]
fn a_drain_gives_other_nodes_the_retained_messages_for_which_the_home_has_no_capacity() {
    for factor in [1, 2] {
        let mut nodes = with_home(4);
        let chapter = write_retained(&mut nodes, factor);
        for index in 1..4 {
            nodes.set_capacity(index, Capacity::LOW);
        }
        nodes.run(A_WHILE);
        nodes.drain(0);
        nodes.run(A_WHILE);
        for index in 1..4 {
            if !nodes.role(index).is_home() {
                nodes.set_capacity(index, AMPLE);
            }
        }
        nodes.run(A_WHILE);
        assert_eq!(others_with(&nodes, &chapter).len(), usize::from(factor));
        assert_eq!(nodes.core(0).retained_to_hand_over(nodes.now()), 0);
    }
}

#[test]
fn a_home_takes_retained_messages_if_it_can_keep_some_of_them() {
    for (capacity, factor) in [(TIGHT_DISK, 1), (NEAR_LIMIT, 1), (Capacity::SHORT, 2)] {
        let mut nodes = with_home(2);
        let chapter = write_retained(&mut nodes, factor);
        nodes.set_capacity(1, capacity);
        nodes.drain(0);
        nodes.run(A_WHILE);
        assert_eq!(primary_of(&nodes, &chapter), Some(1));
    }
}

#[test]
fn the_part_of_a_chapter_whose_retention_has_ended_needs_no_capacity() {
    let mut nodes = Nodes::new(2, Config::default());
    let chapter = write_retained(&mut nodes, 1);
    nodes.finish(0, &chapter, &Reader::Retention.encode(), 5);
    nodes.set_capacity(1, Capacity::of(Space::new(300, 300)));
    nodes.drain(0);
    nodes.run(A_WHILE);
    assert_eq!(primary_of(&nodes, &chapter), Some(1));
}

#[test]
fn a_drain_gives_a_node_only_as_many_chapters_as_it_has_capacity_for() {
    for capacity in [Space::new(1_200, 10_000), Space::new(10_000, 1_200)] {
        let mut nodes = Nodes::new(2, Config::default());
        let chapters = [(); 3].map(|()| write_retained(&mut nodes, 1));
        nodes.set_capacity(1, Capacity::of(capacity));
        nodes.drain(0);
        nodes.run(A_WHILE);
        assert_eq!(chapters.map(|it| others_with(&nodes, &it).len()), [1, 1, 0]);
    }
}

#[test]
fn a_writer_does_not_take_back_retained_messages_that_it_would_delete() {
    let mut nodes = Nodes::new(2, Config::default());
    let chapter = write_retained(&mut nodes, 2);
    nodes.drain(0);
    nodes.run(A_WHILE);
    nodes.set_capacity(0, NEAR_LIMIT);
    nodes.end_drain(0);
    nodes.run(A_WHILE);
    assert_eq!(primary_of(&nodes, &chapter), Some(1));
}

#[test]
fn a_replay_at_one_node_covers_the_messages_of_a_node_that_has_failed() {
    // The stream to a killed process ends before gossip knows, and that to a silent machine later.
    for notice in [Input::StreamLost(NodeId(0)), Input::Members(Vec::new())] {
        let mut nodes = Nodes::new(2, Config::default());
        let chapter = write_retained(&mut nodes, 2);
        nodes.run(A_WHILE);
        assert_eq!(nodes.core(1).absent_writers(&chapter.topic), [].into());
        nodes.tell(1, notice);
        assert_eq!(nodes.core(1).absent_writers(&chapter.topic), [NodeId(0)].into());
    }
}
