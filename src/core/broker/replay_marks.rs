//! What a chapter knows of replays, by their [marks](ReplayMark).
//!
//! A mark in the state of a chapter does two things. It lets a replay go on at the next primary.
//! And it says that the chapter has had this replay, so a primary applies those whose marks are
//! missing. A chapter that begins after a replay gets its mark with all records finished.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::ChannelName;
use grapevine_storage::{Finished, Ranges, Reader, ReplayMark};

/// The finished records of a chapter that a channel gets again.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Replayed {
    pub(crate) records: Ranges,
    /// Those that an operator has asked for, which never expire. A late channel has missed the
    /// others.
    pub(crate) requested: Ranges,
}

/// The replays that one chapter has had.
#[derive(Debug, Default)]
pub(crate) struct ChapterReplays {
    applied: BTreeSet<ReplayMark>,
    /// Applied replays that need no record, and that the replicas do not know yet.
    unannounced: Vec<ReplayMark>,
    /// For each channel, the replays that finish a record whenever the channel does.
    running: BTreeMap<ChannelName, Vec<Reader>>,
}

impl ChapterReplays {
    /// The replays in the state of a chapter.
    pub(crate) fn found(finished: &Finished) -> Self {
        let mut replays = Self::default();
        for reader in finished.keys() {
            match reader {
                Reader::Replay(mark) => drop(replays.applied.insert(*mark)),
                Reader::Channel(channel) => {
                    let mut running = replays_of(finished, channel);
                    running.retain(|replay| finished[replay] != Ranges::all());
                    replays.running.insert(channel.clone(), running);
                }
                Reader::Backlog
                | Reader::Retention
                | Reader::Assumed
                | Reader::Compacted
                | Reader::CatchUp(_)
                | Reader::Beginning(_)
                | Reader::Unknown(_) => {}
            }
        }
        replays
    }

    /// Whether the chapter has had a replay.
    pub(crate) fn contains(&self, mark: ReplayMark) -> bool {
        self.applied.contains(&mark)
    }

    /// Notes a replay that needs no record of the chapter.
    pub(crate) fn skip(&mut self, mark: ReplayMark) {
        let is_new = self.applied.insert(mark);
        if is_new {
            self.unannounced.push(mark);
        }
    }

    /// Notes a replay whose progress the replicas follow.
    pub(crate) fn begin(&mut self, channel: &ChannelName, mark: ReplayMark) {
        self.applied.insert(mark);
        self.running.entry(channel.clone()).or_default().push(Reader::Replay(mark));
    }

    /// The replays that finish a record whenever `channel` does.
    pub(crate) fn running(&self, channel: &str) -> &[Reader] {
        self.running.get(channel).map_or(&[], Vec::as_slice)
    }

    /// The entries for the skipped replays that the replicas do not know yet.
    pub(crate) fn take_unannounced(&mut self) -> Finished {
        finished_replays(self.unannounced.drain(..))
    }

    /// The entries for a new state of the chapter, once all its replays have ended.
    pub(crate) fn all_finished(&self) -> Finished {
        finished_replays(self.applied.iter().copied())
    }
}

/// The entries which say that these replays need no record.
pub(crate) fn finished_replays(marks: impl Iterator<Item = ReplayMark>) -> Finished {
    marks.map(|mark| (Reader::Replay(mark), Ranges::all())).collect()
}

/// Completes the entries that have `changed` in the `whole` state of a chapter. A channel with
/// replays comes with all of them, and without the records that they still need.
pub fn with_replays(changed: &Finished, whole: &Finished) -> Finished {
    let mut completed = changed.clone();
    if !whole.keys().any(|reader| matches!(reader, Reader::Replay(_))) {
        return completed;
    }

    let mut reopened = whole.clone();
    reopen_replayed(&mut reopened);
    for channel in whole.keys().filter_map(Reader::channel) {
        let replays = replays_of(whole, channel);
        if replays.is_empty() || !changed.keys().any(|reader| reader.reads_for(channel)) {
            continue;
        }
        for reader in replays.into_iter().chain([Reader::of(channel)]) {
            let done = reopened[&reader].clone();
            completed.insert(reader, done);
        }
    }
    completed
}

/// The replays of `channel` among the readers of a chapter.
pub fn replays_of(finished: &Finished, channel: &str) -> Vec<Reader> {
    let replays = finished.keys().filter(|reader| matches!(reader, Reader::Replay(_)));
    replays.filter(|replay| replay.reads_for(channel)).cloned().collect()
}

/// Takes the records that replays still need out of what their channels have finished, and returns
/// them.
pub(crate) fn reopen_replayed(finished: &mut Finished) -> BTreeMap<ChannelName, Replayed> {
    let mut all = BTreeMap::new();
    for channel in Vec::from_iter(finished.keys().filter_map(Reader::channel).cloned()) {
        let reader = Reader::of(&channel);
        let mut reopened = Replayed::default();
        for replay in replays_of(finished, &channel) {
            let needed = finished[&reader].without(&finished[&replay]);
            reopened.records.union(&needed);
            if !matches!(replay, Reader::Replay(it) if finished.contains_key(&Reader::CatchUp(it)))
            {
                reopened.requested.union(&needed);
            }
        }

        if !reopened.records.is_empty() {
            finished.entry(reader).and_modify(|done| *done = done.without(&reopened.records));
            all.insert(channel, reopened);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_finished_when_the_channel_and_its_replays_have_finished_it() {
        let replayed = ChannelName::new("c").unwrap();
        let other = ChannelName::new("other").unwrap();
        let mut finished = Finished::from([
            (Reader::of(&replayed), Ranges::from_iter([(0, 2), (3, 90)])),
            (Reader::Replay(ReplayMark::new(&replayed, 2)), Ranges::below(50)),
            (Reader::Replay(ReplayMark::new(&replayed, 1)), Ranges::below(70)),
            (Reader::CatchUp(ReplayMark::new(&replayed, 2)), Ranges::all()),
            (Reader::of(&other), Ranges::below(100)),
        ]);
        let [records, requested] = [50, 70].map(|first| Ranges::from_iter([(first, 90)]));
        let reopened = Replayed { records, requested };
        assert_eq!(reopen_replayed(&mut finished), [(replayed.clone(), reopened)].into());
        assert_eq!(finished[&Reader::of(&replayed)], Ranges::from_iter([(0, 2), (3, 50)]));
        assert_eq!(finished[&Reader::of(&other)], Ranges::below(100));
    }
}
