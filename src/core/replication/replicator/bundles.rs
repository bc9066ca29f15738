//! Gathers the frames for each node, so that one frame carries those of many topics.
//!
//! A frame may always leave later, as on a slow network. So it waits while the caller carries out
//! a few quick outputs, which may add more frames. It never waits for work on files, or for a
//! timer.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;

use super::Replicator;
use crate::events::Output;
use crate::frame::{Frame, PIECE_BYTES_MAX};

/// Most other outputs that are carried out while a frame waits.
const PASSING_MAX: usize = 64;

/// Most bytes that a bundle needs for the length of a frame.
const LENGTH_BYTES_MAX: usize = 3;

/// The frames that have left the queue of outputs, and that the caller has yet to get.
#[derive(Debug, Default)]
pub(super) struct Bundles {
    by_node: BTreeMap<NodeId, Bundle>,
    /// Number of outputs that have passed the oldest of them.
    passed: usize,
}

#[derive(Debug, Default)]
struct Bundle {
    frames: Vec<Vec<u8>>,
    bytes: usize,
}

impl Bundle {
    fn into_output(self, to: NodeId) -> Output {
        let frame = match <[_; 1]>::try_from(self.frames) {
            Ok([frame]) => frame,
            Err(frames) => Frame::bundle(&frames),
        };
        Output::Send { to, frame }
    }
}

impl Bundles {
    pub(super) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    pub(super) fn drop_frames(&mut self, node: NodeId) {
        self.by_node.remove(&node);
    }

    /// Adds a frame. Returns the earlier ones for its node, if it does not fit beside them.
    fn add(&mut self, to: NodeId, frame: Vec<u8>) -> Option<Output> {
        if self.is_empty() {
            self.passed = 0;
        }
        let bundle = self.by_node.entry(to).or_default();
        let bytes = frame.len() + LENGTH_BYTES_MAX;
        let is_full = bundle.bytes > 0 && bundle.bytes + bytes > PIECE_BYTES_MAX;
        let full = is_full.then(|| std::mem::take(bundle).into_output(to));
        bundle.bytes += bytes;
        bundle.frames.push(frame);
        full
    }

    /// Whether `next` may be carried out before these frames are sent.
    const fn lets_pass(&mut self, next: &Output) -> bool {
        self.passed += 1;
        self.passed <= PASSING_MAX && !next.is_file_work()
    }

    fn pop(&mut self) -> Option<Output> {
        self.by_node.pop_first().map(|(to, bundle)| bundle.into_output(to))
    }
}

impl Replicator {
    /// The next piece of work, if there is any.
    pub fn poll(&mut self) -> Option<Output> {
        while let Some(next) = self.outputs.ready_mut().pop_front() {
            match next {
                // No other frame could join this one.
                Output::Send { .. }
                    if self.bundles.is_empty() && self.outputs.ready().is_empty() =>
                {
                    return Some(next);
                }
                Output::Send { to, frame } if self.is_connected(to) => {
                    if let Some(full) = self.bundles.add(to, frame) {
                        return Some(full);
                    }
                }
                next if self.bundles.is_empty() || self.bundles.lets_pass(&next) => {
                    return Some(next);
                }
                next => {
                    self.put_back(next);
                    break;
                }
            }
        }
        self.bundles.pop()
    }

    /// Takes back the output that [`poll`](Self::poll) has just returned, unless that is a frame.
    pub fn put_back(&mut self, output: Output) {
        self.outputs.ready_mut().push_front(output);
    }
}
