//! Checks of the policies `in_order` and `once`: the rules Q5 to Q8.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_broker::Now;

use super::rules::{IN_ORDER, ONE_AT_A_TIME, OTHERS_GO_ON, STORED_ONCE, broken};
use super::{ChannelEntry, EntryState, Ledger, Message, Survival, TopicLedger};
use crate::broker::LocalTopic;
use crate::broker::order::{WINDOW, key_of};
use crate::outcome::Violation;

type Result = std::result::Result<(), Violation>;

/// A repeat takes its id from so many of the last publishes.
const RECENT: usize = 40;

/// The ids that publishers have sent.
#[derive(Debug, Default)]
pub(super) struct Ids {
    sent: BTreeMap<LocalTopic, Vec<u64>>,
    /// The messages that were stored with each id, the latest last.
    stored: BTreeMap<(LocalTopic, u64), Vec<First>>,
    /// The id of each repeat that has no answer yet.
    repeats: BTreeMap<u64, (LocalTopic, u64)>,
    /// Nodes whose disks were replaced or have lied.
    unknown: BTreeSet<usize>,
}

#[derive(Debug)]
struct First {
    number: u64,
    wall: i64,
    /// Whether lost power or a full disk may have kept the id from the files.
    may_be_forgotten: bool,
}

impl Ids {
    pub(super) fn crashed(&mut self, node: usize, survival: Survival) {
        if matches!(survival, Survival::Power | Survival::Unknown) {
            let of_node = self.stored.iter_mut().filter(|((local, _), _)| local.node == node);
            for first in of_node.flat_map(|(_, all)| all) {
                first.may_be_forgotten = true;
            }
        }
        self.unknown.extend((survival == Survival::Unknown).then_some(node));
    }
}

impl TopicLedger {
    /// The messages of a channel that may be unfinished.
    pub(super) fn unfinished(
        &self,
        channel: u32,
    ) -> impl Iterator<Item = (u64, &Message, &ChannelEntry)> {
        let open =
            self.open.iter().filter_map(|number| Some((*number, self.messages.get(number)?)));
        let entries =
            open.filter_map(move |(number, it)| Some((number, it, it.entries.get(&channel)?)));
        entries.filter(|(_, _, entry)| entry.state != EntryState::Finished)
    }
}

impl Ledger {
    fn place_of(&self, number: u64) -> Option<u64> {
        self.stored.get(&number).map(|(place, _)| *place)
    }

    /// Notes that a process has ended whose disk was full. It has removed finished messages to free
    /// disk space, also if it could not write their ids.
    pub(crate) fn may_forget_ids(&mut self, node: usize) {
        let of_node = self.ids_once.stored.iter_mut().filter(|((local, _), _)| local.node == node);
        for ((local, _), firsts) in of_node {
            for first in firsts {
                let message = self.topics.get(local).and_then(|it| it.messages.get(&first.number));
                first.may_be_forgotten |= message.is_some_and(|it| it.was_delivered);
            }
        }
    }

    /// Q5 and Q6: checks that a message is the next of its key, before its delivery is noted.
    pub(crate) fn is_next_of_key(
        &self,
        local: LocalTopic,
        channel: u32,
        number: u64,
        now: Now,
    ) -> Result {
        let Some(ledger) =
            self.topics.get(&local).filter(|_| self.local_topics.get(&number) == Some(&local))
        else {
            return Ok(());
        };
        let others = ledger
            .unfinished(channel)
            .filter(|(it, ..)| *it != number && key_of(*it) == key_of(number));
        for (other, message, entry) in others {
            let what = || format!("channel=c{channel} message={number} other={other}");
            if matches!(entry.state, EntryState::InFlight { deadline, .. } if deadline > now.mono) {
                return broken(ONE_AT_A_TIME, local, &what());
            }
            let is_sure = entry.is_owed
                && !message.may_be_gone
                && !self.ids_once.unknown.contains(&local.node);
            if is_sure && message.deliver_at == 0 && self.place_of(other) < self.place_of(number) {
                return broken(IN_ORDER, local, &what());
            }
        }
        Ok(())
    }

