//! Lets a replay go on at the next primary of a chapter, by its
//! [mark](grapevine_storage::ReplayMark).

use std::collections::BTreeMap;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Finished, Ranges, Reader};

/// The replays of `channel` among the readers of a chapter.
pub(crate) fn replays_of(finished: &Finished, channel: &str) -> Vec<Reader> {
    let replays = finished.keys().filter(|reader| matches!(reader, Reader::Replay(_)));
    replays.filter(|replay| replay.reads_for(channel)).cloned().collect()
}

/// Takes the records that replays still need out of what their channels have finished. Returns the
/// seq after the last such record of each channel.
pub(crate) fn reopen_replayed(finished: &mut Finished) -> BTreeMap<ChannelName, u64> {
    let mut ends = BTreeMap::new();
    for channel in Vec::from_iter(finished.keys().filter_map(Reader::channel).cloned()) {
        let reader = Reader::of(&channel);
        let mut reopened = Ranges::new();
        for replay in replays_of(finished, &channel) {
            reopened.union(&finished[&reader].without(&finished[&replay]));
        }

        if let Some((_, end)) = reopened.iter().last() {
            ends.insert(channel, end);
            finished.entry(reader).and_modify(|done| *done = done.without(&reopened));
        }
    }
    ends
}

#[cfg(test)]
mod tests {
    use grapevine_storage::ReplayMark;

    use super::*;

    #[test]
    fn a_record_is_finished_when_the_channel_and_its_replays_have_finished_it() {
        let replayed = ChannelName::new("c").unwrap();
        let other = ChannelName::new("other").unwrap();
        let mut finished = Finished::from([
            (Reader::of(&replayed), Ranges::from_iter([(0, 2), (3, 90)])),
            (Reader::Replay(ReplayMark::new(&replayed, 2)), Ranges::below(50)),
            (Reader::Replay(ReplayMark::new(&replayed, 1)), Ranges::below(70)),
            (Reader::of(&other), Ranges::below(100)),
        ]);
        assert_eq!(reopen_replayed(&mut finished), [(replayed.clone(), 90)].into());
        assert_eq!(finished[&Reader::of(&replayed)], Ranges::from_iter([(0, 2), (3, 50)]));
        assert_eq!(finished[&Reader::of(&other)], Ranges::below(100));
    }
}
