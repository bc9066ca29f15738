//! Moments of a drain that a swarm meets too rarely.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant::{IS_AVAILABLE, Mutant, plant};
use grapevine_storage::Reader;

use super::disk_tests::nodes::{Nodes, channel};
use crate::{Config, Input, Leaving};

#[test]
fn a_drain_waits_for_the_retained_messages_of_an_unfinished_chapter_but_for_a_planted_bug() {
    let waits = || {
        let mut nodes = Nodes::new(2, Config::default());
        let chapter = nodes.write_chapter(10, 10, 1);
        nodes.finish(0, &chapter, &Reader::Retention.encode(), 0);
        nodes.finish(0, &chapter, &channel(), 5);
        nodes.tell(0, Input::Leaving(Leaving::Drains));
        nodes.core(0).retained_to_hand_over(nodes.now()) > 0
    };
    assert!(waits());
    assert!(!IS_AVAILABLE || !plant(Some(Mutant::DrainOverlooksMixedChapters), waits));
}

#[test]
fn a_drained_node_that_gossip_does_not_list_yet_keeps_its_stream_but_for_a_planted_bug() {
    let keeps_stream = || {
        let mut nodes = Nodes::new(2, Config::default());
        nodes.drain(1);
        nodes.run(Duration::from_secs(5));
        assert!(nodes.is_drained(1));

        nodes.tell(0, Input::Members(Vec::new()));
        nodes.tell(0, Input::StreamOpened { node: NodeId(1), epoch: 1 });
        // A change of this kind makes the next round due at once.
        nodes.tell(0, Input::Leaving(Leaving::Drains));
        nodes.tell(0, Input::Wake);
        nodes.core(0).streams.contains_key(&NodeId(1))
    };
    assert!(keeps_stream());
    assert!(!IS_AVAILABLE || !plant(Some(Mutant::TakesNewDrainingNodeForGone), keeps_stream));
}
