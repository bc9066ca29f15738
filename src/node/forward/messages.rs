//! Numbered messages of any length, over a stream at the gossip address.
//!
//! ```text
//! length u32 | number u64 | message, ...        cut into frames at any place
//! ```
//! Each end sends an empty frame when it has been quiet for a second. So the other end can tell
//! a slow disk from a process that stands still, or a link that is cut.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use grapevine_gossip::peer_stream::{self, PIECE_BYTES};
use tokio::time::timeout;

/// Longest time for connecting and greeting.
pub(super) const GREET_MAX: Duration = Duration::from_secs(2);

/// Longest time for which an end sends nothing.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// The longest message, in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// Most messages in one write.
pub(super) const MESSAGES_TOGETHER_MAX: usize = 64;

/// A stream ends if its other end sends nothing for this time.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Bytes that are collected before a write.
const WRITE_BYTES: usize = 256 * 1024;

/// Most bytes that are reserved for the rest of a message, so that a usual one is not moved.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// Bytes of the length and the number of a message.
const HEADER_BYTES: usize = 12;

/// A request, or the reply to the request with the same number.
pub(super) struct Message {
    pub(super) number: u64,
    pub(super) bytes: Bytes,
}

/// Receives messages.
pub(super) struct Reader<'a> {
    frames: &'a mut peer_stream::Reader,
    /// Grows with the bytes that arrive, whatever length a message claims.
    content: BytesMut,
}

impl<'a> Reader<'a> {
    pub(super) fn new(frames: &'a mut peer_stream::Reader) -> Self {
        Self { frames, content: BytesMut::new() }
    }

    /// Waits for the next frame, which may complete any number of messages.
    pub(super) async fn fill(&mut self) -> io::Result<()> {
        let piece = timeout(SILENCE_MAX, self.frames.read()).await??;
        if piece.is_empty() && self.content.is_empty() {
            // A quiet stream keeps no buffer of a large message.
            self.content = BytesMut::new();
        }
        self.content.extend_from_slice(piece);
        Ok(())
    }

    /// Takes the next message, if it is complete.
    pub(super) fn take(&mut self) -> io::Result<Option<Message>> {
        let Some(mut header) = self.content.get(..HEADER_BYTES) else { return Ok(None) };
        let length = header.get_u32() as usize;
        let number = header.get_u64();
        if length > MESSAGE_BYTES_MAX {
            return Err(too_long());
        }
        if let Some(missing @ 1..) = (HEADER_BYTES + length).checked_sub(self.content.len()) {
            self.content.reserve(missing.min(RESERVED_BYTES_MAX));
            return Ok(None);
        }
        self.content.advance(HEADER_BYTES);
        Ok(Some(Message { number, bytes: self.content.split_to(length).freeze() }))
    }
}

/// Sends messages.
pub(super) struct Writer<'a> {
    frames: &'a mut peer_stream::Writer,
    /// The content of the next frame.
    piece: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub(super) const fn new(frames: &'a mut peer_stream::Writer) -> Self {
        Self { frames, piece: Vec::new() }
    }

    /// Waits for `next`, which brings the next messages. `None`: a sign of life is due.
    pub(super) async fn wait_for<T>(
        &mut self,
        next: impl Future<Output = T>,
    ) -> io::Result<Option<T>> {
        Ok(self.frames.wait_for(timeout(QUIET_MAX, next)).await?.ok())
    }

    /// Adds a message. Its end is sent by the next [`flush`](Self::flush) at the latest.
    pub(super) async fn push(&mut self, message: &Message) -> io::Result<()> {
        if self.piece.len() + HEADER_BYTES > PIECE_BYTES {
            self.end_piece();
        }
        self.piece.put_u32(u32::try_from(message.bytes.len()).map_err(|_| too_long())?);
        self.piece.put_u64(message.number);
        let mut rest = &message.bytes[..];
        while let Some((fitting, more)) = rest.split_at_checked(PIECE_BYTES - self.piece.len()) {
            self.piece.extend_from_slice(fitting);
            self.end_piece();
            if self.frames.unsent_bytes() >= WRITE_BYTES {
                self.frames.flush().await?;
            }
            rest = more;
        }
        self.piece.extend_from_slice(rest);
        Ok(())
    }

    /// Sends all that was added, or else a sign of life.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.end_piece();
        self.frames.flush().await
    }

    fn end_piece(&mut self) {
        self.frames.push(&self.piece);
        self.piece.clear();
    }
}

fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a forwarded message is too long")
}

#[cfg(test)]
mod tests {
    use grapevine_gossip::agent;
    use grapevine_gossip::peer_stream::{FORWARDING, Stream};

    use super::*;

    /// Runs `test` with the writer of one end of a stream, and the reader of the other end.
    async fn with_stream(test: impl AsyncFnOnce(Writer<'_>, Reader<'_>)) {
        let config = agent::Config { bind: ([127, 0, 0, 1], 0).into(), ..agent::Config::default() };
        let gossip = agent::start(config).await.unwrap();
        let mut sockets = gossip.take_streams(FORWARDING);
        let near = Stream::open(&gossip, FORWARDING, gossip.local_address());
        let far =
            async { Stream::accept(&gossip, FORWARDING, sockets.recv().await.unwrap()).await };
        let (mut near, mut far) = tokio::try_join!(near, far).unwrap();
        let tested = near.run(|_, writer| {
            far.run(|reader, _| async {
                test(Writer::new(writer), Reader::new(reader)).await;
                Ok(())
            })
        });
        tested.await.unwrap();
    }

    #[tokio::test]
    async fn messages_arrive_whole_wherever_the_frames_end() {
        with_stream(async |mut writer, mut reader| {
            let lengths = [PIECE_BYTES - HEADER_BYTES, 0, PIECE_BYTES - 30, 7, 3 * WRITE_BYTES, 1];
            let send = async {
                for (number, length) in (0..).zip(lengths) {
                    let bytes = vec![number as u8; length].into();
                    writer.push(&Message { number, bytes }).await.unwrap();
                }
                writer.flush().await.unwrap();
            };
            let receive = async {
                for (number, length) in (0..).zip(lengths) {
                    let message = loop {
                        match reader.take().unwrap() {
                            Some(message) => break message,
                            None => reader.fill().await.unwrap(),
                        }
                    };
                    assert_eq!(message.number, number);
                    assert!(message.bytes == vec![number as u8; length]);
                }
            };
            tokio::join!(send, receive);
        })
        .await;
    }

    #[tokio::test]
    async fn a_length_beyond_the_limit_ends_the_stream() {
        with_stream(async |mut writer, mut reader| {
            writer.piece = vec![0xff; HEADER_BYTES];
            writer.flush().await.unwrap();
            reader.fill().await.unwrap();
            assert!(reader.take().is_err());
        })
        .await;
    }
}
