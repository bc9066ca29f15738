//! What brokers owe to consumers, and checks of the rules M1 to M7.
//!
//! Each message has one [`ChannelEntry`] for each channel. After a crash the ledger does not guess:
//! an entry is then no longer exact, or no longer owed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_broker::Now;
use grapevine_protocol::Moment;
use rustc_hash::FxHashMap;

use self::rules::broken_by;
use super::process::{Answer, Delivered};
use super::{LocalTopic, Subscription};
use crate::oracle::Rule;
use crate::outcome::Violation;

mod faults;
mod late_channels;
mod order;
mod policies;
mod replicated;
mod rules;
mod settle;

pub(crate) use faults::Survival;
pub(crate) use late_channels::CatchUp;
pub(crate) use replicated::Deliveries;
pub(crate) use settle::Left;

/// The end of a deferred publish, on both clocks of its node. The default is no deferral.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deferral {
    /// Wall time in ns, or 0.
    pub(crate) deliver_at: i64,
    pub(crate) due: Option<Moment>,
}

/// A consumer's answer, as its broker has handled it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answered {
    /// The number of the message.
    pub(crate) number: u64,
    pub(crate) answer: Answer,
    /// Whether the broker accepted the answer from this consumer.
    pub(crate) is_taken: bool,
    pub(crate) now: Now,
    pub(crate) msg_timeout: Duration,
}

/// The state of a message in one channel.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum EntryState {
    /// Ready for a delivery, or deferred until the moment.
    Waiting(Option<Moment>),
    /// A consumer has the message until the deadline.
    InFlight { conn: u64, deadline: Moment },
    /// A consumer finished the message.
    Finished,
}

/// State of an entry in the last checkpoint that was written.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Saved {
    pub(super) attempts: u16,
    /// The most that this checkpoint or an older one has counted. A power cut may bring one back.
    pub(super) most_attempts: u16,
    pub(super) is_finished: bool,
    /// Wall time (ns) of the earliest delivery, if the message was deferred.
    pub(super) due_wall: Option<i64>,
}

/// One message for one channel.
#[derive(Clone, Debug)]
pub(super) struct ChannelEntry {
    pub(super) state: EntryState,
    /// Fewest and most deliveries so far.
    pub(super) attempts: (u16, u16),
    /// The message must still be there.
    pub(super) is_owed: bool,
    /// The state is certain, because no crash may have changed it.
    pub(super) is_exact: bool,
    /// A consumer received the message.
    pub(super) is_delivered: bool,
    pub(super) saved: Option<Saved>,
    /// The most attempts in a checkpoint that has failed. It may have reached the disk all the
    /// same.
    pub(super) unconfirmed_attempts: u16,
    /// Set between a crash and the next start: [`Saved::due_wall`], or that of the publish.
    pub(super) due_wall: Option<i64>,
}

/// A message that was stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    /// Wall time (ns) of the earliest delivery. 0: not deferred.
    pub(super) deliver_at: i64,
    pub(super) is_acknowledged: bool,
    /// The operating system has the message.
    pub(super) is_written: bool,
    /// The message is on the device.
    pub(super) is_synced: bool,
    /// A crash may have lost the message, and was allowed to.
    pub(super) may_be_gone: bool,
    /// Any channel has delivered it. Its entries forget that when lost power takes their channels.
    pub(super) was_delivered: bool,
    /// Its topic had no channel when it was stored.
    pub(super) was_backlog: bool,
    /// The channels that have got it only when they caught up.
    pub(super) came_late: BTreeSet<u32>,
    pub(super) entries: BTreeMap<u32, ChannelEntry>,
}

/// A topic at one node.
#[derive(Clone, Debug, Default)]
pub(super) struct TopicLedger {
    pub(super) channels: BTreeSet<u32>,
    /// Channels in the last checkpoint.
    pub(super) saved_channels: BTreeSet<u32>,
    /// Channels that a start has found, and so has synced.
    pub(super) synced_channels: BTreeSet<u32>,
    /// Whether a checkpoint has the topic.
    pub(super) is_saved: bool,
    pub(super) messages: BTreeMap<u64, Message>,
    /// Messages that may still change without a crash.
    pub(super) open: BTreeSet<u64>,
    /// Messages stored while there was no channel. The first channel gets them.
    pub(super) unassigned: Vec<u64>,
    /// Whether a crash may have changed anything here.
    pub(super) is_uncertain: bool,
    /// The last delivery of each channel.
    pub(super) delivered_at: BTreeMap<u32, Moment>,
}

