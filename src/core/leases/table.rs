//! What a node knows of all leases in its cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};

use crate::JobLease;

/// The most leases of a node. The jobs of further ones run again after their deadlines.
const LEASES_MAX: usize = 1_000_000;

/// How long beyond its deadline an outcome waits for a node that is being restarted.
const OUTCOME_WAIT_MAX: Duration = Duration::from_secs(300);

/// What a state has added to the table.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Merged {
    /// Nothing.
    Known,
    /// A later state of a known lease.
    Changed,
    /// A lease.
    New,
}

/// The latest lease of each message, by topic, channel and id.
#[derive(Debug, Default)]
pub struct LeaseTable {
    by_topic: BTreeMap<TopicName, BTreeMap<ChannelName, BTreeMap<u64, JobLease>>>,
    len: usize,
}

impl LeaseTable {
    /// Adds a state of a lease.
    pub fn merge(&mut self, topic: &TopicName, channel: &ChannelName, lease: JobLease) -> Merged {
        let known = self.get(topic, channel, lease.id());
        let (state, merged) = match known {
            Some(mut joined) if joined.is_same_delivery(&lease) => {
                joined.join(&lease);
                (joined, if Some(joined) == known { Merged::Known } else { Merged::Changed })
            }
            // This state may be for another message with the same id. Without its timestamp it
            // would fit both, and its answer would finish the wrong one.
            Some(known) if known.timestamp().is_some() && lease.timestamp().is_none() => {
                return Merged::Known;
            }
            // The message has been delivered again since.
            Some(known) if known.latest_deadline() > lease.latest_deadline() => {
                return Merged::Known;
            }
            None if self.len >= LEASES_MAX => return Merged::Known,
            Some(_) | None => (lease, Merged::New),
        };
        let of_topic = self.by_topic.entry(topic.clone()).or_default();
        of_topic.entry(channel.clone()).or_default().insert(lease.id(), state);
        self.len += usize::from(known.is_none());
        merged
    }

    /// The lease of a message.
    pub fn get(&self, topic: &TopicName, channel: &ChannelName, id: u64) -> Option<JobLease> {
        self.by_topic.get(topic)?.get(channel)?.get(&id).copied()
    }

    /// The topics that have leases.
    pub fn topics(&self) -> Vec<TopicName> {
        self.by_topic.keys().cloned().collect()
    }

    /// The leases of a topic, by channel.
    pub fn of_topic(&self, topic: &TopicName) -> Vec<(ChannelName, Vec<JobLease>)> {
        let channels = self.by_topic.get(topic).into_iter().flatten();
        channels.map(|(name, leases)| (name.clone(), leases.values().copied().collect())).collect()
    }

    /// Forgets the leases that are over. One that has ended stays until its deadline, so that an
    /// older state cannot bring it back.
    pub fn forget_old(&mut self, now: Moment) {
        let is_needed = |lease: &JobLease| {
            now < lease.held_until()
                || lease.is_in_force(now) && now < lease.deadline() + OUTCOME_WAIT_MAX
        };
        self.len = 0;
        self.by_topic.retain(|_, channels| {
            channels.retain(|_, leases| {
                leases.retain(|_, lease| is_needed(lease));
                self.len += leases.len();
                !leases.is_empty()
            });
            !channels.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job_lease::tests::{at, lease};
    use crate::{Answer, Outcome};

    /// The lease of message 7 after these states, at the time `now`.
    fn after(states: &[JobLease], now: u64) -> Option<JobLease> {
        let (topic, channel) = (TopicName::new("t").unwrap(), ChannelName::new("c").unwrap());
        let mut table = LeaseTable::default();
        for &state in states {
            table.merge(&topic, &channel, state);
        }
        table.forget_old(at(now));
        table.get(&topic, &channel, 7)
    }

    fn finished(began: u64) -> JobLease {
        let mut lease = lease(began);
        lease.answer(Answer::End(Outcome::Finished), at(began));
        lease
    }

    #[test]
    fn an_answer_counts_even_if_it_overtakes_its_lease() {
        assert_eq!(after(&[lease(0), finished(0)], 0), Some(finished(0)));
        assert_eq!(after(&[finished(0), lease(0)], 0), Some(finished(0)));
    }

    #[test]
    fn the_answer_to_an_earlier_delivery_does_not_end_a_later_one() {
        assert_eq!(after(&[lease(5), finished(0)], 5), Some(lease(5)));
        assert_eq!(after(&[finished(0), lease(5)], 5), Some(lease(5)));
    }

    #[test]
    fn an_answer_without_a_timestamp_does_not_replace_the_lease_of_another_delivery() {
        let running = lease(0).with_timestamp(Some(1));
        assert_eq!(after(&[running, finished(5)], 5), Some(running));
    }

    #[test]
    fn the_answer_for_another_message_with_the_same_id_does_not_end_a_lease() {
        let running = lease(0).with_timestamp(Some(1));
        let other = finished(0).with_timestamp(Some(2));
        assert_eq!(after(&[running, other], 0), Some(other));
        // A gateway does not know the timestamp.
        assert_eq!(after(&[running, finished(0)], 0), Some(finished(0).with_timestamp(Some(1))));
    }

    #[test]
    fn only_an_outcome_that_no_node_has_applied_outlasts_its_deadline() {
        let mut applied = finished(0);
        applied.note_applied();
        assert_eq!(after(&[lease(0)], 60), None);
        assert_eq!(after(&[applied], 60), None);
        assert_eq!(after(&[finished(0)], 60), Some(finished(0)));
        assert_eq!(after(&[finished(0)], 600), None);
    }
}
