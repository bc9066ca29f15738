//! Chooses the consumers that get the suspects of `channel/isolation.rs`.

use super::{Consumer, Consumers, HANGING, WaitState};
use crate::{ConsumerId, Wakes, WorkerState};

/// One of so many consumers is a canary. A worker with connections to three gateways then tries
/// the suspects on only one of them.
const CONSUMERS_PER_CANARY: usize = 4;

impl Consumer {
    /// Its place among the candidates; `None` if it asks for no messages. All nodes give the
    /// workers of gateways the same order, so that they slow down the same ones.
    fn canary_order(&self) -> Option<(bool, u64, ConsumerId)> {
        let seniority = match self.worker_state {
            Some(WorkerState::Ready { seniority }) => seniority,
            None if self.rdy > 0 && !self.polls() => 0,
            Some(_) | None => return None,
        };
        // One that hangs would let the suspects time out, one after the other.
        let may_hang = self.timed_out_at > self.answered_at;
        Some((may_hang, seniority, self.id))
    }
}

impl Consumers {
    pub(crate) fn set_worker_state(&mut self, id: ConsumerId, state: WorkerState) {
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.worker_state = Some(state);
            self.are_canaries_chosen = false;
        }
    }

    pub(crate) fn is_canary(&self, id: ConsumerId) -> bool {
        self.canaries.binary_search(&id).is_ok()
    }

    pub(crate) const fn are_canaries_outdated(&self, are_needed: bool) -> bool {
        if are_needed { !self.are_canaries_chosen } else { !self.canaries.is_empty() }
    }

    /// Chooses the canaries, or none. Wakes each consumer whose role changes.
    #[cold]
    pub(crate) fn choose_canaries(&mut self, are_needed: bool, wakes: &mut Wakes) {
        let mut candidates =
            Vec::from_iter(self.consumers.values().filter_map(Consumer::canary_order));
        candidates.sort_unstable();
        candidates.truncate(candidates.len().div_ceil(CONSUMERS_PER_CANARY));

        self.are_canaries_chosen = are_needed;
        self.canaries.clear();
        for consumer in self.consumers.values_mut() {
            let is_chosen =
                consumer.canary_order().is_some_and(|it| Some(&it) <= candidates.last());
            // Without a candidate, any consumer may hear of the suspects and bring its credit.
            let is_canary = are_needed && (is_chosen || candidates.is_empty() || consumer.polls());
            if consumer.is_canary != is_canary {
                consumer.is_canary = is_canary;
                wakes.push(&consumer.signal);
            }
            if is_canary {
                self.canaries.push(consumer.id);
            }
        }
    }

    /// Wakes the canaries that wait for a message.
    #[cold]
    pub(crate) fn wake_canaries(&mut self, wakes: &mut Wakes) {
        for id in &self.canaries {
            let canary = self.consumers.get_mut(id).filter(|it| it.rank != HANGING);
            let Some(canary) = canary else { continue };
            // The requests of a consumer that polls listen under ids of their own.
            let was_listening = self.listeners.remove(*id) || canary.polls();
            if matches!(canary.wait_state, WaitState::Waiting { .. }) {
                self.wait_queue.wake(canary);
                wakes.push(&canary.signal);
            } else if was_listening {
                wakes.push(&canary.signal);
            }
        }
    }

    /// Whether a consumer gets its next message only after it has answered all others.
    pub(crate) fn waits_until_idle(&self, id: ConsumerId) -> bool {
        self.consumers.get(&id).is_some_and(|it| (it.is_isolated || it.is_hung) && !it.is_idle())
    }
}
