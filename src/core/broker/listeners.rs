//! Chooses who hears of a message that no consumer with credit takes.
//!
//! A listener is a consumer whose credit may be at another node, or a request that waits over HTTP.
//! Each such message starts a search, which notifies one listener. That one may be busy. So while
//! the message waits, the search notifies twice as many listeners after each short pause.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::steps::step;
use crate::{ConsumerId, Locality, Signal, Wakes};

/// How long a search waits for its first listener. That covers a round trip within a region.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// The pauses double up to this, so that distant listeners have the time to come.
const PAUSE_MAX: Duration = Duration::from_millis(40);

/// The shortest time between two [invitations](Listeners::invite).
const INVITATION_PERIOD: Duration = Duration::from_millis(250);

/// Listeners of a lower priority are notified first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Priority {
    /// Its worker is at this node's gateway.
    OwnGateway,
    Remote(Locality),
    /// Its worker has a job of this node, or asks for none.
    Busy,
    /// It hangs and gets no messages now, so it is not notified at all.
    Held,
}

impl Priority {
    pub(crate) fn of_idle(signal: &dyn Signal, locality: Locality) -> Self {
        if signal.is_at_own_gateway() { Self::OwnGateway } else { Self::Remote(locality) }
    }
}

/// Someone who wants to hear of a message.
#[derive(Clone)]
pub struct Listener {
    place: Place,
    signal: Arc<dyn Signal>,
}

/// The priority, a random position among equals, and the id. If all nodes had the same order, they
/// would all notify the worker that has just got a job.
type Place = (Priority, u64, ConsumerId);

impl Listener {
    /// A request that waits. Its `id` must be that of no consumer, and `seed` is a random number.
    pub fn new(id: ConsumerId, signal: Arc<dyn Signal>, locality: Locality, seed: u64) -> Self {
        let priority = Priority::of_idle(&*signal, locality);
        Self::with_priority(id, signal, priority, seed)
    }

    pub(crate) const fn with_priority(
        id: ConsumerId,
        signal: Arc<dyn Signal>,
        priority: Priority,
        seed: u64,
    ) -> Self {
        Self { place: (priority, seed, id), signal }
    }

    /// Its id.
    pub const fn id(&self) -> ConsumerId {
        self.place.2
    }
}

/// The search for a consumer of one message.
#[derive(Clone, Copy, Debug)]
struct Search {
    /// The number of listeners that its last step has notified.
    width: u32,
    /// The time of its next step; `None` until the channel's timer has seen it.
    due: Option<Moment>,
}

/// The listeners of a channel.
#[derive(Default)]
pub(crate) struct Listeners {
    queue: BTreeMap<Place, Arc<dyn Signal>>,
    places: BTreeMap<ConsumerId, Place>,
    /// The position of the last listener that was chosen. They take turns.
    last_position: u64,
    /// Those that were woken, and have not asked for the reason yet.
    chosen: BTreeSet<ConsumerId>,
    /// The oldest first.
    searches: VecDeque<Search>,
    invited: Option<ConsumerId>,
    next_invitation: Moment,
}

impl Listeners {
    /// Whether no message could have any effect here.
    #[inline] // for each publish
    pub(crate) fn is_unused(&self) -> bool {
        self.queue.is_empty() && self.searches.is_empty()
    }

    pub(crate) fn add(&mut self, listener: Listener) {
        self.remove(listener.id());
        self.places.insert(listener.id(), listener.place);
        self.queue.insert(listener.place, listener.signal);
    }

    pub(crate) fn has(&self, id: ConsumerId) -> bool {
        self.places.contains_key(&id)
    }

    /// Returns whether it was in the queue.
    #[inline] // for each pull
    pub(crate) fn remove(&mut self, id: ConsumerId) -> bool {
        self.chosen.remove(&id);
        self.places.remove(&id).and_then(|place| self.queue.remove(&place)).is_some()
    }

    /// Whether a listener must hear of a message now, while `uncovered` ones have no credit.
    pub(crate) fn takes_notification(&mut self, id: ConsumerId, uncovered: u64) -> bool {
        let is_due = self.invited.take_if(|it| *it == id).is_some()
            || uncovered > self.searches.len() as u64
            || uncovered > 0 && self.chosen.contains(&id);
        if is_due {
            self.remove(id);
        }
        is_due
    }

