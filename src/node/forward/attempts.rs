//! Carries out the steps of a [`Forward`], with this node's clock and streams.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use grapevine_broker::PublishError;
use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;
use grapevine_replication::{Forward, ForwardAnswer, ForwardStep, HomeRole};
use tokio::sync::watch;
use tokio::time::sleep_until;

use super::Forwarder;
use super::links::Nodes;
use super::request::Reply;
use crate::{StoreError, Topic};

/// Where a request is tried next.
#[derive(Clone, Copy, Debug)]
pub(super) enum Attempt {
    /// At this node.
    Here,
    /// At `home`. The request goes to `next_hop` first.
    There { home: NodeId, next_hop: NodeId },
}

/// The attempts of one request to reach the home of its topic.
pub(super) struct Attempts<'a> {
    forwarder: &'a Arc<Forwarder>,
    topic: &'a Topic,
    roles: watch::Receiver<HomeRole>,
    forward: Forward,
}

impl<'a> Attempts<'a> {
    pub(super) fn begin(forwarder: &'a Arc<Forwarder>, topic: &'a Topic) -> Self {
        let forward = Forward::new(forwarder.registry.clock().moment());
        Self { forwarder, topic, roles: topic.watch_home(), forward }
    }

    /// Waits until an attempt can be made. Call it first, and after [`refused`](Self::refused).
    ///
    /// # Errors
    ///
    /// No home was found in time, the topic is deleted, or the node stops.
    pub(super) async fn next(&mut self) -> Result<Attempt, StoreError> {
        while !self.topic.is_exiting() {
            match self.step() {
                ForwardStep::Store => return Ok(Attempt::Here),
                ForwardStep::Send { home, next_hop } => {
                    return Ok(Attempt::There { home, next_hop });
                }
                ForwardStep::Wait(until) => self.wait(until).await,
                ForwardStep::Refuse => return Err(StoreError::NoHome),
                ForwardStep::Unclear => return Err(StoreError::NoAnswer),
            }
        }
        Err(PublishError::Exiting.into())
    }

    /// Sends the request of an attempt, and waits for as long as a reply may come.
    pub(super) async fn send(&mut self, next_hop: NodeId, request: Bytes) -> Reply {
        let mut reply = pin!(Nodes::new(self.forwarder).call(next_hop, request));
        while let ForwardStep::Wait(until) = self.step() {
            tokio::select! {
                biased;
                reply = &mut reply => return reply,
                () = self.wait(until) => {}
            }
        }
        Reply::Lost
    }

    /// Notes that the last attempt has found no home.
    pub(super) fn refused(&mut self) {
        self.forward.answered(ForwardAnswer::NotHome, self.forwarder.registry.clock().moment());
    }

    fn step(&mut self) -> ForwardStep {
        let route = self.roles.borrow_and_update().route();
        self.forward.step(
            route,
            &Nodes::new(self.forwarder),
            self.forwarder.registry.clock().moment(),
        )
    }

    async fn wait(&mut self, until: Moment) {
        tokio::select! {
            Ok(()) = self.roles.changed() => {}
            () = sleep_until(self.forwarder.registry.clock().instant(until)) => {}
        }
    }
}
