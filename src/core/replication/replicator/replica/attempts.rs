//! The earlier deliveries of a replica's unfinished messages.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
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

    /// Adds the attempts of unfinished messages. Returns the new ones.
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
            let before = known.get(&seq);
            // The number falls if a delivery is taken back, or if a replay begins the message anew.
            // The due time may move either way when a lease ends, even by less than a second.
            let is_new = !is_finished(&readers, seq) && before != Some(attempt);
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

    /// Returns whether `node` has begun the present term and needs this replica's attempts. That is
    /// so once in a term.
    pub(crate) fn begins_offer_of_attempts(&mut self, node: NodeId) -> bool {
        let term = self.term();
        let is_due = term.primary == node && term.number > 0 && self.offered_in != Some(term);
        if is_due {
            self.offered_in = Some(term);
        }
        is_due
    }

    /// Notes that the present term has begun with a handover by this replica.
    pub(crate) const fn note_attempts_owed(&mut self) {
        self.owed_in = Some(self.term());
    }

    /// Whether the primary has yet to ask for these attempts, which it will take for the newest.
    pub(crate) fn owes_attempts(&self) -> bool {
        self.owed_in == Some(self.term()) && self.offered_in != self.owed_in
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
