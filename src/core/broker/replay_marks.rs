//! Lets a replay go on at the next primary of a chapter.
//!
//! What a channel has finished only grows in a chapter's state, so a replay cannot take it back. It
//! gets an entry of its own there instead, its *mark*, which is named like an ephemeral channel. A
//! record is finished for a channel if it is finished in the channel's entry and in all its marks.

use std::collections::BTreeMap;

use grapevine_protocol::ChannelName;
use grapevine_storage::Ranges;

const PREFIX: &str = "replay.";

/// The beginning of the names of a channel's marks. Its own name may be too long for that.
fn prefix_of(channel: &str) -> String {
    format!("{PREFIX}{:016x}.", xxhash_rust::xxh3::xxh3_64(channel.as_bytes()))
}

/// The mark for a replay of `channel` that begins at this wall time.
pub(crate) fn mark(channel: &str, wall: i64) -> ChannelName {
    let name = format!("{}{wall:x}#ephemeral", prefix_of(channel));
    ChannelName::new(name).expect("the name is valid")
}

pub(crate) fn is_mark(name: &ChannelName) -> bool {
    name.is_ephemeral() && name.starts_with(PREFIX)
}

/// The marks of `channel` among the entries of a chapter's state.
pub fn replay_marks(entries: &BTreeMap<ChannelName, Ranges>, channel: &str) -> Vec<ChannelName> {
    if !entries.keys().any(is_mark) {
        return Vec::new();
    }
    let prefix = prefix_of(channel);
    entries.keys().filter(|name| is_mark(name) && name.starts_with(&prefix)).cloned().collect()
}

/// Takes the records that replays still need out of what their channels have finished. Returns the
/// seq after the last such record of each channel.
pub(crate) fn reopen_replayed(
    entries: &mut BTreeMap<ChannelName, Ranges>,
) -> BTreeMap<ChannelName, u64> {
    let mut ends = BTreeMap::new();
    for channel in Vec::from_iter(entries.keys().filter(|it| !it.is_ephemeral()).cloned()) {
        let mut finished = entries[&channel].clone();
        for mark in replay_marks(entries, &channel) {
            finished = finished.without(&Ranges::all().without(&entries[&mark]));
        }
        if let Some((_, end)) = entries[&channel].without(&finished).iter().last() {
            ends.insert(channel.clone(), end);
            entries.insert(channel, finished);
        }
    }
    ends
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_finished_when_the_channel_and_its_replays_have_finished_it() {
        let long = ChannelName::new("c".repeat(64)).unwrap();
        let other = ChannelName::new("other").unwrap();
        let mut entries = BTreeMap::from([
            (long.clone(), Ranges::from_iter([(0, 2), (3, 90)])),
            (mark(&long, i64::MAX), Ranges::below(50)),
            (mark(&long, 1), Ranges::below(70)),
            (other.clone(), Ranges::below(100)),
        ]);
        assert_eq!(reopen_replayed(&mut entries), [(long.clone(), 90)].into());
        assert_eq!(entries[&long], Ranges::from_iter([(0, 2), (3, 50)]));
        assert_eq!(entries[&other], Ranges::below(100));
    }
}
