//! One record: a message in the log.
//!
//! ```text
//!  0        4        8        12       16           24        32             40
//!  | len    | crc32c | index  | flags  | timestamp  | id      | deliver_at   | body (len bytes)
//! ```
//! Little-endian. `len` counts the body. The checksum is CRC-32C over the body *followed by* header
//! bytes 8..40. So the body's part is computed before the topic's lock is taken, and only 32 bytes
//! remain to be added under it. `index` is the record's seq minus the segment's `index_base`: after
//! damage, a reader finds its position by it.
//!
//! `flags` say what else `len` counts and the checksum covers. They are zero in format 1.
//!
//! | bit | |
//! |---|---|
//! | 0 | after the body: the origin of a dead letter, then its length in two bytes |
//! | 1 | before the body: 4 bytes for a key |
//! | 2 | before the body, after a key: 16 bytes for the publisher's id of the message |

use crc32c::{crc32c, crc32c_append};

/// A position in a topic's log, which also identifies the record that begins there.
///
/// Ordered by `seq`, then `offset`; within one log the two always agree.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Ord, PartialOrd, Hash)]
pub struct Position {
    /// Number of the message within its topic, from 0.
    pub seq: u64,
    /// Logical byte offset in the topic's log. Grows for ever; never reused.
    pub offset: u64,
}

/// A message as [`Log::read`](crate::Log::read) returns it. The body borrows the log's own buffer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Record<'a> {
    /// Where this record begins.
    pub position: Position,
    /// Where the one after it begins.
    pub next: Position,
    /// The message id, as a number.
    pub id: u64,
    /// When it was published, wall clock, in nanoseconds since 1970.
    pub timestamp: i64,
    /// When it may first be delivered, wall clock, in nanoseconds since 1970; 0 = at once.
    pub deliver_at: i64,
    /// The message itself.
    pub body: &'a [u8],
    /// Where a dead letter comes from. Empty for all other messages.
    pub origin: &'a [u8],
    /// The key and the publisher's id, as they are stored. See [`keys`](Self::keys).
    pub(crate) prefix: &'a [u8],
    pub(crate) checksum: u32,
}

/// The position and the checksum of a record. The checksum covers its id and its time, so two logs
/// that have the same record at one position have the same records up to there.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Fingerprint {
    /// Where the record begins.
    pub at: Position,
    /// Its checksum.
    pub checksum: u32,
}

impl Record<'_> {
    /// The key and the publisher's id.
    #[inline]
    pub fn keys(&self) -> MessageKeys {
        MessageKeys::decode(self.prefix)
    }
}

/// What a record has for the policies `in_order` and `once`.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MessageKeys {
    /// The hash of the message's key.
    pub key: Option<u32>,
    /// The hash of the publisher's id for the message.
    pub id: Option<u128>,
}

impl MessageKeys {
    /// The length of `prefix` tells which of the two it has.
    #[inline]
    pub(crate) fn decode(prefix: &[u8]) -> Self {
        let key = prefix.first_chunk().filter(|_| !prefix.len().is_multiple_of(ID_BYTES));
        let id = prefix.last_chunk().copied().map(u128::from_le_bytes);
        Self { key: key.copied().map(u32::from_le_bytes), id }
    }
}

const KEY_BYTES: usize = 4;
const ID_BYTES: usize = 16;

const HAS_ORIGIN: u32 = 1;
const HAS_KEY: u32 = 2;
const HAS_ID: u32 = 4;

/// The maximum length of an origin, in bytes. It has a text of up to 1 KiB, and JSON needs up to
/// six bytes for each byte of that. Readers accept any length, also those of release 0.3.0.
pub const ORIGIN_BYTES_MAX: usize = 8_000;

/// The fixed part of a record, decoded but not yet checked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Header {
    pub(crate) len: u32,
    pub(crate) crc: u32,
    pub(crate) index: u32,
    pub(crate) flags: u32,
    pub(crate) timestamp: i64,
    pub(crate) id: u64,
    pub(crate) deliver_at: i64,
}

impl Header {
    /// Reads the header at the start of `bytes`; `None` if there are fewer than 40.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        Some(Self {
            len: u32_at(bytes, 0),
            crc: u32_at(bytes, 4),
            index: u32_at(bytes, 8),
            flags: u32_at(bytes, 12),
            timestamp: u64_at(bytes, 16).cast_signed(),
            id: u64_at(bytes, 24),
            deliver_at: u64_at(bytes, 32).cast_signed(),
        })
    }

    /// Whether the format knows all flags.
    pub(crate) const fn has_known_flags(&self) -> bool {
        self.flags <= HAS_ORIGIN | HAS_KEY | HAS_ID
    }

    /// Splits the bytes after the header into the keys, the body and the origin.
    #[inline]
    pub(crate) fn split<'a>(&self, content: &'a [u8]) -> (&'a [u8], &'a [u8], &'a [u8]) {
        if self.flags == 0 { (&[], content, &[]) } else { split_by(self.flags, content) }
    }

    /// Bytes of the whole record, header and body.
    pub(crate) const fn record_bytes(&self) -> u64 {
        HEADER_BYTES as u64 + self.len as u64
    }
}

