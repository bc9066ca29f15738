//! A message apart from its position in a log.

use std::borrow::Cow;

use crate::{MessageKeys, Record};

/// Everything that a record says about its message.
///
/// Messages go from one log to another in this form: [`Record::message`] reads it, and
/// [`Batch::push_message`](crate::Batch::push_message) writes it. Callers name only the fields that
/// they change, so a new field reaches compaction, recovery, salvage and dead letters by itself.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct StoredMessage<'a> {
    /// The message id, as a number.
    pub id: u64,
    /// When it was published, wall clock, in nanoseconds since 1970.
    pub timestamp: i64,
    /// When it may first be delivered, on the same clock; 0 = at once.
    pub deliver_at: i64,
    /// The message itself.
    pub body: Cow<'a, [u8]>,
    /// JSON that says where a dead letter comes from, or when it was returned. Empty for all other
    /// messages.
    pub origin: Cow<'a, [u8]>,
    /// The hash of its ordering key.
    pub key: Option<u32>,
    /// The hash of the publisher's id, which the policy `once` compares.
    pub dedup_id: Option<u128>,
}

impl StoredMessage<'_> {
    /// The message as it is stored a second time, as a dead letter.
    ///
    /// Its origin stays behind. It keeps its dedup id, by which its publisher can find it after a
    /// return.
    pub fn moved(&self) -> StoredMessage<'_> {
        StoredMessage { body: Cow::Borrowed(&self.body), origin: Cow::default(), ..*self }
    }

    /// The message with its own copy of all bytes.
    pub fn into_owned(self) -> StoredMessage<'static> {
        StoredMessage {
            body: Cow::Owned(self.body.into_owned()),
            origin: Cow::Owned(self.origin.into_owned()),
            ..self
        }
    }

    pub(crate) const fn keys(&self) -> MessageKeys {
        MessageKeys { key: self.key, id: self.dedup_id }
    }
}

impl<'a> Record<'a> {
    /// The whole message of this record.
    pub fn message(&self) -> StoredMessage<'a> {
        let keys = self.keys();
        StoredMessage {
            id: self.id,
            timestamp: self.timestamp,
            deliver_at: self.deliver_at,
            body: Cow::Borrowed(self.body),
            origin: Cow::Borrowed(self.origin),
            key: keys.key,
            dedup_id: keys.id,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use super::*;
    use crate::{Batch, CacheBudget, Log, LogOptions, MemoryDisk, Mode};

    #[test]
    fn a_message_comes_back_from_a_log_with_every_field() {
        let message = StoredMessage {
            id: 7,
            timestamp: 8,
            deliver_at: 9,
            body: Cow::Borrowed(b"body"),
            origin: Cow::Borrowed(b"origin"),
            key: Some(10),
            dedup_id: Some(11),
        };
        let cache = CacheBudget::new(0).into();
        let options = LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1 << 20, cache };
        let (mut log, _) = Log::open(MemoryDisk::new(), options).unwrap();
        let mut batch = Batch::new();
        batch.push_message(&message);
        let first = log.append(&mut batch, 0, 0, 0).unwrap();

        let mut read = Vec::new();
        log.read(first, u64::MAX, &mut |record| {
            read.push(record.message().into_owned());
            ControlFlow::Continue(())
        })
        .unwrap();
        assert_eq!(read, [message]);
    }
}
