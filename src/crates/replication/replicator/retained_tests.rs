//! Cases in which retained messages meet nodes that are short of space.

use std::time::Duration;

use grapevine_storage::RETAINED;

use super::disk_tests::nodes::{Nodes, channel};
use super::home_tests::with_home;
use crate::{Chapter, Config, HomeRole, Role, Room};

const A_WHILE: Duration = Duration::from_secs(5);

/// Node 0 writes a chapter that only the retention needs.
fn write_history(nodes: &mut Nodes, factor: u8) -> Chapter {
    let chapter = nodes.write_chapter(10, 10, factor);
    nodes.finish(0, &chapter, RETAINED, 0);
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
        let chapter = write_history(&mut nodes, 2);
        let replica = others_with(&nodes, &chapter)[0];

        nodes.set_room(replica, Room::TightDisk);
        nodes.run(A_WHILE);
        assert_eq!(others_with(&nodes, &chapter), [replica]);

        for room in [Room::LowDisk, Room::TightDisk] {
            nodes.set_room(replica, room);
            nodes.run(A_WHILE);
            assert!(nodes.disk(replica, &chapter).is_none());
            assert_eq!(others_with(&nodes, &chapter).len(), count - 2, "another takes its place");
        }

        nodes.set_room(replica, Room::NearLimit);
        nodes.run(A_WHILE);
        assert_eq!(others_with(&nodes, &chapter).len(), 1);
    }
}

#[test]
fn a_drain_gives_retained_messages_only_to_a_node_that_keeps_them() {
    for room in [Room::LowDisk, Room::TightDisk, Room::NearLimit] {
        for (factor, short) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let mut nodes = Nodes::new(3, Config::default());
            let chapter = write_history(&mut nodes, factor);
            nodes.set_room(1, room);
            nodes.set_room(2, room);
            nodes.drain(0);
            nodes.run(A_WHILE);
            assert_eq!(primary_of(&nodes, &chapter), Some(0));
            assert_eq!(nodes.core(0).retained_to_hand_over(nodes.now()), 0, "it does not wait");

            nodes.set_room(3 - short, Room::Enough);
            nodes.run(A_WHILE);
            assert_eq!(primary_of(&nodes, &chapter), Some(3 - short), "{room:?}, {factor}");
        }
    }
}

#[test]
fn retained_messages_return_to_their_writer_after_its_drain_if_it_has_room() {
    for factor in [1, 2] {
        let mut nodes = Nodes::new(3, Config::default());
        let chapter = write_history(&mut nodes, factor);
        nodes.drain(0);
        nodes.run(A_WHILE);
        nodes.set_room(0, Room::TightDisk);
        nodes.end_drain(0);
        nodes.run(A_WHILE);
        assert!(nodes.disk(0, &chapter).is_none());

        nodes.set_room(0, Room::Enough);
        nodes.run(A_WHILE);
        assert_eq!(primary_of(&nodes, &chapter), Some(0));
        assert_eq!(others_with(&nodes, &chapter).len() + 1, usize::from(factor));
    }
}

#[test]
fn a_home_moves_to_a_node_with_room_for_its_retained_messages() {
    for short in [1, 2] {
        let mut nodes = with_home(3);
        let chapter = write_history(&mut nodes, 1);
        nodes.set_room(short, Room::TightDisk);
        nodes.stop(0);
        assert_eq!(nodes.role(3 - short), HomeRole::Serves);
        assert_eq!(primary_of(&nodes, &chapter), Some(3 - short));
    }
}

#[test]
fn retained_messages_wait_until_their_new_home_has_room() {
    let mut nodes = with_home(2);
    let chapter = write_history(&mut nodes, 1);
    nodes.set_room(1, Room::LowDisk);
    nodes.drain(0);
    nodes.run(A_WHILE);
    assert_eq!((nodes.role(1), primary_of(&nodes, &chapter)), (HomeRole::Serves, Some(0)));
    assert!(nodes.core(0).has_left_homes(), "neither a drain nor a stop waits for them");
    assert!(nodes.core(0).is_sending_history(&chapter.topic), "a replay would miss them");

    nodes.set_room(1, Room::Enough);
    nodes.run(A_WHILE);
    assert_eq!(primary_of(&nodes, &chapter), Some(1));
}

#[test]
fn a_replay_at_a_new_home_waits_for_retained_messages_that_it_does_not_deliver_yet() {
    let mut nodes = with_home(2);
    let chapter = write_history(&mut nodes, 2);
    assert_eq!(nodes.core(1).chapters_for_replay(&chapter.topic), []);
    nodes.set_room(1, Room::LowDisk);
    nodes.drain(0);
    nodes.run(A_WHILE);
    assert_eq!((nodes.role(1), primary_of(&nodes, &chapter)), (HomeRole::Serves, Some(0)));
    assert_eq!(nodes.core(1).chapters_for_replay(&chapter.topic), [chapter]);
}