/// Appends a record to `buffer`, with everything that is known before the lock is taken. The
/// header's checksum field holds the body's part until [`seal`] completes it.
///
/// # Panics
///
/// If the body is 4 GiB or longer; lengths on the wire are signed 32-bit, so none is.
pub(crate) fn encode(buffer: &mut Vec<u8>, body: &[u8], deliver_at: i64) {
    let len = u32::try_from(body.len()).expect("a body's length on the wire is a signed 32-bit");
    let mut header = [0_u8; HEADER_BYTES];
    header[0..4].copy_from_slice(&len.to_le_bytes());
    header[4..8].copy_from_slice(&crc32c(body).to_le_bytes());
    header[32..40].copy_from_slice(&deliver_at.to_le_bytes());
    buffer.extend_from_slice(&header);
    append_body(buffer, body);
}

/// As [`encode`], with `keys` before the body.
pub(crate) fn encode_with_keys(
    buffer: &mut Vec<u8>,
    body: &[u8],
    deliver_at: i64,
    keys: MessageKeys,
) {
    let at = buffer.len();
    let mut flags = 0;
    buffer.extend_from_slice(&[0; HEADER_BYTES]);
    if let Some(key) = keys.key {
        flags |= HAS_KEY;
        buffer.extend_from_slice(&key.to_le_bytes());
    }
    if let Some(id) = keys.id {
        flags |= HAS_ID;
        buffer.extend_from_slice(&id.to_le_bytes());
    }
    append_body(buffer, body);
    let (header, content) = buffer[at..].split_at_mut(HEADER_BYTES);
    let len = u32::try_from(content.len()).expect("a body's length on the wire is a signed 32-bit");
    header[0..4].copy_from_slice(&len.to_le_bytes());
    header[4..8].copy_from_slice(&crc32c(content).to_le_bytes());
    header[12..16].copy_from_slice(&flags.to_le_bytes());
    header[32..40].copy_from_slice(&deliver_at.to_le_bytes());
}

/// Copies a body in pieces. glibc copies more than 2 KiB with `rep movsb`, which on AMD processors
/// is twenty times slower if the target lies a few bytes after the source within a page. That is
/// the rule here: a record's header is a little longer than the command before the body.
#[inline] // for each publish
fn append_body(buffer: &mut Vec<u8>, body: &[u8]) {
    const PIECE_BYTES: usize = 2048;
    buffer.reserve(body.len());
    for piece in body.chunks(PIECE_BYTES) {
        buffer.extend_from_slice(piece);
    }
}

fn split_by(flags: u32, content: &[u8]) -> (&[u8], &[u8], &[u8]) {
    let bytes_of = |flag: u32, bytes: usize| if flags & flag == 0 { 0 } else { bytes };
    let keys = bytes_of(HAS_KEY, KEY_BYTES) + bytes_of(HAS_ID, ID_BYTES);
    let (prefix, content) = content.split_at_checked(keys).unwrap_or_default();
    let (body, origin) = match content.split_last_chunk() {
        Some((both, len)) if flags & HAS_ORIGIN != 0 => {
            both.split_at(both.len().saturating_sub(u16::from_le_bytes(*len).into()))
        }
        Some(_) | None => (content, &[][..]),
    };
    (prefix, body, origin)
}

/// Notes in an encoded record that its body ends with an origin and the length of that.
pub(crate) fn mark_origin(record: &mut [u8]) {
    let flags = u32_at(record, 12) | HAS_ORIGIN;
    record[12..16].copy_from_slice(&flags.to_le_bytes());
}

/// Notes the id and the timestamp of an encoded record before it is sealed.
pub(crate) fn set_stamp(record: &mut [u8], id: u64, timestamp: i64) {
    record[16..24].copy_from_slice(&timestamp.to_le_bytes());
    record[24..32].copy_from_slice(&id.to_le_bytes());
}

/// Completes the header of an encoded record in place.
pub(crate) fn seal(
    header: &mut [u8; HEADER_BYTES],
    body_crc: u32,
    index: u32,
    timestamp: i64,
    id: u64,
) {
    header[8..12].copy_from_slice(&index.to_le_bytes());
    header[16..24].copy_from_slice(&timestamp.to_le_bytes());
    header[24..32].copy_from_slice(&id.to_le_bytes());
    let crc = crc32c_append(body_crc, &header[8..]);
    header[4..8].copy_from_slice(&crc.to_le_bytes());
}

/// Whether the checksum of `record` (exactly one record, header and body) is right.
pub(crate) fn is_intact(record: &[u8]) -> bool {
    let Some((header, body)) = record.split_first_chunk::<HEADER_BYTES>() else { return false };
    u32_at(header, 4) == crc32c_append(crc32c(body), &header[8..])
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("callers pass fixed offsets into arrays"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("callers pass fixed offsets into arrays"))
}

/// Size of the fixed part of a record, in bytes.
pub const HEADER_BYTES: usize = 40;
