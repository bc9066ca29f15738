//! Channels that come late to a node, and get messages from before that.

use std::collections::BTreeSet;

use grapevine_broker::Now;

use super::rules::{self, broken_by};
use super::{ChannelEntry, Ledger};
use crate::broker::LocalTopic;
use crate::outcome::Violation;

/// A channel that a node has just given the messages since its creation.
#[derive(Debug)]
pub(crate) struct CatchUp {
    pub(crate) channel: u32,
    /// All messages that it has now.
    pub(crate) numbers: BTreeSet<u64>,
    /// The wall time of its creation. `None`: the node's clock jumps.
    pub(crate) created_at: Option<i64>,
    /// Whether a checkpoint has those messages.
    pub(crate) is_saved: bool,
    pub(crate) now: Now,
}

impl Ledger {
    /// Notes the messages that are new in the channel. M2: none is older than the channel, unless
    /// it was in the topic's backlog.
    pub(crate) fn caught_up(&mut self, at: LocalTopic, catch_up: CatchUp) -> Result<(), Violation> {
        let CatchUp { channel, numbers, created_at, is_saved, now } = catch_up;
        let Some(ledger) = self.topics.get_mut(&at) else { return Ok(()) };
        for (&number, message) in &mut ledger.messages {
            let stored_at = self.stored.get(&number).map_or(i64::MAX, |(_, wall)| *wall);
            let is_older = created_at.is_some_and(|at| stored_at < at);
            let is_there = numbers.contains(&number);
            // A channel also counts the records that a crash has taken out of the log.
            if !is_there && !message.may_be_gone {
                continue;
            }
            if message.entries.contains_key(&channel) {
                continue;
            }
            if is_there && is_older && !message.was_backlog && !ledger.is_uncertain {
                let what = "is-from-before-the-channel";
                return broken_by(rules::ONE_PLACE, at, channel, number, what);
            }

            let mut entry = ChannelEntry::new(0, None);
            entry.is_owed = is_saved && !message.may_be_gone;
            entry.is_exact = entry.is_owed && (message.deliver_at == 0 || created_at.is_some());
            entry.due_wall = Some(message.deliver_at);
            if ledger.is_uncertain {
                // An old disk may have brought the channel back, with its attempts.
                entry.is_exact = false;
                entry.attempts.1 = u16::MAX;
            }
            entry.started(now, stored_at);
            message.entries.insert(channel, entry);
            message.came_late.insert(channel);
            ledger.open.insert(number);
        }
        Ok(())
    }
}
