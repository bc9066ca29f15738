//! The topic's interface to [leases](grapevine_leases).

use grapevine_leases::{Disconnect, JobLease};
use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{ChapterName, Disk, LogId};

use crate::topic::dead_letters::NO_CONSUMER;
use crate::{ConsumerId, Now, Topic, Wakes};

/// The messages that are about to move.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Moving {
    /// All of the topic.
    All,
    /// Those that an export copies.
    Unreplicated,
    /// Those of one chapter.
    Chapter(ChapterName),
}

impl<D: Disk> Topic<D> {
    /// Turns the deliveries of durable channels into leases, so that no move waits for them.
    pub fn lease_in_flight(&mut self, moving: Moving, now: Now, wakes: &mut Wakes) {
        if self.name.is_ephemeral() {
            return;
        }
        let is_selected = |log_id: LogId| match moving {
            Moving::All => true,
            Moving::Unreplicated => !log_id.is_chapter(),
            Moving::Chapter(name) => self.logs.id_of(name) == Some(log_id),
        };
        for (_, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            channel.lease_in_flight(is_selected, self.settings.msg_timeout_max, now, wakes);
            self.next_due = self.next_due.min(channel.next_due());
        }
        self.may_have_leases = true;
    }

    /// Takes the states of leases that other nodes must get. Pass them on under the topic's lock,
    /// and before its [updates](Self::updates).
    pub fn take_lease_reports(&mut self) -> Vec<(ChannelName, Vec<JobLease>)> {
        if !self.may_have_leases {
            return Vec::new();
        }
        self.may_have_leases = !self.leases_of_consumers().is_empty();
        let all =
            self.channels.iter_mut().map(|(name, it)| (name.clone(), it.take_lease_reports()));
        all.filter(|(_, leases)| !leases.is_empty()).collect()
    }

    /// Takes the new leases of a consumer. A gateway takes them over, so that it does not depend on
    /// this node.
    #[inline] // for each pull
    pub fn take_untold_leases(&mut self, channel: &str, consumer: ConsumerId) -> Vec<JobLease> {
        if !self.may_have_leases {
            return Vec::new();
        }
        self.channels.get_mut(channel).map(|it| it.take_untold_leases(consumer)).unwrap_or_default()
    }

    /// Notes that a gateway has taken a lease over.
    pub fn leave_lease_to_gateway(&mut self, channel: &str, consumer: ConsumerId, id: u64) {
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.leave_lease_to_gateway(consumer, id);
        }
    }

    /// The number of messages and leases that one consumer has yet to answer at this node.
    pub fn unanswered_by(&self, channel: &str, consumer: ConsumerId) -> u64 {
        self.channels.get(channel).map_or(0, |it| it.consumers().unanswered_by(consumer))
    }

    /// The channels whose consumers answer leases at this node, each with the number of these.
    pub fn leases_of_consumers(&self) -> Vec<(ChannelName, u64)> {
        let all = self.channels.iter().map(|(name, channel)| {
            (name, channel.consumers().with_leases().map(|(_, count)| count).sum())
        });
        all.filter(|(_, count)| *count > 0).map(|(name, count)| (name.clone(), count)).collect()
    }

    /// When the oldest message was delivered that a consumer of a durable channel has.
    pub fn oldest_running_job(&self) -> Option<Moment> {
        let channels = self.durable_channels().filter(|_| !self.name.is_ephemeral());
        let entries = channels.flat_map(|channel| channel.pending().in_flight().entries());
        entries.filter(|it| it.consumer != NO_CONSUMER).map(|it| it.delivered_at).min()
    }

    /// Delivers nothing more, because the process is about to end.
    pub const fn end_deliveries(&mut self) {
        self.has_ended_deliveries = true;
    }

    /// Ends the leases that consumers answer at this node, because their connections are about to
    /// be closed.
    pub fn end_leases(&mut self, now: Now) {
        for channel in self.channels.values_mut() {
            for (consumer, _) in Vec::from_iter(channel.consumers().with_leases()) {
                channel.lose_leases(consumer, Disconnect::Stop, now);
            }
        }
    }

    /// Begins to hold the messages of these leases that a channel has.
    pub fn hold(&mut self, channel: &str, leases: &[JobLease], now: Now) {
        if let Some(channel) = self.channels.get_mut(channel).filter(|_| !self.is_exiting) {
            channel.hold(leases, now);
            self.next_due = self.next_due.min(channel.next_due());
        }
    }

    /// Applies the states of leases to the messages that a channel holds. Returns the leases that
    /// have ended so, each with the chapter of its message.
    pub fn apply_leases(
        &mut self,
        channel: &str,
        leases: &[JobLease],
        now: Now,
        wakes: &mut Wakes,
    ) -> Vec<(JobLease, Option<ChapterName>)> {
        let mut ended = Vec::new();
        // The last checkpoint may be written already, so the next process must apply them.
        let Some(found) = self.channels.get_mut(channel).filter(|_| !self.is_exiting) else {
            return ended;
        };
        for lease in leases {
            if let Some(log_id) = found.apply_lease(lease, now)
                && lease.outcome().is_some()
            {
                let chapter = self.logs.get(log_id).and_then(|log| log.chapter.as_ref());
                ended.push((*lease, chapter.map(|chapter| chapter.name)));
            }
        }
        found.expire(now, wakes);
        self.next_due = self.next_due.min(found.next_due());
        self.note_free_key(channel);
        ended
    }
}
