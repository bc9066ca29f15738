//! A stream that is compressed in both directions.

use std::future::Future as _;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// Compressed bytes of one read.
const READ_BYTES: usize = 16 * 1024;

/// Plain bytes taken by one write: one snappy chunk.
const WRITE_BYTES_MAX: usize = 64 * 1024;

/// Compressed bytes that wait for the socket before another write is taken.
const OUTGOING_BYTES_MAX: usize = 64 * 1024;

/// Whether the other side's stream continues.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stream {
    /// More may come.
    Open,
    /// The format's end was read. Later bytes have no meaning.
    Ended,
}

/// A compression format, without a socket.
pub trait Codec {
    /// Decodes from the front of `incoming` as much as fits into `plain`, and removes the bytes
    /// used. If `plain` stays empty after [`Stream::Open`], more input is needed.
    ///
    /// # Errors
    ///
    /// The bytes are not of this format.
    fn decode(&mut self, incoming: &mut BytesMut, plain: &mut ReadBuf<'_>) -> io::Result<Stream>;

    /// Encodes `plain` to the end of `outgoing`. Some of it may wait for [`flush`](Self::flush).
    ///
    /// # Errors
    ///
    /// The encoder's error. None is known.
    fn encode(&mut self, plain: &[u8], outgoing: &mut Vec<u8>) -> io::Result<()>;

    /// Appends the rest that the other side needs to decode everything encoded so far.
    ///
    /// # Errors
    ///
    /// As [`encode`](Self::encode).
    fn flush(&mut self, outgoing: &mut Vec<u8>) -> io::Result<()>;
}

/// A stream with compression around it.
///
/// Memory is bounded. Input: one read of compressed bytes, plus one chunk of the format. Output:
/// `OUTGOING_BYTES_MAX`, plus one encoded write. Input that unpacks to far more is unpacked only as
/// far as the reader has space.
#[derive(Debug)]
pub struct Packed<S, C> {
    inner: S,
    codec: C,
    incoming: BytesMut,
    is_ended: bool,
    outgoing: Vec<u8>,
    /// Bytes at the front of `outgoing` that the socket has taken.
    sent: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin, C: Codec> Packed<S, C> {
    /// Wraps `inner`, from which `early` has been read already.
    pub fn new(inner: S, early: Bytes, codec: C) -> Self {
        let incoming = BytesMut::from(early);
        Self { inner, codec, incoming, is_ended: false, outgoing: Vec::new(), sent: 0 }
    }

    /// Writes all encoded bytes to the stream below.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.outgoing.len() {
            let rest = &self.outgoing[self.sent..];
            let written = ready!(Pin::new(&mut self.inner).poll_write(cx, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += written;
        }
        self.outgoing.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, C: Codec + Unpin> AsyncRead for Packed<S, C> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        while !this.is_ended && buf.remaining() > 0 {
            let stream = this.codec.decode(&mut this.incoming, buf)?;
            this.is_ended |= stream == Stream::Ended;
            if buf.filled().len() > before || this.is_ended {
                break;
            }
            this.incoming.reserve(READ_BYTES);
            let read = pin!(this.inner.read_buf(&mut this.incoming)).poll(cx);
            this.is_ended |= ready!(read)? == 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, C: Codec + Unpin> AsyncWrite for Packed<S, C> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.outgoing.len() >= OUTGOING_BYTES_MAX {
            ready!(this.poll_drain(cx))?;
        }
        let taken = &buf[..buf.len().min(WRITE_BYTES_MAX)];
        this.codec.encode(taken, &mut this.outgoing)?;
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.codec.flush(&mut this.outgoing)?;
        ready!(this.poll_drain(cx))?;
        Pin::new(&mut this.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

/// The error of bytes that are not of the negotiated format.
pub(super) fn malformed(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Contents that compress well, badly and not at all, shorter and longer than a chunk.
    pub(crate) fn bodies() -> Vec<Vec<u8>> {
        let mut state = 7_u64;
        let noise = std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        });
        let words = b"one two three two one ".repeat(9_000);
        vec![b"x".to_vec(), vec![0; 200_000], words, noise.take(150_000).collect()]
    }

    /// Decodes all of `wire`, given in pieces of `piece` bytes, through a buffer of 1000.
    pub(crate) fn decode_in_pieces(
        mut codec: impl Codec,
        wire: &[u8],
        piece: usize,
    ) -> io::Result<Vec<u8>> {
        let mut incoming = BytesMut::new();
        let mut plain = Vec::new();
        for piece in wire.chunks(piece) {
            incoming.extend_from_slice(piece);
            loop {
                let mut buffer = [0; 1_000];
                let mut buffer = ReadBuf::new(&mut buffer);
                codec.decode(&mut incoming, &mut buffer)?;
                if buffer.filled().is_empty() {
                    break;
                }
                plain.extend_from_slice(buffer.filled());
            }
        }
        assert!(incoming.len() < 100_000, "no more is kept than one chunk");
        Ok(plain)
    }

    pub(crate) fn decode_all(codec: impl Codec, wire: &[u8]) -> io::Result<Vec<u8>> {
        decode_in_pieces(codec, wire, wire.len())
    }
}
