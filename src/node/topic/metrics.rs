//! The metrics of a topic for `/metrics`, which must not wait for a disk that hangs. It shows the
//! last values of a topic whose lock is taken.

use std::sync::Arc;

use grapevine_broker::{DedupStats, LimitStats, Now, TopicStats};
use parking_lot::Mutex;

use super::Core;

/// All that the metrics of a topic need from under its lock.
#[derive(Clone, Debug)]
pub(crate) struct TopicMetrics {
    stats: TopicStats,
    disk_bytes: u64,
    has_limits: bool,
    limits: LimitStats,
    dedup: Option<DedupStats>,
}

impl TopicMetrics {
    fn of(core: &mut Core, now: Now) -> Self {
        let mut stats = core.stats(now, &|_| true);
        // Histograms are large, and no metric shows them.
        stats.latency = None;
        for channel in &mut stats.channels {
            channel.latency = None;
        }
        stats.channels.shrink_to_fit();
        Self {
            stats,
            disk_bytes: core.disk_bytes(),
            has_limits: core.has_limits(),
            limits: core.limit_stats(),
            dedup: core.key_extractor().and_then(|_| core.dedup_stats(now)),
        }
    }

    /// The topic's queues, without latencies.
    pub(crate) const fn stats(&self) -> &TopicStats {
        &self.stats
    }

    /// Size of the topic's segments.
    pub(crate) const fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// Whether any of the topic's queues has limits.
    pub(crate) const fn has_limits(&self) -> bool {
        self.has_limits
    }

    /// Counters of the messages that policies have refused, dropped or made dead letters.
    pub(crate) const fn limits(&self) -> &LimitStats {
        &self.limits
    }

    /// `None` if no policy gives the topic's messages keys.
    pub(crate) const fn dedup(&self) -> Option<&DedupStats> {
        self.dedup.as_ref()
    }
}

/// The metrics of the last round or scrape. Scrapes update them too, so that a counter never goes
/// back, which Prometheus would take for a restart.
#[derive(Debug)]
pub(super) struct MetricsCache(Mutex<Arc<TopicMetrics>>);

impl MetricsCache {
    pub(super) fn new(core: &mut Core, now: Now) -> Self {
        Self(Mutex::new(Arc::new(TopicMetrics::of(core, now))))
    }

    pub(super) fn update(&self, core: &mut Core, now: Now) {
        let metrics = Arc::new(TopicMetrics::of(core, now));
        *self.0.lock() = metrics;
    }

    pub(super) fn last(&self) -> Arc<TopicMetrics> {
        Arc::clone(&self.0.lock())
    }
}
