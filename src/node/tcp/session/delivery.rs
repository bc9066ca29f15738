//! Runs SUB, delivers messages, and applies a consumer's answers.
//!
//! A connection joins the line of waiting consumers only after its output is written. So one whose
//! client does not read is never woken for a message that another could take.
//!
//! New messages are never held back for `output_buffer_timeout`, but redelivered ones may be.
//! `docs/decisions/0004-flush-when-nothing-more.md` says why.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use grapevine_broker::{
    ConsumerId, ConsumerSettings, DiskReads, Now, Pull, PullLimits, Pulled, SubscribeError,
    Topology, Unanswered, Wakes, WorkerState,
};
use grapevine_leases::JobLease;
use grapevine_protocol::{
    ChannelName, ClientError, ClientState, MessageId, Moment, TopicName, Verb, frame,
};
use tokio::sync::OwnedSemaphorePermit;
use tracing::error;

use super::other_nodes::OtherNodes;
use super::{PULL_BYTES_MAX, Session};
use crate::gateway::legs::Legs;
use crate::gateway::words::{
    COUNTED, END_ISOLATION, ISOLATE, LookupLeg, NODE_SCOPE, NOT_COUNTED, UNSEEN, lease_in,
    of_lease, of_timestamp, taken_lease_in, worker_in,
};
use crate::health::DISK_HANGS;
use crate::topic::{Core, Topic};

/// Maximum number of messages in a pull. Limits the time that the topic's lock is held.
const PULL_MESSAGES_MAX: u64 = 512;

/// Maximum number of attempts to subscribe to an ephemeral channel that is being deleted.
const SUBSCRIBE_ATTEMPTS_MAX: usize = 10;

/// A consumer's answer that waits for the topic's lock.
#[derive(Clone, Copy)]
pub(crate) enum Answer {
    Finish(MessageId),
    Requeue(MessageId, Duration),
    /// A gateway gives back a message that its client has not seen.
    Unseen(MessageId),
    Touch(MessageId),
    Ready(u64),
    /// A gateway reports the state of its client.
    Worker(WorkerState),
    /// A gateway has taken the lease of a message over.
    LeaseTaken(MessageId),
}

impl Answer {
    /// The message that it is about.
    pub(crate) const fn message(self) -> Option<MessageId> {
        match self {
            Self::Finish(id) | Self::Requeue(id, _) | Self::Unseen(id) | Self::Touch(id) => {
                Some(id)
            }
            Self::Ready(_) | Self::Worker(_) | Self::LeaseTaken(_) => None,
        }
    }
}

/// The topic and the channel of a subscription.
pub(super) struct Subscription {
    pub(super) topic: Arc<Topic>,
    pub(super) channel: ChannelName,
    pub(super) other_nodes: OtherNodes,
    /// For the leg of a lookup consumer at another node: its place among such legs.
    _place: Option<OwnedSemaphorePermit>,
}

