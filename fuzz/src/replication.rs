//! Two replicators with a stream between them.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;
use grapevine_replication::{Config, Input, Member, Output, Replicator};

/// The node whose frames the fuzzer makes up.
pub const SENDER: NodeId = NodeId(2);

/// The node that gets them.
pub const RECEIVER: NodeId = NodeId(1);

/// The replicator of `me`, whose stream to `node` has just opened.
pub fn connected(me: NodeId, node: NodeId) -> Replicator {
    let mut replicator = Replicator::new(me, 1, Config::default());
    let member =
        Member { node, epoch: 1, accepts_replicas: true, is_suspect: false, is_same_zone: false };
    replicator.handle(Moment::default(), Input::Members(vec![member]));
    replicator.handle(Moment::default(), Input::StreamOpened { node, epoch: 1 });
    replicator
}

/// Lets time pass, and returns the frames that a replicator has sent. Its disk never answers.
pub fn frames_after(replicator: &mut Replicator, seconds: u64) -> Vec<Vec<u8>> {
    replicator.handle(Moment::default() + Duration::from_secs(seconds), Input::Wake);
    let mut frames = Vec::new();
    while let Some(output) = replicator.poll() {
        if let Output::Send { frame, .. } = output {
            frames.push(frame);
        }
    }
    frames
}
