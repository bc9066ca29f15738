//! The messages of a channel with `in_order`, by key.
//!
//! One message of a key *has the turn*: it is in flight, or will be again. The others wait in the
//! key's queue, by id. [`PendingMessages`](crate::pending_messages::PendingMessages) moves messages
//! in and out.
//!
//! A message from before a change of the policy `key` may belong to any key. While there is one,
//! all messages share one queue.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, VecDeque};

use grapevine_storage::LogId;
use rustc_hash::FxHashMap;

use crate::in_flight::{PendingMessage, Turn};
use crate::limits::Waiting;

/// The key of a message from the journal, until its record is read.
pub(crate) const UNKNOWN_KEY: u32 = 0;

/// The one key of all messages that have none.
pub(crate) const NO_KEY: u32 = 1;

/// Stands for the key of a message whose record was damaged when it was read. A repair may bring
/// the record back, so it is read again before the message is delivered.
pub(crate) const UNREADABLE_KEY: u32 = u32::MAX;

/// The keys that have a message with the turn, or in their queue.
#[derive(Debug, Default)]
pub(crate) struct KeyQueues {
    by_key: FxHashMap<u32, KeyQueue>,
    /// Keys whose first message may get the turn.
    free: VecDeque<u32>,
    /// Keys whose first message waits until the channel has read all older ones, with its id.
    early: BTreeSet<(u64, u32)>,
    /// Number of messages with the turn.
    turns: usize,
    /// Number of messages in all queues.
    len: usize,
    /// The number of those that the cursor has passed. Deferred publishes may be queued ahead of
    /// the cursor.
    passed: usize,
    /// Those that count towards the limits of policies.
    fresh: Waiting,
    /// While all keys share one queue: the id of the newest message whose key is outdated.
    merged_until: Option<u64>,
}

#[derive(Debug, Default)]
struct KeyQueue {
    /// Messages with the turn. Several only if they were in flight when the policy came.
    turns: u32,
    /// The id and the attempts of the last of them.
    current: (u64, u16),
    /// Whether `free` has the key.
    is_listed: bool,
    waiting: VecDeque<PendingMessage>,
}

impl KeyQueue {
    fn index_of(&self, id: u64, log_id: LogId) -> usize {
        self.waiting.partition_point(|it| (it.id, it.log_id) < (id, log_id))
    }

    /// Whether the key must go into `free`.
    fn gets_free(&mut self, key: u32) -> bool {
        let is_free = self.turns == 0 && !self.waiting.is_empty() && key != UNKNOWN_KEY;
        is_free && !std::mem::replace(&mut self.is_listed, true)
    }
}

impl KeyQueues {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// The number of queued messages that the channel has read but could not deliver.
    pub(crate) const fn passed(&self) -> usize {
        self.passed
    }

    /// The queued messages that no consumer has had, and that were not deferred.
    pub(crate) const fn fresh(&self) -> Waiting {
        self.fresh
    }

    /// The approximate number of keys that can advance.
    pub(crate) fn free_len(&self) -> usize {
        self.free.len()
    }

    /// Whether no key has a message on its way, or could have. Each queue then begins with a
    /// message that waits for the channel to read up to it.
    pub(crate) fn wait_for_cursor(&self) -> bool {
        self.turns == 0 && self.free.is_empty()
    }

    /// Whether a key waits until the channel has read older messages.
    pub(crate) fn has_early(&self) -> bool {
        !self.early.is_empty()
    }

    /// Whether all keys share one queue.
    pub(crate) const fn is_merged(&self) -> bool {
        self.merged_until.is_some()
    }

    /// The key of the queue in which the messages of `key` wait.
    pub(crate) const fn queue_of(&self, key: u32) -> u32 {
        if self.is_merged() && key != UNKNOWN_KEY { NO_KEY } else { key }
    }

    /// Makes all keys share one queue, until the message with this id is finished.
    pub(crate) fn merge_until(&mut self, id: u64) {
        let was_merged = self.is_merged();
        self.merged_until = self.merged_until.max(Some(id));
        if was_merged {
            return;
        }
        let mut merged = KeyQueue::default();
        for (_, queue) in self.by_key.extract_if(|key, _| *key != UNKNOWN_KEY) {
            if queue.turns > 0 && (merged.turns == 0 || queue.current < merged.current) {
                merged.current = queue.current;
            }
            merged.turns += queue.turns;
            merged.waiting.extend(queue.waiting);
        }
        merged.waiting.make_contiguous().sort_unstable_by_key(|it| (it.id, it.log_id, it.position));
        self.free.clear();
        self.by_key.insert(NO_KEY, merged);
        self.recheck(NO_KEY);
    }

