//! What crashes may change in the ledger.

use grapevine_broker::Now;
use grapevine_protocol::Moment;

use super::rules;
use super::{ChannelEntry, EntryState, Ledger, Saved, TopicLedger};
use crate::broker::LocalTopic;
use crate::outcome::Violation;

/// Most by which a message may come early after a restart, which goes by the wall clock. Clocks
/// drift by up to a tenth, and deferrals last two seconds.
const DRIFT_MAX_NS: u64 = 200_000_000;

/// What remains of a broker's data after its process ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Survival {
    /// All data that was written.
    Written,
    /// All data that was written, although power was lost. Checkpoints and messages were synced
    /// before the broker relied on them.
    Synced,
    /// Power was lost, and only the background sync had run.
    Power,
    /// An older state, another node's state, or nothing.
    Unknown,
}

impl Ledger {
    /// Notes that a process ended, or that its disk changed while none ran.
    pub(crate) fn crashed(&mut self, node: usize, survival: Survival) {
        let all = LocalTopic::all_at(node);
        let mut lost_allowed = 0;
        for (_, ledger) in self.topics.range_mut(all) {
            lost_allowed += ledger.crashed(survival);
        }
        self.lost_allowed += lost_allowed;
        self.ids_once.crashed(node, survival);
        if survival != Survival::Written {
            // The saved highest id may be lost as well.
            self.ids.retain(|(at, _), _| *at != node);
        }
    }

    /// Checks a topic that a process loaded. Only a fault excuses a saved channel that is missing.
    pub(crate) fn loaded(
        &mut self,
        node: usize,
        topic: u32,
        channels: &[u32],
        now: Now,
    ) -> Result<(), Violation> {
        let ledger = self.topics.entry(LocalTopic { node, topic }).or_default();
        let is_missing = |channel: &&u32| !channels.contains(channel);
        let saved = ledger.saved_channels.iter().filter(|_| !ledger.is_uncertain);
        if let Some(lost) = saved.chain(&ledger.synced_channels).find(is_missing) {
            let what = format!("topic=m{topic:03} channel=c{lost} is-gone");
            return Err(rules::NOTHING_LOST.broken(node, what));
        }
        ledger.is_uncertain |= ledger.channels.iter().any(|channel| !channels.contains(channel));
        ledger.channels = channels.iter().copied().collect();
        for (number, message) in &mut ledger.messages {
            message.entries.retain(|channel, _| channels.contains(channel));
            if message.entries.is_empty() && !ledger.unassigned.contains(number) {
                ledger.open.remove(number);
            }
            for entry in message.entries.values_mut() {
                entry.started(now, self.stored.get(number).map_or(i64::MIN, |(_, wall)| *wall));
            }
        }
        if ledger.is_uncertain {
            ledger.unassigned.clear();
        }
        Ok(())
    }

    /// Notes that the channels of a topic are on the device, so that they survive a power failure.
    pub(crate) fn channels_synced(&mut self, node: usize, topic: u32) {
        let Some(ledger) = self.topics.get_mut(&LocalTopic { node, topic }) else { return };
        ledger.synced_channels.clone_from(&ledger.channels);
    }

    /// Checks that a process loaded all topics that were saved.
    pub(crate) fn all_loaded(&mut self, node: usize, topics: &[u32]) -> Result<(), Violation> {
        let all = LocalTopic::all_at(node);
        for (&LocalTopic { topic, .. }, ledger) in self.topics.range_mut(all) {
            if topics.contains(&topic) {
                continue;
            }
            if ledger.is_saved && !ledger.is_uncertain || !ledger.synced_channels.is_empty() {
                let what = format!("topic=m{topic:03} is-gone");
                return Err(rules::NOTHING_LOST.broken(node, what));
            }
            let messages = std::mem::take(&mut ledger.messages);
            let is_uncertain = true;
            *ledger = TopicLedger { messages, is_uncertain, ..TopicLedger::default() };
            for message in ledger.messages.values_mut() {
                message.entries.clear();
            }
        }
        Ok(())
    }
}

