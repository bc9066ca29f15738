//! The RDY of all connections of a consumer: [`Throttle`] with a clock and a way to the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use grapevine_protocol::Moment;
use grapevine_protocol::frame::Notification;
use grapevine_protocol::request;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::warn;

use crate::Options;
use crate::core::throttle::Throttle;
use crate::delivery::{Answers, Outbox};
use crate::{NodeId, ReadyUpdate, Terms};

/// Messages that may wait to be handled, beyond twice the number that may be in flight.
const WAITING_MIN: usize = 1_000;

const fn waiting_max(in_flight_max: usize) -> usize {
    in_flight_max.saturating_mul(2).saturating_add(WAITING_MIN)
}

#[derive(Debug)]
pub(crate) struct Flow {
    begun: Instant,
    waiting_max: AtomicUsize,
    state: Mutex<FlowState>,
    /// Signals that something may be due earlier.
    has_changed: Notify,
}

#[derive(Debug)]
struct FlowState {
    throttle: Throttle,
    links: BTreeMap<NodeId, Arc<Outbox>>,
    next_id: NodeId,
    is_stopping: bool,
    /// The time that [`Flow::run_timer`] waits for.
    wakes_at: Option<Moment>,
}

impl Flow {
    pub(crate) fn new(options: &Options) -> Arc<Self> {
        let state = FlowState {
            throttle: Throttle::new(options),
            links: BTreeMap::new(),
            next_id: 0,
            is_stopping: false,
            wakes_at: None,
        };
        Arc::new(Self {
            begun: Instant::now(),
            waiting_max: AtomicUsize::new(waiting_max(options.max_in_flight)),
            state: Mutex::new(state),
            has_changed: Notify::new(),
        })
    }

    pub(crate) fn now(&self) -> Moment {
        Moment::default() + self.begun.elapsed()
    }

    /// The most messages that may wait to be handled.
    pub(crate) fn waiting_max(&self) -> usize {
        self.waiting_max.load(Ordering::Relaxed)
    }

    /// Adds a subscribed connection, and sends its RDY.
    pub(crate) fn opened(&self, link: &Arc<Outbox>, terms: Terms) -> NodeId {
        let state = &mut *self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.links.insert(id, Arc::clone(link));
        if state.is_stopping {
            link.note(|answers| request::cls(&mut answers.commands));
        } else {
            state.throttle.credits.opened(id, terms);
            self.send_updates(state);
        }
        id
    }

    pub(crate) fn allow(&self, in_flight_max: usize) {
        let state = &mut *self.state.lock();
        self.waiting_max.fetch_max(waiting_max(in_flight_max), Ordering::Relaxed);
        state.throttle.in_flight_max = in_flight_max;
        self.send_updates(state);
    }

    pub(crate) fn closed(&self, id: NodeId) {
        let state = &mut *self.state.lock();
        state.links.remove(&id);
        state.throttle.credits.closed(id);
        self.send_updates(state);
    }

    /// Notes `count` messages of a node, and the last notification that followed them.
    pub(crate) fn received(&self, id: NodeId, count: usize, notification: Option<Notification>) {
        let state = &mut *self.state.lock();
        if count > 0 {
            state.throttle.credits.received(id, count, self.now());
        }
        match notification {
            Some(Notification::Ready) => state.throttle.credits.notified(id),
            Some(Notification::Idle) => state.throttle.credits.notified_idle(id, self.now()),
            None => {}
        }
        self.send_updates(state);
    }

    /// Applies answers to the credits and the backoff.
    pub(crate) fn answered(&self, id: NodeId, answers: &Answers) {
        let state = &mut *self.state.lock();
        let Throttle { credits, backoff, .. } = &mut state.throttle;
        let before = backoff.demand();
        let now = self.now();
        let random = rand::random();
        if answers.count > 0 {
            credits.answered(id, answers.count, now);
        }
        for outcome in answers.outcomes {
            backoff.note(outcome, now, random);
        }
        if backoff.demand() != before {
            match backoff.until() {
                Some(until) => warn!("backing off for {:?}, setting all to RDY 0", until - now),
                None => warn!("exiting backoff"),
            }
        }
        self.send_updates(state);
    }

    /// Does what is due, then waits for the next time. Never returns.
    pub(crate) async fn run_timer(&self) {
        loop {
            let due = {
                let state = &mut *self.state.lock();
                self.send_updates(state);
                state.wakes_at = state.throttle.next_due();
                state.wakes_at
            };
            let due = due.map(|due| self.begun + due.since(Moment::default()));
            let sleep = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = sleep => {}
                () = self.has_changed.notified() => {}
            }
        }
    }

    /// Asks all nodes to send no more.
    pub(crate) fn stop(&self) {
        let state = &mut *self.state.lock();
        state.is_stopping = true;
        for link in state.links.values() {
            link.note(|answers| request::cls(&mut answers.commands));
        }
    }

    /// Lets connections end without the node's confirmation, once all messages are answered.
    pub(crate) fn stop_waiting(&self) {
        for link in self.state.lock().links.values() {
            link.note(|answers| answers.is_final = true);
        }
    }

    pub(crate) fn is_starved(&self) -> bool {
        self.state.lock().throttle.credits.is_starved()
    }

    /// Sends new RDYs. This runs under the lock, so that the last one sent is the newest.
    fn send_updates(&self, state: &mut FlowState) {
        let updates = state.throttle.take_updates(self.now());
        if state.throttle.next_due().is_some_and(|due| state.wakes_at.is_none_or(|at| due < at)) {
            self.has_changed.notify_one();
        }
        if state.is_stopping {
            return;
        }
        for ReadyUpdate { node, ready } in updates {
            if let Some(link) = state.links.get(&node) {
                link.note(|answers| answers.ready = Some(ready));
            }
        }
    }
}
