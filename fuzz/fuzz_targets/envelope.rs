//! Envelopes: only this cluster's open, and an opened one seals to the same bytes in its version.
#![no_main]

use grapevine_gossip::envelope::Seal;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let seal = Seal::none("fuzz");
    if let Ok((sender, body)) = seal.open(data) {
        assert_eq!(seal.seal_in(data[0], sender, body), data);
    }
});
