//! The frames of a replication stream. A node that gets them from a member must not panic.
#![no_main]

use grapevine_fuzz::messages;
use grapevine_fuzz::replication::{RECEIVER, SENDER, connected, frames_after};
use grapevine_protocol::Moment;
use grapevine_replication::Input;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut node = connected(RECEIVER, SENDER);
    for bytes in messages(data) {
        node.handle(Moment::default(), Input::Frame { from: SENDER, bytes });
    }
    frames_after(&mut node, 1);
});
