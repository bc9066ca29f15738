//! What `in_order` adds to a channel: it reads ahead past busy keys, up to a limit.

use std::io;
use std::sync::atomic::Ordering;

use grapevine_storage::{Disk, LogId, Record};

use super::Channel;
use super::merge::UNREAD;
use crate::in_flight::{PendingMessage, Turn};
use crate::key_check::KeyCheck;
use crate::key_queues::{KeyQueues, UNKNOWN_KEY, UNREADABLE_KEY};
use crate::limits::Waiting;
use crate::pending_messages::Slot;
use crate::throttle::Throttle;
use crate::topic_log::TopicLogs;
use crate::{OrderLimits, Rules, Settings, Wakes};

/// The maximum number of records that one pull reads to learn their keys.
const LEARNED_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Order {
    limits: OrderLimits,
    /// This channel's share of the node's count of messages in key queues.
    counted: u64,
    /// Whether the topic expects chapters with older messages.
    is_held_up: bool,
    /// The slots of the messages whose keys have yet to be read.
    unknown: Vec<Slot>,
}

impl Order {
    fn count(&mut self, behind: u64) {
        let more = behind.wrapping_sub(std::mem::replace(&mut self.counted, behind));
        if more != 0 {
            self.limits.behind.fetch_add(more, Ordering::Relaxed);
        }
    }
}

impl Drop for Order {
    fn drop(&mut self) {
        self.count(0);
    }
}

impl Channel {
    /// Applies the channel's policies. `is_held_up` says whether the topic expects chapters with
    /// older messages.
    pub(crate) fn set_rules(&mut self, rules: Rules, settings: &Settings, is_held_up: bool) {
        let is_ordered = rules.in_order == Some(true);
        self.rules = rules;
        self.throttle = Throttle::of(&rules, self.throttle.take());
        self.pending.set_attempts_max(rules.max_attempts);
        self.pending.set_ordered(is_ordered);
        let limits = settings.order.clone();
        self.order = is_ordered
            .then(|| Box::new(Order { limits, counted: 0, is_held_up, unknown: Vec::new() }));
        self.count_behind();
    }

    /// Keeps all messages from overtaking pending ones whose key came from another pointer. Call it
    /// when the pointer has changed, and when `in_order` is switched on.
    pub(crate) fn check_pending_keys(&mut self, key_check: &KeyCheck) {
        let known =
            self.pending.iter().map(|(_, pending)| pending).filter(|it| it.key != UNKNOWN_KEY);
        let outdated = known.filter(|it| key_check.may_be_outdated(it.id, it.timestamp));
        if let Some(newest) = outdated.map(|it| it.id).max() {
            self.pending.merge_queues_until(newest);
        }
    }

    pub(crate) const fn is_ordered(&self) -> bool {
        self.order.is_some()
    }

    /// The messages that count towards the limits of policies.
    pub(crate) fn limited(&self) -> Waiting {
        self.cursors
            .unread()
            .and(self.pending.key_queues().map(KeyQueues::fresh).unwrap_or_default())
    }

    /// Brings the node's count of messages in key queues up to date.
    pub(super) fn count_behind(&mut self) {
        if let Some(order) = &mut self.order {
            order.count(self.pending.key_queues().map_or(0, KeyQueues::passed) as u64);
        }
    }

    /// Whether the key queues are at their limit. A channel whose key queues are empty is never
    /// stopped by those of other channels.
    ///
    /// Key queues that are waiting for the cursor do not stop it. Nor do any after the failover of
    /// an older chapter: the oldest unread message then goes to the front of its queue, so no queue
    /// grows.
    ///
    /// A queue that all keys share takes only one message, since no message could overtake another
    /// there.
    #[inline(never)]
    pub(crate) fn reads_no_further(&self) -> bool {
        let key_queues =
            self.pending.key_queues().filter(|key_queues| !key_queues.wait_for_cursor());
        let behind = key_queues.map_or(0, KeyQueues::passed) as u64;
        let is_merged = behind > 0 && key_queues.is_some_and(KeyQueues::is_merged);
        let is_at_limit = self.order.as_ref().is_some_and(|order| {
            let OrderLimits { channel_max, node_max, behind: of_node, .. } = &order.limits;
            let others = of_node.load(Ordering::Relaxed).saturating_sub(order.counted);
            behind >= *channel_max || behind > 0 && behind + others >= *node_max
        });
        (is_merged || is_at_limit) && !self.lacks_older_messages()
    }