    /// Keeps one search for each `uncovered` message. Returns whether a new one needs the timer.
    pub(crate) fn search(&mut self, uncovered: u64, wakes: &mut Wakes) -> bool {
        // Consumers take the oldest messages first.
        let served = (self.searches.len() as u64).saturating_sub(uncovered);
        self.searches.drain(..served as usize);

        let before = self.searches.len();
        let width = if mutant!(NotifiesAllListeners) { u32::MAX } else { 1 };
        while (self.searches.len() as u64) < uncovered && self.notify(width, wakes) {
            self.searches.push_back(Search { width, due: None });
        }
        self.searches.len() > before
    }

    /// Widens the searches that have waited in vain. Returns when the next one is due.
    pub(crate) fn widen(&mut self, now: Moment, wakes: &mut Wakes) -> Moment {
        mutant!(AwaitsBusyListener, return Moment::MAX);
        let mut searches = std::mem::take(&mut self.searches);
        searches.retain_mut(|search| {
            if search.due.take_if(|due| *due <= now).is_some() {
                search.width = search.width.saturating_mul(2);
                if !self.notify(search.width, wakes) {
                    return false; // the next listener hears of its message at once
                }
            }
            search.due.get_or_insert(now + PAUSE_MAX.min(PAUSE_MIN * search.width));
            true
        });
        self.searches = searches;
        self.searches.iter().filter_map(|it| it.due).min().unwrap_or(Moment::MAX)
    }

    /// Calls the credit of an idle consumer in this zone, because a message has gone to another
    /// zone. Credits stay where they were last used, so all later messages would go there too.
    pub(crate) fn invite(
        &mut self,
        is_in_zone: impl Fn(ConsumerId) -> bool,
        now: Moment,
        wakes: &mut Wakes,
    ) {
        if now < self.next_invitation {
            return;
        }
        self.next_invitation = now + INVITATION_PERIOD;
        if let Some((priority, _, id)) = self.next()
            && priority != Priority::Busy
            && is_in_zone(id)
        {
            self.invited = Some(id);
            self.notify(1, wakes);
        }
    }

    /// Wakes up to `count` listeners. Returns whether there was any.
    fn notify(&mut self, count: u32, wakes: &mut Wakes) -> bool {
        let has_any = self.next().is_some();
        for _ in 0..count {
            let Some(place @ (_, position, id)) = self.next() else { break };
            wakes.push(&self.queue[&place]);
            self.remove(id);
            self.chosen.insert(id);
            self.last_position = position;
        }
        has_any
    }

    /// The listener whose turn it is.
    fn next(&self) -> Option<Place> {
        step();
        let first @ (priority, ..) =
            *self.queue.keys().next().filter(|it| it.0 != Priority::Held)?;
        let after_last = (priority, self.last_position, ConsumerId(u64::MAX));
        let next = self.queue.range(after_last..).next().map(|(place, _)| *place);
        Some(next.filter(|place| place.0 == priority).unwrap_or(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Quiet;

    impl Signal for Quiet {
        fn wake(&self) {}
        fn close(&self) {}
    }

    /// Only the one with the id 7 is in the node's zone.
    fn hundred() -> Listeners {
        let mut listeners = Listeners::default();
        for id in 0..100 {
            let locality = if id == 7 { Locality::Zone } else { Locality::Global };
            listeners.add(Listener::new(ConsumerId(id), Arc::new(Quiet), locality, id));
        }
        listeners
    }

    #[test]
    fn a_message_notifies_only_the_nearest_listener() {
        let mut listeners = hundred();
        listeners.search(1, &mut Wakes::default());
        listeners.search(1, &mut Wakes::default());
        let notified = (0..100).filter(|id| listeners.takes_notification(ConsumerId(*id), 1));
        assert_eq!(Vec::from_iter(notified), [7]);
    }

    #[test]
    fn a_message_that_nobody_takes_soon_reaches_all_listeners() {
        let mut listeners = hundred();
        listeners.search(1, &mut Wakes::default());
        let mut now = Moment(0);
        for notified in [1, 3, 7, 15, 31, 63, 100] {
            now = listeners.widen(now, &mut Wakes::default());
            assert_eq!(listeners.chosen.len(), notified);
        }
        assert!(now.since(Moment(0)) < Duration::from_millis(200));
        assert_eq!(listeners.widen(now, &mut Wakes::default()), Moment::MAX);
    }

    #[test]
    fn an_invited_listener_is_notified_without_a_message() {
        let mut listeners = hundred();
        listeners.invite(|id| id.0 == 7, Moment(0), &mut Wakes::default());
        assert!(listeners.takes_notification(ConsumerId(7), 0));
        assert!(!listeners.takes_notification(ConsumerId(7), 0));
    }
}
