//! Passes a client's publishes to another node, while the gateway's own one takes none.
//!
//! A publish goes to a second node only if the first one has certainly not stored it.

use std::io::ErrorKind;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use grapevine_broker::PublishError;
use grapevine_client::{ClientError as NodeError, Dialer};
use grapevine_protocol::{ClientError, Verb};
use tokio::time::timeout;

use super::{Connected, Gateway};
use crate::node::StoreError;

/// How long a node may take to answer a publish.
const PUBLISH_TIME_MAX: Duration = Duration::from_secs(30);

/// The shortest time between two attempts at the own node.
const AWAY_TIME_MIN: Duration = Duration::from_secs(1);

/// Most nodes that are tried for one publish.
pub(crate) const ATTEMPTS_MAX: usize = 8;

/// The node that takes the publishes of one connection.
pub(crate) struct Relay {
    gateway: Arc<Gateway>,
    to: Option<Connected>,
    /// Why the last node has not taken a publish.
    refusal: String,
    since: Instant,
}

impl Relay {
    /// `refusal`: why the own node takes no publishes.
    pub(crate) fn new(gateway: &Arc<Gateway>, refusal: String) -> Box<Self> {
        Box::new(Self { gateway: Arc::clone(gateway), to: None, refusal, since: Instant::now() })
    }

    /// Whether the own node seems to take publishes again.
    pub(crate) fn is_needless(&self) -> bool {
        let is_ready = self.gateway.registry().is_some_and(|own| own.why_not_ready().is_none());
        is_ready && self.since.elapsed() >= AWAY_TIME_MIN
    }

    /// Sends the bytes of a command to a node, and waits for its `OK`.
    ///
    /// # Errors
    ///
    /// No node takes the command, or its end is unclear.
    pub(crate) async fn publish(
        &mut self,
        verb: Verb,
        command: &[u8],
        dialer: impl Fn(&Gateway) -> Dialer,
    ) -> Result<(), ClientError> {
        if let Some(mut to) = self.to.take() {
            // A node that has closed the connection since the last publish gets nothing.
            let is_open = to.wire.poll_read(&mut Context::from_waker(Waker::noop())).is_pending();
            if is_open && self.send(to, verb, command).await? {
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
            if self.send(to, verb, command).await? {
                return Ok(());
            }
        }
        Err(ClientError::publish_failed(verb, &self.refusal))
    }

    /// Returns `false` if the node has stored nothing, and another one may.
    async fn send(
        &mut self,
        mut to: Connected,
        verb: Verb,
        bytes: &[u8],
    ) -> Result<bool, ClientError> {
        let wire = &mut to.wire;
        wire.commands().extend_from_slice(bytes);
        let unclear = |cause: &dyn std::fmt::Display| {
            ClientError::publish_failed(
                verb,
                format_args!("{cause}; the message may or may not be stored"),
            )
        };
        let text = match timeout(PUBLISH_TIME_MAX, wire.answer()).await {
            Ok(Ok(_)) => {
                self.to = Some(to);
                return Ok(true);
            }
            Ok(Err(NodeError::Refused { text, .. })) => text,
            Ok(Err(error)) => return Err(unclear(&error)),
            Err(_) => return Err(unclear(&format_args!("{} does not answer", wire.address()))),
        };
        let error = ClientError::parse(&text).ok_or_else(|| unclear(&text))?;
        let start = ClientError::publish_failed(verb, "").to_string();
        let reason = text.strip_prefix(&start).filter(|reason| !is_final(reason)).ok_or(error)?;
        reason.clone_into(&mut self.refusal);
        Ok(false)
    }
}

/// Whether a node's reason is the answer: another node would evade a limit, or duplicate a message.
pub(crate) fn is_final(reason: &str) -> bool {
    reason.ends_with(" is full") && !reason.starts_with("-max-disk-bytes")
        || reason == PublishError::TooFew.to_string()
        || reason == StoreError::OlderMember.to_string()
}

/// Whether a node was reached and does not want the client. TLS reports that as invalid data.
pub(super) fn is_refusal(error: &NodeError) -> bool {
    match error {
        NodeError::Io { source, .. } => source.kind() == ErrorKind::InvalidData,
        _ => true,
    }
}
