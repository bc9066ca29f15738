//! Encodes a client's commands.

use std::io::Write as _;

use bytes::{BufMut as _, Bytes, BytesMut};
use grapevine_protocol::{ChannelName, MessageId, TopicName};

pub(crate) const NOP: &[u8] = b"NOP\n";
pub(crate) const CLOSE: &[u8] = b"CLS\n";

pub(crate) fn identify(out: &mut BytesMut, json: &[u8]) {
    out.put_slice(b"IDENTIFY\n");
    sized(out, json);
}

pub(crate) fn authorize(out: &mut BytesMut, secret: &[u8]) {
    out.put_slice(b"AUTH\n");
    sized(out, secret);
}

pub(crate) fn subscribe(out: &mut BytesMut, topic: &TopicName, channel: &ChannelName) {
    line(out, &[b"SUB ", topic.as_bytes(), b" ", channel.as_bytes()]);
}

pub(crate) fn ready(out: &mut BytesMut, count: usize) {
    number(out, b"RDY ", count as u128);
}

pub(crate) fn finish(out: &mut BytesMut, id: &MessageId) {
    line(out, &[b"FIN ", id.as_bytes()]);
}

pub(crate) fn touch(out: &mut BytesMut, id: &MessageId) {
    line(out, &[b"TOUCH ", id.as_bytes()]);
}

pub(crate) fn requeue(out: &mut BytesMut, id: &MessageId, delay_ms: u128) {
    out.put_slice(b"REQ ");
    out.put_slice(id.as_bytes());
    number(out, b" ", delay_ms);
}

pub(crate) fn publish(out: &mut BytesMut, topic: &TopicName, body: &[u8]) {
    line(out, &[b"PUB ", topic.as_bytes()]);
    sized(out, body);
}

pub(crate) fn publish_deferred(out: &mut BytesMut, topic: &TopicName, delay_ms: u128, body: &[u8]) {
    out.put_slice(b"DPUB ");
    out.put_slice(topic.as_bytes());
    number(out, b" ", delay_ms);
    sized(out, body);
}

pub(crate) fn publish_all(out: &mut BytesMut, topic: &TopicName, bodies: &[Bytes]) {
    line(out, &[b"MPUB ", topic.as_bytes()]);
    let bytes: usize = bodies.iter().map(|body| 4 + body.len()).sum();
    out.reserve(8 + bytes);
    out.put_u32(size(4 + bytes));
    out.put_u32(size(bodies.len()));
    for body in bodies {
        sized(out, body);
    }
}

fn line(out: &mut BytesMut, parts: &[&[u8]]) {
    for part in parts {
        out.put_slice(part);
    }
    out.put_u8(b'\n');
}

fn number(out: &mut BytesMut, before: &[u8], number: u128) {
    out.put_slice(before);
    // Writing to memory cannot fail.
    let _ = writeln!(out.writer(), "{number}");
}

fn sized(out: &mut BytesMut, data: &[u8]) {
    out.reserve(4 + data.len());
    out.put_u32(size(data.len()));
    out.put_slice(data);
}

/// The length for a size field. Every server refuses data that is too long for one.
fn size(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_reads_what_a_client_writes() {
        let topic = TopicName::new("t#ephemeral").unwrap();
        let id = MessageId::from_u64(7);
        let mut out = BytesMut::new();
        publish(&mut out, &topic, b"one");
        publish_all(&mut out, &topic, &[Bytes::from("two"), Bytes::from("three")]);
        publish_deferred(&mut out, &topic, 1_500, b"four");
        let want = b"PUB t#ephemeral\n\0\0\0\x03oneMPUB t#ephemeral\n\0\0\0\x14\0\0\0\x02\
                     \0\0\0\x03two\0\0\0\x05threeDPUB t#ephemeral 1500\n\0\0\0\x04four";
        assert_eq!(out, &want[..]);
        out.clear();
        subscribe(&mut out, &topic, &ChannelName::new("c").unwrap());
        ready(&mut out, 5);
        finish(&mut out, &id);
        requeue(&mut out, &id, 90_000);
        touch(&mut out, &id);
        let want = "SUB t#ephemeral c\nRDY 5\nFIN 0000000000000007\nREQ 0000000000000007 90000\n\
                    TOUCH 0000000000000007\n";
        assert_eq!(out, want);
    }
}
