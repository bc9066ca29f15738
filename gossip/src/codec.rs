//! Encodes and decodes messages. Only this file uses bincode.
//!
//! All messages derive [`Encode`] and [`Decode`]: fields in order, integers of variable length, a
//! length before each list. `message.rs` has the packets and frames, and `tests/it/wire.rs` their
//! bytes. A change of these bytes needs a new [`WIRE_VERSION`](crate::envelope::WIRE_VERSION).
//!
//! bincode 2.0.1 is the last release that works. A replacement changes only this file.

use bytes::{Buf, BufMut};
use foca::{Header, Member};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::identity::Identity;

pub use bincode::{BorrowDecode, Decode, Encode};

/// Most memory for the values of one datagram. bincode checks a list against this limit before it
/// allocates. The smallest write takes 5 bytes in a datagram and 72 in memory.
const DATAGRAM_MEMORY_MAX: usize = 32 * 1024;

/// The same for a stream frame of at most 64 KiB.
const FRAME_MEMORY_MAX: usize = 1024 * 1024;

/// Longest header or member of the failure detector: three identities with IPv6 addresses, 44 bytes
/// each, and some numbers.
const SWIM_ITEM_BYTES_MAX: usize = 192;

/// Why a value cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// Not an encoding of the expected type, or larger than allowed.
    #[error("malformed: {0}")]
    Malformed(#[from] bincode::error::DecodeError),
    /// Longer than the longest header or member.
    #[error("cannot encode: {0}")]
    TooLong(#[from] bincode::error::EncodeError),
    /// The packet has no room for it.
    #[error("the packet is full")]
    Full,
    /// Bytes are left over after the value.
    #[error("trailing bytes")]
    Trailing,
}

/// Encodes `value`.
///
/// # Panics
///
/// Never for this crate's messages: they hold nothing bincode cannot encode.
pub fn encode<T: Encode>(value: &T) -> Vec<u8> {
    bincode::encode_to_vec(value, bincode::config::standard())
        .expect("the messages of this crate hold only types that bincode encodes")
}

/// Decodes the body of a datagram.
///
/// # Errors
///
/// [`CodecError`] if it is not exactly one value.
pub fn decode_datagram<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    let config = bincode::config::standard().with_limit::<DATAGRAM_MEMORY_MAX>();
    decode_whole(bytes, config)
}

/// Decodes the body of a stream frame.
///
/// # Errors
///
/// [`CodecError`] if it is not exactly one value.
pub fn decode_frame<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    let config = bincode::config::standard().with_limit::<FRAME_MEMORY_MAX>();
    decode_whole(bytes, config)
}

/// Decodes a value that must take all of `bytes`.
fn decode_whole<'a, T: BorrowDecode<'a, ()>>(
    bytes: &'a [u8],
    config: impl bincode::config::Config,
) -> Result<T, CodecError> {
    let (value, taken) = bincode::borrow_decode_from_slice(bytes, config)?;
    if taken == bytes.len() { Ok(value) } else { Err(CodecError::Trailing) }
}

/// The same format for the failure detector's headers and members, by foca's serde support.
///
/// Neither holds a list, so they need no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct SwimCodec;

impl foca::Codec<Identity> for SwimCodec {
    type Error = CodecError;

    fn encode_header(
        &mut self,
        header: &Header<Identity>,
        buf: impl BufMut,
    ) -> Result<(), CodecError> {
        put(header, buf)
    }

    fn decode_header(&mut self, buf: impl Buf) -> Result<Header<Identity>, CodecError> {
        take(buf)
    }

    fn encode_member(
        &mut self,
        member: &Member<Identity>,
        buf: impl BufMut,
    ) -> Result<(), CodecError> {
        put(member, buf)
    }

    fn decode_member(&mut self, buf: impl Buf) -> Result<Member<Identity>, CodecError> {
        take(buf)
    }
}

/// Appends `item`, or fails and leaves `buf` unchanged. foca adds members to a packet until one
/// does not fit.
fn put(item: &impl Serialize, mut buf: impl BufMut) -> Result<(), CodecError> {
    let mut bytes = [0; SWIM_ITEM_BYTES_MAX];
    let len = bincode::serde::encode_into_slice(item, &mut bytes, bincode::config::standard())?;
    if buf.remaining_mut() < len {
        return Err(CodecError::Full);
    }
    buf.put_slice(&bytes[..len]);
    Ok(())
}

