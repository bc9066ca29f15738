//! The rules M2, M3, M5 and M7 for messages with replicas.
//!
//! Any node may deliver such a message. So these rules hold for one process, from the moment at
//! which it gets the message's chapter until it gives that chapter up. R2 stands for M1 and M4.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_broker::Now;

use super::rules::broken_by;
use super::{Answered, ChannelEntry, EntryState};
use crate::broker::Subscription;
use crate::broker::process::Delivered;
use crate::outcome::Violation;

/// The messages that running processes have delivered, by node, message and channel.
#[derive(Debug, Default)]
pub(crate) struct Deliveries(BTreeMap<(usize, u64, u32), ChannelEntry>);

impl Deliveries {
    /// Checks that a consumer may receive a message, and notes it.
    pub(crate) fn delivered(
        &mut self,
        subscription: Subscription,
        message: Delivered,
        now: Now,
        msg_timeout: Duration,
    ) -> Result<(), Violation> {
        let Subscription { node, channel, conn, .. } = subscription;
        let Delivered { attempts, number, .. } = message;
        let taken = ChannelEntry::taken(attempts, conn, now.mono + msg_timeout);
        let before = self.0.insert((node, number, channel), taken);
        match before.and_then(|entry| entry.refusal(attempts, now.mono)) {
            Some((rule, what)) => {
                broken_by(rule, subscription.local_topic(), channel, number, &what)
            }
            None => Ok(()),
        }
    }

    /// Whether a delivery would break a rule, by what the process has done with its message so far.
    pub(crate) fn refuses(&self, to: Subscription, message: Delivered, now: Now) -> bool {
        let entry = self.0.get(&(to.node, message.number, to.channel));
        entry.is_some_and(|entry| entry.refusal(message.attempts, now.mono).is_some())
    }

    /// Forgets a message in one channel, because a replay begins it anew.
    pub(crate) fn forget_one(&mut self, at: Subscription, number: u64) {
        self.0.remove(&(at.node, number, at.channel));
    }

    /// Forgets the messages that a connection has, because they have got leases. W6 follows these.
    pub(crate) fn forget_leased(&mut self, at: Subscription) {
        self.0.retain(|&(node, ..), entry| {
            node != at.node
                || !matches!(entry.state, EntryState::InFlight { conn, .. } if conn == at.conn)
        });
    }

    /// Whether the process has delivered this message, and has had its chapter ever since.
    pub(crate) fn has(&self, subscription: Subscription, number: u64) -> bool {
        self.0.contains_key(&(subscription.node, number, subscription.channel))
    }

    /// Checks and notes a consumer's answer.
    pub(crate) fn answered(
        &mut self,
        subscription: Subscription,
        answered: Answered,
    ) -> Result<(), Violation> {
        let entry = self.0.get_mut(&(subscription.node, answered.number, subscription.channel));
        entry.map_or(Ok(()), |entry| entry.answered(subscription, answered))
    }

    /// Notes the end of a connection. Its messages in flight wait again.
    pub(crate) fn hung_up(&mut self, node: usize, conn: u64, attempts_max: Option<u16>) {
        for (_, entry) in self.0.range_mut((node, 0, 0)..(node + 1, 0, 0)) {
            entry.hung_up(conn, attempts_max);
        }
    }

    /// Forgets the messages that `is_selected` selects, because a node gets or loses their chapter.
    pub(crate) fn forget(&mut self, node: usize, is_selected: impl Fn(u64) -> bool) {
        self.0.retain(|&(of, number, _), _| of != node || !is_selected(number));
    }
}