/// What all brokers owe.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(super) topics: BTreeMap<LocalTopic, TopicLedger>,
    /// The node and topic of each message.
    pub(super) local_topics: FxHashMap<u64, LocalTopic>,
    /// The message that has an id at a node. Only for look-ups.
    pub(super) ids: FxHashMap<(usize, u64), u64>,
    /// When each message was stored. Only the rules of policies use it.
    pub(super) stored: FxHashMap<u64, policies::StoredAt>,
    /// The ids of the policy `once`.
    ids_once: order::Ids,
    /// When a channel was first created at any node (ns of the run).
    pub(super) channels_since: BTreeMap<(u32, u32), u64>,
    /// Acknowledged entries that faults were allowed to lose.
    pub(crate) lost_allowed: u64,
    /// Deliveries after the first.
    pub(crate) redelivered: u64,
    attempts_max: Option<u16>,
}

impl Ledger {
    /// `attempts_max`: the `max_attempts` of all channels.
    pub(crate) fn new(attempts_max: Option<u16>) -> Self {
        Self { attempts_max, ..Self::default() }
    }

    /// Notes that a node's broker created a topic.
    pub(crate) fn topic_created(&mut self, node: usize, topic: u32) {
        let ledger = self.topics.entry(LocalTopic { node, topic }).or_default();
        // The topic had messages, so a crash removed it and it was created again.
        ledger.is_uncertain |= !ledger.messages.is_empty();
    }

    /// Notes that a node's broker created a channel. The first channel gets the topic's messages.
    pub(crate) fn channel_created(&mut self, node: usize, topic: u32, channel: u32, at: u64) {
        self.channels_since.entry((topic, channel)).or_insert(at);
        let ledger = self.topics.entry(LocalTopic { node, topic }).or_default();
        ledger.channels.insert(channel);
        for number in std::mem::take(&mut ledger.unassigned) {
            if let Some(message) = ledger.messages.get_mut(&number) {
                let is_owed = !message.may_be_gone;
                let entry = ChannelEntry { is_owed, ..ChannelEntry::new(message.deliver_at, None) };
                message.entries.insert(channel, entry);
            }
        }
    }

    /// Notes a stored batch.
    pub(crate) fn stored(
        &mut self,
        local: LocalTopic,
        numbers: &[u64],
        deferral: Deferral,
        is_written: bool,
    ) {
        let Deferral { deliver_at, due } = deferral;
        let ledger = self.topics.entry(local).or_default();
        for &number in numbers {
            let entries =
                ledger.channels.iter().map(|&channel| (channel, ChannelEntry::new(0, due)));
            let entries = entries.collect();
            let was_backlog = ledger.channels.is_empty();
            let message =
                Message { deliver_at, is_written, was_backlog, entries, ..Message::default() };
            ledger.messages.insert(number, message);
            ledger.open.insert(number);
            if was_backlog {
                ledger.unassigned.push(number);
            }
            self.local_topics.insert(number, local);
        }
    }

    /// Notes that the publisher got an OK for its message.
    pub(crate) fn acknowledged(&mut self, number: u64) {
        if let Some(message) = self.message(number) {
            message.is_acknowledged = true;
        }
    }

    fn message(&mut self, number: u64) -> Option<&mut Message> {
        let local = self.local_topics.get(&number)?;
        self.topics.get_mut(local)?.messages.get_mut(&number)
    }

    /// Checks that a consumer may receive a message, and notes it.
    pub(crate) fn delivered(
        &mut self,
        subscription: Subscription,
        message: Delivered,
        now: Now,
        msg_timeout: Duration,
    ) -> Result<(), Violation> {
        let Delivered { id, attempts, number } = message;
        let Subscription { node, channel, conn, .. } = subscription;
        let local = subscription.local_topic();
        let broken = |rule, what: &str| broken_by(rule, local, channel, number, what);
        match self.local_topics.get(&number) {
            // From a copied disk, or from a refused publish that was found after a crash.
            Some(other) if *other != local => return Ok(()),
            None if self.topics.get(&local).is_some_and(|ledger| ledger.is_uncertain) => {
                return Ok(());
            }
            None => return broken(rules::ONE_PLACE, "was-never-stored"),
            Some(_) => {}
        }
        let other = *self.ids.entry((node, id)).or_insert(number);
        if other != number {
            return broken(rules::ONE_PLACE, &format!("id={id:016x} other={other}"));
        }
        let Some(ledger) = self.topics.get_mut(&local) else { return Ok(()) };
        let is_uncertain = ledger.is_uncertain;
        ledger.delivered_at.insert(channel, now.mono);
        let Some(message) = ledger.messages.get_mut(&number) else { return Ok(()) };
        message.was_delivered = true;
        let is_acknowledged = message.is_acknowledged;
        let Some(entry) = message.entries.get_mut(&channel) else {
            if !is_uncertain {
                return broken(rules::ONE_PLACE, "is-from-before-the-channel");
            }
            message
                .entries
                .insert(channel, ChannelEntry::taken(attempts, conn, now.mono + msg_timeout));
            ledger.open.insert(number);
            return Ok(());
        };
        if let Some((rule, what)) = entry.refusal(attempts, now.mono) {
            return broken(rule, &what);
        }
        self.redelivered += u64::from(entry.is_delivered);
        // A message that was finished before a crash is not owed, even if it comes again: its file
        // may have been removed, without a sync of the folder.
        let saved = entry.saved;
        let is_owed = entry.is_owed || !is_acknowledged;
        let unconfirmed_attempts = entry.unconfirmed_attempts;
        *entry = ChannelEntry::taken(attempts, conn, now.mono + msg_timeout);
        entry.saved = saved;
        entry.unconfirmed_attempts = unconfirmed_attempts;
        entry.is_owed = is_owed;
        ledger.open.insert(number);
        Ok(())
    }

