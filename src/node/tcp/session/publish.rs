//! Runs PUB, MPUB and DPUB. Successive messages to one topic are stored together.

use std::sync::Arc;

use grapevine_broker::{Named, PublishError};
use grapevine_protocol::{ClientError, Messages, TopicName, Verb, frame};

use super::Session;
use super::destination::{Commands, Destination, HomeRequest};
use crate::StoreError;
use crate::topic::{Topic, push_with_keys};

/// Size in bytes at which a batch is stored, even if more messages could be added.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;

impl Session {
    /// Adds a message to the batch. The batch is stored and acknowledged at the end of the turn at
    /// the latest.
    pub(super) async fn publish(
        &mut self,
        verb: Verb,
        topic: &str,
        body: &[u8],
        deliver_at: i64,
    ) -> Result<(), ClientError> {
        if !self.answers.is_empty() {
            self.apply_answers();
        }
        if !self.is_permitted(verb, topic) {
            Box::pin(self.permit(verb, topic, "")).await?;
        }
        self.check_words(verb).await?;
        self.prepare_batch(verb, topic).await?;
        let extractor = self.destination.extractor();
        match self.decoder.words() {
            [] if extractor.is_none() => self.batch.push(body, deliver_at),
            words => {
                let named = Named::in_words(verb, words)?;
                push_with_keys(&mut self.batch, body, deliver_at, extractor, named);
            }
        }
        match self.batch.bytes() > BATCH_BYTES_MAX {
            true => self.store_full_batch().await,
            false => Ok(()),
        }
    }

    /// Stores the messages of an MPUB.
    pub(super) async fn publish_many(
        &mut self,
        topic: &str,
        messages: Messages<'_>,
    ) -> Result<(), ClientError> {
        self.check_words(Verb::Mpub).await?;
        if Named::in_words(Verb::Mpub, self.decoder.words())?.has_id() {
            // It may be refused below, and the publishes before it must be answered first.
            self.store_batch().await?;
        }
        self.prepare_batch(Verb::Mpub, topic).await?;
        let extractor = self.destination.extractor();
        let named = Named::in_words(Verb::Mpub, self.decoder.words())?;
        if extractor.is_some_and(|it| it.has_ids) && named.has_id() {
            self.destination = Destination::Undecided;
            return Err(ClientError::publish_failed(
                Verb::Mpub,
                "one id= cannot name several messages",
            ));
        }
        for body in messages {
            push_with_keys(&mut self.batch, body, 0, extractor, named);
        }
        if self.may_forward_more() { Ok(()) } else { self.store_full_batch().await }
    }

    /// Stores a batch that takes no more messages, or leaves it to the end of the turn, which then
    /// comes at once.
    async fn store_full_batch(&mut self) -> Result<(), ClientError> {
        if self.may_read_ahead()
            && let Destination::Home(request) = &mut self.destination
        {
            request.is_full = true;
            return Ok(());
        }
        self.set_batch_aside().await
    }

    /// Whether the pending publishes go to their home, and may wait for more to go with them.
    pub(super) fn may_forward_more(&self) -> bool {
        let Destination::Home(request) = &self.destination else { return false };
        request.bytes_with(&self.batch) < BATCH_BYTES_MAX
    }

    /// Refuses a publish whose key or id is unclear, after the publishes before it are answered.
    pub(super) async fn check_words(&mut self, verb: Verb) -> Result<(), ClientError> {
        let words = self.decoder.words();
        if !words.is_empty()
            && let Err(error) = Named::in_words(verb, words)
        {
            self.store_batch().await?;
            return Err(error);
        }
        Ok(())
    }

    /// Prepares a batch for `topic`. Sets the old batch aside if its topic or command differs.
    pub(super) async fn prepare_batch(
        &mut self,
        verb: Verb,
        topic: &str,
    ) -> Result<(), ClientError> {
        if self.join_pending(verb, topic) {
            return Ok(());
        }
        if self.destination.has_unsent() {
            self.set_batch_aside().await?;
        }
        let topic = self.topic(verb, topic).await?;
        let commands = Commands { verb, count: 1, from: self.command_at };
        // If this node has just become the home, the new publish must not pass the parked ones.
        let stores_here = topic.stores_here() && !self.parked.has(&topic);
        self.destination = Destination::of(topic, commands, stores_here);
        Ok(())
    }

    /// Adds the current command to the pending ones, if it may be sent with them.
    fn join_pending(&mut self, verb: Verb, topic: &str) -> bool {
        match &mut self.destination {
            Destination::ThisNode(pending) => pending.is_for(topic) && pending.join(verb),
            Destination::Home(request) if request.last.is_for(topic) => {
                if !request.last.join(verb) {
                    let next = Commands { verb, count: 1, from: self.command_at };
                    let commands = std::mem::replace(&mut request.last.commands, next);
                    request.earlier.push(std::mem::take(&mut self.batch), commands);
                }
                true
            }
            Destination::Home(_) | Destination::Undecided | Destination::Relay { .. } => false,
        }
    }

