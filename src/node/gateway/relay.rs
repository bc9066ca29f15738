//! Passes a client's publishes to another node, while the gateway's own one takes none.
//!
//! Publishes that have arrived together are sent together, and the relay counts the node's `OK`s. A
//! node closes the connection at its first refusal, so no later publish passes a refused one. The
//! rest goes to a second node only if the first one has certainly not stored it. For a client with
//! `precise_errors`, a full queue is an answer like `OK`.
//!
//! A `PublishFailure` says whether that is so. It comes from `StoreError::failure` for the own
//! node, and from `protocol/src/publish_failure.rs` for the error of another one.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::ErrorKind;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use bytes::{Buf as _, BytesMut};
use grapevine_client::ClientError as NodeError;
use grapevine_protocol::{ClientError, PublishFailure, Verb, frame};
use grapevine_replication::FORWARD_WAIT_MAX;
use tokio::time::timeout;

use super::{ClientDialer, Connected, Gateway};

/// How long a node may take to answer the next publish. It may have to wait for a home, and its own
/// error says more than the relay's.
const PUBLISH_TIME_MAX: Duration = FORWARD_WAIT_MAX.saturating_add(Duration::from_secs(10));

/// The shortest time between two attempts at the own node.
const AWAY_TIME_MIN: Duration = Duration::from_secs(1);

/// Most nodes that are tried for one publish.
pub(crate) const ATTEMPTS_MAX: usize = 8;

/// Size in bytes at which the waiting publishes are sent, even if more have arrived.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// The node that takes the publishes of one connection, and the publishes that wait for it.
pub(crate) struct Relay {
    gateway: Arc<Gateway>,
    to: Option<Connected>,
    /// The commands without an answer, in the order of the client.
    waiting: VecDeque<Waiting>,
    /// Their bytes.
    bytes: BytesMut,
    /// Why the last node has not taken a publish.
    refusal: String,
    since: Instant,
}

struct Waiting {
    verb: Verb,
    length: usize,
}

impl Relay {
    /// `refusal`: why the own node takes no publishes.
    pub(crate) fn new(gateway: &Arc<Gateway>, refusal: String) -> Box<Self> {
        Box::new(Self {
            gateway: Arc::clone(gateway),
            to: None,
            waiting: VecDeque::new(),
            bytes: BytesMut::new(),
            refusal,
            since: Instant::now(),
        })
    }

    /// Whether the own node seems to take publishes again.
    pub(crate) fn is_needless(&self) -> bool {
        let is_ready = self.gateway.registry().is_some_and(|own| own.why_not_ready().is_none());
        is_ready && self.since.elapsed() >= AWAY_TIME_MIN
    }

    /// Adds the bytes of a command to those that wait.
    pub(crate) fn push(&mut self, verb: Verb, command: BytesMut) {
        self.waiting.push_back(Waiting { verb, length: command.len() });
        self.bytes.unsplit(command);
    }

    /// Whether the waiting publishes must be sent before another one is added.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= WAITING_BYTES_MAX
    }

    /// Whether no publish waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Sends the waiting publishes, and writes an `OK` to `output` for each that a node has stored.
    /// Gives up when `closed` resolves. No publish waits afterwards.
    ///
    /// # Errors
    ///
    /// The answer to the first publish without an `OK`: no node takes it, or its end is unclear.
    pub(crate) async fn flush(
        &mut self,
        output: &mut BytesMut,
        has_precise_errors: bool,
        dialer: impl Fn(&Gateway) -> ClientDialer,
        closed: impl Future<Output = ()>,
    ) -> Result<(), ClientError> {
        let result = tokio::select! {
            result = self.try_nodes(output, has_precise_errors, dialer) => result,
            () = closed => Err(self.unclear("exiting")),
        };
        // Quiet connections keep no buffers.
        self.waiting = VecDeque::new();
        self.bytes = BytesMut::new();
        result
    }

    async fn try_nodes(
        &mut self,
        output: &mut BytesMut,
        has_precise_errors: bool,
        dialer: impl Fn(&Gateway) -> ClientDialer,
    ) -> Result<(), ClientError> {
        if let Some(mut to) = self.to.take() {
            // A node that has closed the connection since the last publish gets nothing.
            let is_open = to.wire.poll_read(&mut Context::from_waker(Waker::noop())).is_pending();
            if is_open && self.send(to, output, has_precise_errors).await? {
                return Ok(());
            }
        }
        let dialer = dialer(&self.gateway);
        for peer in self.gateway.directory.peers().await.into_iter().take(ATTEMPTS_MAX) {
            let to = match self.gateway.connect(&dialer, &peer.tcp).await {
                Ok(to) => to,
                Err(error) if is_refusal(&error) => {
                    self.gateway.metrics.refused(&peer.tcp, &error.cause());
                    self.refusal = error.to_string();
                    continue;
                }
                Err(_) => continue,
            };
            if self.send(to, output, has_precise_errors).await? {
                return Ok(());
            }
        }
        Err(self.failed(&self.refusal))
    }

    /// Returns `false` if the node has not stored the publishes that still wait, and another one
    /// may.
    async fn send(
        &mut self,
        mut to: Connected,
        output: &mut BytesMut,
        has_precise_errors: bool,
    ) -> Result<bool, ClientError> {
        let wire = &mut to.wire;
        wire.commands().extend_from_slice(&self.bytes);
        while let Some(&Waiting { length, .. }) = self.waiting.front() {
            match timeout(PUBLISH_TIME_MAX, wire.answer()).await {
                Ok(Ok(_)) => frame::response(output, frame::OK),
                Ok(Err(NodeError::Refused { text, .. })) => {
                    let error = ClientError::parse(&text).ok_or_else(|| self.unclear(&text))?;
                    if !(has_precise_errors && PublishFailure::is_full_queue(&error)) {
                        return self.note_refusal(error, &text).map(|()| false);
                    }
                    frame::error(output, &error);
                }
                Ok(Err(error)) => return Err(self.unclear(error)),
                Err(_) => return Err(self.unclear(format!("{} does not answer", wire.address()))),
            }
            self.waiting.pop_front();
            self.bytes.advance(length);
        }
        self.to = Some(to);
        Ok(true)
    }

    /// Takes a node's error frame. Returns it, unless another node may get the publishes.
    fn note_refusal(&mut self, error: ClientError, text: &str) -> Result<(), ClientError> {
        match PublishFailure::of_frame(&error) {
            PublishFailure::Unavailable => {
                let start = self.failed("").to_string();
                text.strip_prefix(&start).unwrap_or(text).clone_into(&mut self.refusal);
                Ok(())
            }
            PublishFailure::Refused | PublishFailure::Unclear => Err(error),
        }
    }

    /// The error for the first publish that waits.
    fn failed(&self, reason: impl Display) -> ClientError {
        ClientError::publish_failed(self.waiting.front().map_or(Verb::Pub, |it| it.verb), reason)
    }

    fn unclear(&self, cause: impl Display) -> ClientError {
        self.failed(format_args!("{cause}{}", PublishFailure::MAY_BE_STORED))
    }
}

/// Whether a node was reached and does not want the client. TLS reports that as invalid data.
pub(super) fn is_refusal(error: &NodeError) -> bool {
    match error {
        NodeError::Io { source, .. } => source.kind() == ErrorKind::InvalidData,
        _ => true,
    }
}
