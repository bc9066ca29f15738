//! The stored state of a chapter. What is read must be written and read again without a change.
#![no_main]

use grapevine_replication::ChapterState;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    // Without the right checksum, no input would reach the decoder.
    let file = [data, &crc32c::crc32c(data).to_le_bytes()].concat();
    if let Some(state) = ChapterState::decode(&file) {
        assert_eq!(ChapterState::decode(&state.encode()), Some(state));
    }
});
