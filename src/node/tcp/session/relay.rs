//! Publishes at a gateway that its own node does not take.
//!
//! The own node is always tried first. If it refuses, the refused commands run again, and go to
//! another node.

use bytes::BytesMut;
use grapevine_protocol::{ClientError, Command, PublishFailure, Verb, request};

use super::Session;
use super::destination::{Again, Destination};
use crate::StoreError;
use crate::gateway::relay::Relay;
use crate::gateway::{Gateway, Purpose};
use crate::tcp::connection::closed;

impl Session {
    /// The error for publishes that the own node has not stored. `from`: the place of their first
    /// command in the input.
    pub(super) fn refused(&mut self, verb: Verb, error: &StoreError, from: usize) -> ClientError {
        if let Some(gateway) = &self.port.gateway
            && error.failure() == PublishFailure::Unavailable
        {
            debug_assert!(!self.destination.has_unsent());
            let relay = Relay::new(gateway, error.reason());
            let again = Some(Again { earlier: BytesMut::new(), from });
            self.destination = Destination::Relay { relay, again };
        }
        ClientError::publish_failed(verb, error.reason())
    }

    /// Adds a publish to those for another node. They are sent and answered at the end of the turn
    /// at the latest.
    pub(super) async fn pass_on(&mut self, command: Command<'_>) -> Result<(), ClientError> {
        let mut bytes = BytesMut::new();
        let (verb, topic) = match command {
            Command::Pub { topic, body } => {
                request::publish(&mut bytes, topic, body);
                (Verb::Pub, topic)
            }
            Command::Dpub { topic, delay_ms, body } => {
                request::publish_deferred(&mut bytes, topic, delay_ms.into(), body);
                (Verb::Dpub, topic)
            }
            Command::Mpub { topic, messages } => {
                request::publish_many(&mut bytes, topic, &Vec::from_iter(messages));
                (Verb::Mpub, topic)
            }
            _ => return Ok(()),
        };
        // A stock nsqd would take any words.
        self.check_words(verb).await?;
        request::add_words(&mut bytes, 0, self.decoder.words());
        self.apply_answers();
        if !self.is_permitted(verb, topic) {
            self.permit(verb, topic, "").await?;
        }
        let Destination::Relay { relay, .. } = &mut self.destination else { return Ok(()) };
        relay.push(verb, bytes);
        if relay.is_full() { self.flush_relay().await } else { Ok(()) }
    }

    /// Sends the publishes that wait for another node, and answers them.
    pub(super) async fn flush_relay(&mut self) -> Result<(), ClientError> {
        let secret = self.secret().to_vec();
        let Destination::Relay { relay, .. } = &mut self.destination else { return Ok(()) };
        let client = &self.client;
        let dialer = |gateway: &Gateway| gateway.dialer(client, &secret, Purpose::Publish);
        self.has_responses = true;
        relay.flush(&mut self.output, self.settings.precise_errors, dialer, closed(client)).await
    }

    /// Lets the own node try the next publish, if it seems to take them again. Call this between
    /// two turns, when no publish waits.
    pub(super) fn end_needless_relay(&mut self) {
        if let Destination::Relay { relay, .. } = &self.destination
            && relay.is_needless()
        {
            self.destination = Destination::Undecided;
        }
    }
}
