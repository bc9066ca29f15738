//! What the rules of replays ask about messages with replicas.

use super::ReplicaLedger;

impl ReplicaLedger {
    /// Whether a channel has finished a message, and no replay has brought it again since.
    pub(crate) fn is_finished(&self, number: u64, channel: u32) -> bool {
        self.messages.get(&number).is_some_and(|message| message.finished.contains(&channel))
    }

    /// Whether a message was stored for other channels, before this one was created.
    pub(crate) fn is_older_than_channel(&self, number: u64, channel: u32) -> bool {
        let channels = self.messages.get(&number).map(|message| &message.channels);
        channels.is_some_and(|channels| !channels.is_empty() && !channels.contains(&channel))
    }

    /// Notes that a replay has undone the FIN of a message.
    pub(crate) fn reopen(&mut self, number: u64, channel: u32) {
        if let Some(message) = self.messages.get_mut(&number) {
            message.finished.remove(&channel);
        }
    }

    /// Whether each channel that a message was stored for has got it.
    pub(crate) fn was_delivered_to_all(&self, number: u64) -> bool {
        self.messages.get(&number).is_some_and(|message| message.channels.is_subset(&message.got))
    }

    /// Whether a message was acknowledged, and no fault was allowed to destroy it.
    /// `may_lack_replica`: it need not have had as many replicas as it was promised.
    pub(crate) fn must_exist(&self, number: u64, may_lack_replica: bool) -> bool {
        let Some(message) = self.messages.get(&number).filter(|it| it.promised > 0) else {
            return false;
        };
        let may_be_destroyed = message.lost >= message.promised || may_lack_replica;
        !(message.was_unreadable && may_be_destroyed)
    }
}
