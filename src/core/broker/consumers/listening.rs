//! Consumers as [listeners](crate::listeners).

use std::sync::Arc;

use grapevine_protocol::Moment;

use super::{Consumers, HANGING, LATE};
use crate::listeners::{Listener, Listeners, Priority};
use crate::{ConsumerId, Locality, Wakes, WorkerState};

impl Consumers {
    pub(crate) const fn listeners(&mut self) -> &mut Listeners {
        &mut self.listeners
    }

    /// How many of the `waiting` messages are left over for consumers that were not woken.
    pub(crate) fn uncovered(&self, waiting: u64) -> u64 {
        waiting.saturating_sub(self.wait_queue.woken.iter().map(|woken| woken.credit).sum())
    }

    /// Notes that the credit of a consumer may be at another node.
    pub(crate) fn note_can_listen(&mut self, id: ConsumerId) {
        if let Some(consumer) = self.consumers.get_mut(&id) {
            self.can_listen += usize::from(!std::mem::replace(&mut consumer.can_listen, true));
        }
    }

    pub(crate) fn listen(&mut self, id: ConsumerId) {
        let Some(consumer) = self.consumers.get(&id) else { return };
        let is_ready = matches!(consumer.worker_state, None | Some(WorkerState::Ready { .. }));
        let priority = if consumer.rank == HANGING {
            Priority::Held
        } else if is_ready && consumer.is_idle() && consumer.rank != LATE {
            Priority::of_idle(&*consumer.signal, consumer.locality)
        } else {
            Priority::Busy
        };
        let signal = Arc::clone(&consumer.signal);
        self.listeners.add(Listener::with_priority(id, signal, priority, consumer.seed));
    }

    /// Gives a consumer that listens the priority of its new rank.
    pub(super) fn renew_listener(&mut self, id: ConsumerId) {
        if self.listeners.has(id) {
            self.listen(id);
        }
    }

    /// See [`Listeners::invite`].
    pub(crate) fn invite_from_zone(&mut self, now: Moment, wakes: &mut Wakes) {
        let is_in_zone =
            |id| self.consumers.get(&id).is_some_and(|it| it.locality == Locality::Zone);
        self.listeners.invite(is_in_zone, now, wakes);
    }
}
