//! A connection that reads frames and writes commands, both in batches.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use grapevine_protocol::frame::{Frame, HEARTBEAT, decode_frame, peek_timed_message};
use grapevine_protocol::{MessageId, request};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::ClientError;

/// Capacity for one read, in bytes. It grows with the traffic: a gateway has thousands of idle
/// wires.
const READ_BYTES_MIN: usize = 1024;
const READ_BYTES_MAX: usize = 64 * 1024;

/// Longest frame that is read: 1 GiB. Memory grows with received bytes, not with announced ones.
const FRAME_BYTES_MAX: usize = 1 << 30;

/// How long a node may take to close its side.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// The first bytes of an HTTP answer, where a frame has its size.
const HTTP: &[u8; 4] = b"HTTP";

/// A socket, or one of the layers around it.
pub trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for S {}

/// How long a silent peer is tolerated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) read: Duration,
    pub(crate) write: Duration,
}

/// A connection to a node whose owner polls it.
pub struct Wire {
    address: Arc<str>,
    socket: Box<dyn Socket>,
    timeouts: Timeouts,
    pub(crate) msg_timeout: Option<Duration>,
    pub(crate) max_msg_timeout: Option<Duration>,
    pub(crate) takes_unseen_requeues: bool,
    input: BytesMut,
    read_bytes: usize,
    /// Commands to write.
    pub(crate) output: BytesMut,
    /// Whether written bytes may still wait inside the socket's layers.
    is_unflushed: bool,
    last_read: Instant,
    /// Since when the peer has taken no data, while there is some to write.
    stuck_since: Option<Instant>,
    /// Why writing failed. Data that the peer sent before is read first, as it may give the reason.
    broken: Option<io::Error>,
    /// Checks both timeouts from time to time. Setting it again for each read would cost too much.
    timer: Pin<Box<Sleep>>,
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wire").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Wire {
    pub(crate) fn new(address: Arc<str>, socket: Box<dyn Socket>, timeouts: Timeouts) -> Self {
        let now = Instant::now();
        Self {
            address,
            socket,
            timeouts,
            msg_timeout: None,
            max_msg_timeout: None,
            takes_unseen_requeues: false,
            input: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            output: BytesMut::new(),
            is_unflushed: false,
            last_read: now,
            stuck_since: None,
            broken: None,
            timer: Box::pin(sleep_until(now + timeouts.read)),
        }
    }

    /// Puts a layer around the socket. The layer gets the bytes that were read already.
    pub(crate) fn wrap(
        mut self,
        layer: impl FnOnce(Box<dyn Socket>, BytesMut) -> Box<dyn Socket>,
    ) -> Self {
        let early = std::mem::take(&mut self.input);
        self.socket = layer(self.socket, early);
        self
    }

    /// The socket, for a layer that begins with a handshake.
    pub(crate) fn into_socket(self) -> Box<dyn Socket> {
        self.socket
    }

    /// The buffer of commands to write.
    pub const fn commands(&mut self) -> &mut BytesMut {
        &mut self.output
    }

    /// The time after which the node delivers an unanswered message again, if it has said so.
    pub const fn msg_timeout(&self) -> Option<Duration> {
        self.msg_timeout
    }

    /// How long TOUCH can keep a message at the node, if it has said so.
    pub const fn max_msg_timeout(&self) -> Option<Duration> {
        self.max_msg_timeout
    }

    /// Whether the node takes back a message that nobody has seen without counting an attempt.
    pub const fn takes_unseen_requeues(&self) -> bool {
        self.takes_unseen_requeues
    }

    /// The node's `host:port`.
    pub const fn address(&self) -> &Arc<str> {
        &self.address
    }

    /// The next frame that has been read already. Heartbeats are answered and skipped.
    ///
    /// # Errors
    ///
    /// The bytes are no frame.
    pub fn frame(&mut self) -> Result<Option<Frame>, ClientError> {
        let what = loop {
            match decode_frame(&mut self.input, FRAME_BYTES_MAX) {
                Ok(Some(Frame::Response(data))) if data == HEARTBEAT => {
                    request::nop(&mut self.output);
                }
                Ok(frame) => return Ok(frame),
                Err(_) if self.input.starts_with(HTTP) => {
                    break "this is an HTTP server; want the node's TCP port".to_owned();
                }
                Err(error) => break error.to_string(),
            }
        };
        Err(ClientError::unexpected(&self.address, what))
    }

    /// Moves the messages that have been read already to `output`, without decoding them. It stops
    /// at a frame of another kind, and at the first message that `admits` refuses.
    pub fn pass_messages(
        &mut self,
        output: &mut BytesMut,
        mut admits: impl FnMut(MessageId) -> bool,
    ) {
        self.pass_timed_messages(output, |id, _| admits(id));
    }