    /// The topic to publish to, created if it does not exist.
    pub(super) async fn topic(
        &mut self,
        verb: Verb,
        name: &str,
    ) -> Result<Arc<Topic>, ClientError> {
        let Some(registry) = self.port.registry.as_ref().filter(|it| !it.is_draining()) else {
            return Err(self.refused(verb, &StoreError::Draining, self.command_at));
        };
        if let Err(error) = registry.check_disk_answers(name) {
            return Err(self.refused(verb, &error, self.command_at));
        }
        if let Some(recent) = &self.recent
            && **recent.name() == *name
            && !recent.is_exiting()
        {
            return Ok(Arc::clone(recent));
        }
        let name =
            TopicName::new(name).map_err(|error| ClientError::publish_failed(verb, error))?;
        registry.wait_for_policies().await;
        let topic = registry.topic(&name).await;
        let topic = topic.map_err(|error| self.refused(verb, &error.into(), self.command_at))?;
        self.recent = Some(Arc::clone(&topic));
        Ok(topic)
    }

    /// Checks permissions and creates the topic before the body of an MPUB is read, as in nsqd.
    pub(super) async fn mpub_started(&mut self, topic: &str) -> Result<(), ClientError> {
        // An MPUB goes to another node together with the publishes before it.
        let joins_earlier = match &self.destination {
            Destination::Relay { .. } => true,
            Destination::Home(request) => request.last.is_for(topic) && self.may_forward_more(),
            Destination::Undecided | Destination::ThisNode(_) => false,
        };
        if !joins_earlier && self.destination.has_unsent() {
            self.set_batch_aside().await?;
        }
        if !self.is_permitted(Verb::Mpub, topic) {
            Box::pin(self.permit(Verb::Mpub, topic, "")).await?;
        }
        if !joins_earlier {
            self.topic(Verb::Mpub, topic).await?;
        }
        Ok(())
    }

    /// Stores the batch, here, at its home or through the relay, and acknowledges its commands and
    /// all publishes before them.
    pub(super) async fn store_batch(&mut self) -> Result<(), ClientError> {
        if !self.parked.is_empty() {
            let stored = Box::pin(self.store_or_park()).await;
            return Box::pin(self.await_home()).await.and(stored);
        }
        if self.awaits_home() {
            Box::pin(self.await_home()).await?;
        }
        self.store_pending().await
    }

    /// The same for the session's batch alone.
    pub(super) async fn store_pending(&mut self) -> Result<(), ClientError> {
        if !self.destination.has_unsent() {
            return Ok(());
        }
        let pending = match std::mem::take(&mut self.destination) {
            Destination::Undecided => return Ok(()),
            Destination::ThisNode(pending) => pending,
            Destination::Home(request) => return Box::pin(self.forward(request)).await,
            Destination::Relay { relay, again } => {
                self.destination = Destination::Relay { relay, again };
                return Box::pin(self.flush_relay()).await;
            }
        };
        // The home may have moved since the batch began, or may move until the topic is locked.
        if !pending.topic.stores_here() {
            return Box::pin(self.forward(HomeRequest::new(pending))).await;
        }
        // If the earlier messages of a key were lost and these were not, the client's repeat would
        // come after them.
        if pending.extractor.is_some() && self.awaiting.has_from_earlier_turn(&pending.topic) {
            Box::pin(self.durable()).await.inspect_err(|_| self.batch.clear())?;
        }
        let Commands { verb, count, from } = pending.commands;
        let sent = self.batch.len();
        if verb == Verb::Pub {
            self.batch.make_divisible();
        }
        let stored = pending.topic.commit(&mut self.batch).await;
        if matches!(stored, Err(StoreError::Publish(PublishError::NotHome))) {
            return Box::pin(self.forward(HomeRequest::new(pending))).await;
        }
        let name = pending.topic.name();
        // An ephemeral topic drops what does not fit, and still says OK.
        let refused = if name.is_ephemeral() { 0 } else { sent - self.batch.taken() };
        self.batch.clear();
        let stored = match stored {
            Ok(stored) => stored,
            Err(error) => return self.refuse(pending.commands, &error),
        };
        self.client.count_published(name, (sent - refused) as u64);
        if stored.must_wait(&pending.topic) {
            self.awaiting.push(Arc::clone(&pending.topic), verb, stored, self.output.len());
        }
        for _ in refused..count {
            frame::response(&mut self.output, frame::OK);
        }
        self.has_responses = true;
        if refused == 0 {
            return Ok(());
        }
        self.refuse(Commands { verb, count: refused, from }, &StoreError::full_queue(name))
    }

    /// Whether the connection takes further commands after publishes have failed with this error.
    pub(super) const fn goes_on_after(&self, error: &StoreError) -> bool {
        self.settings.precise_errors && matches!(error, StoreError::Publish(PublishError::Full(_)))
    }

    /// Answers each of these commands with the error, if the connection goes on after it.
    pub(super) fn refuse(
        &mut self,
        commands: Commands,
        error: &StoreError,
    ) -> Result<(), ClientError> {
        if !self.goes_on_after(error) {
            return Err(self.refused(commands.verb, error, commands.from));
        }
        let error = ClientError::publish_failed(commands.verb, error.reason());
        for _ in 0..commands.count {
            frame::error(&mut self.output, &error);
        }
        self.has_responses = true;
        Ok(())
    }
}
