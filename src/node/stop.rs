//! Waits between the steps of a [`Stop`].
//!
//! After the last one, `shut_down` in `start.rs` refuses all publishes and closes the clients,
//! which give their messages back. Meanwhile the node leaves the cluster. It then writes logs and
//! checkpoints, tells the others which messages stay here, and exits with 0.

use grapevine_executor::{Stop, StopStep};
use tracing::info;

use super::node::Node;
use super::registry::Registry;
use super::start::Stopping;
use crate::drain;
use crate::peer_reports::stop_notice::Announcer;

/// Waits for a signal or the end of a drain, and then until the node may close its ports.
pub(super) async fn wait(node: &Node, stopping: &mut Stopping) -> (Stop, Announcer) {
    let registry = &node.registry;
    let signal = tokio::select! {
        signal = stopping.wait() => Some(signal),
        () = drain::watch(&node.drain) => None,
    };
    let drain_on_stop = signal.map(|_| node.options.drain_on_stop).unwrap_or_default();
    let mut stop = Stop::begin(registry.clock().moment(), drain_on_stop, node.drain.is_complete());
    let mut announcer = Announcer::new(&node.peer_reports, node.name());
    if stop.drains() {
        node.drain.begin_for_stop(drain_on_stop);
    }
    let steps = async {
        // The gateway stops last, because its clients may be the only consumers.
        advance(registry, &mut stop, StopStep::EndDeliveries).await;
        let answers = node.gateway.stop(registry.clock().instant(stop.end_of_answers()));
        tokio::join!(answers, advance(registry, &mut stop, StopStep::ClosePorts));
    };
    let is_hurried = tokio::select! {
        _ = async { tokio::join!(steps, announcer.announce()) } => false,
        _ = stopping.wait() => true,
    };
    if is_hurried {
        stop.hurry();
    }
    info!(reason = signal.unwrap_or("drained"), "stopping");
    announcer.closing().await;
    (stop, announcer)
}

/// Takes the steps of a stop up to `next`, which is then the caller's.
pub(super) async fn advance(registry: &Registry, stop: &mut Stop, next: StopStep) {
    loop {
        match stop.step(registry.executor()) {
            StopStep::WaitUntil(at) => tokio::time::sleep_until(registry.clock().instant(at)).await,
            step => return debug_assert_eq!(step, next),
        }
    }
}
