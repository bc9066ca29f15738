//! The batches of a publish, as they travel to the home.
//!
//! ```text
//! batch     is divisible u8 | count u32 | bytes in the log u32 | message, ...
//! message   flags u8 | [delay i64] | [key u32] | [id u128] | length u32 | body
//! ```
//! A delivery time travels as a delay, so that it does not depend on the two clocks agreeing.

use bytes::{Buf as _, BufMut as _};
use grapevine_storage::{Batch, MessageKeys};

const HAS_DELAY: u8 = 1;
const HAS_KEY: u8 = 2;
const HAS_ID: u8 = 4;

/// A record in the log takes at most this many times the bytes of its message here.
const GROWTH_MAX: usize = 8;

/// At least the size of the encoded batches. A record has a longer header than a message here, by
/// more than the header of a batch.
pub(super) fn size(batches: &[Batch]) -> usize {
    batches.iter().map(Batch::bytes).sum()
}

/// Appends the batches to `bytes`. `wall_ns`: the time now.
pub(super) fn encode(batches: &[Batch], wall_ns: i64, bytes: &mut Vec<u8>) {
    bytes.reserve(size(batches));
    for batch in batches {
        bytes.put_u8(batch.is_divisible().into());
        bytes.put_u32(batch.len() as u32);
        bytes.put_u32(batch.bytes() as u32);
        for message in batch.messages() {
            let delay = Some(message.deliver_at.saturating_sub(wall_ns)).filter(|delay| *delay > 0);
            let MessageKeys { key, id } = message.keys;
            let flags = delay.map_or(0, |_| HAS_DELAY) | key.map_or(0, |_| HAS_KEY);
            bytes.push(flags | id.map_or(0, |_| HAS_ID));
            if let Some(delay) = delay {
                bytes.extend_from_slice(&delay.to_be_bytes());
            }
            if let Some(key) = key {
                bytes.extend_from_slice(&key.to_be_bytes());
            }
            if let Some(id) = id {
                bytes.extend_from_slice(&id.to_be_bytes());
            }
            bytes.extend_from_slice(&(message.body.len() as u32).to_be_bytes());
            bytes.extend_from_slice(message.body);
        }
    }
}

/// Reads what [`encode`] has written; `None` for anything else.
pub(super) fn decode(mut bytes: &[u8], wall_ns: i64) -> Option<Vec<Batch>> {
    let mut batches = Vec::new();
    let mut capacity_left = bytes.len().saturating_mul(GROWTH_MAX);
    while let Ok(is_divisible) = bytes.try_get_u8() {
        let count = bytes.try_get_u32().ok().filter(|count| *count > 0)?;
        let capacity = (bytes.try_get_u32().ok()? as usize).min(capacity_left);
        capacity_left -= capacity;
        let mut batch = Batch::with_capacity(capacity);
        for _ in 0..count {
            decode_message(&mut bytes, wall_ns, &mut batch)?;
        }
        if is_divisible != 0 {
            batch.make_divisible();
        }
        batches.push(batch);
    }
    Some(batches)
}

fn decode_message(bytes: &mut &[u8], wall_ns: i64, batch: &mut Batch) -> Option<()> {
    let [flags] = take(bytes)?;
    let mut deliver_at = 0;
    let mut keys = MessageKeys::default();
    if flags & HAS_DELAY != 0 {
        deliver_at = wall_ns.saturating_add(i64::from_be_bytes(take(bytes)?));
    }
    if flags & HAS_KEY != 0 {
        keys.key = Some(u32::from_be_bytes(take(bytes)?));
    }
    if flags & HAS_ID != 0 {
        keys.id = Some(u128::from_be_bytes(take(bytes)?));
    }
    let length = u32::from_be_bytes(take(bytes)?) as usize;
    batch.push_with_keys(bytes.split_off(..length)?, deliver_at, keys);
    Some(())
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: MessageKeys = MessageKeys { key: Some(7), id: Some(u128::MAX) };

    fn encoded() -> Vec<u8> {
        let mut batch = Batch::new();
        batch.push(b"plain", 0);
        batch.push(b"overdue", 999);
        batch.push_with_keys(b"later", 1_500, KEYS);
        batch.make_divisible();
        let batches = [batch];
        let mut bytes = Vec::new();
        encode(&batches, 1_000, &mut bytes);
        assert!(bytes.len() <= size(&batches));
        bytes
    }

    #[test]
    fn keys_and_delays_arrive_at_a_node_with_another_clock() {
        let batches = decode(&encoded().repeat(2), 9_000).unwrap();
        assert!(batches.len() == 2 && batches[1].is_divisible());
        let messages = batches[1].messages().map(|it| (it.body, it.deliver_at, it.keys));
        let none = MessageKeys::default();
        let expected = [(&b"plain"[..], 0, none), (b"overdue", 0, none), (b"later", 9_500, KEYS)];
        assert_eq!(Vec::from_iter(messages), expected);
    }

    #[test]
    fn a_batch_that_is_cut_short_is_refused_whole() {
        let bytes = encoded();
        assert!((1..bytes.len()).all(|end| decode(&bytes[..end], 0).is_none()));
    }
}
