//! Checks how many messages each channel holds, and at the end whether all were delivered.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_broker::{ChannelStats, Now};

use super::rules::{self, broken_by};
use super::{ChannelEntry, EntryState, Ledger, Message};
use crate::broker::{LocalTopic, names};

use crate::outcome::Violation;

/// Messages that a channel still had at the end of the run, and how often each.
#[derive(Debug, Default)]
pub(crate) struct Left(pub(crate) BTreeMap<u64, u32>);

impl Left {
    /// Whether consumers need more than a few seconds for these messages.
    pub(crate) fn is_long(&self) -> bool {
        self.0.len() > LEFT_MANY
    }
}

/// Messages that take consumers more than a few seconds.
const LEFT_MANY: usize = 20;

/// How long consumers may be blocked by messages that they never answer.
const BUSY: Duration = Duration::from_secs(10);

impl Ledger {
    /// Checks that a channel holds as many messages as it is owed, in all states together.
    pub(crate) fn counted(
        &self,
        node: usize,
        topic: u32,
        stats: &[ChannelStats],
    ) -> Result<(), Violation> {
        let Some(ledger) = self.topics.get(&LocalTopic { node, topic }) else { return Ok(()) };
        if ledger.is_uncertain {
            // After a log lost its end, a channel also counts gaps and lost deferred messages. The
            // check at the end of the run covers such topics.
            return Ok(());
        }
        // A power failure may destroy deferred publishes that still wait for their sync. A channel
        // that has saved them leaves them out of its depth until it has read its whole log.
        let is_lost_deferred = |it: &&Message| it.may_be_gone && it.deliver_at != 0;
        let lost_deferred = ledger.messages.values().filter(is_lost_deferred).count() as u64;
        for stats in stats {
            let Some(channel) = names::channel_number(&stats.name) else { continue };
            let has = stats.depth + stats.deferred_count + stats.in_flight_count;
            let mut least = 0;
            let mut most = 0;
            for (_, _, entry) in ledger.unfinished(channel) {
                least += u64::from(entry.must_be_there());
                most += 1;
            }
            let what = || {
                let depth = stats.depth;
                let deferred = stats.deferred_count;
                let in_flight = stats.in_flight_count;
                format!(
                    "topic=m{topic:03} channel=c{channel} depth={depth} deferred={deferred} \
                     in-flight={in_flight} owed={least}..{most}"
                )
            };
            if has + lost_deferred < least {
                return Err(rules::NOTHING_LOST.broken(node, what()));
            }
            if has > most {
                return Err(rules::ONE_PLACE.broken(node, what()));
            }
        }
        Ok(())
    }

    /// Checks the messages that a channel still had at the end of the run. `is_due`: consumers had
    /// enough time to take all of them.
    pub(crate) fn all_delivered(
        &self,
        node: usize,
        topic: u32,
        channel: u32,
        left: &Left,
        is_due: bool,
    ) -> Result<(), Violation> {
        let Some(ledger) = self.topics.get(&LocalTopic { node, topic }) else { return Ok(()) };
        for (&number, message) in &ledger.messages {
            let times = left.0.get(&number).copied().unwrap_or(0);
            let Some(entry) = message.entries.get(&channel) else { continue };
            let broken = |rule, what: &str| {
                broken_by(rule, LocalTopic { node, topic }, channel, number, what)
            };
            if entry.must_be_there() && times == 0 {
                return broken(rules::NOTHING_LOST, "is-gone");
            }
            if times > 1 && entry.is_exact {
                return broken(rules::ONE_PLACE, &format!("times={times}"));
            }
            if is_due && entry.is_owed && !entry.is_delivered {
                return broken(rules::AT_LEAST_ONCE, "never-delivered");
            }
        }
        Ok(())
    }

    /// Whether a channel's consumers got messages in the last seconds.
    pub(crate) fn is_busy(&self, local: LocalTopic, channel: u32, now: Now) -> bool {
        let ledger = self.topics.get(&local);
        let last = ledger.and_then(|ledger| ledger.delivered_at.get(&channel));
        last.is_some_and(|&last| now.mono.since(last) < BUSY)
    }

    /// Channels of a topic at a node, in order.
    pub(crate) fn channels(&self, node: usize, topic: u32) -> Vec<u32> {
        let ledger = self.topics.get(&LocalTopic { node, topic });
        ledger.into_iter().flat_map(|ledger| &ledger.channels).copied().collect()
    }
}

impl ChannelEntry {
    const fn must_be_there(&self) -> bool {
        self.is_owed && !matches!(self.state, EntryState::Finished)
    }
}
