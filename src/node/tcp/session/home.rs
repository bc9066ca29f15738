//! A consumer of a topic whose home is another node.
//!
//! The consumer is always subscribed at its own node. That delivers nothing while it follows a
//! home, and a leg brings the home's messages instead. So nothing has to be moved when the home
//! changes: each answer goes to the side that has its message, and both sides know the RDY.
//!
//! A move therefore closes no connection, and a deletion at the own node still does. A leg
//! subscribes with the word `scope=node` and gets no further leg, because two nodes may each take
//! the other for the home for a moment.

use std::time::Duration;

use grapevine_broker::Signal as _;
use grapevine_protocol::{ClientError, ClientState};
use grapevine_replication::HomeRole;
use tokio::time::timeout;

use super::{Answer, Session};
use crate::forward;
use crate::gateway::legs::Legs;
use crate::gateway::words::NODE_SCOPE;
use crate::stalls::DiskWait;

/// How long SUB waits for the home to create its channel. The leg creates it otherwise.
const CHANNEL_WAIT_MAX: Duration = Duration::from_secs(2);

impl Session {
    /// Completes a SUB at this node: the home gets the channel, and the consumer its leg.
    ///
    /// # Errors
    ///
    /// The home refuses the consumer.
    pub(super) async fn subscribe_at_home(&mut self) -> Result<(), ClientError> {
        if self.decoder.words() == NODE_SCOPE {
            // A gateway finds the home itself. Two nodes that took each other for the home would
            // open legs without end.
            self.port.to_homes = None;
        }
        let Some(subscription) = &self.subscription else { return Ok(()) };
        if subscription.topic.home_role() == HomeRole::NoHome {
            return Ok(());
        }
        let forwarder = self.port.forwarder.as_ref().expect("a port with topics can forward");
        let created =
            forward::create_channel(forwarder, &subscription.topic, &subscription.channel, None);
        drop(timeout(CHANNEL_WAIT_MAX, created).await);
        self.follow_home();
        match &mut self.legs {
            Some(legs) => legs.subscribed().await,
            None => Ok(()),
        }
    }

    /// Opens or ends the leg to the home, as the role of this node asks.
    pub(super) fn follow_home(&mut self) {
        let Some(subscription) = &mut self.subscription else { return };
        let role = subscription.topic.home_role();
        if role.is_home() != subscription.at_home.is_some() {
            subscription.at_home = role.is_home().then(DiskWait::begin);
        }
        match (role, &mut self.legs) {
            (HomeRole::Follows(_), None) => self.legs = self.leg_to_home(),
            // The earlier home still takes the answers to what the client holds.
            (HomeRole::NoHome, Some(legs)) => legs.begin_closing(),
            (HomeRole::Serves, Some(legs)) if legs.running() == 0 => self.end_legs(),
            // The leg stays only for the answers to the jobs that have moved here.
            (HomeRole::Serves, Some(legs)) => {
                self.client.wake.set_forwarded(false);
                legs.set_ready(0);
            }
            (HomeRole::Follows(_), Some(legs)) => {
                self.client.wake.set_forwarded(true);
                legs.set_ready(self.ready.saturating_sub(self.own_leases));
            }
            _ => {}
        }
    }

    /// Keeps the credits of the jobs that came through the leg from the subscription at this node.
    pub(super) fn limit_own_ready(&mut self) {
        let legs = self.legs.as_ref().filter(|_| self.subscription.is_some());
        let running = legs.map_or(0, |legs| legs.running());
        let was_limited = std::mem::replace(&mut self.is_own_ready_limited, running > 0);
        if (was_limited || running > 0) && self.protocol.state != ClientState::Closing {
            self.answers.push(Answer::Ready(self.ready.saturating_sub(running)));
        }
    }

    /// Drops a leg to the home that is closed, once the client has answered its messages.
    pub(super) fn end_closed_leg(&mut self) {
        if self.subscription.is_some() && self.legs.as_ref().is_some_and(|legs| legs.is_over()) {
            self.end_legs();
            // The topic may have a home again by now.
            self.client.wake.wake();
        }
    }

    fn leg_to_home(&self) -> Option<Box<Legs>> {
        let subscription = self.subscription.as_ref()?;
        let gateway = self.port.to_homes.as_ref()?;
        if gateway.is_stopping() || self.protocol.state == ClientState::Closing {
            return None;
        }
        let topic = &subscription.topic;
        let channel = subscription.channel.clone();
        let mut legs = Legs::to_home(gateway, &self.client, self.secret(), topic, channel);
        legs.set_ready(self.ready);
        self.client.wake.set_forwarded(true);
        Some(Box::new(legs))
    }

    pub(super) fn end_legs(&mut self) {
        if let Some(legs) = self.legs.take() {
            self.client.wake.set_forwarded(false);
            legs.end();
        }
    }
}