    /// As [`pass_messages`](Self::pass_messages). `admits` also gets each message's timestamp.
    pub fn pass_timed_messages(
        &mut self,
        output: &mut BytesMut,
        mut admits: impl FnMut(MessageId, i64) -> bool,
    ) {
        let mut passed = 0;
        while let Some((id, timestamp, len)) = peek_timed_message(&self.input[passed..])
            && admits(id, timestamp)
        {
            passed += len;
        }
        output.extend_from_slice(&self.input[..passed]);
        self.input.advance(passed);
    }

    /// As [`poll_read`](Self::poll_read). A peer that is silent for too long is an error too.
    pub fn poll_read_in_time(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        match self.poll_read(cx) {
            Poll::Pending => self.poll_timeout(cx).map(Err),
            Poll::Ready(read) => Poll::Ready(read),
        }
    }

    /// Reads the available bytes. The end of the stream is an error.
    pub fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        if self.input.capacity() - self.input.len() < self.read_bytes / 8 {
            // A long frame doubles the capacity as it arrives. Its announced length does not
            // matter.
            self.input.reserve(self.read_bytes.max(self.input.len()));
        }
        let read = ready!(pin!(self.socket.read_buf(&mut self.input)).poll(cx));
        if self.input.len() == self.input.capacity() {
            self.read_bytes = (self.read_bytes * 4).min(READ_BYTES_MAX);
        }
        let read = read.and_then(|count| match count {
            0 => {
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the node closed the connection"))
            }
            _ => Ok(()),
        });
        self.last_read = Instant::now();
        Poll::Ready(
            read.map_err(|error| {
                ClientError::io(&self.address, self.broken.take().unwrap_or(error))
            }),
        )
    }

    /// Writes the commands. Ready: the socket has taken all of them. The next read returns errors.
    pub fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.broken.is_none() {
            match self.poll_socket_write(cx) {
                Poll::Ready(Ok(())) => {
                    self.stuck_since = None;
                    return Poll::Ready(());
                }
                Poll::Ready(Err(error)) => self.broken = Some(error),
                Poll::Pending => {}
            }
        }
        if self.stuck_since.is_none() {
            let now = Instant::now();
            self.stuck_since = Some(now);
            self.timer.as_mut().reset(now + self.timeouts.write);
        }
        Poll::Pending
    }

    fn poll_socket_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            let count = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.output))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.output.advance(count);
            self.is_unflushed = true;
            self.stuck_since = None;
        }
        if self.is_unflushed {
            ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
            self.is_unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Ready when the peer has been silent for too long.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ClientError> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let now = Instant::now();
            let read_end = self.last_read + self.timeouts.read;
            let write_end = self.stuck_since.map(|since| since + self.timeouts.write);
            let end = write_end.map_or(read_end, |end| end.min(read_end));
            if end <= now {
                let what = if write_end == Some(end) { "accepts" } else { "sends" };
                let error = format!("timed out: the node no longer {what} data");
                let error = io::Error::new(io::ErrorKind::TimedOut, error);
                let error = self.broken.take().unwrap_or(error);
                return Poll::Ready(ClientError::io(&self.address, error));
            }
            self.timer.as_mut().reset(end);
        }
    }

    /// Sends the buffered commands and reads one response. Heartbeats are answered.
    ///
    /// # Errors
    ///
    /// The node refuses, or is gone.
    pub async fn answer(&mut self) -> Result<bytes::Bytes, ClientError> {
        match self.next_frame().await? {
            Frame::Response(data) => Ok(data),
            Frame::Error(data) => Err(ClientError::refused(&self.address, &data)),
            Frame::Message(_) => {
                Err(ClientError::unexpected(&self.address, "expected a response, got a message"))
            }
        }
    }

    /// Sends the buffered commands and reads one frame. If the future is dropped, no frame is lost.
    ///
    /// # Errors
    ///
    /// The node is gone, or sends no frames.
    pub async fn next_frame(&mut self) -> Result<Frame, ClientError> {
        poll_fn(|cx| {
            loop {
                if let Some(frame) = self.frame()? {
                    return Poll::Ready(Ok(frame));
                }
                let _ = self.poll_write(cx);
                ready!(self.poll_read_in_time(cx))?;
            }
        })
        .await
    }

    /// Writes the last commands, and ends the connection. They could be lost until the node has
    /// closed its side too.
    pub async fn farewell(&mut self) {
        let farewell = async {
            poll_fn(|cx| self.poll_write(cx)).await;
            let _ = self.socket.shutdown().await;
            while poll_fn(|cx| self.poll_read(cx)).await.is_ok() {
                self.input.clear();
            }
        };
        let _ = tokio::time::timeout(FAREWELL_MAX, farewell).await;
    }
}
