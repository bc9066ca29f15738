//! The numbers that a run with brokers reports.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Brokers;

/// What the brokers of a run have done, in numbers.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Counters {
    pub(crate) published: u64,
    pub(crate) acknowledged: u64,
    pub(crate) refused: u64,
    /// Messages refused because a queue was full.
    pub(crate) overflowed: u64,
    /// Messages dropped by policies.
    pub(crate) dropped: u64,
    pub(crate) dead_letters: u64,
    /// Messages that were not stored, because their ids were known.
    pub(crate) repeats: u64,
    pub(crate) delivered: u64,
    pub(crate) finished: u64,
    pub(crate) requeued: u64,
    pub(crate) late_answers: u64,
    /// Messages that gateways have given back unseen.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) returned_unseen: u64,
    /// Deliveries that a client library has finished unseen, because of their attempts.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) given_up: u64,
    /// Messages that a new channel has got, although their node had stored them without it.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) caught_up: u64,
    /// Messages that lookup consumers have got through legs.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) through_legs: u64,
    pub(crate) connections: u64,
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Brokers {
    /// The counters by name.
    pub(crate) fn counters(&self) -> BTreeMap<String, u64> {
        let counters = serde_json::to_value(self.counters).and_then(serde_json::from_value);
        let mut counters: BTreeMap<String, u64> = counters.unwrap_or_default();
        counters.insert("redelivered".to_owned(), self.ledger.redelivered);
        counters.insert("lost_allowed".to_owned(), self.ledger.lost_allowed);
        if self.is_replicated() {
            counters.insert("degraded".to_owned(), self.replica_ledger.degraded);
            counters.insert("redelivered".to_owned(), self.replica_ledger.redelivered);
            counters.insert("lost_allowed".to_owned(), self.replica_ledger.lost_allowed);
        }
        if self.plan.procedures {
            counters.insert("procedures".to_owned(), self.operator.procedures_begun());
        }
        if self.plan.homes.is_some() {
            counters.insert("out_of_reach".to_owned(), self.home_ledger.excused);
        }
        if self.plan.replays.has_retention() {
            counters.insert("replays".to_owned(), self.replays.count() as u64);
        }
        counters
    }
}
