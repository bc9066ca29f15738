//! Tells [listeners](crate::listeners) of the messages that no consumer with credit takes.

use grapevine_protocol::Moment;

use super::Channel;
use crate::{ConsumerId, Listener, Now, Wakes};

impl Channel {
    /// See [`Topic::listen`](crate::Topic::listen).
    pub(crate) fn listen(&mut self, consumer: ConsumerId) -> bool {
        self.consumers.note_can_listen(consumer);
        if self.consumers.waits_until_idle(consumer) {
            return false; // more credit would not help it, and its next answer leads to a pull
        }
        let is_notified = self.takes_notification(consumer, consumer);
        if !is_notified {
            self.consumers.listen(consumer);
        }
        is_notified
    }

    /// See [`Topic::listen_as`](crate::Topic::listen_as).
    pub(crate) fn listen_as(&mut self, consumer: ConsumerId, listener: &Listener) -> bool {
        self.consumers.note_can_listen(consumer);
        let is_notified = self.takes_notification(consumer, listener.id());
        if !is_notified {
            self.consumers.listeners().add(listener.clone());
        }
        is_notified
    }

    pub(crate) fn stop_listening(&mut self, listener: ConsumerId) {
        self.consumers.listeners().remove(listener);
    }

    fn takes_notification(&mut self, consumer: ConsumerId, listener: ConsumerId) -> bool {
        if self.is_stopped() || self.consumers.is_held(consumer) {
            return false;
        }
        let uncovered = self.consumers.uncovered(self.waiting_for(consumer));
        self.consumers.listeners().takes_notification(listener, uncovered)
    }

    /// Begins and ends searches, as messages have come and gone.
    #[inline] // for each publish
    pub(super) fn review_searches(&mut self, wakes: &mut Wakes) {
        if self.consumers.listeners().is_unused() {
            return;
        }
        let waiting = if self.is_stopped() { 0 } else { self.waiting_for_any() };
        let uncovered = self.consumers.uncovered(waiting);
        if self.consumers.listeners().search(uncovered, wakes) {
            // Few callers know the time, so the timer itself gives the search its deadline.
            self.next_due = Moment::default();
            wakes.want_timer();
        }
    }

    /// Widens the searches that are due. Returns when the next one is.
    pub(super) fn widen_searches(&mut self, now: Now, wakes: &mut Wakes) -> Moment {
        self.review_searches(wakes);
        self.consumers.listeners().widen(now.mono, wakes)
    }
}