impl Session {
    pub(super) async fn subscribe(
        &mut self,
        topic: &str,
        channel: &str,
    ) -> Result<(), ClientError> {
        if self.auth.is_some() {
            Box::pin(self.permit(Verb::Sub, topic, channel)).await?;
            self.watch_permit(topic, channel);
        }
        let topic = TopicName::new(topic).map_err(ClientError::sub_failed)?;
        let channel = ChannelName::new(channel).map_err(ClientError::sub_failed)?;
        if let Some(gateway) = &self.port.gateway {
            let legs = Legs::open(gateway, &self.client, self.secret(), topic, channel);
            self.legs = Some(Box::new(Box::pin(legs).await?));
            self.subscribed();
            return Ok(());
        }
        let registry = self.port.registry.clone().ok_or(ClientError::sub_failed("exiting"))?;
        // A gateway finds the next home itself, and needs no error for that.
        if registry.has_given_up_home(&topic) && self.decoder.words() != NODE_SCOPE {
            return Err(ClientError::sub_failed(DISK_HANGS));
        }
        Box::pin(registry.wait_for_settings()).await;
        let lookup_leg = LookupLeg::read(self.decoder.words());
        if let Some((leg, consumers)) = lookup_leg.zip(self.port.lookup_consumers.clone()) {
            Box::pin(self.subscribe_lookup_leg(&consumers, leg, topic, channel)).await?;
            self.subscribed();
            return Ok(());
        }
        let mut result = Err(SubscribeError::Exiting);
        for _ in 0..SUBSCRIBE_ATTEMPTS_MAX {
            let found = registry.topic(&topic).await.map_err(ClientError::sub_failed)?;
            found.channels().create_for_consumer(&channel).await;
            // A leg stands for a consumer of all nodes, or of a home, which is one queue for all.
            if self.settings.rings {
                Box::pin(found.channels().share(&channel)).await;
            }
            result = found.channels().subscribe(&channel, self.consumer_settings());
            match result {
                Err(SubscribeError::Exiting) => tokio::task::yield_now().await,
                Err(SubscribeError::TooManyConsumers(_)) => break,
                Ok(()) => {
                    self.keep_subscription(found, channel, None);
                    Box::pin(self.subscribe_at_other_nodes()).await?;
                    self.subscribed();
                    return Ok(());
                }
            }
        }
        Err(match result {
            Err(SubscribeError::TooManyConsumers(limit)) => {
                ClientError::too_many_consumers(&topic, &channel, limit as u64)
            }
            Err(SubscribeError::Exiting) | Ok(()) => ClientError::sub_failed("exiting"),
        })
    }

    pub(super) fn keep_subscription(
        &mut self,
        topic: Arc<Topic>,
        channel: ChannelName,
        place: Option<OwnedSemaphorePermit>,
    ) {
        self.client.set_subscription(topic.name().clone(), channel.clone());
        let other_nodes = OtherNodes::default();
        self.subscription = Some(Subscription { topic, channel, other_nodes, _place: place });
    }

    fn subscribed(&mut self) {
        self.client.set_state(ClientState::Subscribed);
        self.protocol.state = ClientState::Subscribed;
        self.respond(frame::OK);
    }

    pub(super) fn consumer_settings(&self) -> ConsumerSettings {
        let options = &self.port.options;
        let node = Topology::new(&options.server.topology_zone, &options.server.topology_region);
        let client = Topology::new(&self.settings.topology_zone, &self.settings.topology_region);
        let is_leg = !self.settings.origin.is_empty();
        let locality = match is_leg {
            true => node.locality_of_leg(client),
            false => node.locality_of_client(client, options.is_topology_aware),
        };
        self.client.wake.set_at_own_gateway(self.port.behind.is_some());
        ConsumerSettings {
            id: self.client.id,
            signal: Arc::clone(&self.client.wake) as Arc<dyn grapevine_broker::Signal>,
            msg_timeout: self.settings.msg_timeout,
            sample_rate: u8::try_from(self.settings.sample_rate).unwrap_or(0),
            locality,
            is_topology_aware: options.is_topology_aware,
            seed: rand::random(),
        }
    }

    /// The meaning of a REQ. Only a gateway's leg can say that nobody has seen the message.
    pub(super) fn requeue(&self, id: MessageId, delay: Duration) -> Answer {
        if self.settings.rings && self.decoder.words() == UNSEEN {
            Answer::Unseen(id)
        } else {
            Answer::Requeue(id, delay)
        }
    }

    /// Takes the word of a NOP with which a gateway describes its client. Returns what the channel
    /// must know of it.
    pub(super) fn take_words_of_leg(&mut self) -> Option<Answer> {
        match self.decoder.words() {
            COUNTED => self.client.wake.set_counted_elsewhere(false),
            NOT_COUNTED => self.client.wake.set_counted_elsewhere(true),
            _ if !self.settings.rings || self.subscription.is_none() => {}
            words => {
                if let Some(state) = worker_in(words) {
                    self.notifier.enable_isolation();
                    return Some(Answer::Worker(state));
                }
                if let Some(lease) = lease_in(words, self.port.clock.moment()) {
                    self.pass_on_lease(lease);
                }
                return taken_lease_in(words).map(Answer::LeaseTaken);
            }
        }
        None
    }

