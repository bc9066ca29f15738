//! Numbered messages of any length, over a stream at the gossip address.
//!
//! ```text
//! stream    length u32 | envelope, ...
//! content   length u32 | number u64 | message, ...        cut into envelopes at any place
//! ```
//! Each end sends an empty envelope when it has been quiet for a second. So the other end can tell
//! a slow disk from a process that stands still, or a link that is cut.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use grapevine_gossip::side::{self, Inbound, Outbound};
use grapevine_gossip::{Handle, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

/// Longest time for connecting and greeting.
pub(super) const GREET_MAX: Duration = Duration::from_secs(2);

/// Longest time for which an end sends nothing.
pub(super) const QUIET_MAX: Duration = Duration::from_secs(1);

/// The longest message, in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// Most messages in one write.
pub(super) const MESSAGES_TOGETHER_MAX: usize = 64;

/// A stream ends if its other end sends nothing for this time, or takes nothing.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Size of the content of an envelope. It leaves space for the envelope itself.
const PIECE_BYTES: usize = side::FRAME_BYTES_MAX - 1_024;

/// Bytes that are collected before a write.
const WRITE_BYTES: usize = 256 * 1024;

/// Most bytes that are reserved for the rest of a message, so that a usual one is not moved.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// Bytes of the length and the number of a message.
const HEADER_BYTES: usize = 12;

/// A stream after the greetings.
pub(super) struct Stream {
    /// The other node.
    pub(super) node: NodeId,
    pub(super) reader: Reader,
    pub(super) writer: Writer,
}

/// A request, or the reply to the request with the same number.
pub(super) struct Message {
    pub(super) number: u64,
    pub(super) bytes: Bytes,
}

impl Stream {
    /// Exchanges greetings. The caller limits the time.
    pub(super) async fn greet(
        gossip: &Handle,
        mut socket: TcpStream,
        is_opener: bool,
    ) -> io::Result<Self> {
        let side = gossip.greet(&mut socket, side::FORWARDING, gossip.process(), is_opener).await?;
        let (reader, writer) = socket.into_split();
        let reader = Reader {
            socket: BufReader::new(reader),
            inbound: side.inbound,
            envelope: Vec::new(),
            content: BytesMut::new(),
        };
        let writer = Writer {
            socket: writer,
            outbound: side.outbound,
            piece: Vec::new(),
            envelopes: Vec::new(),
        };
        Ok(Self { node: side.node, reader, writer })
    }
}

/// Receives messages.
pub(super) struct Reader {
    socket: BufReader<OwnedReadHalf>,
    inbound: Inbound,
    envelope: Vec<u8>,
    /// Grows with the bytes that arrive, whatever length a message claims.
    content: BytesMut,
}

impl Reader {
    /// Waits for the next envelope, which may complete any number of messages.
    pub(super) async fn fill(&mut self) -> io::Result<()> {
        let read = async {
            let length = self.socket.read_u32().await? as usize;
            if length > side::FRAME_BYTES_MAX {
                return Err(too_long());
            }
            self.envelope.resize(length, 0);
            self.socket.read_exact(&mut self.envelope).await
        };
        timeout(SILENCE_MAX, read).await??;
        let piece = self.inbound.open(&self.envelope)?;
        if piece.is_empty() && self.content.is_empty() {
            // A quiet stream keeps no buffer of a large message.
            self.content = BytesMut::new();
        }
        self.content.extend_from_slice(&piece);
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
pub(super) struct Writer {
    socket: OwnedWriteHalf,
    outbound: Outbound,
    /// The content of the next envelope.
    piece: Vec<u8>,
    /// What waits for the next write.
    envelopes: Vec<u8>,
}

impl Writer {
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
            if self.envelopes.len() >= WRITE_BYTES {
                self.write().await?;
            }
            rest = more;
        }
        self.piece.extend_from_slice(rest);
        Ok(())
    }

    /// Sends all that was added, or else a sign of life.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.end_piece();
        self.write().await
    }

    fn end_piece(&mut self) {
        let envelope = self.outbound.wrap(&self.piece);
        self.envelopes.put_u32(envelope.len() as u32);
        self.envelopes.extend_from_slice(&envelope);
        self.piece.clear();
    }

    async fn write(&mut self) -> io::Result<()> {
        timeout(SILENCE_MAX, self.socket.write_all(&self.envelopes)).await??;
        self.envelopes.clear();
        Ok(())
    }
}

fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a forwarded message is too long")
}

#[cfg(test)]
mod tests {
    use grapevine_gossip::agent;
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (Stream, Stream) {
        let config = agent::Config { bind: ([127, 0, 0, 1], 0).into(), ..agent::Config::default() };
        let gossip = agent::start(config).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (far, _) = listener.accept().await.unwrap();
        tokio::try_join!(Stream::greet(&gossip, near, true), Stream::greet(&gossip, far, false))
            .unwrap()
    }

    #[tokio::test]
    async fn messages_arrive_whole_wherever_the_envelopes_end() {
        let (mut near, mut far) = pair().await;
        let lengths = [PIECE_BYTES - HEADER_BYTES, 0, PIECE_BYTES - 30, 7, 3 * WRITE_BYTES, 1];
        let send = async {
            for (number, length) in (0..).zip(lengths) {
                let bytes = vec![number as u8; length].into();
                near.writer.push(&Message { number, bytes }).await.unwrap();
            }
            near.writer.flush().await.unwrap();
        };
        let receive = async {
            for (number, length) in (0..).zip(lengths) {
                let message = loop {
                    match far.reader.take().unwrap() {
                        Some(message) => break message,
                        None => far.reader.fill().await.unwrap(),
                    }
                };
                assert_eq!(message.number, number);
                assert!(message.bytes == vec![number as u8; length]);
            }
        };
        tokio::join!(send, receive);
    }

    #[tokio::test]
    async fn a_length_beyond_the_limit_ends_the_stream() {
        let (mut near, mut far) = pair().await;
        near.writer.piece = vec![0xff; HEADER_BYTES];
        near.writer.flush().await.unwrap();
        far.reader.fill().await.unwrap();
        assert!(far.reader.take().is_err());
    }
}
