//! The records that a home has stored while nodes were missing. Any of them may be the retry of a
//! message that such a node brings late.
//!
//! ```text
//! each list     has chapter | chapter | channels | records
//! each record   id | message id | wall | seq | has key | key | last other
//! ```

use std::sync::Arc;

use grapevine_protocol::ChannelName;

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::log_id::ChapterName;

/// The bytes of an encoded record, and those of a list without channels and records.
const RECORD_BYTES: usize = 53;
pub(crate) const LIST_BYTES_MIN: usize = 37;

/// Such records of one log that have gone to the same channels.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Retries {
    /// The chapter that has them. `None`: their replicas need no check, because they are in the
    /// topic's own log, or another node has checked them.
    pub chapter: Option<ChapterName>,
    /// The durable channels that get them.
    pub channels: Arc<[ChannelName]>,
    /// The records, oldest first.
    pub records: Vec<Retry>,
}

/// One such record.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Retry {
    /// The dedup id.
    pub id: u128,
    /// The id of the message.
    pub message_id: u64,
    /// When it was published, by the wall clock.
    pub wall: i64,
    /// Its place in the chapter.
    pub seq: u64,
    /// The hash of its key.
    pub key: Option<u32>,
    /// The id of the last older message of that key that has come without a retry.
    pub last_other: Option<u64>,
}

impl Retries {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.chapter(self.chapter);
        out.list(self.channels.iter(), |out, name| out.name(name));
        out.list(self.records.iter(), |out, retry| {
            out.u128(retry.id);
            out.u64(retry.message_id);
            out.u64(retry.wall.cast_unsigned());
            out.u64(retry.seq);
            out.bool(retry.key.is_some());
            out.u32(retry.key.unwrap_or(0));
            out.u64(retry.last_other.unwrap_or(0));
        });
    }

    pub(crate) fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let chapter = input.chapter()?;
        let channels = input
            .list(1, |input| ChannelName::new(input.name()?).map_err(|_| DecodeError::Malformed))?;
        let records = input.list(RECORD_BYTES, |input| {
            Ok(Retry {
                id: input.u128()?,
                message_id: input.u64()?,
                wall: input.u64()?.cast_signed(),
                seq: input.u64()?,
                key: input.bool()?.then_some(input.u32()?),
                last_other: Some(input.u64()?).filter(|id| *id > 0),
            })
        })?;
        Ok(Self { chapter, channels: channels.into(), records })
    }
}