    /// Whether the channel has pending messages of a chapter, but has not read everything that
    /// their writer published before them. That happens after a failover. No key queue may advance
    /// until the channel has caught up.
    pub(super) fn lacks_older_messages(&self) -> bool {
        let is_pending =
            |log_id: LogId| !log_id.is_compacted() && self.pending.places().floor(log_id).is_some();
        self.cursors.has_unread_before(is_pending)
    }

    /// Whether messages that the channel cannot read now may be older than those that it can.
    fn waits_for_chapter(&self) -> bool {
        self.cursors.wait_for_repair() || self.cursors.would_pass_handed_over()
    }

    pub(super) fn waiting_in_order(&self) -> u64 {
        let Some((order, key_queues)) = self.order.as_ref().zip(self.pending.key_queues()) else {
            return 0;
        };
        let may_read = self.cursors.first_readable().is_some() && !self.reads_no_further();
        let readable = self.cursors.depth() - self.cursors.stalled_depth();
        let unread = if may_read { readable.max(1) } else { 0 };
        let has_keys_to_read = key_queues.is_busy(UNKNOWN_KEY) || self.unread_compacted().is_some();
        if order.is_held_up || self.waits_for_chapter() {
            0
        } else {
            unread
                + (self.pending.ready_len() + key_queues.free_len()) as u64
                + u64::from(has_keys_to_read)
                + u64::from(key_queues.has_early() && self.cursors.first_readable().is_none())
        }
    }

    /// Whether a message that was just read must wait in a key queue.
    #[inline(never)]
    pub(super) fn must_wait(
        &mut self,
        pending: &PendingMessage,
        record: &Record<'_>,
        key_check: &KeyCheck,
    ) -> bool {
        if key_check.is_outdated(record) {
            self.pending.merge_queues_until(pending.id);
        }
        pending.log_id.is_compacted()
            || self.pending.key_queues().is_some_and(|key_queues| key_queues.is_busy(pending.key))
    }

    /// Puts a message into its key queue. `is_new` says that it is neither deferred nor replayed.
    #[inline(never)]
    pub(super) fn pass(&mut self, pending: PendingMessage, is_new: bool) {
        let turn =
            if is_new && !pending.log_id.is_compacted() { Turn::Fresh } else { Turn::Passed };
        self.pending.add_behind(PendingMessage { turn, ..pending });
    }

    /// Whether the end of one delivery can allow another, by freeing a key or a place in flight.
    pub(crate) const fn waits_for_answers(&self) -> bool {
        self.is_ordered() || self.has_throttle()
    }

    /// Whether a key or a place in flight has become free, and no pull has seen that yet.
    pub(crate) fn has_free_key(&self) -> bool {
        self.waits_for_answers() && self.waiting() > 0
    }

    /// Wakes consumers for the messages that the channel can deliver, unless a woken consumer has
    /// yet to pull.
    pub(crate) fn wake_for_free_keys(&mut self, wakes: &mut Wakes) {
        mutant!(SkipsWakeOnFreeKey, return);
        self.review_canaries(wakes);
        if !self.consumers.has_woken() && self.waiting() > 0 {
            self.wake_for(self.waiting(), wakes);
        }
    }

    /// A compacted log or chapter with unread messages. Such messages are old, and not in order.
    pub(super) fn unread_compacted(&self) -> Option<LogId> {
        self.cursors.readable().find(|log_id| log_id.is_compacted())
    }

