//! The earlier deliveries of a replica's unfinished messages.

use std::collections::BTreeMap;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Finished, PRIOR_ATTEMPTS_MAX, PriorAttempts, Reader};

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
        let Some(done) = self.state.channels.get(&Reader::Channel(channel.clone())) else {
            return PriorAttempts::new();
        };
        let known = self.prior_attempts.entry(channel.clone()).or_default();
        prior_attempts.retain(|&seq, attempt| {
            let before = known.get(&seq);
            let has_capacity = before.is_some() || known.len() < PRIOR_ATTEMPTS_MAX;
            // A delivery that a home has taken back does not count.
            let is_recalled =
                before.is_some_and(|it| it.attempts.checked_sub(1) == Some(attempt.attempts));
            let is_new =
                has_capacity && !done.contains(seq) && (attempt.is_after(before) || is_recalled);
            if is_new {
                known.insert(seq, *attempt);
            }
            is_new
        });
        prior_attempts
    }

    /// Forgets the attempts of messages that are finished.
    pub(super) fn forget_attempts(&mut self, finished: &Finished) {
        for (reader, done) in finished {
            let Reader::Channel(channel) = reader else { continue };
            let Some(known) = self.prior_attempts.get_mut(channel) else { continue };
            for (from, until) in done.iter() {
                for _forgotten in known.extract_if(from..until, |_, _| true) {}
            }
        }
    }
}