    /// Gives each key its own queue again, if no message with an outdated key is left.
    fn split_if_due(&mut self) {
        let Some(until) = self.merged_until else { return };
        let is_needed = |queue: &KeyQueue| {
            queue.turns > 0 || queue.waiting.front().is_some_and(|it| it.id <= until)
        };
        if self.by_key.get(&NO_KEY).is_some_and(is_needed) {
            return;
        }
        let merged = self.by_key.remove(&NO_KEY).unwrap_or_default();
        self.merged_until = None;
        self.free.clear();
        for pending in merged.waiting {
            self.forget(&pending);
            self.push(pending);
        }
    }

    /// Whether a new message of this key must wait.
    pub(crate) fn is_busy(&self, key: u32) -> bool {
        self.by_key.contains_key(&self.queue_of(key))
    }

    /// Number of messages that have the turn of a key.
    pub(crate) fn turns(&self, key: u32) -> u32 {
        self.by_key.get(&self.queue_of(key)).map_or(0, |queue| queue.turns)
    }

    #[inline(never)] // channels without the policy pay for code in their way
    pub(crate) fn begin_turn(&mut self, pending: &PendingMessage) {
        let queue = self.by_key.entry(self.queue_of(pending.key)).or_default();
        queue.turns += 1;
        queue.current = (pending.id, pending.attempts());
        self.turns += 1;
    }

    #[inline(never)]
    pub(crate) fn end_turn(&mut self, key: u32) {
        self.turns -= usize::from(self.change(key, |queue| queue.turns -= 1).is_some());
    }

    /// Lets a key advance whose first message was not due before.
    pub(crate) fn recheck(&mut self, key: u32) {
        self.change(key, |_| ());
    }

    /// Changes a queue. Removes it if it is empty, and lists it if it is free.
    fn change<R>(&mut self, key: u32, change: impl FnOnce(&mut KeyQueue) -> R) -> Option<R> {
        let key = self.queue_of(key);
        let Entry::Occupied(mut entry) = self.by_key.entry(key) else { return None };
        let queue = entry.get_mut();
        let result = change(queue);
        if queue.gets_free(key) {
            self.free.push_back(key);
        } else if queue.turns == 0 && queue.waiting.is_empty() {
            entry.remove();
        }
        Some(result)
    }

    /// Puts a message into the queue of its key.
    pub(crate) fn push(&mut self, pending: PendingMessage) {
        self.len += 1;
        self.fresh = self.fresh.and(pending.counted());
        self.passed += usize::from(matches!(pending.turn, Turn::Passed | Turn::Fresh));
        let key = self.queue_of(pending.key);
        let queue = self.by_key.entry(key).or_default();
        if queue.waiting.back().is_none_or(|last| last.id < pending.id) {
            queue.waiting.push_back(pending);
        } else {
            queue.waiting.insert(queue.index_of(pending.id, pending.log_id), pending);
        }
        if queue.gets_free(key) {
            self.free.push_back(key);
        }
    }

    /// Takes the first message of a free key, unless its id is above `oldest_unread`. `is_due` may
    /// leave it for [`recheck`].
    ///
    /// [`recheck`]: Self::recheck
    pub(crate) fn take_free(
        &mut self,
        oldest_unread: u64,
        mut is_due: impl FnMut(&PendingMessage) -> bool,
    ) -> Option<PendingMessage> {
        while let Some(&(id, key)) = self.early.first()
            && id <= oldest_unread
        {
            self.early.pop_first();
            self.recheck(key);
        }
        self.split_if_due();
        while let Some(key) = self.free.pop_front() {
            let Some(queue) = self.by_key.get_mut(&key) else { continue };
            queue.is_listed = false;
            if let Some(first) = queue.waiting.front().filter(|first| first.id > oldest_unread) {
                self.early.insert((first.id, key));
            } else if queue.turns == 0
                && let Some(mut pending) = queue.waiting.pop_front_if(|first| is_due(first))
            {
                if queue.waiting.capacity() > 4 * queue.waiting.len() + 16 {
                    queue.waiting.shrink_to(2 * queue.waiting.len());
                }
                queue.turns = 1;
                queue.current = (pending.id, pending.attempts());
                self.turns += 1;
                self.forget(&pending);
                pending.turn = Turn::Has;
                return Some(pending);
            }
        }
        None
    }

