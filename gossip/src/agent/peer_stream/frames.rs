//! The two directions of a stream. Envelopes are made and opened in place.
//!
//! An end that changes its key sends an empty frame with the new one at once. So an idle stream
//! leaves the old key too.

use std::io;
use std::pin::pin;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use super::keys::{NewKeys, Registration};
use super::{Kind, invalid};
use crate::envelope::stream::Direction;
use crate::envelope::{WireFormat, claimed_key};
use crate::framing::LENGTH_BYTES;
use crate::identity::ProcessId;
use crate::message::FRAME_BYTES_MAX;

/// The size of a stream's first buffer. A node may have a stream to each of hundreds of members,
/// and most of those never carry a message.
const FIRST_BUFFER_BYTES: usize = 1_024;

/// After so many frames, a stream gets the whole buffer of its kind.
const BUSY_FRAMES: u32 = 1_024;

/// Receives frames.
#[derive(Debug)]
pub struct Reader {
    /// It is `None` only while its buffer is replaced.
    socket: Option<BufReader<OwnedReadHalf>>,
    /// The size to which the buffer has yet to grow, and the frames that have come until then.
    full_buffer_bytes: Option<usize>,
    frames: u32,
    format: WireFormat,
    direction: Direction,
    registration: Registration,
    envelope: Vec<u8>,
}

impl Reader {
    pub(super) fn new(
        socket: OwnedReadHalf,
        kind: Kind,
        format: WireFormat,
        direction: Direction,
        registration: Registration,
    ) -> Self {
        Self {
            socket: Some(BufReader::with_capacity(FIRST_BUFFER_BYTES, socket)),
            full_buffer_bytes: Some(kind.buffer_bytes).filter(|it| *it > FIRST_BUFFER_BYTES),
            frames: 0,
            format,
            direction,
            registration,
            envelope: Vec::new(),
        }
    }

    fn grow_buffer_if_busy(&mut self) {
        let Some(bytes) = self.full_buffer_bytes else { return };
        self.frames = self.frames.saturating_add(1);
        // Bytes that were read ahead would be lost with the old buffer.
        let is_due = |it: &mut BufReader<_>| self.frames >= BUSY_FRAMES && it.buffer().is_empty();
        if let Some(old) = self.socket.take_if(is_due) {
            self.socket = Some(BufReader::with_capacity(bytes, old.into_inner()));
            self.full_buffer_bytes = None;
        }
    }

    /// Waits for the next frame. The stream is useless if the future is dropped.
    ///
    /// # Errors
    ///
    /// The socket's error, or `InvalidData` if the frame is too long, damaged, out of order, or has
    /// a key that is not accepted.
    pub async fn read(&mut self) -> io::Result<&[u8]> {
        self.grow_buffer_if_busy();
        let socket = self.socket.as_mut().expect("a new buffer takes the place of the old one");
        loop {
            read_envelope(socket, &mut self.envelope, FRAME_BYTES_MAX).await?;
            let key = claimed_key(&self.envelope);
            let Some(id) = key.filter(|&id| id != self.direction.key_id()) else {
                return self.direction.open(self.format, &mut self.envelope).map_err(invalid);
            };
            self.direction.set_key(self.registration.change_key(id)?.as_ref());
            if !self.direction.open(self.format, &mut self.envelope).map_err(invalid)?.is_empty() {
                return Err(invalid("the first frame with another key is not empty"));
            }
        }
    }
}

/// Sends frames.
#[derive(Debug)]
pub struct Writer {
    socket: OwnedWriteHalf,
    kind: Kind,
    format: WireFormat,
    me: ProcessId,
    direction: Direction,
    new_keys: NewKeys,
    unsent: Vec<u8>,
}

impl Writer {
    pub(super) const fn new(
        socket: OwnedWriteHalf,
        kind: Kind,
        format: WireFormat,
        me: ProcessId,
        direction: Direction,
        new_keys: NewKeys,
    ) -> Self {
        Self { socket, kind, format, me, direction, new_keys, unsent: Vec::new() }
    }

    /// Waits for `next`, which brings the next thing to send. Meanwhile the stream changes to each
    /// key that this node begins to use, so a stream that lasts must always wait here.
    ///
    /// # Errors
    ///
    /// As [`flush`](Self::flush).
    pub async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> io::Result<T> {
        let mut next = pin!(next);
        loop {
            let key = tokio::select! {
                biased;
                Some(key) = self.new_keys.recv() => key,
                next = &mut next => return Ok(next),
            };
            self.direction.set_key(key.as_ref());
            self.push(&[]);
            self.flush().await?;
        }
    }

    /// Adds a frame to the next [`flush`](Self::flush).
    pub fn push(&mut self, frame: &[u8]) {
        let Self { direction, format, me, unsent, .. } = self;
        put_envelope(unsent, |bytes| direction.wrap(*format, *me, frame, bytes));
    }

    /// Bytes that the next [`flush`](Self::flush) sends.
    pub const fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// Sends all frames that were added.
    ///
    /// # Errors
    ///
    /// The socket's error, or `TimedOut` if the other end takes nothing for too long.
    pub async fn flush(&mut self) -> io::Result<()> {
        let written = self.socket.write_all(&self.unsent);
        match self.kind.write_max {
            Some(limit) => timeout(limit, written).await??,
            None => written.await?,
        }
        self.unsent.clear();
        Ok(())
    }

    /// Tells the other end that no more frames come.
    ///
    /// # Errors
    ///
    /// The socket's error.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        self.socket.shutdown().await
    }
}

/// Appends a length, and the envelope that `put` appends.
pub(super) fn put_envelope(bytes: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let at = bytes.len();
    bytes.extend_from_slice(&[0; LENGTH_BYTES]);
    put(bytes);
    // The other end refuses a length beyond its limit.
    let length = u32::try_from(bytes.len() - at - LENGTH_BYTES).unwrap_or(u32::MAX);
    bytes[at..at + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

/// Reads a length of at most `bytes_max`, and then that many bytes into `envelope`.
pub(super) async fn read_envelope(
    socket: &mut (impl AsyncRead + Unpin),
    envelope: &mut Vec<u8>,
    bytes_max: usize,
) -> io::Result<()> {
    let length = socket.read_u32().await? as usize;
    if length > bytes_max {
        return Err(invalid(format!("a frame has {length} bytes, and the limit is {bytes_max}")));
    }
    envelope.resize(length, 0);
    socket.read_exact(envelope).await.map(drop)
}
