//! Runs SUB, delivers messages, and applies a consumer's answers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use grapevine_broker::{
    ConsumerId, ConsumerSettings, Locality, Now, PullLimits, Pulled, SubscribeError, Unanswered,
    Wakes,
};
use grapevine_protocol::{
    ChannelName, ClientError, ClientState, MessageId, Moment, TopicName, Verb, frame,
};
use tracing::error;

use super::{PULL_BYTES_MAX, Session};
use crate::node::topic::{Core, Topic};

/// Maximum number of messages in a pull. Limits the time that the topic's lock is held.
const PULL_MESSAGES_MAX: u64 = 512;

/// Maximum number of attempts to subscribe to an ephemeral channel that is being deleted.
const SUBSCRIBE_TRIES_MAX: usize = 10;

/// A consumer's answer that waits for the topic's lock.
pub(super) enum Answer {
    Finish(MessageId),
    Requeue(MessageId, Duration),
    Touch(MessageId),
    Ready(u64),
}

/// The topic and the channel of a subscription.
pub(super) struct Subscription {
    pub(super) topic: Arc<Topic>,
    pub(super) channel: ChannelName,
}

impl Session {
    pub(super) async fn subscribe(
        &mut self,
        topic: &str,
        channel: &str,
    ) -> Result<(), ClientError> {
        if self.auth.is_some() {
            Box::pin(self.permit(Verb::Sub, topic, channel)).await?;
        }
        let topic = TopicName::new(topic).map_err(ClientError::sub_failed)?;
        let channel = ChannelName::new(channel).map_err(ClientError::sub_failed)?;
        let mut result = Err(SubscribeError::Exiting);
        for _ in 0..SUBSCRIBE_TRIES_MAX {
            let found = self.registry.topic(&topic).await.map_err(ClientError::sub_failed)?;
            crate::node::tcp::pacemaker::before_waiting().await;
            found.create_channel(&channel);
            result = found.subscribe(&channel, self.consumer_settings());
            match result {
                Err(SubscribeError::Exiting) => tokio::task::yield_now().await,
                Err(SubscribeError::TooManyConsumers(_)) => break,
                Ok(()) => {
                    self.subscribed(found, channel);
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

    pub(super) fn subscribed(&mut self, topic: Arc<Topic>, channel: ChannelName) {
        self.client.set_subscription(topic.name().clone(), channel.clone());
        self.client.set_state(3);
        self.gate.state = ClientState::Subscribed;
        self.subscription = Some(Subscription { topic, channel });
        self.respond(frame::OK);
    }

    pub(super) fn consumer_settings(&self) -> ConsumerSettings {
        // An empty zone matches nothing. Otherwise clients without a zone would count as local.
        let is_here = |ours: &String, theirs: &String| !ours.is_empty() && ours == theirs;
        let locality = match &self.options.place {
            Some((zone, _)) if is_here(zone, &self.settings.topology_zone) => Locality::Zone,
            Some((_, region)) if is_here(region, &self.settings.topology_region) => {
                Locality::Region
            }
            Some(_) | None => Locality::Global,
        };
        ConsumerSettings {
            id: self.client.id,
            signal: Arc::clone(&self.client.wake) as Arc<dyn grapevine_broker::Signal>,
            msg_timeout: self.settings.msg_timeout,
            sample_rate: u8::try_from(self.settings.sample_rate).unwrap_or(0),
            locality,
            seed: self.client.id.0 ^ u64::from_le_bytes(self.client.connect_ts.to_le_bytes()),
        }
    }

    /// Queues an answer. The next pull applies it under the same lock.
    pub(super) fn answer(&mut self, answer: Answer) -> Result<(), ClientError> {
        self.store_batch()?;
        self.answers.push(answer);
        Ok(())
    }

    /// Applies the queued answers without a pull, before a response that must follow them.
    pub(super) fn apply_answers(&mut self) {
        let Some(subscription) = &self.subscription else {
            return;
        };
        if self.answers.is_empty() {
            return;
        }
        let (channel, id) = (&subscription.channel, self.client.id);
        let (answers, output) = (&mut self.answers, &mut self.output);
        let now = self.registry.now();
        let refused = subscription.topic.with_at(now, |core, now, wakes| {
            refuse(answers, (core, now, wakes), channel, id, output)
        });
        self.has_responses |= refused;
    }

    /// Applies the queued answers, then pulls as many messages as the client may have.
    pub(crate) fn deliver(&mut self) -> io::Result<()> {
        self.pulled = Pulled::default();
        let Some(subscription) = &self.subscription else {
            return Ok(());
        };
        let (channel, id) = (&subscription.channel, self.client.id);
        let (answers, output) = (&mut self.answers, &mut self.output);
        let room = PULL_BYTES_MAX.saturating_sub(output.len()).max(1);
        let limits = PullLimits { messages_max: PULL_MESSAGES_MAX, bytes_max: room };
        let now = self.registry.now();
        let (refused, pulled) = subscription.topic.with_at(now, |core, now, wakes| {
            let refused = refuse(answers, (core, now, wakes), channel, id, output);
            let pulled = core.pull(channel, id, limits, now, wakes, &mut |message| {
                frame::message(
                    output,
                    message.timestamp,
                    message.attempts,
                    message.id,
                    message.body,
                );
            });
            (refused, pulled)
        });
        self.has_responses |= refused;
        match pulled {
            Ok(pulled) => self.pulled(pulled, now.mono),
            Err(error) => {
                let topic = subscription.topic.name();
                error!(%topic, %channel, %error, "cannot read the topic log");
                return Err(error);
            }
        }
        Ok(())
    }

    pub(super) fn pulled(&mut self, pulled: Pulled, now: Moment) {
        self.pulled = pulled;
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
                subscription.topic.park(&subscription.channel, self.client.id)
            }
            Some(_) | None => true,
        }
    }

    /// Lets new messages wake other consumers, while this client does not read.
    pub(crate) fn unpark(&self) {
        if let Some(subscription) = &self.subscription {
            subscription.topic.unpark(&subscription.channel, self.client.id);
        }
    }
}

/// Applies FIN, REQ, TOUCH and RDY. Writes an error frame for each failure; `true` if any.
fn refuse(
    answers: &mut Vec<Answer>,
    (core, now, wakes): (&mut Core, Now, &mut Wakes),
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
            Answer::Finish(id) => {
                (Verb::Fin, id, number(&id).and_then(|id| core.finish(channel, by, id, now)))
            }
            Answer::Requeue(id, delay) => (
                Verb::Req,
                id,
                number(&id).and_then(|id| core.requeue(channel, by, id, delay, now, wakes)),
            ),
            Answer::Touch(id) => {
                (Verb::Touch, id, number(&id).and_then(|id| core.touch(channel, by, id, now)))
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
