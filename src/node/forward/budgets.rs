//! Limits the bytes that each topic has under way, so that a slow one neither fills the memory nor
//! holds up the others.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use grapevine_protocol::TopicName;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// What a request counts for beyond its bytes: its task and its entries in tables.
const REQUEST_BYTES: u32 = 512;

/// Entries of idle topics that may pile up before a sweep.
const IDLE_TOPICS_MAX: usize = 1_024;

/// The same number of bytes for each topic.
pub(super) struct Budgets {
    bytes_max: u32,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    topics: HashMap<TopicName, Weak<Semaphore>>,
    /// Number of topics that the last sweep has kept.
    kept: usize,
}

impl Budgets {
    pub(super) fn new(bytes_max: u32) -> Self {
        Self { bytes_max, table: Mutex::default() }
    }

    /// Waits until a request of `bytes` fits. Requests of one topic get their turns in order.
    pub(super) async fn take(
        &self,
        topic: &TopicName,
        bytes: usize,
    ) -> Option<OwnedSemaphorePermit> {
        self.of(topic).acquire_many_owned(self.cost(bytes)).await.ok()
    }

    /// As [`take`](Self::take), but returns `None` in place of waiting.
    pub(super) fn try_take(&self, topic: &TopicName, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.of(topic).try_acquire_many_owned(self.cost(bytes)).ok()
    }

    fn cost(&self, bytes: usize) -> u32 {
        u32::try_from(bytes).unwrap_or(u32::MAX).saturating_add(REQUEST_BYTES).min(self.bytes_max)
    }

    fn of(&self, topic: &TopicName) -> Arc<Semaphore> {
        let mut table = self.table.lock();
        if let Some(budget) = table.topics.get(topic).and_then(Weak::upgrade) {
            return budget;
        }
        if table.topics.len() > 2 * table.kept + IDLE_TOPICS_MAX {
            table.topics.retain(|_, budget| budget.strong_count() > 0);
            table.kept = table.topics.len();
        }
        let budget = Arc::new(Semaphore::new(self.bytes_max as usize));
        table.topics.insert(topic.clone(), Arc::downgrade(&budget));
        budget
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_at_its_limit_holds_up_no_other_and_a_large_request_goes_alone() {
        let budgets = Budgets::new(10_000);
        let slow = TopicName::new("slow").unwrap();
        let first = budgets.try_take(&slow, 6_000).unwrap();
        assert!(budgets.try_take(&slow, 6_000).is_none());
        assert!(budgets.try_take(&TopicName::new("other").unwrap(), 6_000).is_some());
        drop(first);
        let _large = budgets.try_take(&slow, usize::MAX).unwrap();
        assert!(budgets.try_take(&slow, 0).is_none());
    }

    #[test]
    fn idle_topics_do_not_pile_up() {
        let budgets = Budgets::new(10_000);
        for number in 0..3 * IDLE_TOPICS_MAX {
            budgets.try_take(&TopicName::new(format!("t{number}")).unwrap(), 1);
        }
        assert!(budgets.table.lock().topics.len() <= IDLE_TOPICS_MAX + 1);
    }
}
