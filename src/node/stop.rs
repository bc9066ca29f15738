//! The waits of a stop, which share one deadline.
//!
//! A node stops in this order ([`wait`], then `shut_down` in `start.rs`):
//!
//! 1. With `-drain-on-stop`, it waits for consumers, and until the nodes that stay have all
//!    replicated messages.
//! 2. It lets the gateway's clients answer the messages that they have, and moves its homes.
//! 3. It refuses publishes with replicas. It hands its chapters over, after consumers have answered
//!    or 0.5 s have passed.
//! 4. It stops accepting, refuses all publishes and closes its clients, which give their messages
//!    back. Meanwhile it leaves the cluster.
//! 5. It writes logs and checkpoints, tells the others which messages stay here, and exits with 0.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use super::start::{CLOSE_TIME_MAX, Node, Stopping};
use super::upkeep::drain;
use super::upkeep::goodbye::Announcer;

/// The shortest time for which a stop waits for the answers of the gateway's clients.
const ANSWER_TIME_MIN: Duration = Duration::from_secs(2);

/// The times by which a stop ends its waits. A supervisor kills a node that takes longer than it
/// was told, before the node has synced its files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    began: Instant,
    drain_on_stop: Duration,
}

impl Deadline {
    /// The deadline of a stop that begins now.
    pub(super) fn begin(drain_on_stop: Duration) -> Self {
        Self { began: Instant::now(), drain_on_stop }
    }

    /// When the gateway hands out no more messages, so that its clients have time to answer.
    fn of_deliveries(self) -> Instant {
        self.began + self.drain_on_stop - ANSWER_TIME_MIN.min(self.drain_on_stop / 4)
    }

    /// Until when the clients of the gateway may answer.
    pub(super) fn of_answers(self) -> Instant {
        self.began + self.drain_on_stop.max(ANSWER_TIME_MIN)
    }

    /// Until when homes may move. They begin with the answers, and need a moment after them.
    fn of_homes(self) -> Instant {
        self.of_answers() + CLOSE_TIME_MAX / 2
    }

    /// The end of all waits. The handover and the closing of clients share the time after the
    /// answers.
    pub(super) fn end(self) -> Instant {
        self.of_answers() + CLOSE_TIME_MAX
    }
}

/// Waits for a signal or the end of a drain, and then until the node may close its ports.
pub(super) async fn wait(node: &Node, stopping: &mut Stopping) -> (Deadline, Announcer) {
    let signal = tokio::select! {
        signal = stopping.wait() => Some(signal),
        () = drain::emptied(Arc::clone(&node.registry)) => None,
    };
    let deadline = Deadline::begin(node.options.drain_on_stop);
    let mut announcer = Announcer::new(&node.registry, node.name());
    let drained = async {
        match signal {
            Some(_) => drain(node, deadline).await,
            None => let_go(node, deadline).await,
        }
    };
    tokio::select! {
        _ = async { tokio::join!(drained, announcer.announce()) } => {}
        _ = stopping.wait() => {}
    }
    info!(reason = signal.unwrap_or("drained"), "stopping");
    announcer.closing().await;
    (deadline, announcer)
}

/// Stops the gateway, and moves this node's homes. Both wait for the answers of consumers.
async fn let_go(node: &Node, deadline: Deadline) {
    let homes = super::replication::leave_homes(&node.registry, deadline.of_homes());
    tokio::join!(node.gateway.stop(deadline.of_answers()), homes);
}

/// Waits for consumers and for replicas, as `-drain-on-stop` allows, and stops the gateway.
async fn drain(node: &Node, deadline: Deadline) {
    if deadline.drain_on_stop.is_zero() {
        return let_go(node, deadline).await;
    }
    let (is_drained, drained) = tokio::sync::oneshot::channel();
    let of_node = async {
        drain::before_stop(&node.registry, deadline.drain_on_stop).await;
        let _ = is_drained.send(()); // the gateway may have stopped waiting for it
    };
    // The gateway stops last, because its clients may be the only consumers.
    let of_gateway = async {
        let _ = tokio::time::timeout_at(deadline.of_deliveries(), drained).await;
        let_go(node, deadline).await;
    };
    tokio::join!(of_node, of_gateway);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_of_the_gateway_get_two_seconds_for_their_answers_or_the_time_of_the_drain() {
        for (drain_on_stop, seconds) in [(0, 2), (1, 2), (60, 60)] {
            let deadline = Deadline::begin(Duration::from_secs(drain_on_stop));
            assert_eq!(deadline.of_answers() - deadline.began, Duration::from_secs(seconds));
            assert!(deadline.of_deliveries() < deadline.of_answers());
            assert!(deadline.of_answers() < deadline.of_homes());
            assert!(deadline.of_homes() < deadline.end());
        }
    }
}