    /// Checks and notes a consumer's answer.
    pub(crate) fn answered(
        &mut self,
        subscription: Subscription,
        answered: Answered,
    ) -> Result<(), Violation> {
        let local = subscription.local_topic();
        if self.local_topics.get(&answered.number) != Some(&local) {
            return Ok(());
        }
        let message = self.message(answered.number);
        let entry = message.and_then(|message| message.entries.get_mut(&subscription.channel));
        entry.map_or(Ok(()), |entry| entry.answered(subscription, answered))
    }

    /// Notes the end of a connection. Its messages in flight wait again.
    pub(crate) fn hung_up(&mut self, subscription: Subscription) {
        let Subscription { channel, conn, .. } = subscription;
        let Some(ledger) = self.topics.get_mut(&subscription.local_topic()) else { return };
        for number in &ledger.open {
            let Some(message) = ledger.messages.get_mut(number) else { continue };
            if let Some(entry) = message.entries.get_mut(&channel) {
                entry.hung_up(conn, self.attempts_max);
            }
        }
    }

    /// Notes that a checkpoint covers the whole topic.
    pub(crate) fn saved(&mut self, node: usize, topic: u32, now: Now) {
        let Some(ledger) = self.topics.get_mut(&LocalTopic { node, topic }) else { return };
        ledger.is_saved = true;
        ledger.saved_channels.clone_from(&ledger.channels);
        let messages = &mut ledger.messages;
        ledger.open.retain(|number| {
            let Some(message) = messages.get_mut(number) else { return false };
            let mut is_open = message.entries.is_empty();
            for entry in message.entries.values_mut() {
                entry.save(now, self.attempts_max);
                is_open |= entry.state != EntryState::Finished;
            }
            is_open
        });
    }

    /// Notes that a checkpoint of the topic has failed, perhaps only in its sync.
    pub(crate) fn may_have_saved(&mut self, node: usize, topic: u32) {
        let Some(ledger) = self.topics.get_mut(&LocalTopic { node, topic }) else { return };
        for number in &ledger.open {
            let Some(message) = ledger.messages.get_mut(number) else { continue };
            for entry in message.entries.values_mut() {
                entry.unconfirmed_attempts = entry.unconfirmed_attempts.max(entry.attempts.1);
            }
        }
    }

    /// Notes that all written messages of a topic are on the device.
    pub(crate) fn synced(&mut self, node: usize, topic: u32) {
        let Some(ledger) = self.topics.get_mut(&LocalTopic { node, topic }) else { return };
        for message in ledger.messages.values_mut() {
            message.is_synced |= message.is_written;
        }
    }

    /// Notes that all messages of a topic were written.
    pub(crate) fn written(&mut self, node: usize, topic: u32) {
        let Some(ledger) = self.topics.get_mut(&LocalTopic { node, topic }) else { return };
        for message in ledger.messages.values_mut() {
            message.is_written = true;
        }
    }

    /// M6: a node that creates a topic creates all channels in `known` with it.
    pub(crate) fn topic_began(
        &self,
        node: usize,
        topic: u32,
        known: &BTreeSet<u32>,
    ) -> Result<(), Violation> {
        let has = self.topics.get(&LocalTopic { node, topic }).map(|ledger| &ledger.channels);
        let missing = known.iter().find(|channel| !has.is_some_and(|has| has.contains(channel)));
        missing.map_or(Ok(()), |channel| {
            let what = format!("topic=m{topic:03} channel=c{channel} known-and-not-made");
            Err(rules::EVERY_CHANNEL.broken(node, what))
        })
    }

    /// Channels of a topic that were first created between these moments (ns of the run).
    pub(crate) fn channels_between(
        &self,
        topic: u32,
        from: u64,
        until: u64,
    ) -> impl Iterator<Item = u32> {
        let range = self.channels_since.range((topic, 0)..=(topic, u32::MAX));
        let is_within = move |since: u64| from < since && since < until;
        range.filter(move |(_, since)| is_within(**since)).map(|((_, channel), _)| *channel)
    }
}

