//! Cases in which a chapter's next primary learns that a channel is older than it was here.

use super::*;
use crate::LateChannel;
use crate::edge_tests::{channel, drain};

fn publish(node: &mut Node, body: &str, now: Now) {
    let mut batch = Batch::new();
    batch.push(body.as_bytes(), 0);
    assert!(node.publish(&mut batch, now));
}

#[test]
fn a_channel_gets_what_it_has_lacked_at_the_writer_and_nothing_that_it_has_finished() {
    let mut node = Node::new(true, &Arc::default());
    // This channel keeps the chapter.
    channel(&mut node.lock(), "slow");
    channel(&mut node.lock(), "first");
    publish(&mut node, "before", NOW);
    channel(&mut node.lock(), "second");
    publish(&mut node, "after", later(NOW, MINUTE));
    let now = later(NOW, 3 * MINUTE);
    for name in ["first", "second"] {
        consumer(&mut node.lock(), name, BY, 10);
        drain(&mut node.lock(), name, now);
    }
    node.report_updates();

    let successor = node.successor(now);
    for (name, expected) in [("first", vec![]), ("second", vec!["before"])] {
        // The channel has come to this node only after both messages.
        channel(&mut successor.lock(), name);
        let late = LateChannel::new(ChannelName::new(name).unwrap(), NOW.wall);
        let late = late.lacking_before(Some(later(NOW, 2 * MINUTE).wall));
        successor.lock().add_late_channels(&[late], now, &mut Wakes::default());
        consumer(&mut successor.lock(), name, BY, 10);
        assert_eq!(drain(&mut successor.lock(), name, now), expected, "{name}");
    }
}
