//! What a gateway counts, for `/metrics` and for the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;

/// How long a refusal counts, and is not logged again. Legs try again sooner.
const REFUSAL_TIME: Duration = Duration::from_secs(60);

/// A sum of shares, which their owners update.
#[derive(Debug, Default)]
pub(crate) struct Gauge(Arc<AtomicU64>);

impl Gauge {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn share(&self, value: usize) -> GaugeShare {
        let mut share = GaugeShare { sum: Arc::clone(&self.0), value: 0 };
        share.set(value);
        share
    }
}

/// A share of a [`Gauge`], until it is dropped.
#[derive(Debug)]
pub(crate) struct GaugeShare {
    sum: Arc<AtomicU64>,
    value: u64,
}

impl GaugeShare {
    pub(crate) fn set(&mut self, value: usize) {
        let before = std::mem::replace(&mut self.value, value as u64);
        if before != self.value {
            self.sum.fetch_add(self.value.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl Drop for GaugeShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The metrics of a gateway.
#[derive(Debug, Default)]
pub(crate) struct GatewayMetrics {
    pub(crate) clients: Gauge,
    /// Subscribed clients, until their last answers are written.
    pub(crate) consumers: Gauge,
    pub(crate) legs: Gauge,
    /// Messages that wait for a credit of their client.
    pub(crate) waiting: Gauge,
    /// When each node's refusal was logged.
    refusals: Mutex<BTreeMap<String, Instant>>,
}

impl GatewayMetrics {
    /// Notes that a node has refused a connection or a take for a client.
    pub(crate) fn refused(&self, node: &str, cause: &str) {
        let mut refusals = self.refusals.lock();
        refusals.retain(|_, at| at.elapsed() < REFUSAL_TIME);
        if !refusals.contains_key(node) {
            refusals.insert(node.to_owned(), Instant::now());
            warn!(
                node,
                cause,
                "a node refuses a client of the gateway; compare -auth-..., -tls-... and -max-... \
                 of both"
            );
        }
    }

    /// Number of nodes that have refused lately.
    pub(crate) fn refusing(&self) -> u64 {
        self.refusals.lock().values().filter(|at| at.elapsed() < REFUSAL_TIME).count() as u64
    }
}
