//! Publishes to a topic whose home is another node.
//!
//! The commands for one topic that have arrived together go to the home together. Until they are
//! answered, the session at most collects the next publishes. It stores, sends and answers nothing,
//! so nothing passes a batch that is tried again. A turn with several topics [parks](super::parked)
//! them, and sends their requests together.
//!
//! A large request outlasts its turn (`Session::begin_forward`), so that the node parses the next
//! publishes while the home stores these. Whatever stores, sends or answers something calls
//! `Session::await_home` first. A gateway keeps the commands of such a request, because refused
//! ones run again and go to its relay.

use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use grapevine_net::task::Tasks;
use grapevine_protocol::{ClientError, frame};
use grapevine_storage::Batch;

use super::Session;
use super::destination::{Again, Commands, Destination, HomeRequest, PendingPublish};
use crate::StoreError;
use crate::forward::{self, Forwarder, Outcome};
use crate::topic::Topic;

/// Maximum number of commands in a turn whose publishes are forwarded.
const FORWARDED_COMMANDS_MAX: usize = 8_192;

/// Size in bytes from which a request stays under way while the next publishes are read. For a
/// smaller one, the extra task would cost more than it saves.
const READ_AHEAD_BYTES_MIN: usize = 32 * 1024;

/// What is needed to answer the commands of one request to a home.
struct Unanswered {
    topic: Arc<Topic>,
    /// Those of each batch.
    commands: Vec<Commands>,
    /// The number of messages in each batch.
    lengths: Vec<usize>,
    /// Those of the last batch.
    last: Commands,
}

/// A request to a home that has outlasted the turn of its commands.
pub(super) struct UnderWay {
    unanswered: Unanswered,
    /// One task, which ends with the session.
    task: Tasks<Outcome>,
    /// At a gateway, the input of the request's turn.
    input: BytesMut,
}

impl Session {
    /// Whether the last publish went to another node. Each turn then costs a round trip, so the
    /// connection reads more at once.
    pub(crate) fn is_forwarding(&self) -> bool {
        self.recent.as_ref().is_some_and(|topic| !topic.stores_here())
    }

    /// Whether a turn that has run so many commands goes on, to fill the request to the home.
    pub(super) fn may_extend_turn(&self, commands: usize) -> bool {
        commands < FORWARDED_COMMANDS_MAX && self.may_forward_more()
    }

    /// Whether a request is still under way. The next turn must then not wait for input.
    pub(crate) const fn awaits_home(&self) -> bool {
        self.under_way.is_some()
    }

    /// Stores the pending batches at their home, and acknowledges their commands.
    pub(super) async fn forward(&mut self, request: HomeRequest) -> Result<(), ClientError> {
        let (forwarder, unanswered, mut batches) = self.take_request(request).await?;
        self.awaiting.begin_syncs(); // the syncs at this node need not wait for the home
        let outcome = forward::publish(&forwarder, &unanswered.topic, &mut batches).await;
        self.batch = batches.pop().unwrap_or_default();
        self.batch.clear();
        self.acknowledge(&unanswered, outcome)
    }

    /// Whether the pending publishes may stay under way after this turn.
    ///
    /// Not for a consumer, which may get an error between two turns.
    pub(super) fn may_read_ahead(&self) -> bool {
        let Destination::Home(request) = &self.destination else { return false };
        let is_large = request.bytes_with(&self.batch) >= READ_AHEAD_BYTES_MIN;
        // The answers to earlier commands need not wait for this home.
        let has_earlier = self.has_responses || self.awaits_home();
        (is_large || has_earlier)
            && self.parked.is_empty()
            && self.legs.is_none()
            && self.subscription.is_none()
            && !self.is_input_ended
            && !self.client.wake.is_closed()
    }

    /// Sends the pending batches to their home without waiting for the answer, so that this node
    /// reads the next publishes while the home stores these.
    pub(super) async fn begin_forward(&mut self) -> Result<(), ClientError> {
        self.await_home().await?;
        let Destination::Home(request) = std::mem::take(&mut self.destination) else {
            unreachable!("only publishes for a home are read ahead");
        };
        let (forwarder, unanswered, mut batches) = self.take_request(request).await?;
        // The next batch is likely to be as large, give or take a message.
        let bytes = batches.last().map_or(0, Batch::bytes);
        self.batch = Batch::with_capacity(bytes + bytes / 8);
        let topic = Arc::clone(&unanswered.topic);
        let mut task = Tasks::default();
        task.spawn(async move { forward::publish(&forwarder, &topic, &mut batches).await });
        self.under_way = Some(Box::new(UnderWay { unanswered, task, input: BytesMut::new() }));
        Ok(())
    }