    /// Passes the state of a lease from a standalone gateway to all nodes.
    fn pass_on_lease(&self, lease: JobLease) {
        let Some(Subscription { topic, channel, .. }) = &self.subscription else { return };
        let Some(registry) = &self.port.registry else { return };
        // Only a node begins a lease. Another leg may have brought the outcome already.
        let known = registry.executor().lease(topic.name(), channel, lease.id());
        if known.is_some_and(|it| it.serial() == lease.serial() && it.outcome().is_none()) {
            registry.executor().report_leases(topic.name(), channel, &[lease]);
        }
    }

    /// The topic of the subscription.
    pub(crate) fn subscribed_topic(&self) -> Option<&Arc<Topic>> {
        self.subscription.as_ref().map(|subscription| &subscription.topic)
    }

    /// Applies the queued answers without a pull, before a response that must follow them.
    pub(super) fn apply_answers(&mut self) {
        if let Some(legs) = &mut self.legs {
            self.has_responses |= legs.answer(&mut self.answers, &mut self.output);
        }
        let Some(subscription) = &self.subscription else {
            return;
        };
        if self.answers.is_empty() {
            return;
        }
        let channel = &subscription.channel;
        let id = self.client.id;
        let answers = &mut self.answers;
        let output = &mut self.output;
        let now = subscription.topic.now();
        let refused = subscription.topic.with_at(now, |core, now, wakes| {
            apply_locked(answers, core, now, wakes, channel, id, output)
        });
        self.has_responses |= refused;
    }

    /// Whether the last pull has ended before messages that are only on the disk.
    pub(crate) const fn wants_block(&self) -> bool {
        self.disk_reads.wants_block()
    }

    /// Reads those for the next pull.
    pub(crate) async fn read_block(&mut self) {
        match &self.subscription {
            Some(subscription) => subscription.topic.read_block(&mut self.disk_reads).await,
            None => self.disk_reads = DiskReads::default(),
        }
    }

    /// Applies the queued answers, then pulls as many messages as the client may have.
    pub(crate) fn deliver(&mut self) -> io::Result<()> {
        self.pulled = Pulled::default();
        self.deliver_from_legs();
        let Some(subscription) = &self.subscription else {
            return Ok(());
        };
        let channel = &subscription.channel;
        let id = self.client.id;
        let answers = &mut self.answers;
        let output = &mut self.output;
        let bytes_max = PULL_BYTES_MAX.saturating_sub(output.len()).max(1);
        let limits = PullLimits { messages_max: PULL_MESSAGES_MAX, bytes_max };
        let now = subscription.topic.now();
        let start = output.len();
        let (refused, notification, pulled) =
            subscription.topic.with_at(now, |core, now, wakes| {
                let refused = apply_locked(answers, core, now, wakes, channel, id, output);
                if self.notifier.reports_worker() {
                    for lease in core.take_untold_leases(channel, id) {
                        offer_lease(output, &lease, now);
                        self.has_responses = true;
                    }
                }
                if self.legs.is_some() {
                    let unanswered = core.unanswered_by(channel, id);
                    // The next turn gives the other credits to the legs.
                    self.pulled.has_more |= self.own_unanswered != unanswered;
                    self.own_unanswered = unanswered;
                }
                let pull = Pull { channel, consumer: id, limits, reads: &mut self.disk_reads };
                let pulled = core.pull_with(pull, now, wakes, &mut |message| {
                    frame::message(
                        output,
                        message.timestamp,
                        message.attempts,
                        message.id,
                        message.body,
                    );
                });
                let notified = pulled.as_ref().ok().filter(|_| self.settings.rings);
                let notification = notified.and_then(|pulled| {
                    self.notifier.after_pull(pulled, || core.listen(channel, id))
                });
                (refused, notification, pulled)
            });
        if let Some(notification) = notification {
            frame::response(output, notification.as_bytes());
        }
        self.has_responses |= refused || notification.is_some();
        match pulled {
            Ok(pulled) => {
                self.tell_isolation(&pulled, start);
                self.pulled(pulled, now.mono);
            }
            Err(error) => {
                let topic = subscription.topic.name();
                error!(%topic, %channel, %error, "cannot read the topic log");
                return Err(error);
            }
        }
        Ok(())
    }

