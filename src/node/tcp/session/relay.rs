//! Publishes at a gateway that its own node does not take.
//!
//! The own node is always tried first. If it refuses, the refused commands are still in the input.
//! They run again, and go to another node.

use bytes::BytesMut;
use grapevine_protocol::{ClientError, Command, Verb, frame, request};

use super::Session;
use crate::node::gateway::relay::{Relay, is_final};
use crate::node::gateway::{Gateway, Purpose};
use crate::node::tcp::connection::closed;

impl Session {
    /// The error for publishes that the own node has not stored. `from`: the place of their first
    /// command in the input.
    pub(super) fn refused(&mut self, verb: Verb, reason: String, from: usize) -> ClientError {
        let error = ClientError::publish_failed(verb, &reason);
        if let Some(gateway) = self.port.gateway.as_ref().filter(|_| !is_final(&reason)) {
            self.relay = Some(Relay::new(gateway, reason));
            self.again_from = Some(from);
        }
        error
    }

    /// Runs a publish at another node.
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
        // A stock nsqd or an older build would take any words.
        self.check_words(verb).await?;
        request::add_words(&mut bytes, 0, self.decoder.words());
        self.apply_answers();
        if !self.is_permitted(verb, topic) {
            self.permit(verb, topic, "").await?;
        }
        let Some(mut relay) = self.relay.take() else { return Ok(()) };
        let client = &self.client;
        let secret = self.secret();
        let dialer = |gateway: &Gateway| gateway.dialer(client, secret, Purpose::Publish);
        tokio::select! {
            published = relay.publish(verb, &bytes, dialer) => published?,
            () = closed(client) => return Err(ClientError::publish_failed(verb, "exiting")),
        }
        self.relay = Some(relay).filter(|relay| !relay.is_needless());
        self.respond(frame::OK);
        Ok(())
    }
}
