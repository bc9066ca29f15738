//! Publishes to a topic whose home is another node.
//!
//! The commands for one topic that have arrived together go to the home together. The session runs
//! no later command until they are answered, so nothing passes a batch that is tried again.

use std::sync::Arc;

use grapevine_protocol::{ClientError, Verb, frame};
use grapevine_storage::Batch;

use super::Session;
use super::publish::{Commands, PendingPublish};
use crate::node::topic::Topic;
use crate::node::{StoreError, forward};

/// Maximum number of commands in a turn whose publishes are forwarded.
const FORWARDED_COMMANDS_MAX: usize = 8_192;

/// Complete batches that wait to be forwarded with the next one, and the commands of each.
#[derive(Default)]
pub(super) struct EarlierBatches {
    batches: Vec<Batch>,
    commands: Vec<Commands>,
    bytes: usize,
}

impl EarlierBatches {
    pub(super) fn push(&mut self, mut batch: Batch, commands: Commands) {
        if commands.verb == Verb::Pub {
            batch.make_divisible();
        }
        self.bytes += batch.bytes();
        self.batches.push(batch);
        self.commands.push(commands);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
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

    /// Stores the pending batches at their home, and acknowledges their commands.
    pub(super) async fn forward(&mut self, pending: PendingPublish) -> Result<(), ClientError> {
        let PendingPublish { topic, commands: last, mut earlier, .. } = pending;
        earlier.push(std::mem::take(&mut self.batch), last);
        let EarlierBatches { mut batches, commands, .. } = earlier;
        self.settle_own_publishes(&topic).await?;
        let Some(registry) = self.port.registry.clone() else {
            return Err(self.refused(last.verb, &StoreError::Draining, last.from));
        };
        let lengths = Vec::from_iter(batches.iter().map(Batch::len));
        let outcome = forward::publish(&registry, &topic, &mut batches).await;
        let first_failed = commands.get(outcome.batches).copied().unwrap_or(last);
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
        self.batch = batches.pop().unwrap_or_default();
        self.batch.clear();
        match outcome.error {
            None => Ok(()),
            Some(error) => Err(self.refused(first_failed.verb, &error, first_failed.from)),
        }
    }

    /// Waits for what this node has stored in this turn, while it was still the home. If that were
    /// lost and later messages were not, the client's repeat would come after them.
    async fn settle_own_publishes(&mut self, topic: &Arc<Topic>) -> Result<(), ClientError> {
        if !self.awaiting_durability.iter().any(|(stored_in, ..)| Arc::ptr_eq(stored_in, topic)) {
            return Ok(());
        }
        self.durable().await.inspect_err(|_| self.output.clear())
    }
}
