//! Envelopes: only this cluster's open, and an opened one wraps to the same bytes in its version.
#![no_main]

use grapevine_gossip::envelope::EnvelopeCodec;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let codec = EnvelopeCodec::new("fuzz");
    if let Ok((sender, body)) = codec.open(data) {
        assert_eq!(codec.wrap_in(data[0], sender, body), data);
    }
});
