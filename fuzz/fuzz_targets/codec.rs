//! Packets of the failure detector. Decoded values must encode to the same value again. A node that
//! gets the packets from a member must not panic.
#![no_main]

use foca::Codec;
use grapevine_fuzz::{Node, envelope, messages};
use grapevine_gossip::codec::{SwimCodec, encode};
use grapevine_gossip::message::Datagram;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(header) = SwimCodec.decode_header(data) {
        let mut bytes = Vec::new();
        SwimCodec.encode_header(&header, &mut bytes).expect("it was decoded");
        assert_eq!(SwimCodec.decode_header(&bytes[..]).expect("it was encoded"), header);
    }
    if let Ok(member) = SwimCodec.decode_member(data) {
        let mut bytes = Vec::new();
        SwimCodec.encode_member(&member, &mut bytes).expect("it was decoded");
        assert_eq!(SwimCodec.decode_member(&bytes[..]).expect("it was encoded"), member);
    }
    let mut node = Node::with_member();
    for swim in messages(data) {
        node.datagram(&envelope(&encode(&Datagram { swim, message: None })));
    }
});
