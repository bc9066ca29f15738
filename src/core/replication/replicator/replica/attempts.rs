//! The earlier deliveries of a replica's unfinished messages.

use std::collections::BTreeMap;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Finished, PriorAttempts, Ranges};

use super::Replica;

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
        prior_attempts
    }

    /// Forgets the attempts of messages that are finished.
    pub(super) fn forget_attempts(&mut self, finished: &Finished) {
        for (channel, known) in self.prior_attempts.iter_mut().filter(|(_, it)| !it.is_empty()) {
            let readers = readers_of(&self.state.channels, channel);
            for (from, until) in readers_of(finished, channel).into_iter().flat_map(Ranges::iter) {
                for _forgotten in
                    known.extract_if(from..until, |&seq, _| is_finished(&readers, seq))
                {
                }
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
