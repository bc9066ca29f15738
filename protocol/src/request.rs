//! Commands as a client writes them: for the client package and the tests.
//!
//! Names are written as given; a server refuses invalid ones.

use bytes::{BufMut as _, BytesMut};

use crate::message_id::MessageId;

/// Appends `IDENTIFY` with a JSON body.
pub fn identify(out: &mut BytesMut, json: &[u8]) {
    line(out, &[b"IDENTIFY"]);
    body(out, json);
}

/// Appends `AUTH` with a secret.
pub fn auth(out: &mut BytesMut, secret: &[u8]) {
    line(out, &[b"AUTH"]);
    body(out, secret);
}

/// Appends `SUB`.
pub fn sub(out: &mut BytesMut, topic: &str, channel: &str) {
    line(out, &[b"SUB", topic.as_bytes(), channel.as_bytes()]);
}

/// Appends `RDY`.
pub fn rdy(out: &mut BytesMut, count: usize) {
    line(out, &[b"RDY", count.to_string().as_bytes()]);
}

/// Appends `FIN`.
pub fn fin(out: &mut BytesMut, id: MessageId) {
    // There is one for each message, so it is written in one piece.
    let mut line = *b"FIN ----------------\n";
    line[4..20].copy_from_slice(id.as_bytes());
    out.extend_from_slice(&line);
}

/// Appends `REQ`; the delay in milliseconds.
pub fn req(out: &mut BytesMut, id: MessageId, delay_ms: u128) {
    line(out, &[b"REQ", id.as_bytes(), delay_ms.to_string().as_bytes()]);
}

/// Appends `TOUCH`.
pub fn touch(out: &mut BytesMut, id: MessageId) {
    line(out, &[b"TOUCH", id.as_bytes()]);
}

/// Appends `CLS`.
pub fn cls(out: &mut BytesMut) {
    line(out, &[b"CLS"]);
}

/// Appends `NOP`, the answer to a heartbeat.
pub fn nop(out: &mut BytesMut) {
    line(out, &[b"NOP"]);
}

/// Appends `PUB` with one message.
pub fn publish(out: &mut BytesMut, topic: &str, message: &[u8]) {
    line(out, &[b"PUB", topic.as_bytes()]);
    body(out, message);
}

/// Appends `DPUB` with one message; the delay in milliseconds.
pub fn publish_deferred(out: &mut BytesMut, topic: &str, delay_ms: u128, message: &[u8]) {
    line(out, &[b"DPUB", topic.as_bytes(), delay_ms.to_string().as_bytes()]);
    body(out, message);
}

/// Appends `MPUB` with many messages.
pub fn publish_many<M: AsRef<[u8]>>(out: &mut BytesMut, topic: &str, messages: &[M]) {
    line(out, &[b"MPUB", topic.as_bytes()]);
    let size: usize = messages.iter().map(|message| 4 + message.as_ref().len()).sum();
    out.reserve(8 + size);
    put_len(out, 4 + size);
    put_len(out, messages.len());
    for message in messages {
        body(out, message.as_ref());
    }
}

/// Adds `words`, such as `key=42 id=e7`, to the line of the command that begins at `at` in `out`.
/// They are bytes, and must not have a newline.
pub fn add_words(out: &mut BytesMut, at: usize, words: &[u8]) {
    let Some(newline) = memchr::memchr(b'\n', &out[at..]).filter(|_| !words.is_empty()) else {
        return;
    };
    let line_end = at + newline;
    let old_end = out.len();
    out.put_u8(b' ');
    out.put_slice(words);
    let added = out.len() - old_end;
    out[line_end..].rotate_right(added);
}

fn line(out: &mut BytesMut, words: &[&[u8]]) {
    out.reserve(words.iter().map(|word| word.len() + 1).sum());
    for (at, word) in words.iter().enumerate() {
        if at > 0 {
            out.put_u8(b' ');
        }
        out.put_slice(word);
    }
    out.put_u8(b'\n');
}

fn body(out: &mut BytesMut, bytes: &[u8]) {
    out.reserve(4 + bytes.len());
    put_len(out, bytes.len());
    out.put_slice(bytes);
}

/// Writes a length that does not fit as one that every server refuses.
fn put_len(out: &mut BytesMut, len: usize) {
    out.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_added_to_one_command_byte_for_byte() {
        let mut out = BytesMut::new();
        nop(&mut out);
        publish_deferred(&mut out, "t", 5, b"a\n");
        add_words(&mut out, 0, b"");
        add_words(&mut out, 4, b"id=\xfc");
        assert_eq!(out, &b"NOP\nDPUB t 5 id=\xfc\n\0\0\0\x02a\n"[..]);
    }

    #[test]
    fn a_server_reads_what_a_client_writes() {
        let topic = "t#ephemeral";
        let id = MessageId::from_u64(7);
        let mut out = BytesMut::new();
        publish(&mut out, topic, b"one");
        publish_many(&mut out, topic, &["two", "three"]);
        publish_deferred(&mut out, topic, 1_500, b"four");
        let want = b"PUB t#ephemeral\n\0\0\0\x03oneMPUB t#ephemeral\n\0\0\0\x14\0\0\0\x02\
                     \0\0\0\x03two\0\0\0\x05threeDPUB t#ephemeral 1500\n\0\0\0\x04four";
        assert_eq!(out, &want[..]);
        out.clear();
        sub(&mut out, topic, "c");
        rdy(&mut out, 5);
        fin(&mut out, id);
        req(&mut out, id, 90_000);
        touch(&mut out, id);
        let want = "SUB t#ephemeral c\nRDY 5\nFIN 0000000000000007\nREQ 0000000000000007 90000\n\
                    TOUCH 0000000000000007\n";
        assert_eq!(out, want);
    }
}
