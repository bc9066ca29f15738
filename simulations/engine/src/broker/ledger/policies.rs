//! Checks of what policies do to messages: the rules Q1 to Q4.

use std::collections::BTreeSet;

use grapevine_broker::{DeadLetter, DeadReason, Now, Overflow, Rules};

use super::rules::{DEAD_LETTERS, LIMIT_HOLDS, ONLY_BY_POLICY, RETAINED, broken};
use super::{ChannelEntry, EntryState, Ledger, Message, TopicLedger};
use crate::broker::policies::{Dropped, number};
use crate::broker::process::Delivered;
use crate::broker::{LocalTopic, names};
use crate::outcome::Violation;

type Result = std::result::Result<(), Violation>;

/// When a message was stored: its place among all, and the wall time of its node (ns).
pub(super) type StoredAt = (u64, i64);

impl Ledger {
    /// Notes when a batch was stored.
    pub(crate) fn stored_at(&mut self, numbers: &[u64], now: Now) {
        for &number in numbers {
            let order = self.stored.len() as u64;
            self.stored.insert(number, (order, now.wall));
        }
    }

    /// Q1: notes which messages policies have dropped from a queue, and checks that they may.
    pub(crate) fn dropped(
        &mut self,
        local: LocalTopic,
        dropped: &Dropped,
        rules: &Rules,
        now: Now,
    ) -> Result {
        let Some(ledger) = self.topics.get_mut(&local) else { return Ok(()) };
        let stored = |number: &u64| self.stored.get(number).copied().unwrap_or_default();
        let gone = ledger.gone(dropped);
        let newest = ledger.messages.iter().filter(|(_, message)| match dropped.channel {
            None => true,
            Some(channel) => message.entries.contains_key(&channel) && message.counts(),
        });
        let newest: Vec<u64> = newest.map(|(number, _)| stored(number).0).collect();
        let mut sure = 0;
        let is_uncertain = ledger.is_uncertain;
        for number in &gone {
            let Some(message) = ledger.messages.get_mut(number) else { continue };
            let (order, wall) = stored(number);
            let is_old = rules.message_ttl.is_some_and(|ttl| {
                i128::from(now.wall) - i128::from(wall.max(message.deliver_at))
                    >= ttl.as_nanos() as i128
            });
            let newer = newest.iter().filter(|other| **other > order).count() as u64;
            let is_beyond = rules.overflow == Some(Overflow::DropOldest)
                && rules.max_messages.is_some_and(|max| newer >= max);
            let mut is_sure = !message.may_be_gone;
            let mut why = "";
            if let Some(entry) = dropped.channel.and_then(|it| message.entries.get_mut(&it)) {
                is_sure &= entry.is_exact;
                why = match entry.state {
                    EntryState::InFlight { .. } => "in-flight",
                    _ if entry.attempts.0 > 0 => "a-consumer-had-it",
                    _ if message.deliver_at != 0 && !is_old => "deferred",
                    _ => "",
                };
                if !message.may_be_gone {
                    entry.state = EntryState::Finished;
                    entry.is_owed = false;
                }
            }
            if why.is_empty() && !is_old && !is_beyond {
                why = "has-room";
            }
            // After a crash the topic may have the message again, for its first channel.
            message.may_be_gone |= dropped.channel.is_none();
            sure += u64::from(is_sure);
            if is_sure && !is_uncertain && !why.is_empty() {
                let what = format!("dropped message={number} {why} newer={newer}");
                return broken(ONLY_BY_POLICY, local, &what);
            }
        }
        let count = dropped.count;
        if !is_uncertain && (sure > count || (gone.len() as u64) < count) {
            let what = format!("counted={count} gone={} sure={sure}", gone.len());
            return broken(ONLY_BY_POLICY, local, &what);
        }
        Ok(())
    }

    /// Q2 and Q4: checks that a delivered message is not too old and has not failed too often.
    pub(crate) fn may_come(
        &self,
        local: LocalTopic,
        channel: u32,
        message: Delivered,
        rules: &Rules,
        now: Now,
    ) -> Result {
        let Delivered { attempts, number, .. } = message;
        if rules.max_attempts.is_some_and(|max| attempts > max) {
            let what = format!("channel=c{channel} message={number} attempts={attempts}");
            return broken(DEAD_LETTERS, local, &what);
        }
        let Some(ttl) = rules.message_ttl else { return Ok(()) };
        let age = self.age(local, number, now).unwrap_or(0);
        if age <= ttl.as_nanos() as i128 {
            return Ok(());
        }
        let what = format!("channel=c{channel} message={number} age={}ms", age / 1_000_000);
        broken(LIMIT_HOLDS, local, &what)
    }

    /// The ns since the publish of a message, or since the end of its own delay.
    fn age(&self, local: LocalTopic, number: u64, now: Now) -> Option<i128> {
        let ledger = self.topics.get(&local).filter(|ledger| !ledger.is_uncertain)?;
        let entered_at = self.stored.get(&number)?.1.max(ledger.messages.get(&number)?.deliver_at);
        Some(i128::from(now.wall) - i128::from(entered_at))
    }

    /// Q2: checks that no more messages wait in each channel than its policy allows.
    pub(crate) fn is_within(&self, local: LocalTopic, rules: &Rules) -> Result {
        let Some(max) = rules.max_messages else { return Ok(()) };
        let Some(ledger) = self.topics.get(&local).filter(|ledger| !ledger.is_uncertain) else {
            return Ok(());
        };
        for (channel, waiting) in ledger.waiting(true) {
            // Nobody could refuse the messages that were acknowledged before a late channel came.
            let late =
                ledger.unfinished(channel).filter(|(_, it, _)| it.came_late.contains(&channel));
            let late = if rules.overflow == Some(Overflow::DropOldest) { 0 } else { late.count() };
            if waiting > max + late as u64 {
                let what = format!("channel=c{channel} waiting={waiting} max={max}");
                return broken(LIMIT_HOLDS, local, &what);
            }
        }
        Ok(())
    }

