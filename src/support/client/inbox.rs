//! The queue between a consumer's connections and its user.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::Delivery;

/// Filled by connections, emptied by [`Consumer`](crate::Consumer).
#[derive(Debug, Default)]
pub(crate) struct Inbox(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    deliveries: VecDeque<Delivery>,
    /// Whether no more messages will come.
    is_over: bool,
    waker: Option<Waker>,
}

impl Inbox {
    /// Adds `deliveries`, up to `max` waiting ones. The rest is dropped, and nodes send it again.
    /// Without a limit, a user that takes no messages would fill the memory.
    pub(crate) fn add(&self, deliveries: &mut Vec<Delivery>, max: usize) {
        let mut waiting = self.0.lock();
        let count = max.saturating_sub(waiting.deliveries.len()).min(deliveries.len());
        waiting.deliveries.extend(deliveries.drain(..count));
        let waker = waiting.waker.take();
        drop(waiting);
        deliveries.clear();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Marks the end: no more messages will come.
    pub(crate) fn end(&self) {
        let mut waiting = self.0.lock();
        waiting.is_over = true;
        if let Some(waker) = waiting.waker.take() {
            waker.wake();
        }
    }

    /// Swaps the waiting messages with `empty`. Ready with `false`: no more will come.
    pub(crate) fn poll_take(
        &self,
        cx: &mut Context<'_>,
        empty: &mut VecDeque<Delivery>,
    ) -> Poll<bool> {
        let mut waiting = self.0.lock();
        if !waiting.deliveries.is_empty() {
            std::mem::swap(&mut waiting.deliveries, empty);
            return Poll::Ready(true);
        }
        if waiting.is_over {
            return Poll::Ready(false);
        }
        waiting.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
