//! The legs of a consumer at a node's own port: to the home of its topic, or to the nodes that a
//! lookup consumer does not serve. [`wanted_nodes`] decides which ones it gets.
//!
//! The consumer is always subscribed at its own node. That delivers nothing while the node follows
//! a home, or while the consumer has a leg to this node, which shares its RDY with the other legs.
//! So nothing has to be moved when the nodes change: each answer goes to the side that has its
//! message, and each side gets the credits that the other one does not use.
//!
//! A change therefore closes no connection, and a deletion at the own node still does. A leg gets
//! no further leg, because two nodes may each take the other for the home for a moment.

use std::time::Duration;

use grapevine_broker::Signal as _;
use grapevine_gateway::{Home, MemberId, ready_of_legs, wanted_nodes};
use grapevine_protocol::{ClientError, ClientState, Moment};
use grapevine_replication::HomeRole;
use tokio::time::timeout;

use super::delivery::Subscription;
use super::lookup_consumer::LookupWatch;
use super::{Answer, Session};
use crate::forward;
use crate::gateway::legs::{Legs, Reach};
use crate::gateway::words::NODE_SCOPE;
use crate::stalls::DiskWait;

/// How long SUB waits for the home to create its channel. The leg creates it otherwise.
const CHANNEL_WAIT_MAX: Duration = Duration::from_secs(2);

/// Time between two counts of the own subscription's messages. Their timeouts wake no consumer
/// whose RDY is 0 here.
const RECOUNT_PERIOD: Duration = Duration::from_secs(1);

/// The other nodes that a subscription wants, and what that depends on.
#[derive(Default)]
pub(super) struct OtherNodes {
    role: HomeRole,
    /// `None`: the client is no lookup consumer.
    lookup: Option<Box<LookupWatch>>,
    wanted: Vec<MemberId>,
    /// Set while this node is the topic's home. If its disk hangs, it hears of no next home.
    at_home: Option<DiskWait>,
}

impl OtherNodes {
    /// Brings the wanted nodes up to date. Returns whether they may have changed.
    fn review(&mut self, role: HomeRole, ready: u64, now: Moment) -> bool {
        let has_new_role = std::mem::replace(&mut self.role, role) != role;
        if has_new_role && role.is_home() != self.at_home.is_some() {
            self.at_home = role.is_home().then(DiskWait::begin);
        }
        self.lookup.take_if(|lookup| lookup.has_ended());
        let has_news = self.lookup.as_mut().is_some_and(|lookup| lookup.review(ready, now));
        if !has_new_role && !has_news {
            return false;
        }
        let home = match role {
            HomeRole::NoHome => Home::None,
            HomeRole::Follows(home) => Home::At(home.0),
            _ => Home::HereOrUnknown,
        };
        self.wanted = wanted_nodes(home, self.lookup.as_ref().and_then(|it| it.consumer()), now);
        true
    }

    /// The kind of legs that the subscription may have.
    fn reach(&self) -> Reach {
        if self.role == HomeRole::NoHome { Reach::Lookup } else { Reach::Home }
    }
}

impl Session {
    /// Completes a SUB at this node. A home gets the channel, and the consumer its leg.
    ///
    /// # Errors
    ///
    /// The home refuses the consumer.
    pub(super) async fn subscribe_at_other_nodes(&mut self) -> Result<(), ClientError> {
        if self.decoder.words() == NODE_SCOPE {
            // A gateway finds the home itself. Two nodes that took each other for the home would
            // open legs without end.
            self.port.to_other_nodes = None;
        }
        let lookup = self.watch_lookups();
        let Some(subscription) = &mut self.subscription else { return Ok(()) };
        subscription.other_nodes.lookup = lookup;
        if subscription.topic.home_role() == HomeRole::NoHome {
            return Ok(());
        }
        let forwarder = self.port.forwarder.as_ref().expect("a port with topics can forward");
        let created =
            forward::create_channel(forwarder, &subscription.topic, &subscription.channel, None);
        drop(timeout(CHANNEL_WAIT_MAX, created).await);
        self.follow_other_nodes();
        match &mut self.legs {
            Some(legs) => legs.subscribed().await,
            None => Ok(()),
        }
    }

