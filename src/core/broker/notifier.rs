//! Tells a consumer of several nodes whether this one has a message for it, so that its credit
//! goes where it is used.

use grapevine_protocol::frame::Notification;

use crate::Pulled;

/// The notifications of one connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Notifier {
    /// Whether a ready notification was sent since the last message and the last RDY.
    has_notified: bool,
    /// Whether a message was announced, and neither one nor an idle notification has followed.
    owes_message: bool,
    /// What the consumer was last told about [`Pulled::is_isolated`]; `None` if it is not told.
    is_isolated: Option<bool>,
}

impl Notifier {
    /// Notes a RDY of the consumer. If it still has no credit, it is notified again.
    pub const fn ready_changed(&mut self) {
        self.has_notified = false;
    }

    /// What the consumer is told after a pull. `listen` calls
    /// [`Topic::listen`](crate::Topic::listen), under the same lock as the pull.
    pub fn after_pull(
        &mut self,
        pulled: &Pulled,
        listen: impl FnOnce() -> bool,
    ) -> Option<Notification> {
        if pulled.count > 0 {
            self.set_announced(false);
        }
        if !pulled.is_ready && !self.has_notified && listen() {
            self.set_announced(true);
            return Some(Notification::Ready);
        }
        // Another consumer was quicker.
        if pulled.is_ready && !pulled.has_more && self.owes_message {
            self.set_announced(false);
            return Some(Notification::Idle);
        }
        None
    }

    const fn set_announced(&mut self, is_announced: bool) {
        self.has_notified = is_announced;
        self.owes_message = is_announced;
    }

    /// Notes that the consumer is a gateway which can isolate its worker.
    pub fn enable_isolation(&mut self) {
        self.is_isolated.get_or_insert(false);
    }

    /// Whether the connection is a gateway's leg that reports the state of its worker.
    pub const fn reports_worker(&self) -> bool {
        self.is_isolated.is_some()
    }

    /// The new value of [`Pulled::is_isolated`], if it has changed. A gateway must get it before
    /// the messages of the pull.
    pub fn isolation_change(&mut self, pulled: &Pulled) -> Option<bool> {
        let before = std::mem::replace(self.is_isolated.as_mut()?, pulled.is_isolated);
        mutant!(GatewayIsolatesNothing, return None);
        (before != pulled.is_isolated).then_some(pulled.is_isolated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_CREDIT: Pulled =
        Pulled { count: 0, fresh: 0, has_more: false, is_ready: false, is_isolated: false };
    const NO_MESSAGE: Pulled = Pulled { is_ready: true, ..NO_CREDIT };

    #[test]
    fn a_waiting_message_is_announced_once_until_the_next_message_or_rdy() {
        let mut notifier = Notifier::default();
        assert_eq!(notifier.after_pull(&NO_CREDIT, || false), None);
        assert_eq!(notifier.after_pull(&NO_CREDIT, || true), Some(Notification::Ready));
        assert_eq!(notifier.after_pull(&NO_CREDIT, || true), None);
        notifier.ready_changed();
        assert_eq!(notifier.after_pull(&NO_CREDIT, || true), Some(Notification::Ready));
        let delivered = Pulled { count: 1, ..NO_CREDIT };
        assert_eq!(notifier.after_pull(&delivered, || true), Some(Notification::Ready));
    }

    #[test]
    fn only_a_consumer_that_has_come_in_vain_hears_that_the_node_is_idle() {
        let mut notifier = Notifier::default();
        assert_eq!(notifier.after_pull(&NO_MESSAGE, || false), None);
        notifier.after_pull(&NO_CREDIT, || true);
        assert_eq!(notifier.after_pull(&NO_MESSAGE, || false), Some(Notification::Idle));
        assert_eq!(notifier.after_pull(&NO_MESSAGE, || false), None);
        notifier.after_pull(&NO_CREDIT, || true);
        assert_eq!(notifier.after_pull(&Pulled { count: 1, ..NO_MESSAGE }, || false), None);
    }
}
