//! Waits between the steps of a [`Stop`].
//!
//! After the last one, `shut_down` in `start.rs` refuses all publishes and closes the clients,
//! which give their messages back. Meanwhile the node leaves the cluster. It then writes logs and
//! checkpoints, tells the others which messages stay here, and exits.

use std::sync::Arc;
use std::time::Duration;

use grapevine_executor::{Host as _, Stop, StopStep};
use tokio::sync::watch;
use tracing::info;

use super::node::Node;
use super::registry::Registry;
use super::start::Stopping;
use crate::drain;
use crate::peer_reports::stop_notice::Announcer;

/// How long a stop waits for its first streams to the other nodes.
const STREAMS_WAIT_MAX: Duration = Duration::from_millis(500);

/// Time between two looks at them.
const POLL_PERIOD: Duration = Duration::from_millis(5);

/// Waits for a signal or the end of a drain, and then until the node may close its ports.
pub(super) async fn wait(node: &Node, stopping: &mut Stopping) -> (Stop, Announcer) {
    let registry = &node.registry;
    let executor = registry.executor();
    let signal = tokio::select! {
        signal = stopping.wait() => Some(signal),
        () = drain::watch(&node.drain) => None,
    };
    let drain_on_stop = signal.map(|_| node.options.drain_on_stop).unwrap_or_default();
    let mut stop = Stop::begin(registry.clock().moment(), drain_on_stop, node.drain.is_complete())
        .with_stop_wait(node.options.stop_wait)
        .in_cluster(!registry.cluster().handle().is_unknown());
    let at_gateway = node.gateway.directory().watched_topics();
    let mut announcer = Announcer::new(&node.peer_reports, node.name(), &at_gateway);
    if stop.drains() {
        node.drain.begin_for_stop(drain_on_stop);
    }
    let steps = async {
        // The gateway stops last, because its clients may be the only consumers.
        advance(registry, &mut stop, StopStep::EndDeliveries).await;
        open_streams_for_leases(registry).await;
        let end_of_ports = stop.end_of_ports(&registry.replicator());
        node.gateway.stop(registry.clock().instant(stop.end_of_new_jobs()));
        let is_alone = !registry.replicator().can_lease();
        if is_alone && !node.options.stop_wait.is_zero() && executor.may_have_running_jobs() {
            info!("waiting for running jobs; a second signal stops at once");
        }
        let answers = node.gateway.await_consumers(registry.clock().instant(end_of_ports));
        tokio::join!(answers, advance(registry, &mut stop, StopStep::ClosePorts));
        // The workers of other gateways may have begun their first jobs meanwhile.
        open_streams_for_leases(registry).await;
    };
    let is_hurried = tokio::select! {
        _ = async { tokio::join!(steps, announcer.announce()) } => false,
        _ = stopping.wait() => true,
    };
    if is_hurried {
        stop.hurry(registry.clock().moment());
        node.gateway.stop(tokio::time::Instant::now());
    }
    info!(reason = signal.unwrap_or("drained"), "stopping");
    // Deliveries end next, so a new message would wait for the restart. But workers that may
    // finish their jobs must also be able to publish the results.
    if node.options.stop_wait.is_zero() {
        registry.end_publishes();
    }
    announcer.closing().await;
    (stop, announcer)
}

/// Connects to the other nodes if jobs are running, because these nodes must keep the leases. A
/// cluster without replicas and homes has few streams or none until then.
async fn open_streams_for_leases(registry: &Arc<Registry>) {
    let has_streams = {
        let replicator = registry.replicator();
        replicator.can_lease() && !replicator.has_few_partners()
    };
    if has_streams
        || !registry.cluster().handle().has_other_nodes()
        || !registry.executor().may_have_running_jobs()
    {
        return;
    }
    registry.replicator().need_partners_for_leases();
    registry.activate_replication();
    crate::replication::poll_members(registry);
    let opened = async {
        while !registry.replicator().is_connected_to_all() {
            tokio::time::sleep(POLL_PERIOD).await;
        }
    };
    let _ = tokio::time::timeout(STREAMS_WAIT_MAX, opened).await;
}

/// Hands the messages over, and then lets the node's own workers finish their jobs.
pub(super) async fn finish(
    node: &Node,
    stop: &mut Stop,
    stopping: &mut Stopping,
    stop_http: &watch::Sender<bool>,
) {
    // While the stop waits for workers, they may reject the messages that stay at this node.
    stop_http.send_replace(node.options.stop_wait.is_zero());
    let registry = &node.registry;
    let clock = registry.clock();
    advance(registry, stop, StopStep::AwaitWorkers).await;
    let workers = node.gateway.metrics().consumers.get();
    if workers > 0 && clock.moment() < stop.end_of_workers() {
        info!(workers, "waiting for running jobs; a second signal stops at once");
    }
    tokio::select! {
        () = node.gateway.await_consumers(clock.instant(stop.end_of_workers())) => {}
        _ = stopping.wait() => stop.hurry(clock.moment()),
    }
    node.gateway.dismiss_clients().await;
    loop {
        tokio::select! {
            () = advance(registry, stop, StopStep::Exit) => break,
            _ = stopping.wait() => stop.hurry(clock.moment()),
        }
    }
    stop_http.send_replace(true);
}

/// Takes the steps of a stop up to `next`, which is then the caller's.
async fn advance(registry: &Registry, stop: &mut Stop, next: StopStep) {
    loop {
        match stop.step(registry.executor()) {
            StopStep::WaitUntil(at) => tokio::time::sleep_until(registry.clock().instant(at)).await,
            step => return debug_assert_eq!(step, next),
        }
    }
}