    /// Takes the first message of a queue, if `is_taken` says so.
    pub(crate) fn take_first(
        &mut self,
        key: u32,
        is_taken: impl FnOnce(&PendingMessage) -> bool,
    ) -> Option<PendingMessage> {
        let pending = self.change(key, |queue| queue.waiting.pop_front_if(|it| is_taken(it)))??;
        self.forget(&pending);
        Some(pending)
    }

    /// Takes one message out of its queue.
    pub(crate) fn take(&mut self, key: u32, id: u64, log_id: LogId) -> Option<PendingMessage> {
        self.get_mut(key, id, log_id)?;
        let pending =
            self.change(key, |queue| queue.waiting.remove(queue.index_of(id, log_id)))??;
        self.forget(&pending);
        Some(pending)
    }

    /// Takes out the messages that `is_taken` selects.
    pub(crate) fn take_all(
        &mut self,
        is_taken: impl Fn(&PendingMessage) -> bool,
    ) -> Vec<PendingMessage> {
        let mut taken = Vec::new();
        for key in self.keys() {
            self.change(key, |queue| {
                if queue.waiting.iter().any(&is_taken) {
                    let (gone, kept): (Vec<_>, Vec<_>) =
                        queue.waiting.drain(..).partition(&is_taken);
                    queue.waiting = kept.into();
                    taken.extend(gone);
                }
            });
        }
        for pending in taken.iter() {
            self.forget(pending);
        }
        taken
    }

    fn forget(&mut self, pending: &PendingMessage) {
        self.len -= 1;
        self.fresh = self.fresh.without(pending.counted());
        self.passed -= usize::from(matches!(pending.turn, Turn::Passed | Turn::Fresh));
    }

    pub(crate) fn get_mut(
        &mut self,
        key: u32,
        id: u64,
        log_id: LogId,
    ) -> Option<&mut PendingMessage> {
        let queue = self.by_key.get_mut(&self.queue_of(key))?;
        let index = queue.index_of(id, log_id);
        queue.waiting.get_mut(index).filter(|it| (it.id, it.log_id) == (id, log_id))
    }

    /// The keys that have queued messages. They are sorted, so that nothing depends on the hash.
    pub(crate) fn keys(&self) -> Vec<u32> {
        let with_queue = self.by_key.iter().filter(|(_, queue)| !queue.waiting.is_empty());
        let mut keys = Vec::from_iter(with_queue.map(|(key, _)| *key));
        keys.sort_unstable();
        keys
    }

    /// All queued messages.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &PendingMessage> {
        self.keys().into_iter().flat_map(|key| &self.by_key[&key].waiting)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PendingMessage> {
        self.by_key.values_mut().flat_map(|queue| &mut queue.waiting)
    }

    /// The message that was published first.
    pub(crate) fn oldest(&self) -> Option<&PendingMessage> {
        self.by_key
            .values()
            .filter_map(|queue| queue.waiting.front())
            .min_by_key(|it| (it.timestamp, it.id))
    }

    /// Up to `count` queues that wait behind a message with the turn. For each it gives that
    /// message's id and attempts, the queue's length, and its first message. Queues behind a
    /// redelivered message come first, then the longest.
    pub(crate) fn longest(&self, count: usize) -> Vec<((u64, u16), usize, &PendingMessage)> {
        // After a start, messages share a queue until their keys are read.
        let known = self.by_key.iter().filter(|(key, _)| **key != UNKNOWN_KEY);
        let busy = known.map(|(_, queue)| queue).filter(|queue| queue.turns > 0);
        let mut all = Vec::from_iter(
            busy.filter_map(|it| Some((it.current, it.waiting.len(), it.waiting.front()?))),
        );
        let rank = |((id, attempts), len, _): &((u64, u16), usize, _)| {
            (*attempts < 2, usize::MAX - len, *id)
        };
        if all.len() > count {
            all.select_nth_unstable_by_key(count, rank);
            all.truncate(count);
        }
        all.sort_unstable_by_key(rank);
        all
    }
}
