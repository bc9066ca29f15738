//! The publishes of one turn for several topics whose homes are other nodes.
//!
//! A change of the topic does not send the publishes before it, but parks them. At the end of the
//! turn each topic gets one request, and all of these are under way at once. So a turn costs one
//! round trip, however many topics it has, and each topic keeps its order.
//!
//! After a failure that ends the connection, later publishes of other topics may be stored without
//! an answer.

use std::sync::Arc;

use grapevine_net::task::Tasks;
use grapevine_protocol::{ClientError, frame};
use grapevine_storage::Batch;

use super::Session;
use super::destination::{Commands, Destination, HomeRequest};
use super::publish::BATCH_BYTES_MAX;
use crate::StoreError;
use crate::forward::{self, Outcome};
use crate::topic::Topic;

/// The parked publishes. There are none between two turns.
#[derive(Default)]
pub(super) struct Parked {
    requests: Vec<(Arc<Topic>, Vec<Batch>)>,
    /// All their batches, in the order of their commands.
    batches: Vec<ParkedBatch>,
    bytes: usize,
}

/// What is needed to answer the commands of one parked batch.
struct ParkedBatch {
    /// The index of its request, and its own among the batches of that.
    request: usize,
    place: usize,
    commands: Commands,
    messages: usize,
    /// The length of the output with the answers to the earlier commands that this node has stored.
    output_bytes: usize,
}

impl Parked {
    pub(super) const fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) fn has(&self, topic: &Arc<Topic>) -> bool {
        self.request_of(topic).is_some()
    }

    fn request_of(&self, topic: &Arc<Topic>) -> Option<usize> {
        self.requests.iter().position(|(parked, _)| parked.name() == topic.name())
    }

    fn push(&mut self, topic: &Arc<Topic>, batch: Batch, commands: Commands, output_bytes: usize) {
        let request = self.request_of(topic).unwrap_or_else(|| {
            self.requests.push((Arc::clone(topic), Vec::new()));
            self.requests.len() - 1
        });
        let (_, batches) = &mut self.requests[request];
        let place = batches.len();
        let messages = batch.len();
        self.batches.push(ParkedBatch { request, place, commands, messages, output_bytes });
        self.bytes += batch.bytes();
        batches.push(batch);
    }
}

impl Session {
    /// Clears the way for a publish to another topic, without waiting for a home.
    pub(super) async fn set_batch_aside(&mut self) -> Result<(), ClientError> {
        // A consumer's output has more than `OK`s.
        let is_publisher = self.subscription.is_none() && self.legs.is_none();
        let bytes = match &self.destination {
            Destination::Home(request) => request.bytes_with(&self.batch),
            Destination::ThisNode(_) => 0,
            Destination::Undecided | Destination::Relay { .. } => return self.store_batch().await,
        };
        if !is_publisher || self.parked.bytes + bytes > BATCH_BYTES_MAX {
            return self.store_batch().await;
        }
        if self.under_way.is_some() {
            Box::pin(self.await_home()).await?;
        }
        self.store_or_park().await
    }

    /// Stores the session's batch here, or parks it for its home.
    pub(super) async fn store_or_park(&mut self) -> Result<(), ClientError> {
        if let Destination::Home(_) = self.destination
            && let Destination::Home(request) = std::mem::take(&mut self.destination)
        {
            return Box::pin(self.park_request(request)).await;
        }
        self.store_pending().await
    }

    async fn park_request(&mut self, request: HomeRequest) -> Result<(), ClientError> {
        let HomeRequest { last, mut earlier, .. } = request;
        earlier.push(std::mem::take(&mut self.batch), last.commands);
        self.settle_own_publishes(&last.topic).await?;
        let (batches, commands) = earlier.into_parts();
        for (batch, commands) in batches.into_iter().zip(commands) {
            self.parked.push(&last.topic, batch, commands, self.output.len());
        }
        Ok(())
    }

    /// Stores the parked publishes at their homes, and answers them up to a failure that ends the
    /// connection.
    pub(super) async fn send_parked(&mut self) -> Result<(), ClientError> {
        let Parked { requests, batches, .. } = std::mem::take(&mut self.parked);
        let topics = Vec::from_iter(requests.iter().map(|(topic, _)| Arc::clone(topic)));
        self.awaiting.begin_syncs(); // the syncs at this node need not wait for the homes
        let outcomes = self.forward_all(requests).await;
        self.has_responses = true;
        // The answers of the batches that were stored here go between those of the homes.
        let earlier_output = self.output.split();
        let mut copied = 0;
        for ParkedBatch { request, place, commands, messages, output_bytes } in batches {
            self.output.extend_from_slice(&earlier_output[copied..output_bytes]);
            copied = output_bytes;

            let outcome = &outcomes[request];
            let error = outcome.error.as_ref().filter(|_| place >= outcome.batches);
            // Only a batch of PUBs is stored in part, and there each message is a command.
            let is_in_part = place == outcome.batches;
            let in_part = if is_in_part { outcome.messages.min(commands.count - 1) } else { 0 };
            let (acknowledged, stored) =
                if error.is_some() { (in_part, in_part) } else { (commands.count, messages) };
            if stored > 0 {
                self.client.count_published(topics[request].name(), stored as u64);
            }

            let answers_at = self.output.len();
            for _ in 0..acknowledged {
                frame::response(&mut self.output, frame::OK);
            }
            if let Some(error) = error {
                if !self.goes_on_after(error) {
                    self.destination = Destination::Undecided;
                    self.batch.clear();
                }
                self.refuse(Commands { count: commands.count - acknowledged, ..commands }, error)?;
            }
            self.awaiting.make_room(answers_at, self.output.len() - answers_at);
        }
        self.output.extend_from_slice(&earlier_output[copied..]);
        Ok(())
    }

    /// Sends all requests at once. Returns the outcome of each.
    async fn forward_all(&self, requests: Vec<(Arc<Topic>, Vec<Batch>)>) -> Vec<Outcome> {
        let Some(forwarder) = &self.port.forwarder else {
            return requests.iter().map(|_| Outcome::failed(StoreError::Draining)).collect();
        };
        let unanswered = requests.iter().map(|_| Outcome::failed(StoreError::NoAnswer));
        let mut outcomes = Vec::from_iter(unanswered);
        let mut tasks = Tasks::default();
        for (index, (topic, mut batches)) in requests.into_iter().enumerate() {
            let forwarder = Arc::clone(forwarder);
            tasks.spawn(async move {
                (index, forward::publish(&forwarder, &topic, &mut batches).await)
            });
        }
        while let Some(joined) = tasks.join_next().await {
            if let Ok((index, outcome)) = joined {
                outcomes[index] = outcome;
            }
        }
        outcomes
    }
}
