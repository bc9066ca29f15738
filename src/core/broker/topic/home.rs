//! What a topic does when its home changes: it opens or closes its [`Gate`], and takes back the
//! messages that consumers hold.

use grapevine_storage::{Disk, LogId};

use crate::{Channel, Gate, Now, Topic, Wakes};

impl<D: Disk> Topic<D> {
    /// Sets whether the topic stores and delivers. All consumers wake up, as after a pause.
    pub fn set_gate(&mut self, gate: Gate, wakes: &mut Wakes) {
        if matches!(gate, Gate::Home { .. }) && !matches!(self.gate, Gate::Home { .. }) {
            self.work_before_home = self.work();
        }
        let stays_open = self.gate.is_open() && gate.is_open();
        self.gate = gate;
        if !stays_open {
            self.wake_consumers(wakes);
        }
    }

    /// Wakes all consumers, because the gate may have opened.
    pub fn wake_consumers(&self, wakes: &mut Wakes) {
        for signal in self.channels.values().flat_map(|channel| channel.consumers().signals()) {
            wakes.push(signal);
        }
    }

    /// Whether the topic delivers, unless the process has just stood still.
    #[inline] // for each pull
    pub(crate) fn may_deliver(&self) -> bool {
        !self.has_ended_deliveries && self.gate.may_deliver(self.logs.chapter_count() > 0)
    }

    #[inline] // for each pull
    pub(crate) fn delivers(&self, now: Now) -> bool {
        !self.has_ended_deliveries && self.gate.delivers(now.mono, self.logs.chapter_count() > 0)
    }

    /// Whether its policies may drop messages now.
    pub(crate) fn may_drop(&self, now: Now) -> bool {
        self.logs.chapter_count() == 0 || self.gate.may_drop_replicated(now.mono)
    }

    /// Whether the topic has stored or delivered messages as a home, since its gate was last
    /// closed.
    pub fn has_worked_as_home(&self) -> bool {
        matches!(self.gate, Gate::Home { .. }) && self.work() != self.work_before_home
    }

    /// The number of messages that this process has stored and delivered.
    fn work(&self) -> u64 {
        self.message_count + self.durable_channels().map(Channel::deliveries).sum::<u64>()
    }

    /// Whether the topic neither stores nor delivers.
    pub const fn is_closed(&self) -> bool {
        matches!(self.gate, Gate::Closed)
    }

    /// Whether a consumer of a durable channel holds a message.
    pub fn has_in_flight(&self) -> bool {
        self.durable_channels().any(|channel| channel.pending().in_flight().len() > 0)
    }

    /// Takes all messages of durable channels away from their consumers, as a timeout would. That
    /// costs them no attempt.
    pub fn recall_in_flight(&mut self, now: crate::Now, wakes: &mut Wakes) {
        for (_, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            channel.recall_in_flight(now, wakes);
        }
    }

    /// About how many bytes an export would copy; 0 only if there is nothing to export.
    pub fn unexported_bytes(&self) -> u64 {
        if self.unexported() == 0 {
            return 0;
        }
        // Retained messages are older, and so go first.
        let retained = |id| self.logs.get(id).and_then(|log| log.retention.from);
        let first = |id| retained(id).map_or(self.floor(id), |from| from.min(self.floor(id)));
        let bytes = |id| self.end_of(id).offset.saturating_sub(first(id).offset);
        (bytes(LogId::OWN) + bytes(LogId::COMPACTED)).max(1)
    }
}
