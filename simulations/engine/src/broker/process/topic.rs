//! A topic of a simulated process.

use std::ops::Deref;

use grapevine_broker::{StoredTopic, Topic, Wakes};
use grapevine_executor::{Acknowledged, HostedTopic, TopicFlags, Waiters};
use grapevine_protocol::TopicName;
use parking_lot::Mutex;

use crate::broker::names;
use crate::broker::shared_log::SimulatedDisk;

/// The broker's topic with its name.
pub(crate) struct SimulatedTopic {
    number: u32,
    name: TopicName,
    stored: StoredTopic<SimulatedDisk>,
    flags: TopicFlags,
}

impl SimulatedTopic {
    pub(super) fn new(number: u32, stored: StoredTopic<SimulatedDisk>) -> Self {
        Self { number, name: names::topic(number), stored, flags: TopicFlags::default() }
    }

    pub(crate) const fn number(&self) -> u32 {
        self.number
    }

    /// Runs `work` under the lock, then wakes the consumers concerned.
    pub(crate) fn with<R>(
        &self,
        work: impl FnOnce(&mut Topic<SimulatedDisk>, &mut Wakes) -> R,
    ) -> R {
        self.stored.touch();
        let mut wakes = Wakes::default();
        let result = work(&mut self.stored.lock(), &mut wakes);
        self.stored.lock().wake_for_free_keys(&mut wakes);
        wakes.wake();
        result
    }
}

impl Deref for SimulatedTopic {
    type Target = StoredTopic<SimulatedDisk>;

    fn deref(&self) -> &Self::Target {
        &self.stored
    }
}

impl HostedTopic for SimulatedTopic {
    type Disk = SimulatedDisk;
    type Waiters = Polled;

    fn name(&self) -> &TopicName {
        &self.name
    }

    fn stored(&self) -> &StoredTopic<SimulatedDisk> {
        &self.stored
    }

    fn flags(&self) -> &TopicFlags {
        &self.flags
    }
}

/// What the publishers of a chapter wait on. The world polls it after each event.
#[derive(Debug, Default)]
pub(crate) struct Polled(Mutex<Acknowledged>);

impl Waiters for Polled {
    fn update(&self, change: impl FnOnce(&mut Acknowledged)) {
        change(&mut self.0.lock());
    }

    fn acknowledged(&self, end: u64) -> Option<usize> {
        self.0.lock().replica_count(end)
    }
}