/// Takes one item from the beginning of `buf`.
fn take<T: DeserializeOwned>(mut buf: impl Buf) -> Result<T, CodecError> {
    let (item, len) = bincode::serde::decode_from_slice(buf.chunk(), bincode::config::standard())?;
    buf.advance(len);
    Ok(item)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use bincode::error::DecodeError;
    use foca::Codec;

    use super::*;
    use crate::NodeId;
    use crate::identity::ClusterId;
    use crate::message::{
        Ask, DATAGRAM_BYTES_MAX, FRAME_BYTES_MAX, Frame, Head, Liveness, MemberState, Message,
        OwnedDelta,
    };
    use crate::node_state::{Delta, Key, Op, ProducerId};

    const OWNER: NodeId = NodeId(0);

    fn identity() -> Identity {
        Identity { addr: SocketAddr::from(([0; 4], 0)), node: OWNER, epoch: 0, renew: 0 }
    }

    fn op() -> Op {
        Op { ver: 0, key: Key::record(ProducerId(0)), value: None }
    }

    fn delta(ops: Vec<Op>) -> OwnedDelta {
        OwnedDelta { owner: OWNER, delta: Delta { epoch: 0, from: 0, to: 0, floor: 0, ops } }
    }

    /// One message for each kind of list in a datagram, with `count` of the smallest items.
    fn messages(count: usize) -> Vec<Message> {
        let head = Head { owner: OWNER, epoch: 0, ver: 0, by_stream: false };
        let heads = |heads, asks| Message::Heads { heads, bucket_count: 0, asks };
        vec![
            Message::Deltas(vec![delta(vec![]); count]),
            Message::Deltas(vec![delta(vec![op(); count])]),
            heads(vec![head; count], vec![]),
            heads(vec![], vec![0; count]),
            Message::Pull(vec![Ask { owner: OWNER, epoch: 0, have: 0 }; count]),
            Message::Digest { view: 0, buckets: vec![[0; 4]; count], cluster: ClusterId::NONE },
        ]
    }

    /// The same for a frame.
    fn frames(count: usize) -> Vec<Frame> {
        let state = MemberState { identity: identity(), incarnation: 0, liveness: Liveness::Alive };
        let head = Head { owner: OWNER, epoch: 0, ver: 0, by_stream: false };
        let ops = vec![op(); count];
        vec![
            Frame::Members { members: vec![state; count], left: vec![] },
            Frame::Members { members: vec![], left: vec![(OWNER, 0); count] },
            Frame::Heads(vec![head; count]),
            Frame::Asks(vec![Ask { owner: OWNER, epoch: 0, have: 0 }; count]),
            Frame::Deltas(vec![delta(vec![]); count]),
            Frame::Deltas(vec![delta(ops.clone())]),
            Frame::Snapshot { owner: OWNER, epoch: 0, ver: 0, floor: 0, ops, is_last: true },
        ]
    }

    /// Number of items that fit into `bytes_max` bytes. `none` and `hundred` are the encoded sizes
    /// of 0 and of 100 items, whose count is one byte.
    fn count_that_fits(none: usize, hundred: usize, bytes_max: usize) -> usize {
        // Lengths above 250 have two bytes more.
        (bytes_max - none - 2) / ((hundred - none) / 100)
    }

    #[test]
    fn a_full_datagram_and_a_full_frame_can_be_decoded() {
        for (at, (none, hundred)) in messages(0).iter().zip(&messages(100)).enumerate() {
            let none = encode(none).len();
            let hundred = encode(hundred).len();
            let count = count_that_fits(none, hundred, DATAGRAM_BYTES_MAX);
            let message = messages(count).swap_remove(at);
            let bytes = encode(&message);
            assert!((DATAGRAM_BYTES_MAX - 20..=DATAGRAM_BYTES_MAX).contains(&bytes.len()));
            assert_eq!(decode_datagram::<Message>(&bytes).unwrap(), message);
        }
        for (at, (none, hundred)) in frames(0).iter().zip(&frames(100)).enumerate() {
            let none = encode(none).len();
            let hundred = encode(hundred).len();
            let count = count_that_fits(none, hundred, FRAME_BYTES_MAX);
            let frame = frames(count).swap_remove(at);
            let bytes = encode(&frame);
            assert!((FRAME_BYTES_MAX - 20..=FRAME_BYTES_MAX).contains(&bytes.len()));
            assert_eq!(decode_frame::<Frame>(&bytes).unwrap(), frame);
        }
    }

    #[test]
    fn a_list_that_is_too_long_is_refused_before_memory_is_taken() {
        let is_refused =
            |error| matches!(error, Some(CodecError::Malformed(DecodeError::LimitExceeded)));
        for len in [DATAGRAM_MEMORY_MAX as u64, u64::MAX / 8, u64::MAX] {
            for (empty, one) in messages(0).iter().zip(&messages(1)) {
                let bytes = with_length(&encode(empty), &encode(one), len);
                assert!(is_refused(decode_datagram::<Message>(&bytes).err()), "{empty:?} {len}");
            }
        }
        for len in [FRAME_MEMORY_MAX as u64, u64::MAX / 8, u64::MAX] {
            for (empty, one) in frames(0).iter().zip(&frames(1)) {
                let bytes = with_length(&encode(empty), &encode(one), len);
                assert!(is_refused(decode_frame::<Frame>(&bytes).err()), "{empty:?} {len}");
            }
        }
    }

    /// `empty` with `len` as the length of its list, which is where `one` begins to differ.
    fn with_length(empty: &[u8], one: &[u8], len: u64) -> Vec<u8> {
        let at = empty.iter().zip(one).position(|(empty, one)| empty != one).unwrap();
        [&empty[..at], &[253], &len.to_le_bytes(), &empty[at + 1..]].concat()
    }

    #[test]
    fn a_member_without_room_leaves_the_packet_as_it_is() {
        let member = Member::alive(identity());
        let mut whole = Vec::new();
        SwimCodec.encode_member(&member, &mut whole).unwrap();
        for room in 0..whole.len() {
            let mut buf = bytes::BytesMut::new().limit(room);
            assert!(SwimCodec.encode_member(&member, &mut buf).is_err());
            assert!(buf.get_ref().is_empty());
        }
    }

    #[test]
    fn the_longest_header_can_be_encoded() {
        let addr = SocketAddr::from(([0xffff; 8], u16::MAX));
        let id = Identity { addr, node: NodeId(u64::MAX), epoch: u64::MAX, renew: u32::MAX };
        let message = foca::Message::PingReq { target: id, probe_number: 255 };
        let header = Header { src: id, src_incarnation: u16::MAX, dst: id, message };
        let mut bytes = Vec::new();
        SwimCodec.encode_header(&header, &mut bytes).unwrap();
        assert_eq!(SwimCodec.decode_header(&bytes[..]).unwrap(), header);
    }
}