impl ChannelEntry {
    /// The entry of a message that was just stored.
    fn new(deliver_at: i64, due: Option<Moment>) -> Self {
        Self {
            state: EntryState::Waiting(due),
            attempts: (0, 0),
            is_owed: true,
            // A deferred message from before the first channel has no exact moment here.
            is_exact: deliver_at == 0,
            is_delivered: false,
            saved: None,
            unconfirmed_attempts: 0,
            due_wall: None,
        }
    }

    /// The entry of a message that a consumer just received.
    const fn taken(attempts: u16, conn: u64, deadline: Moment) -> Self {
        Self {
            state: EntryState::InFlight { conn, deadline },
            attempts: (attempts, attempts),
            is_owed: true,
            is_exact: true,
            is_delivered: true,
            saved: None,
            unconfirmed_attempts: 0,
            due_wall: None,
        }
    }

    /// Checks and notes a consumer's answer.
    fn answered(
        &mut self,
        subscription: Subscription,
        answered: Answered,
    ) -> Result<(), Violation> {
        let Subscription { channel, conn, .. } = subscription;
        let Answered { number, answer, is_taken, now, msg_timeout } = answered;
        let EntryState::InFlight { conn: consumer, deadline } = self.state else { return Ok(()) };
        let is_wrong =
            if is_taken { consumer != conn } else { consumer == conn && deadline > now.mono };
        if is_wrong {
            let what = format!("answer-taken={is_taken}");
            return broken_by(rules::ONE_PLACE, subscription.local_topic(), channel, number, &what);
        }
        if !is_taken {
            return Ok(());
        }
        if matches!(answer, Answer::Unseen) {
            // The delivery was no attempt.
            let attempts = self.attempts.0.saturating_sub(1);
            self.attempts = (attempts, attempts);
        }
        self.state = match answer {
            Answer::Unseen => EntryState::Waiting(None),
            Answer::Finish => EntryState::Finished,
            Answer::Requeue(delay) if delay.is_zero() => EntryState::Waiting(None),
            Answer::Requeue(delay) => EntryState::Waiting(Some(now.mono + delay)),
            Answer::Touch => EntryState::InFlight { conn, deadline: now.mono + msg_timeout },
        };
        Ok(())
    }

    /// Lets the message wait again if the connection that ended had it.
    fn hung_up(&mut self, conn: u64, attempts_max: Option<u16>) {
        if matches!(self.state, EntryState::InFlight { conn: consumer, .. } if consumer == conn) {
            self.attempts.0 = self.sure_attempts(attempts_max);
            self.state = EntryState::Waiting(None);
        }
    }

    /// The attempts that surely count. A last one that is still in flight may be repeated.
    fn sure_attempts(&self, attempts_max: Option<u16>) -> u16 {
        match (self.state, attempts_max) {
            (EntryState::InFlight { .. }, Some(max)) => self.attempts.0.min(max - 1),
            _ => self.attempts.0,
        }
    }

    /// The rule that a delivery at this moment breaks, if any.
    fn refusal(&self, attempts: u16, now: Moment) -> Option<(Rule, String)> {
        match self.state {
            EntryState::Finished if self.is_exact => {
                return Some((rules::FINISHED_ONCE, format!("finished attempts={attempts}")));
            }
            EntryState::InFlight { deadline, .. } if deadline > now && self.is_exact => {
                let left = deadline.since(now);
                let what = format!("in-flight-for={}ms", left.as_millis());
                return Some((rules::ONE_PLACE, what));
            }
            EntryState::Waiting(Some(due)) if due > now => {
                let early = due.since(now);
                return Some((rules::NOT_EARLY, format!("early={}ms", early.as_millis())));
            }
            EntryState::Finished | EntryState::InFlight { .. } | EntryState::Waiting(_) => {}
        }
        let (least, most) = self.attempts;
        let is_right = (least.saturating_add(1)..=most.saturating_add(1)).contains(&attempts);
        (!is_right).then(|| {
            let what = format!("attempts={attempts} before={least}..{most}");
            (rules::ATTEMPTS, what)
        })
    }

    /// Notes the state that a checkpoint at this moment stores.
    fn save(&mut self, now: Now, attempts_max: Option<u16>) {
        let due_wall = match self.state {
            EntryState::Waiting(Some(due)) if due > now.mono => {
                let ahead = due.since(now.mono).as_nanos();
                Some(now.wall.saturating_add(i64::try_from(ahead).unwrap_or(i64::MAX)))
            }
            EntryState::Waiting(_) | EntryState::InFlight { .. } | EntryState::Finished => None,
        };
        let attempts = self.sure_attempts(attempts_max);
        self.saved = Some(Saved {
            attempts,
            most_attempts: self.saved.map_or(attempts, |older| older.most_attempts.max(attempts)),
            is_finished: self.state == EntryState::Finished && self.is_exact,
            due_wall,
        });
    }
}
