//! The topic's interface to the policy `in_order`. The module `key_queues` holds the messages.
//!
//! ```text
//! KeyExtractor::extract       hashes the ordering key and the dedup id, before the lock
//! Dedup::drop_repeats         takes known ids out of the batch; notes new ones after the append
//! Filling::fill_in_order      a message of a busy key joins its queue, without its body
//! Topic::wake_for_free_keys   runs last; the consumer that finished has usually taken the next
//! ```
//!
//! The journal has the messages of key queues as it has requeued ones, without keys. A start reads
//! the keys from their records, in steps, before the channel delivers. So the format is the same
//! with and without `in_order`.
//!
//! Such a channel reads its logs merged by id, and after a start it waits for the chapters that the
//! last process delivered. Whenever another node delivers a chapter that this node wrote, this node
//! asks for it (`Executor::fail_back`). Waiting for that node to finish would let one blocked key
//! there stop all keys here.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use grapevine_storage::{ChapterName, Disk};

use crate::Rules;
use crate::limits::Cut;
use crate::topic_log::TopicLogs;
use crate::{Channel, KeyExtractor, Named, Now, Policy, Topic, Wakes};

/// Most keys of a channel that a [`Gauge`](crate::Gauge) names.
const BLOCKED_MAX: usize = 10;

/// Most characters of a key's text.
const KEY_CHARS_MAX: usize = 64;

/// The limits of the policies `in_order` and `once`. All clones share the counter `behind`.
#[derive(Clone, Debug)]
pub struct OrderLimits {
    /// A channel stops reading when it has this many messages in key queues.
    pub channel_max: u64,
    /// The same limit for all channels of the node together.
    pub node_max: u64,
    /// The current number of messages in the key queues of all channels.
    pub behind: Arc<AtomicU64>,
    /// The number of dedup ids in one topic beyond which the oldest are forgotten.
    pub ids_max: usize,
    /// The most pending messages of a channel that an export copies at once, unless their order
    /// needs more.
    pub moved_max: usize,
}

impl Default for OrderLimits {
    fn default() -> Self {
        Self {
            channel_max: 100_000,
            node_max: 1_000_000,
            behind: Arc::default(),
            ids_max: 1_000_000,
            moved_max: 200_000,
        }
    }
}

/// A message that holds back later ones of its key.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Blocked {
    /// Its id.
    pub id: u64,
    /// How often it has been delivered.
    pub attempts: u16,
    /// Whether a consumer has it.
    pub is_in_flight: bool,
    /// The messages behind it, as far as the channel has read.
    pub behind: u64,
    /// The beginning of the key. Records store only a hash, so this is empty unless the body
    /// contains the key.
    pub key: String,
}

/// Describes the longest key queues of a channel. It reads one record for each.
pub(crate) fn blocked<D: Disk>(
    channel: &Channel,
    logs: &mut TopicLogs<D>,
    extractor: Option<&KeyExtractor>,
) -> Vec<Blocked> {
    let longest = channel.pending().key_queues().map(|key_queues| key_queues.longest(BLOCKED_MAX));
    let all = longest.into_iter().flatten().map(|((id, attempts), behind, first)| {
        let mut key = String::new();
        if let Some((extractor, pointer)) =
            extractor.and_then(|it| Some((it, it.fields.key.as_ref()?)))
        {
            // Read errors are ignored here, because a delivery reports them.
            let _ = logs.body_of(first, &mut |body| {
                let text = pointer.find(body).unwrap_or_default();
                let named = Named { key: &text, ..Named::default() };
                if extractor.extract(&[], named).key == Some(first.key) {
                    key = String::from_utf8_lossy(&text).chars().take(KEY_CHARS_MAX).collect();
                }
            });
        }
        let is_in_flight =
            channel.pending().in_flight().get(id).is_some() || channel.pending().held(id).is_some();
        Blocked { id, attempts, is_in_flight, behind: behind as u64, key }
    });
    all.collect()
}

impl<D: Disk> Topic<D> {
    /// Whether any channel has `in_order`, or a future one may have it.
    pub fn may_be_ordered(&self) -> bool {
        let orders = |it: &Policy| it.rules.in_order == Some(true) && it.topic.fits(&self.name);
        self.is_ordered() || self.channels.is_empty() && self.limits.policies().iter().any(orders)
    }

    /// Whether any channel has `in_order`.
    pub fn is_ordered(&self) -> bool {
        self.channels.values().any(Channel::is_ordered)
    }

    /// Wakes consumers for keys that have become free. The owner calls this at the end of each
    /// turn: a consumer that finishes a message has usually taken the next one by then.
    #[inline] // for each turn
    pub fn wake_for_free_keys(&mut self, wakes: &mut Wakes) {
        while let Some(name) = self.freed.pop() {
            if let Some(it) = self.channels.get_mut(&name) {
                it.wake_for_free_keys(wakes);
            }
        }
        if std::mem::take(&mut wakes.wants_timer) {
            self.next_due = grapevine_protocol::Moment::default();
        }
    }

    pub(crate) fn note_free_key(&mut self, channel: &str) {
        if self.freed.last().is_none_or(|last| **last != *channel) {
            let found = self.channels.get_key_value(channel).filter(|(_, it)| it.has_free_key());
            self.freed.extend(found.map(|(name, _)| name.clone()));
        }
    }

    /// Runs the periodic check of all key queues. It also finds consumers that wait for a message
    /// which has gone to another node.
    pub(crate) fn sweep_key_queues(&mut self, now: Now) {
        let may_drop = self.may_drop(now);
        for (name, channel) in &mut self.channels {
            if channel.is_ordered() {
                let rules = if may_drop { *channel.rules() } else { Rules::default() };
                let cut = Cut::by_age(rules, now, &self.settings.clock_steps);
                channel.sweep_key_queues(&mut self.logs, &cut);
            }
            if channel.has_free_key() || channel.has_outdated_canaries() {
                self.freed.push(name.clone());
            }
        }
    }

    /// Blocks the channels with `in_order` until a chapter of the last process is added or dropped.
    /// Otherwise new messages would overtake the chapter's older ones.
    pub fn await_chapter(&mut self, name: ChapterName) {
        if self.chapters.begin_waiting_for(name) {
            self.apply_policies();
        }
    }

    pub(crate) fn stop_awaiting(&mut self, name: ChapterName) {
        if self.chapters.stop_waiting_for(name) {
            self.apply_policies();
        }
    }
}
