//! The publishers of one process that wait for their answers. The shipped [`Durability`] decides
//! what they wait for.

use std::io;
use std::sync::Arc;

use grapevine_broker::BatchEnd;
use grapevine_executor::{
    Durability, DurabilityHost, Executor, Host as _, HostedTopic as _, Originals,
};
use grapevine_protocol::Moment;
use grapevine_replication::{Chapter, ReplicaTarget};
use grapevine_storage::ChapterName;

use super::process::{Machine, Polled, SimulatedTopic};

/// A publish without an answer.
#[derive(Debug)]
pub(crate) struct Publish {
    pub(crate) topic: u32,
    /// All its messages, also the repeats.
    pub(crate) numbers: Vec<u64>,
    /// The messages that were stored.
    pub(crate) stored: Vec<u64>,
    /// The ids of its repeats, as the ledgers of replicas and homes know them.
    pub(crate) repeats: Vec<u64>,
    /// The wait of its batch. Only a planted bug stores a publish as several batches.
    pub(crate) waits: Vec<Durability<Polled>>,
    /// Whether a step has made it wait.
    pub(crate) has_waited: bool,
    /// Since when it has waited (ns of the run); `None` until its first step.
    pub(crate) waits_since: Option<u64>,
    /// With homes: the attempt that gets the answer.
    pub(crate) attempt: Option<u32>,
}

impl Publish {
    /// A publish of which nothing is stored yet.
    pub(crate) const fn new(topic: u32, attempt: Option<u32>) -> Self {
        Self {
            topic,
            numbers: Vec::new(),
            stored: Vec::new(),
            repeats: Vec::new(),
            waits: Vec::new(),
            has_waited: false,
            waits_since: None,
            attempt,
        }
    }
}

/// All such publishes, oldest first.
pub(crate) type Publishers = Vec<Publish>;

/// The topic of a publish, at one moment.
pub(crate) struct TopicOfPublish<'a, 'm> {
    pub(crate) topic: &'a SimulatedTopic,
    /// `None` if messages have no replicas.
    pub(crate) machine: Option<&'a Machine<'m>>,
    pub(crate) is_fsync: bool,
    pub(crate) now: Moment,
}

impl DurabilityHost for TopicOfPublish<'_, '_> {
    type Waiters = Polled;

    fn moment(&self) -> Moment {
        self.now
    }

    fn is_fsync(&self) -> bool {
        self.is_fsync
    }

    fn replica_target(&self) -> ReplicaTarget {
        let alone = ReplicaTarget { factor: 1, min: 1 };
        self.machine.map_or(alone, |machine| machine.replica_target(self.topic.name()))
    }

    fn is_synced(&self, place: BatchEnd) -> bool {
        self.topic.lock().is_synced(place.log_id, place.end)
    }

    fn waiters(&self, chapter: ChapterName) -> Option<Arc<Polled>> {
        self.machine?.executor_state().waiters(&Chapter::of(self.topic.name(), chapter))
    }

    fn originals(&self, place: BatchEnd, ids: &[u128]) -> io::Result<Originals> {
        let machine = self.machine.ok_or(io::ErrorKind::Unsupported)?;
        Executor::new(machine).originals(self.topic, place, ids)
    }
}