    /// Tells a gateway when an isolation begins or ends. The pull's messages begin at `start`.
    fn tell_isolation(&mut self, pulled: &Pulled, start: usize) {
        let Some(is_isolated) = self.notifier.isolation_change(pulled) else { return };
        let messages = self.output.split_off(start);
        frame::response(&mut self.output, if is_isolated { ISOLATE } else { END_ISOLATION });
        self.output.extend_from_slice(&messages);
        self.has_responses = true;
    }

    pub(super) fn pulled(&mut self, pulled: Pulled, now: Moment) {
        self.pulled = Pulled { has_more: pulled.has_more || self.pulled.has_more, ..pulled };
        self.has_new |= pulled.fresh > 0;
        let timeout = self.settings.output_buffer_timeout;
        if pulled.count > 0 && self.flush_at.is_none() && !timeout.is_zero() {
            self.flush_at = Some(now + timeout);
        }
    }

    /// Lets the next message wake this client, after all output is written. Returns `false` if
    /// there is a message already.
    pub(crate) fn park(&mut self) -> bool {
        match &self.subscription {
            Some(subscription) if self.pulled.is_ready => {
                subscription.topic.channels().park(&subscription.channel, self.client.id)
            }
            Some(_) | None => true,
        }
    }

    /// Lets new messages wake other consumers, while this client does not read.
    pub(crate) fn unpark(&self) {
        if let Some(subscription) = &self.subscription {
            subscription.topic.channels().unpark(&subscription.channel, self.client.id);
        }
    }
}

/// Offers a lease to the gateway that has its worker.
fn offer_lease(output: &mut BytesMut, lease: &JobLease, now: Now) {
    if let Some(timestamp) = lease.timestamp() {
        frame::response(output, of_timestamp(timestamp).as_bytes());
    }
    frame::response(output, of_lease(lease, now.mono).as_bytes());
}

/// Applies FIN, REQ, TOUCH and RDY. Writes an error frame for each failure; `true` if any.
fn apply_locked(
    answers: &mut Vec<Answer>,
    core: &mut Core,
    now: Now,
    wakes: &mut Wakes,
    channel: &ChannelName,
    by: ConsumerId,
    output: &mut BytesMut,
) -> bool {
    let mut has_refused = false;
    for answer in answers.drain(..) {
        let number = |id: &MessageId| id.as_u64().ok_or(Unanswered::NotInFlight);
        let (verb, id, result) = match answer {
            Answer::Ready(count) => {
                core.set_ready(channel, by, count);
                continue;
            }
            Answer::Worker(state) => {
                core.set_worker_state(channel, by, state);
                continue;
            }
            Answer::LeaseTaken(id) => {
                let _ = number(&id).map(|id| core.leave_lease_to_gateway(channel, by, id));
                continue;
            }
            Answer::Finish(id) => {
                (Verb::Fin, id, number(&id).and_then(|id| core.finish(channel, by, id, now)))
            }
            Answer::Requeue(id, delay) => (
                Verb::Req,
                id,
                number(&id).and_then(|id| core.requeue(channel, by, id, delay, now, wakes)),
            ),
            Answer::Unseen(id) => {
                // If it has timed out meanwhile, the gateway's client must get no error for it.
                let _ = number(&id).and_then(|id| core.requeue_unseen(channel, by, id, now, wakes));
                continue;
            }
            Answer::Touch(id) => {
                (Verb::Touch, id, number(&id).and_then(|id| core.touch(channel, by, id, None, now)))
            }
        };
        if let Err(unanswered) = result {
            let reason = unanswered.to_string();
            frame::error(output, &ClientError::about_message(verb, id, &reason));
            has_refused = true;
        }
    }
    has_refused
}
