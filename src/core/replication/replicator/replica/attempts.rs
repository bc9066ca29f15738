//! The earlier deliveries of a replica's unfinished messages.

use std::collections::BTreeMap;

use grapevine_hooks::mutant;
use grapevine_protocol::ChannelName;
use grapevine_storage::{
    ChannelAttempts, ChapterName, Finished, PriorAttempts, ProgressWrite, Ranges,
};

use super::Replica;
use super::progress_file::ProgressFile;

impl Replica {
    pub(crate) const fn prior_attempts(&self) -> &BTreeMap<ChannelName, PriorAttempts> {
        &self.prior_attempts
    }

    /// Gives versions to the attempts that the primary reports.
    pub(crate) fn stamp_attempts(&self, channel: &str, mut all: PriorAttempts) -> PriorAttempts {
        mutant!(LongerDelayWins, return all);
        let known = self.prior_attempts.get(channel);
        for (seq, attempt) in &mut all {
            *attempt =
                attempt.stamped(known.and_then(|it| it.get(seq)).copied(), self.term().number);
        }
        all
    }

    /// Merges attempts of unfinished messages. Returns those that are newer than the known ones.
    pub(crate) fn join_attempts(
        &mut self,
        channel: &ChannelName,
        mut prior_attempts: PriorAttempts,
    ) -> PriorAttempts {
        let readers = readers_of(&self.state.channels, channel);
        if readers.is_empty() {
            return PriorAttempts::new();
        }
        let known = self.prior_attempts.entry(channel.clone()).or_default();
        prior_attempts.retain(|&seq, attempt| {
            let is_new = !is_finished(&readers, seq) && known.get(&seq) < Some(attempt);
            if is_new {
                known.insert(seq, *attempt);
            }
            is_new
        });
        self.progress_file.note_changes(channel, prior_attempts.keys().copied());
        prior_attempts
    }

    /// Takes the attempts that were found in the file, without those of finished messages.
    pub(crate) fn restore_attempts(&mut self, found: ChannelAttempts) {
        debug_assert!(self.prior_attempts.is_empty(), "the file is older than any frame");
        let mut has_outdated = false;
        for (channel, mut attempts) in found {
            let readers = readers_of(&self.state.channels, &channel);
            let count = attempts.len();
            attempts.retain(|&seq, _| !is_finished(&readers, seq));
            has_outdated |= attempts.len() < count;
            self.prior_attempts.insert(channel, attempts);
        }
        // After another restart, a replay of such a message would get its old attempts.
        if has_outdated {
            self.progress_file.note_outdated();
        }
    }

    pub(crate) const fn progress_file(&self) -> &ProgressFile {
        &self.progress_file
    }

    pub(crate) const fn progress_file_mut(&mut self) -> &mut ProgressFile {
        &mut self.progress_file
    }

    /// The write that brings the file of the attempts up to date, if one is needed and possible.
    pub(crate) fn begin_progress_write(&mut self, chapter: ChapterName) -> Option<ProgressWrite> {
        self.progress_file.end_request();
        // Until its state is saved, the folder may be missing, or be that of an earlier replica.
        let is_due = self.state_file.is_on_disk() && self.progress_file.needs_sync();
        is_due.then(|| self.progress_file.begin_write(chapter, &self.prior_attempts))
    }

    /// Forgets the attempts of messages that are finished.
    pub(super) fn forget_attempts(&mut self, finished: &Finished) {
        for (channel, known) in self.prior_attempts.iter_mut().filter(|(_, it)| !it.is_empty()) {
            let readers = readers_of(&self.state.channels, channel);
            for (from, until) in readers_of(finished, channel).into_iter().flat_map(Ranges::iter) {
                let gone = known.extract_if(from..until, |&seq, _| is_finished(&readers, seq));
                self.progress_file.note_changes(channel, gone.map(|(seq, _)| seq));
            }
        }
    }
}

/// What a channel has finished, and what each of its replays has.
fn readers_of<'a>(finished: &'a Finished, channel: &str) -> Vec<&'a Ranges> {
    finished.iter().filter(|(reader, _)| reader.reads_for(channel)).map(|(_, done)| done).collect()
}

fn is_finished(readers: &[&Ranges], seq: u64) -> bool {
    readers.iter().all(|done| done.contains(seq))
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::Moment;
    use grapevine_storage::{Attempt, Reader};
    use proptest::prelude::*;

    use super::*;
    use crate::ChapterState;

    fn table_after(changes: &[(u64, Attempt)]) -> BTreeMap<ChannelName, PriorAttempts> {
        let channel = ChannelName::new("c").unwrap();
        let channels = [(Reader::of(&channel), Ranges::below(1))].into();
        let mut replica =
            Replica::empty(Moment(0), ChapterState { channels, ..Default::default() });
        for change in changes {
            replica.join_attempts(&channel, [*change].into());
        }
        replica.prior_attempts
    }

    fn change() -> impl Strategy<Value = (u64, Attempt)> {
        let parts = (0..4_u64, 0..3_u32, 0..3_u32, 0..3_u16, 0..3_i64);
        parts.prop_map(|(seq, term, change, attempts, due)| {
            (seq, Attempt { term, change, attempts, due })
        })
    }

    proptest! {
        #[test]
        fn attempts_merge_to_the_same_table_in_any_order_and_when_repeated(
            (changes, shuffled) in prop::collection::vec(change(), 1..20)
                .prop_flat_map(|all| (Just(all.clone()), Just(all.repeat(2)).prop_shuffle()))
        ) {
            prop_assert_eq!(table_after(&changes), table_after(&shuffled));
        }
    }
}