impl TopicLedger {
    /// Applies a crash. Returns the number of acknowledged entries that may be lost.
    fn crashed(&mut self, survival: Survival) -> u64 {
        let is_sure = matches!(survival, Survival::Written | Survival::Synced);
        let mut lost_allowed = 0;
        for (number, message) in &mut self.messages {
            let survives = message.is_acknowledged
                && match survival {
                    Survival::Written | Survival::Synced => message.is_written,
                    Survival::Power => message.is_synced,
                    Survival::Unknown => false,
                };
            // A log that lost its end continues after a gap.
            self.is_uncertain |= !message.is_written || !is_sure;
            let deliver_at = message.deliver_at;
            let mut was_lost = 0;
            for entry in message.entries.values_mut() {
                let was_owed = entry.is_owed && message.is_acknowledged;
                entry.crashed(is_sure, survives, deliver_at);
                if survival == Survival::Unknown {
                    // The old state may have more attempts than an earlier crash has left.
                    entry.attempts.1 = u16::MAX;
                }
                was_lost += u64::from(was_owed && !entry.is_owed && !entry.is_done());
                if entry.state != EntryState::Finished {
                    self.open.insert(*number);
                }
            }
            lost_allowed += was_lost;
            // The promise ends for a message that the crash may have lost.
            message.is_acknowledged &= survives;
            message.may_be_gone |= !survives;
        }
        if survival == Survival::Unknown {
            self.synced_channels.clear();
        }
        if !is_sure {
            self.saved_channels.clear();
            self.is_saved = false;
            self.is_uncertain = true;
        }
        lost_allowed
    }
}

impl ChannelEntry {
    /// Whether the last checkpoint has the message as finished.
    fn is_done(&self) -> bool {
        self.saved.is_some_and(|saved| saved.is_finished)
    }

    /// `is_sure`: the last checkpoint is intact. `survives`: the message is, too.
    fn crashed(&mut self, is_sure: bool, survives: bool, deliver_at: i64) {
        let saved = self.saved.filter(|_| is_sure);
        let was_finished = self.state == EntryState::Finished;
        if was_finished && saved.is_some_and(|saved| saved.is_finished) {
            return;
        }
        let published_due = (deliver_at != 0 && !self.is_delivered).then_some(deliver_at);
        let any_saved = self.saved;
        self.due_wall = match any_saved {
            // An older checkpoint may have made the message ready again.
            _ if was_finished => None,
            None => published_due,
            Some(saved) => saved.due_wall.map(|due| published_due.map_or(due, |at| at.min(due))),
        };
        self.is_owed &= survives && !was_finished;
        // A checkpoint may count a delivery that a gateway has given back since.
        let counted = |saved: Saved| if is_sure { saved.attempts } else { saved.most_attempts };
        let counted = any_saved.map_or(0, counted).max(self.unconfirmed_attempts);
        self.attempts.1 = self.attempts.1.max(counted);
        self.attempts.0 = saved.map_or(0, |saved| saved.attempts.min(self.attempts.0));
        self.is_exact = is_sure && survives && !was_finished && self.is_exact;
        self.state = EntryState::Waiting(None);
        if !is_sure {
            self.saved = None;
        }
    }

    /// Converts the wall time of a deferral to the clock of the new process. A clock that is behind
    /// the publish makes the deferral no longer.
    pub(super) fn started(&mut self, now: Now, published: i64) {
        let Some(due) = self.due_wall.take() else { return };
        let ahead = u64::try_from(due.saturating_sub(now.wall.max(published))).unwrap_or(0);
        let ahead = ahead.saturating_sub(DRIFT_MAX_NS);
        if ahead > 0 && self.is_exact {
            self.state =
                EntryState::Waiting(Some(Moment(now.mono.as_nanos().saturating_add(ahead))));
        }
    }
}
