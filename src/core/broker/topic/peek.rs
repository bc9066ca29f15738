//! Peeking at the messages of a topic or a channel without consuming them.

mod by_id;
mod job_change;
mod job_filter;
mod matches;
mod search;
mod span;

use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{Disk, Log, Record};

pub use self::job_change::{JobAction, JobChange, LISTED_JOBS_MAX};
pub use self::job_filter::JobFilter;
pub use self::matches::{BodyFilter, SearchFilter};
pub use self::search::Search;
use crate::ConsumerId;
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::in_flight::PendingMessage;
use crate::pending_messages::PendingMessages;
use crate::pending_messages::Slot;
use crate::topic::Topic;

/// The most bytes of the log that one peek reads. Many of the messages in them may not be waiting.
const READ_BYTES_MAX: usize = 16 << 20;

/// Gives the id under which a message is shown, from the id and the origin of its record.
pub type ShownId = fn(u64, &[u8]) -> u64;

/// The state of a message in a channel.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MessageState {
    /// Ready to be delivered. A peek shows redeliveries first.
    Waiting,
    /// Delivered to a consumer and not yet answered. A peek shows the oldest first.
    InFlight,
    /// Deferred, or requeued with a delay. A peek shows the one that is due next first.
    Deferred,
}

/// Limits of one peek.
#[derive(Clone, Copy, Debug)]
pub struct PeekLimits {
    /// Most messages.
    pub messages_max: usize,
    /// Most bytes of each body.
    pub body_bytes_max: usize,
}

/// A message of a channel, as it is at this moment.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Seen {
    /// Message id.
    pub id: u64,
    /// Wall time of publication in nanoseconds.
    pub timestamp: i64,
    /// Deliveries so far.
    pub attempts: u16,
    /// When the timeout or delay ends, wall time in nanoseconds; 0 for a waiting message.
    pub due: i64,
    /// The consumer that has it.
    pub consumer: Option<ConsumerId>,
    /// Length of the whole body.
    pub bytes: u64,
    /// The beginning of the body.
    pub body: Vec<u8>,
}

impl<D: Disk> Topic<D> {
    /// Returns messages of a channel without changing anything, or `None` if there is no such
    /// channel.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn peek(
        &mut self,
        channel: &str,
        state: MessageState,
        limits: PeekLimits,
        now: Now,
    ) -> io::Result<Option<Vec<Seen>>> {
        let Some(channel) = self.channels.get(channel).filter(|_| !self.is_exiting) else {
            return Ok(None);
        };
        let mut peek = Peek::new(limits);
        for (pending, seen) in pending_in(channel.pending(), state, now) {
            if !peek.wants_more() {
                break;
            }
            // A damaged record cannot be delivered, so it is not shown.
            self.logs.body_of(pending, &mut |body| {
                peek.count_read(body.len().min(limits.body_bytes_max));
                peek.add(seen.clone(), body);
            })?;
        }
        if state == MessageState::InFlight {
            return Ok(Some(peek.seen));
        }
        let wants_deferred = state == MessageState::Deferred;
        for id in channel.cursors().with_unread() {
            // A replay finds deferred messages only as it reads, and so may a new primary.
            let may_have_any = |it: &&ChannelCursor| {
                !wants_deferred || it.is_behind_deferred() || it.first_replayed().is_some()
            };
            let cursor = channel.cursors().get(id).filter(may_have_any);
            if let Some((cursor, log)) = cursor.zip(self.logs.get_mut(id)) {
                peek.read_ahead(cursor, &mut log.records, now, wants_deferred)?;
            }
        }
        Ok(Some(peek.seen))
    }
}

/// A peek that is under way.
struct Peek {
    limits: PeekLimits,
    /// Bytes of the log that it may still read.
    bytes_left: usize,
    seen: Vec<Seen>,
}

impl Peek {
    const fn new(limits: PeekLimits) -> Self {
        Self { limits, bytes_left: READ_BYTES_MAX, seen: Vec::new() }
    }

    const fn wants_more(&self) -> bool {
        self.seen.len() < self.limits.messages_max && self.bytes_left > 0
    }

    const fn control_flow(&self) -> ControlFlow<()> {
        if self.wants_more() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    const fn count_read(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    fn add(&mut self, seen: Seen, body: &[u8]) {
        self.seen.push(seen.with_body(body, self.limits));
    }

    /// Adds messages that the channel has not read yet: those that are waiting, or with
    /// `wants_deferred` those whose delay is not over.
    fn read_ahead<D: Disk>(
        &mut self,
        cursor: &ChannelCursor,
        log: &mut Log<D>,
        now: Now,
        wants_deferred: bool,
    ) -> io::Result<()> {
        // A replay gets the records that the cursor skips.
        let mut jumps =
            cursor.jumps.iter().filter(|_| cursor.first_replayed().is_none()).peekable();
        let mut next = cursor.floor();
        let high_watermark = cursor.end;
        while self.wants_more() {
            while let Some(jump) = jumps.next_if(|jump| jump.at <= next.seq) {
                next = next.max(jump.to);
            }
            let until =
                jumps.peek().map_or(high_watermark.seq, |jump| jump.at.min(high_watermark.seq));
            if next.seq >= until {
                break;
            }
            let after = log.read(next, until, &mut |record: Record<'_>| {
                self.count_read(record.body.len() + 1);
                let is_shown =
                    cursor.is_unread(&record) && (record.deliver_at > now.wall) == wants_deferred;
                if is_shown {
                    let mut seen = Seen::of(record.id, record.timestamp);
                    seen.due = if wants_deferred { record.deliver_at } else { 0 };
                    self.add(seen, record.body);
                }
                self.control_flow()
            })?;
            if after == next {
                break;
            }
            next = after;
        }
        Ok(())
    }
}

impl Seen {
    const fn of(id: u64, timestamp: i64) -> Self {
        Self { id, timestamp, attempts: 0, due: 0, consumer: None, bytes: 0, body: Vec::new() }
    }