    /// Q2: checks that a queue was full when a publish of `count` messages was refused.
    pub(crate) fn was_full(&self, local: LocalTopic, count: u64, rules: &Rules) -> Result {
        let Some(max) = rules.max_messages else { return Ok(()) };
        let Some(ledger) = self.topics.get(&local).filter(|ledger| !ledger.is_uncertain) else {
            return Ok(());
        };
        let of_topic = ledger.unassigned.len() as u64;
        let most = ledger.waiting(false).map(|(_, waiting)| waiting).max().unwrap_or(of_topic);
        if most + count > max {
            return Ok(());
        }
        broken(LIMIT_HOLDS, local, &format!("refused={count} waiting={most} max={max}"))
    }

    /// Q3: checks that messages are on the disk until their retention is over.
    pub(crate) fn are_retained(
        &self,
        local: LocalTopic,
        found: &BTreeSet<u64>,
        rules: &Rules,
        now: Now,
    ) -> Result {
        let Some(retention) = rules.retention else { return Ok(()) };
        let ledger = self.topics.get(&local).filter(|ledger| !ledger.is_uncertain);
        for (number, message) in ledger.into_iter().flat_map(|ledger| &ledger.messages) {
            let Some((_, wall)) = self.stored.get(number) else { continue };
            let age = i128::from(now.wall) - i128::from(*wall);
            let is_stored = message.is_written && !message.may_be_gone;
            if is_stored && age < retention.as_nanos() as i128 && !found.contains(number) {
                let what = format!("message={number} age={}ms is-gone", age / 1_000_000);
                return broken(RETAINED, local, &what);
            }
        }
        Ok(())
    }

    /// Q4: checks that these messages have expired or have had all their deliveries, and that no
    /// consumer has them.
    pub(crate) fn are_dead(
        &self,
        local: LocalTopic,
        dead_letters: &[DeadLetter],
        rules: &Rules,
        now: Now,
        has_jumps: bool,
    ) -> Result {
        let max = rules.max_attempts.unwrap_or(u16::MAX);
        for letter in dead_letters {
            let entry = self.entry(local, letter);
            let had = entry.filter(|entry| entry.is_exact).map_or(max, |entry| entry.attempts.1);
            let is_held = entry.is_some_and(|entry| match entry.state {
                EntryState::InFlight { deadline, .. } => entry.is_exact && deadline > now.mono,
                EntryState::Finished => entry.is_exact,
                EntryState::Waiting(_) => false,
            });
            let number = number(&letter.message.body).unwrap_or(0);
            let is_due = match rules.message_ttl.filter(|_| letter.reason == DeadReason::Expired) {
                // The clock may have gone back since the message has expired.
                Some(_) if has_jumps => true,
                Some(ttl) => {
                    self.age(local, number, now).is_none_or(|it| it >= ttl.as_nanos() as i128)
                }
                None => had >= max && letter.attempts >= max,
            };
            if !is_due || is_held {
                let DeadLetter { channel, attempts, .. } = letter;
                let what = format!(
                    "channel={channel} message={number} attempts={attempts} had={had} \
                     in-flight={is_held}"
                );
                return broken(DEAD_LETTERS, local, &what);
            }
        }
        Ok(())
    }

    /// Notes that channels have forgotten these letters, which are stored elsewhere.
    pub(crate) fn note_dead_letters(&mut self, local: LocalTopic, dead_letters: &[DeadLetter]) {
        for letter in dead_letters {
            let Some(ledger) = self.topics.get_mut(&local) else { return };
            let message =
                number(&letter.message.body).and_then(|number| ledger.messages.get_mut(&number));
            let channel = names::channel_number(&letter.channel);
            let entries = message.map(|message| &mut message.entries);
            if let Some(entry) = entries.zip(channel).and_then(|(all, it)| all.get_mut(&it)) {
                entry.state = EntryState::Finished;
                entry.is_owed = false;
            }
        }
    }

    fn entry(&self, local: LocalTopic, letter: &DeadLetter) -> Option<&ChannelEntry> {
        let message = self.topics.get(&local)?.messages.get(&number(&letter.message.body)?)?;
        message.entries.get(&names::channel_number(&letter.channel)?)
    }
}

impl Message {
    /// Whether a queue counts the message as waiting. A queue also counts messages that a crash has
    /// taken out of the log, even deferred ones.
    const fn counts(&self) -> bool {
        self.deliver_at == 0 || self.may_be_gone
    }
}

impl TopicLedger {
    /// Messages that should be in a queue and are missing.
    fn gone(&self, dropped: &Dropped) -> Vec<u64> {
        let mut all = match dropped.channel {
            None => self.unassigned.clone(),
            Some(channel) => self.unfinished(channel).map(|(number, ..)| number).collect(),
        };
        all.retain(|number| !dropped.left.contains(number));
        all
    }

    /// For each channel, the number of messages that no consumer has had. `is_sure`: the lowest
    /// possible number; otherwise the highest.
    fn waiting(&self, is_sure: bool) -> impl Iterator<Item = (u32, u64)> {
        self.channels.iter().map(move |&channel| {
            let waiting = self.unfinished(channel).filter(|(_, message, entry)| {
                let is_unread = entry.attempts.0 == 0 && message.counts();
                let is_certain = entry.is_exact && entry.is_owed && !entry.is_delivered;
                is_unread
                    && matches!(entry.state, EntryState::Waiting(_))
                    && (is_certain || !is_sure)
            });
            (channel, waiting.count() as u64)
        })
    }
}
