//! What has happened to one queue since its last sample.

use grapevine_admin::history::{EventKind, Sample};
use grapevine_broker::Gauge;
use grapevine_protocol::{ChannelName, Moment};

/// Most pauses and resumes between two samples. Each round finds one at most.
const CHANGES_MAX: usize = 16;

/// A pause or a resume.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PauseChange {
    pub(crate) at: Moment,
    pub(crate) kind: EventKind,
}

/// One queue's part of a sample.
#[derive(Debug)]
pub(crate) struct Reading {
    /// `None` for the topic's backlog.
    pub(crate) channel: Option<ChannelName>,
    pub(crate) sample: Sample,
    pub(crate) changes: Vec<PauseChange>,
}

/// The counters of a queue at its last sample. It lives and ends with the queue, as they do.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    received: u64,
    finished: u64,
    dropped: u64,
    changes: Vec<PauseChange>,
}

impl Meter {
    /// Notes a round, in which the queue has changed from `before` to `gauge`.
    pub(crate) fn update(&mut self, before: &Gauge, gauge: &Gauge, now: Moment) {
        if before.is_paused != gauge.is_paused && self.changes.len() < CHANGES_MAX {
            let kind = if gauge.is_paused { EventKind::Paused } else { EventKind::Resumed };
            self.changes.push(PauseChange { at: now, kind });
        }
    }

    /// What has happened since the last call. `oldest`: the age of the oldest message in seconds.
    pub(crate) fn read(&mut self, gauge: &Gauge, oldest: u64) -> Reading {
        let growth = |last: &mut u64, now: u64| now.saturating_sub(std::mem::replace(last, now));
        let sample = Sample {
            waiting: gauge.waiting,
            oldest: if gauge.waiting > 0 { oldest } else { 0 },
            published: growth(&mut self.received, gauge.received),
            finished: growth(&mut self.finished, gauge.finished),
            dropped: growth(&mut self.dropped, gauge.overflowed + gauge.expired),
        };
        Reading {
            channel: gauge.channel.clone(),
            sample,
            changes: std::mem::take(&mut self.changes),
        }
    }
}