    fn with_body(self, body: &[u8], limits: PeekLimits) -> Self {
        let shown = &body[..body.len().min(limits.body_bytes_max)];
        Self { bytes: body.len() as u64, body: shown.to_vec(), ..self }
    }
}

/// The channel's pending messages in `state`, without their bodies.
fn pending_in(
    all: &PendingMessages,
    state: MessageState,
    now: Now,
) -> impl Iterator<Item = (&PendingMessage, Seen)> {
    let in_state = all.iter().filter(move |(slot, pending)| state_of(*slot, pending) == state);
    in_state.map(move |(slot, pending)| {
        let (due, consumer) = due_and_consumer(all, slot, now);
        let seen = Seen::of(pending.id, pending.timestamp);
        (pending, Seen { attempts: pending.attempts(), due, consumer, ..seen })
    })
}

const fn state_of(slot: Slot, pending: &PendingMessage) -> MessageState {
    match slot {
        Slot::Ready(_) | Slot::Behind(..) => MessageState::Waiting,
        Slot::InFlight(_) => MessageState::InFlight,
        Slot::Deferred(..) if pending.is_held => MessageState::InFlight,
        Slot::Deferred(..) => MessageState::Deferred,
    }
}

/// When the delay or the timeout of the message in `slot` ends, and who has the message.
fn due_and_consumer(all: &PendingMessages, slot: Slot, now: Now) -> (i64, Option<ConsumerId>) {
    match slot {
        Slot::Ready(_) | Slot::Behind(..) => (0, None),
        Slot::Deferred(due, ..) => (now.wall_of(due), None),
        Slot::InFlight(id) => match all.in_flight().get(id) {
            Some(entry) => (now.wall_of(entry.deadline), Some(entry.consumer)),
            None => (0, None),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_storage::MemoryDisk;

    use super::*;
    use crate::edge_tests::{MINUTE, NOW, Woken, later, publish, topic_with_channel};
    use crate::{Delivery, IdSource, PullLimits, Wakes};

    const BY: ConsumerId = ConsumerId(7);
    const LIMITS: PeekLimits = PeekLimits { messages_max: 10, body_bytes_max: 4 };

    fn bodies(topic: &mut Topic<MemoryDisk>, state: MessageState) -> Vec<String> {
        let seen = topic.peek("c", state, LIMITS, NOW).expect("reads").expect("a channel");
        seen.iter().map(|seen| String::from_utf8_lossy(&seen.body).into_owned()).collect()
    }

    #[test]
    fn a_peek_shows_every_message_in_its_state_and_takes_none() {
        let mut topic = topic_with_channel(&MemoryDisk::default());
        let ids = IdSource::new(1, 0);
        let settings = crate::edge_tests::plain(BY, std::sync::Arc::new(Woken::default()), MINUTE);
        topic.subscribe("c", settings).expect("subscribes");
        topic.set_ready("c", BY, 2);
        publish(&mut topic, &ids, &["held", "back"], 0);
        publish(&mut topic, &ids, &["late"], later(NOW, MINUTE).wall);
        publish(&mut topic, &ids, &["one", "second"], 0);
        let mut got = Vec::new();
        let pull = PullLimits { messages_max: 2, bytes_max: 1 << 20 };
        let mut deliver = |message: Delivery<'_>| got.push(message.id);
        topic.pull("c", BY, pull, NOW, &mut Wakes::default(), &mut deliver).expect("reads");
        topic
            .requeue("c", BY, got[1], Duration::ZERO, NOW, &mut Wakes::default())
            .expect("in flight");

        for _ in 0..2 {
            assert_eq!(bodies(&mut topic, MessageState::Waiting), ["back", "one", "seco"]);
            assert_eq!(bodies(&mut topic, MessageState::InFlight), ["held"]);
            assert_eq!(bodies(&mut topic, MessageState::Deferred), ["late"]);
        }
        let seen =
            topic.peek("c", MessageState::InFlight, LIMITS, NOW).expect("reads").expect("there");
        let due = later(NOW, MINUTE).wall;
        assert_eq!((seen[0].consumer, seen[0].attempts, seen[0].due), (Some(BY), 1, due));
        let one = PeekLimits { messages_max: 1, body_bytes_max: 0 };
        let seen = topic.peek("c", MessageState::Waiting, one, NOW).expect("reads").expect("there");
        assert_eq!((seen.len(), seen[0].bytes, seen[0].body.len()), (1, 4, 0));
        assert_eq!(topic.peek("d", MessageState::Waiting, one, NOW).expect("reads"), None);
    }
}
