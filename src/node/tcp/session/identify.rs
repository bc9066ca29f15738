//! IDENTIFY, and the upgrades of the stream that it asks for.

use grapevine_protocol::{ClientError, Identify, frame, negotiate};

use super::Session;
use super::access::Access;
use crate::client::Layers;
use crate::tcp::upgrade::{self, Upgrades};

impl Session {
    pub(super) fn identify(&mut self, body: &[u8]) -> Result<(), ClientError> {
        let mut request = Identify::parse(body)?;
        if self.port.gateway.is_some() && !request.origin.is_empty() {
            let reason = "this is a gateway; another gateway needs the TCP port of a node";
            return Err(ClientError::identify_failed(reason));
        }
        // A gateway has no ready notification of its own.
        request.rings &= self.port.gateway.is_none();
        let layers = self.client.layers();
        let mut offer = upgrade::offer(&layers, &self.port.options.server);
        // A library would answer with its secret, on a connection that can do nothing without TLS.
        if self.protocol.tls_missing && !(request.tls_v1 && offer.tls_v1) {
            offer.to_mut().auth_required = false;
        }
        let answer = negotiate(&request, &offer, &mut self.settings)?;
        self.upgrades = Upgrades::of(&answer, self.port.options.tls.as_ref());
        self.protocol.heartbeats_enabled = self.settings.heartbeat_interval.is_some();
        self.client.set_settings(self.settings.clone());
        if !request.origin.is_empty() {
            self.client.note_gateway_process(body);
        }
        if request.msg_timeout != 0 {
            self.client.note_own_msg_timeout();
        }
        self.respond(&answer.response);
        Ok(())
    }

    /// The upgrades to start after the answer to IDENTIFY.
    pub(crate) const fn take_upgrades(&mut self) -> Option<Upgrades> {
        self.upgrades.take()
    }

    /// Records a finished upgrade. The client gets `OK` through the new layer.
    pub(crate) fn upgraded(&mut self, change: impl FnOnce(&mut Layers)) {
        self.client.change_layers(change);
        self.protocol.tls_missing &= self.client.layers().tls.is_none();
        if !self.protocol.tls_missing && self.auth.is_none() {
            self.access = Access::Admitted;
        }
        self.respond(frame::OK);
    }

    /// Answers a failed upgrade with an error.
    pub(crate) fn upgrade_failed(&mut self, reason: &str) {
        self.fail(&ClientError::identify_failed(reason));
    }
}
