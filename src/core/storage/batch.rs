//! Messages to append to a log.

use crate::StoredMessage;
use crate::record::{
    HEADER_BYTES, Header, MessageKeys, ORIGIN_BYTES_MAX, encode, encode_with_keys, mark_origin,
    seal, set_stamp, u32_at,
};

/// Messages encoded as records before the topic's lock is taken.
///
/// [`Log::append`](crate::Log::append) fills in what only the log knows (ids, index, timestamp and
/// the checksum over them). A batch may be appended again: after a failure, or to another log.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    buffer: Vec<u8>,
    /// The checksum of each body, kept apart because sealing overwrites it in the record.
    body_crcs: Vec<u32>,
    body_bytes: u64,
    has_deferred: bool,
    /// Whether the messages keep ids and timestamps from elsewhere.
    is_stored: bool,
    is_divisible: bool,
    is_exempt: bool,
    has_letters: bool,
    has_keys: bool,
    /// The indexes that repeats had among all messages, ascending.
    repeats: Vec<usize>,
    /// The publisher's ids of these.
    repeated_ids: Vec<u128>,
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty batch with capacity for `bytes` of encoded records (40 bytes and the body each).
    pub fn with_capacity(bytes: usize) -> Self {
        Self { buffer: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// Adds one message, to be delivered not before `deliver_at` (wall ns; 0 = at once).
    ///
    /// # Panics
    ///
    /// If the body is 4 GiB or longer; lengths on the wire are signed 32-bit, so none is.
    pub fn push(&mut self, body: &[u8], deliver_at: i64) {
        let at = self.buffer.len();
        encode(&mut self.buffer, body, deliver_at);
        self.pushed(at, body, deliver_at);
    }

    /// As [`push`](Self::push), with a key or the publisher's id.
    pub fn push_with_keys(&mut self, body: &[u8], deliver_at: i64, keys: MessageKeys) {
        let at = self.buffer.len();
        encode_with_keys(&mut self.buffer, body, deliver_at, keys);
        self.has_keys |= keys != MessageKeys::default();
        self.pushed(at, body, deliver_at);
    }

    #[inline] // for each publish
    fn pushed(&mut self, at: usize, body: &[u8], deliver_at: i64) {
        self.body_crcs.push(u32_at(&self.buffer, at + 4));
        self.body_bytes += body.len() as u64;
        self.has_deferred |= deliver_at != 0;
    }

    /// Adds a message that was stored before, here or by nsqd. [`Log::append`](crate::Log::append)
    /// then keeps the ids and timestamps of all messages in the batch. Of an origin, only the first
    /// [`ORIGIN_BYTES_MAX`] bytes are stored.
    ///
    /// # Panics
    ///
    /// As [`push`](Self::push).
    pub fn push_message(&mut self, message: &StoredMessage<'_>) {
        debug_assert!(self.is_stored || self.is_empty(), "a batch is of one kind or the other");
        let at = self.buffer.len();
        if message.origin.is_empty() {
            self.push_with_keys(&message.body, message.deliver_at, message.keys());
        } else {
            let origin = &message.origin[..message.origin.len().min(ORIGIN_BYTES_MAX)];
            let len = (origin.len() as u16).to_le_bytes();
            let content = [&message.body, origin, &len].concat();
            self.push_with_keys(&content, message.deliver_at, message.keys());
            mark_origin(&mut self.buffer[at..]);
            self.body_bytes -= (origin.len() + len.len()) as u64;
        }
        set_stamp(&mut self.buffer[at..], message.id, message.timestamp);
        self.is_stored = true;
    }

    /// Adds the new messages of `other`, so that one write stores both batches.
    pub fn extend(&mut self, other: &Self) {
        debug_assert!(!self.is_stored && !other.is_stored, "both have new messages");
        self.buffer.extend_from_slice(&other.buffer);
        self.body_crcs.extend_from_slice(&other.body_crcs);
        self.body_bytes += other.body_bytes;
        self.has_deferred |= other.has_deferred;
        self.has_keys |= other.has_keys;
    }

    /// Number of messages.
    pub fn len(&self) -> usize {
        self.body_crcs.len()
    }

    /// Whether there is no message.
    pub fn is_empty(&self) -> bool {
        self.body_crcs.is_empty()
    }

    /// Bytes the batch takes in the log.
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Sum of the bodies' lengths.
    pub fn body_bytes(&self) -> u64 {
        self.body_bytes
    }

    /// Whether any message has a `deliver_at`.
    pub fn has_deferred(&self) -> bool {
        self.has_deferred
    }

    /// The messages that have a `deliver_at`, in order. Call it after the batch was appended, which
    /// sets their ids.
    pub fn deferred(&self) -> impl Iterator<Item = BatchedMessage<'_>> {
        self.messages().filter(|message| message.deliver_at != 0)
    }

    /// All messages, in order.
    pub fn messages(&self) -> impl Iterator<Item = BatchedMessage<'_>> {
        let mut next = 0;
        (0..self.len()).map_while(move |index| {
            let offset = next;
            let header = Header::decode(self.buffer.get(next..)?)?;
            next += HEADER_BYTES + header.len as usize;
            let (prefix, body, _) = header.split(self.buffer.get(offset + HEADER_BYTES..next)?);
            let Header { id, timestamp, deliver_at, .. } = header;
            let keys = MessageKeys::decode(prefix);
            let bytes = next - offset;
            Some(BatchedMessage { index, offset, bytes, id, timestamp, deliver_at, body, keys })
        })
    }

    /// Whether any message has a key or the publisher's id.
    pub fn has_keys(&self) -> bool {
        self.has_keys
    }

    /// Whether any message may be a repeat for the policy `once`.
    pub fn may_have_repeats(&self) -> bool {
        self.has_keys && !self.has_letters
    }

    /// Whether it has dead letters. Their dedup ids are those of other publishes, and only serve to
    /// find them after their return.
    pub fn has_letters(&self) -> bool {
        self.has_letters
    }

    /// Says that it has dead letters.
    pub fn mark_letters(&mut self) {
        self.has_letters = true;
    }

    /// Takes out the new messages at these indexes, which are ascending.
    pub fn drop_repeats(&mut self, repeats: Vec<usize>) {
        if !repeats.is_empty() {
            let is_repeat = |it: &BatchedMessage<'_>| repeats.binary_search(&it.index).is_ok();
            let ids = self.messages().filter(is_repeat).filter_map(|it| it.keys.id).collect();
            self.rebuild(|it| (!is_repeat(it)).then_some(it.keys));
            self.repeated_ids = ids;
        }
        self.repeats = repeats;
    }

    /// The indexes that were passed to [`drop_repeats`](Self::drop_repeats).
    pub fn repeats(&self) -> &[usize] {
        &self.repeats
    }

    /// The publisher's ids of the messages at these indexes.
    pub fn repeated_ids(&self) -> &[u128] {
        &self.repeated_ids
    }

    /// Number of the first messages that are still there, or were repeats. The others were cut.
    pub fn taken(&self) -> usize {
        self.repeats.iter().fold(self.len(), |taken, &at| taken + usize::from(at <= taken))
    }

    /// Keeps the messages for which `keys` returns some.
    fn rebuild(&mut self, keys: impl Fn(&BatchedMessage<'_>) -> Option<MessageKeys>) {
        let Self { is_divisible, is_exempt, has_letters, .. } = *self;
        let mut new =
            Self { is_divisible, is_exempt, has_letters, ..Self::with_capacity(self.bytes()) };
        for message in self.messages() {
            if let Some(keys) = keys(&message) {
                new.push_with_keys(message.body, message.deliver_at, keys);
            }
        }
        *self = new;
    }

    /// Notes that each message is a publish of its own, so that a queue may take the first ones
    /// only.
    pub fn make_divisible(&mut self) {
        self.is_divisible = true;
    }

    /// See [`make_divisible`](Self::make_divisible).
    pub fn is_divisible(&self) -> bool {
        self.is_divisible
    }

    /// Notes that the messages only move within a queue, so that no limit refuses them.
    pub fn make_exempt(&mut self) {
        self.is_exempt = true;
    }

    /// See [`make_exempt`](Self::make_exempt).
    pub fn is_exempt(&self) -> bool {
        self.is_exempt
    }

    /// The prefixes of the batch that may be stored without the rest, shortest first. Each is given
    /// as its number of messages and bytes.
    pub fn beginnings(&self) -> impl Iterator<Item = (usize, usize)> {
        let end = if self.is_divisible { self.len() } else { 0 };
        (1..end).scan(0, |at, len| {
            *at += HEADER_BYTES + u32_at(&self.buffer, *at) as usize;
            Some((len, *at))
        })
    }

    /// Keeps the first `len` messages.
    pub fn truncate(&mut self, len: usize) {
        let Some(at) = self.messages().nth(len).map(|first| first.offset) else { return };
        let body_bytes = self.messages().take(len).map(|it| it.body.len() as u64).sum();
        self.buffer.truncate(at);
        self.body_crcs.truncate(len);
        self.body_bytes = body_bytes;
    }

    /// Empties the batch and keeps its buffer for the next, unless it has grown past 1 MiB.
    pub fn clear(&mut self) {
        if self.buffer.capacity() > KEPT_BYTES_MAX {
            self.buffer = Vec::new();
            self.body_crcs = Vec::new();
        }
        self.buffer.clear();
        self.body_crcs.clear();
        self.body_bytes = 0;
        self.has_deferred = false;
        self.is_stored = false;
        self.is_divisible = false;
        self.is_exempt = false;
        self.has_letters = false;
        self.has_keys = false;
        self.repeats.clear();
        self.repeated_ids.clear();
    }

    /// Completes every record: indexes count from `first_index`, ids from `first_id` by `id_step`.
    /// Stored messages keep their ids and timestamps.
    pub(crate) fn seal(&mut self, first_index: u32, first_id: u64, id_step: u64, timestamp: i64) {
        let mut rest = self.buffer.as_mut_slice();
        let mut index = first_index;
        let mut id = first_id;
        for &body_crc in &self.body_crcs {
            let Some((header, after)) = rest.split_first_chunk_mut::<HEADER_BYTES>() else { break };
            match self.is_stored.then(|| Header::decode(header)).flatten() {
                Some(stored) => seal(header, body_crc, index, stored.timestamp, stored.id),
                None => seal(header, body_crc, index, timestamp, id),
            }
            let len = u32_at(header, 0) as usize;
            rest = &mut after[len..];
            index = index.wrapping_add(1);
            id = id.wrapping_add(id_step);
        }
    }

    /// The encoded records, back to back.
    pub(crate) fn records(&self) -> &[u8] {
        &self.buffer
    }
}

/// A message of a [`Batch`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BatchedMessage<'a> {
    /// Its index in the batch, from 0.
    pub index: usize,
    /// Bytes of the batch before it.
    pub offset: usize,
    /// The size of its record.
    pub bytes: usize,
    /// Message id.
    pub id: u64,
    /// When it was published, wall clock, in nanoseconds since 1970.
    pub timestamp: i64,
    /// When it may first be delivered, wall clock, in nanoseconds since 1970.
    pub deliver_at: i64,
    /// The message itself.
    pub body: &'a [u8],
    /// Its key and the publisher's id.
    pub keys: MessageKeys,
}

/// A publisher's buffer above this is freed: a rare large MPUB must not pin memory for ever.
const KEPT_BYTES_MAX: usize = 1024 * 1024;