    /// The id of the oldest unread message, if a queued one could overtake it. After a failover the
    /// channel may have got further in one log than in another that has older messages.
    pub(super) fn oldest_unread_id<D: Disk>(&mut self, logs: &mut TopicLogs<D>) -> u64 {
        let may_advance = |it: &KeyQueues| it.free_len() > 0 || it.has_early() || it.is_merged();
        let has_several_logs = self.cursors.iter().nth(1).is_some();
        if !has_several_logs || !self.pending.key_queues().is_some_and(may_advance) {
            return u64::MAX;
        }
        let readable = Vec::from_iter(self.cursors.readable()).into_iter();
        readable.filter_map(|log_id| self.read_head(logs, log_id, UNREAD)).min().unwrap_or(u64::MAX)
    }

    /// Reads the keys of some of the messages that were restored from the journal, which stores no
    /// keys. Returns whether deliveries may continue.
    pub(super) fn learn_keys<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        key_check: &KeyCheck,
    ) -> io::Result<bool> {
        for _ in 0..LEARNED_MAX {
            let may_go_on = !self.waits_for_chapter();
            let Some(order) = self.order.as_mut().filter(|it| !it.is_held_up && may_go_on) else {
                break;
            };
            let Some(key_queues) = self.pending.key_queues().filter(|it| it.is_busy(UNKNOWN_KEY))
            else {
                return Ok(true);
            };
            if key_queues.turns(UNKNOWN_KEY) > 0 {
                if order.unknown.is_empty() {
                    order.unknown = self.pending.unknown_turns();
                }
                let Some(slot) = order.unknown.pop() else { break };
                let Some(pending) = self.pending.get_mut(slot).cloned() else { continue };
                let key = self.with_key(logs, key_check, pending)?.key;
                self.pending.set_key(slot, key);
            } else if let Some(pending) = self.pending.take_behind(UNKNOWN_KEY, |_| true) {
                self.is_dirty = true;
                let read = self.with_key(logs, key_check, pending.clone());
                self.pending.add_behind(read.as_ref().map_or(pending, PendingMessage::clone));
                read?;
            }
        }
        Ok(false)
    }

    /// Completes a message with the key and the size from its record. If the record is damaged, the
    /// message waits for a repair, unless readers skip the damage.
    fn with_key<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        key_check: &KeyCheck,
        mut pending: PendingMessage,
    ) -> io::Result<PendingMessage> {
        pending.key = UNREADABLE_KEY;
        let Some(log) = logs.get_mut(pending.log_id) else { return Ok(pending) };
        let is_read = log.records.read_one(pending.position, &mut |record: Record<'_>| {
            let PendingMessage { key, bytes, .. } = PendingMessage::new(pending.log_id, &record);
            pending.key = key;
            pending.bytes = bytes;
            if !pending.has_run() && record.deliver_at == 0 {
                let counts = !pending.log_id.is_compacted() && !self.cursors.is_replayed(&pending);
                pending.turn = if counts { Turn::Fresh } else { Turn::Passed };
            }
            if key_check.is_outdated(&record) {
                self.pending.merge_queues_until(pending.id);
            }
        })?;
        if !is_read
            && log.records.waits_at(pending.position)
            && self.wait_for_repair(pending.log_id)
        {
            pending.key = UNKNOWN_KEY;
        }
        Ok(pending)
    }

    /// Puts the first ready message into the queue of its real key, if its record has been repaired
    /// since the key was read. Returns whether it did.
    pub(super) fn learn_repaired_key<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        key_check: &KeyCheck,
    ) -> io::Result<bool> {
        let first = self.pending.first_ready().filter(|pending| pending.key == UNREADABLE_KEY);
        let Some(pending) = first.filter(|_| self.is_ordered()).cloned() else { return Ok(false) };
        let pending = self.with_key(logs, key_check, pending)?;
        if pending.key == UNREADABLE_KEY {
            return Ok(false);
        }
        self.pending.take_ready();
        self.pending.add_behind(pending);
        Ok(true)
    }

    /// Makes the first message of a free key ready. Returns whether there was one.
    pub(super) fn give_turn(&mut self, oldest_unread: u64) -> bool {
        self.pending.give_turn(oldest_unread, |pending| {
            // A deferred publish must not overtake older messages that are not read yet.
            let cursor = self.cursors.get(pending.log_id);
            let is_ahead = cursor.is_some_and(|it| pending.position >= it.next && it.has_new());
            !is_ahead || self.cursors.is_replayed(pending)
        })
    }
}