    /// Q7: checks that a channel has no message with a free key. A consumer with credit waits
    /// there.
    pub(crate) fn has_no_free_key(&self, local: LocalTopic, channel: u32) -> Result {
        let Some(ledger) = self.topics.get(&local).filter(|it| !it.is_uncertain) else {
            return Ok(());
        };
        let mut busy = BTreeSet::new();
        let mut waiting = Vec::new();
        for (number, message, entry) in ledger.unfinished(channel) {
            let is_new = message.deliver_at == 0 && !entry.is_delivered && entry.is_exact;
            if is_new && entry.is_owed {
                waiting.push(number);
            } else if entry.is_delivered || !entry.is_exact {
                busy.insert(key_of(number));
            }
        }
        match waiting.into_iter().find(|number| !busy.contains(&key_of(*number))) {
            Some(number) => {
                broken(OTHERS_GO_ON, local, &format!("channel=c{channel} message={number}"))
            }
            None => Ok(()),
        }
    }

    /// The id for a message: its number, or with `repeated` that of a recent publish.
    pub(crate) fn id_for(&mut self, local: LocalTopic, number: u64, repeated: Option<f64>) -> u64 {
        let sent = self.ids_once.sent.entry(local).or_default();
        // The last ones most often, because their syncs may be under way.
        let back = repeated.map(|random| (random.powi(3) * RECENT.min(sent.len()) as f64) as usize);
        let id = back.and_then(|back| sent.iter().rev().nth(back).copied()).unwrap_or(number);
        sent.push(id);
        id
    }

    /// Q8: checks that a message that was stored has an id that the node need not know.
    pub(crate) fn stored_once(
        &mut self,
        local: LocalTopic,
        number: u64,
        id: u64,
        now: Now,
        has_jumps: bool,
    ) -> Result {
        let firsts = self.ids_once.stored.entry((local, id)).or_default();
        let known = firsts.last().filter(|first| {
            let message = self.topics.get(&local).and_then(|it| it.messages.get(&first.number));
            // Clocks drift by up to a tenth.
            let is_young = now.wall - first.wall < WINDOW.as_nanos() as i64 / 10 * 8;
            is_young
                && !has_jumps
                && !first.may_be_forgotten
                && message.is_some_and(|it| !it.may_be_gone)
        });
        let known = known.map(|first| first.number);
        firsts.push(First { number, wall: now.wall, may_be_forgotten: false });
        known.map_or(Ok(()), |first| {
            broken(STORED_ONCE, local, &format!("message={number} again-after={first}"))
        })
    }

    /// Q8: checks that the node has, or has delivered, a message with the id of a repeat. `on_disk`
    /// returns the messages in the topic's files.
    pub(crate) fn repeated(
        &mut self,
        local: LocalTopic,
        number: u64,
        id: u64,
        on_disk: impl Fn() -> BTreeSet<u64>,
    ) -> Result {
        self.ids_once.repeats.insert(number, (local, id));
        let is_there = |first: &First| {
            let message = self.topics.get(&local).and_then(|it| it.messages.get(&first.number));
            message.is_some_and(|it| !it.may_be_gone || it.was_delivered)
                || on_disk().contains(&first.number)
        };
        let firsts = self.ids_once.stored.get(&(local, id));
        match self.ids_once.unknown.contains(&local.node)
            || firsts.is_some_and(|all| all.iter().any(is_there))
        {
            true => Ok(()),
            false => broken(STORED_ONCE, local, &format!("repeat={number} id={id} has-no-message")),
        }
    }

    /// Q8: checks that the first message of a repeat that gets its OK waits for no sync.
    pub(crate) fn repeat_is_safe(
        &mut self,
        number: u64,
        is_unsynced: impl Fn(u64) -> bool,
    ) -> Result {
        let Some((local, id)) = self.ids_once.repeats.remove(&number) else { return Ok(()) };
        match self
            .ids_once
            .stored
            .get(&(local, id))
            .and_then(|all| all.last())
            .filter(|it| is_unsynced(it.number))
        {
            Some(first) => broken(
                STORED_ONCE,
                local,
                &format!("repeat={number} before-the-sync-of={}", first.number),
            ),
            None => Ok(()),
        }
    }
}