    /// Waits for the request that is under way, or sends those that are parked, and acknowledges
    /// their commands. After a failure, the publishes that were collected meanwhile are dropped.
    pub(super) async fn await_home(&mut self) -> Result<(), ClientError> {
        if !self.parked.is_empty() {
            debug_assert!(self.under_way.is_none(), "nothing is parked behind such a request");
            return self.send_parked().await;
        }
        let Some(mut under_way) = self.under_way.take() else { return Ok(()) };
        let outcome = under_way.task.join_next().await.and_then(Result::ok);
        let outcome = outcome.unwrap_or_else(|| Outcome::failed(StoreError::NoAnswer));
        if outcome.error.as_ref().is_some_and(|error| !self.goes_on_after(error)) {
            self.destination = Destination::Undecided;
            self.batch.clear();
        }
        let result = self.acknowledge(&under_way.unanswered, outcome);
        if let Destination::Relay { again: Some(again), .. } = &mut self.destination {
            // The position is one in the input of the last turn.
            *again = Again { earlier: under_way.input.split_off(again.from), from: 0 };
        }
        result
    }

    /// Removes the commands of this turn from `input`.
    pub(super) fn consume_input(&mut self, input: &mut BytesMut, bytes: usize) {
        match &mut self.under_way {
            Some(under_way) if self.port.gateway.is_some() => {
                under_way.input = input.split_to(bytes);
            }
            _ => input.advance(bytes),
        }
    }

    /// Completes the pending batches, once all that must come before them is settled.
    async fn take_request(
        &mut self,
        request: HomeRequest,
    ) -> Result<(Arc<Forwarder>, Unanswered, Vec<Batch>), ClientError> {
        let HomeRequest { last, mut earlier, .. } = request;
        let PendingPublish { topic, commands: last, .. } = last;
        earlier.push(std::mem::take(&mut self.batch), last);
        let (batches, commands) = earlier.into_parts();
        self.settle_own_publishes(&topic).await?;
        let Some(forwarder) = self.port.forwarder.clone() else {
            return Err(self.refused(last.verb, &StoreError::Draining, last.from));
        };
        let lengths = Vec::from_iter(batches.iter().map(Batch::len));
        Ok((forwarder, Unanswered { topic, commands, lengths, last }, batches))
    }

    /// Answers the commands of a request, up to a failure that ends the connection.
    fn acknowledge(&mut self, request: &Unanswered, outcome: Outcome) -> Result<(), ClientError> {
        let Unanswered { topic, commands, lengths, last } = request;
        let first_failed = commands.get(outcome.batches).unwrap_or(last);
        // Only a batch of PUBs is stored in part, and there each message is a command.
        let in_part = outcome.messages.min(first_failed.count - 1);
        let whole = commands.iter().take(outcome.batches).map(|it| it.count).sum::<usize>();
        for _ in 0..whole + in_part {
            frame::response(&mut self.output, frame::OK);
        }
        self.has_responses = true;
        let messages = lengths.iter().take(outcome.batches).sum::<usize>() + in_part;
        if messages > 0 {
            self.client.count_published(topic.name(), messages as u64);
        }
        let Some(error) = outcome.error else { return Ok(()) };
        self.refuse(Commands { count: first_failed.count - in_part, ..*first_failed }, &error)?;
        commands.iter().skip(outcome.batches + 1).try_for_each(|later| self.refuse(*later, &error))
    }

    /// Waits for what this node has stored while it was still the home. If that were lost and later
    /// messages were not, the client's repeat would come after them.
    pub(super) async fn settle_own_publishes(
        &mut self,
        topic: &Arc<Topic>,
    ) -> Result<(), ClientError> {
        if self.awaiting.has(topic) { self.durable().await } else { Ok(()) }
    }
}