    /// Passes the queued answers to the legs, and their messages to the client.
    pub(super) fn deliver_from_legs(&mut self) {
        if let Some(legs) = &mut self.legs {
            legs.answer(&mut self.answers, &mut self.output);
        }
        self.follow_other_nodes();
        if let Some(legs) = &mut self.legs {
            let had_own_leg = legs.has_own_leg();
            let has_more = legs.turn(&mut self.output);
            // The next turn moves the credits between the own subscription and the legs.
            self.pulled.has_more = has_more || legs.has_own_leg() != had_own_leg;
            self.end_closed_legs();
        }
        self.limit_own_ready();
    }

    /// Opens and ends the legs as they are wanted, and gives them their credits.
    fn follow_other_nodes(&mut self) {
        let now = self.clock().moment();
        let Some(Subscription { topic, other_nodes, .. }) = &mut self.subscription else { return };
        let mut must_list = other_nodes.review(topic.home_role(), self.ready, now);
        if self.legs.is_none() && !other_nodes.wanted.is_empty() {
            self.legs = self.legs_beside();
            // The next pull tells how many credits are free.
            self.own_unanswered = self.ready;
            must_list = true;
        }
        let Some((subscription, legs)) = self.subscription.as_ref().zip(self.legs.as_mut()) else {
            return;
        };
        let OtherNodes { role, lookup, wanted, .. } = &subscription.other_nodes;
        let reach = subscription.other_nodes.reach();
        if legs.reach() != reach || reach == Reach::Lookup && wanted.is_empty() {
            // Their nodes still take the answers to what the client holds.
            legs.set_ready(0);
            return legs.begin_closing();
        }
        if must_list {
            legs.list_members(wanted);
        }
        let list_due = lookup.as_ref().map_or(Moment::MAX, |lookup| lookup.next_due());
        let count_due = if self.own_unanswered > 0 { now + RECOUNT_PERIOD } else { Moment::MAX };
        legs.wake_at(list_due.min(count_due));
        let has_credits = match role {
            HomeRole::NoHome => legs.has_own_leg(),
            HomeRole::Serves if legs.running() == 0 => return self.end_legs(),
            // The leg stays only for the answers to the jobs that have moved here.
            HomeRole::Serves => false,
            _ => true,
        };
        legs.set_ready(if has_credits {
            ready_of_legs(self.ready, self.own_unanswered)
        } else {
            0
        });
        if matches!(role, HomeRole::Follows(_) | HomeRole::Serves) {
            self.client.wake.set_forwarded(has_credits);
        }
    }

    /// Keeps the credits that the legs use from the subscription at this node.
    fn limit_own_ready(&mut self) {
        let legs = self.legs.as_ref().filter(|_| self.subscription.is_some());
        let taken = legs.map_or(0, |it| if it.has_own_leg() { self.ready } else { it.running() });
        let was_limited = std::mem::replace(&mut self.is_own_ready_limited, taken > 0);
        if (was_limited || taken > 0) && self.protocol.state != ClientState::Closing {
            self.answers.push(Answer::Ready(self.ready.saturating_sub(taken)));
        }
    }

    /// Drops legs that are closed, once the client has answered their messages.
    fn end_closed_legs(&mut self) {
        if self.subscription.is_some() && self.legs.as_ref().is_some_and(|legs| legs.is_over()) {
            self.end_legs();
            // Other nodes may be wanted again by now.
            self.client.wake.wake();
        }
    }

    fn legs_beside(&self) -> Option<Box<Legs>> {
        let Subscription { topic, channel, other_nodes, .. } = self.subscription.as_ref()?;
        let gateway = self.port.to_other_nodes.as_ref()?;
        if gateway.is_stopping() || self.protocol.state == ClientState::Closing {
            return None;
        }
        let reach = other_nodes.reach();
        let topic = topic.name().clone();
        let legs =
            Legs::beside(reach, gateway, &self.client, self.secret(), topic, channel.clone());
        Some(Box::new(legs))
    }

    pub(super) fn end_legs(&mut self) {
        if let Some(legs) = self.legs.take() {
            self.client.wake.set_forwarded(false);
            legs.end();
        }
    }
}
