//! Messages: decoded ones must encode to the same value again. A node that gets them from a member
//! must not panic or send anything too long. It must keep its own state.
#![no_main]

use grapevine_fuzz::{Node, envelope, messages};
use grapevine_gossip::codec::{decode_datagram, encode};
use grapevine_gossip::message::{Datagram, Message};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut node = Node::with_member();
    for message in messages(data) {
        if let Ok(decoded) = decode_datagram::<Message>(message) {
            let again = decode_datagram::<Message>(&encode(&decoded));
            assert_eq!(again.expect("it was encoded"), decoded);
            node.datagram(&envelope(&encode(&Datagram { swim: &[], message: Some(decoded) })));
        }
        node.datagram(&envelope(message));
        node.datagram(message);
    }
});
