//! The figures of a topic for `/metrics`, which must not wait for a disk that hangs.

use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{DedupStats, LimitStats, Now, TopicStats};
use parking_lot::Mutex;

use super::{Core, Topic};

/// All that the metrics of a topic need from under its lock.
#[derive(Clone, Debug)]
pub(crate) struct TopicFigures {
    stats: TopicStats,
    disk_bytes: u64,
    is_bounded: bool,
    bounds: LimitStats,
    once: Option<DedupStats>,
}

impl TopicFigures {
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
            is_bounded: core.has_limits(),
            bounds: core.limit_stats(),
            once: core.key_extractor().and_then(|_| core.dedup_stats(now)),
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

    /// Whether any of the topic's queues has bounds.
    pub(crate) const fn is_bounded(&self) -> bool {
        self.is_bounded
    }

    /// Counters of the messages that policies have refused, dropped or made dead letters.
    pub(crate) const fn bounds(&self) -> &LimitStats {
        &self.bounds
    }

    /// `None` if no policy marks the topic's messages.
    pub(crate) const fn once(&self) -> Option<&DedupStats> {
        self.once.as_ref()
    }
}

/// The figures of the last round or scrape. Scrapes update them too, so that a counter never goes
/// back, which Prometheus would take for a restart.
#[derive(Debug)]
pub(super) struct LastFigures(Mutex<Arc<TopicFigures>>);

impl LastFigures {
    pub(super) fn new(core: &mut Core, now: Now) -> Self {
        Self(Mutex::new(Arc::new(TopicFigures::of(core, now))))
    }

    pub(super) fn update(&self, core: &mut Core, now: Now) {
        let figures = Arc::new(TopicFigures::of(core, now));
        *self.0.lock() = figures;
    }
}

impl Topic {
    /// The current figures, or the last ones if the lock stays taken for `patience`.
    pub(crate) fn figures(&self, patience: Duration) -> Arc<TopicFigures> {
        if let Some(mut core) = self.core.shared().try_lock_for(patience) {
            self.figures.update(&mut core, self.now());
        }
        Arc::clone(&self.figures.0.lock())
    }
}
