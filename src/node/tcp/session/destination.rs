//! Where the publishes of a session go, and those that wait to go there.

use std::sync::Arc;

use bytes::BytesMut;
use grapevine_broker::KeyExtractor;
use grapevine_protocol::Verb;
use grapevine_storage::Batch;

use crate::gateway::relay::Relay;
use crate::topic::Topic;

/// Where a session's publishes go. Those that wait are sent at the end of the turn at the latest.
#[derive(Default)]
pub(super) enum Destination {
    /// No publish waits. The topic of the next one decides.
    #[default]
    Undecided,
    /// This node stores the session's batch.
    ThisNode(PendingPublish),
    /// The topic's home, another node, stores it.
    Home(HomeRequest),
    /// A gateway's own node takes no publishes, so those of all topics go to another node. This
    /// outlasts the turn.
    Relay {
        relay: Box<Relay>,
        /// The commands that the own node has just refused.
        again: Option<Again>,
    },
}

/// Commands that must run again, with all that follow them.
pub(super) struct Again {
    /// Those of the last turn, which have left the input.
    pub(super) earlier: BytesMut,
    /// Where those of this turn begin in the input.
    pub(super) from: usize,
}

/// The publishes whose messages are in the session's batch.
pub(super) struct PendingPublish {
    pub(super) topic: Arc<Topic>,
    pub(super) extractor: Option<Arc<KeyExtractor>>,
    pub(super) commands: Commands,
}

/// The commands whose messages are one batch: successive PUBs, one MPUB or one DPUB.
#[derive(Clone, Copy)]
pub(super) struct Commands {
    pub(super) verb: Verb,
    /// Number of commands to acknowledge.
    pub(super) count: usize,
    /// Where the first of them begins in the input.
    pub(super) from: usize,
}

/// The publishes of one topic that go to its home together.
pub(super) struct HomeRequest {
    pub(super) last: PendingPublish,
    pub(super) earlier: EarlierBatches,
    /// Whether it takes no more publishes, so that the turn must end.
    pub(super) is_full: bool,
}

/// Complete batches that wait to be forwarded with the next one, and the commands of each.
#[derive(Default)]
pub(super) struct EarlierBatches {
    batches: Vec<Batch>,
    commands: Vec<Commands>,
    bytes: usize,
}

impl Destination {
    /// The destination of the first publish of a batch.
    pub(super) fn of(topic: Arc<Topic>, commands: Commands, stores_here: bool) -> Self {
        let extractor = topic.keys().extractor();
        let pending = PendingPublish { topic, extractor, commands };
        if stores_here { Self::ThisNode(pending) } else { Self::Home(HomeRequest::new(pending)) }
    }

    /// Whether publishes were collected that are neither stored nor on their way.
    pub(super) fn has_unsent(&self) -> bool {
        match self {
            Self::Undecided => false,
            Self::ThisNode(_) | Self::Home(_) => true,
            Self::Relay { relay, .. } => !relay.is_empty(),
        }
    }

    /// Whether the publishes that wait fill a request to their home.
    pub(super) const fn is_full(&self) -> bool {
        matches!(self, Self::Home(HomeRequest { is_full: true, .. }))
    }

    /// Finds the keys of the messages in the session's batch, if their topic needs that.
    pub(super) fn extractor(&self) -> Option<&KeyExtractor> {
        match self {
            Self::ThisNode(pending) | Self::Home(HomeRequest { last: pending, .. }) => {
                pending.extractor.as_deref()
            }
            Self::Undecided | Self::Relay { .. } => None,
        }
    }
}

impl PendingPublish {
    pub(super) fn is_for(&self, topic: &str) -> bool {
        **self.topic.name() == *topic
    }

    /// Counts a further command, if its message may join the same batch.
    pub(super) fn join(&mut self, verb: Verb) -> bool {
        let may_join = verb == Verb::Pub && self.commands.verb == Verb::Pub;
        if may_join {
            self.commands.count += 1;
        }
        may_join
    }
}

impl HomeRequest {
    pub(super) fn new(last: PendingPublish) -> Self {
        Self { last, earlier: EarlierBatches::default(), is_full: false }
    }

    /// Its size together with the session's `batch`.
    pub(super) fn bytes_with(&self, batch: &Batch) -> usize {
        self.earlier.bytes + batch.bytes()
    }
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

    pub(super) fn into_parts(self) -> (Vec<Batch>, Vec<Commands>) {
        (self.batches, self.commands)
    }
}
