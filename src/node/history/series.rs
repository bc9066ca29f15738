//! The last hour and the last day of one queue.

use grapevine_admin::history::{Sample, Span};

use super::tick::Tick;
use super::track::Track;

/// The samples of both spans. Those of steps that the node has not recorded have no meaning.
#[derive(Debug, Default)]
pub(super) struct Series {
    hour: Track,
    day: Track,
    /// The step of the day that has not ended yet.
    open: Sample,
    last: Option<Tick>,
}

impl Series {
    /// Adds the sample of `tick`, which is later than the last one.
    pub(super) fn push(&mut self, tick: Tick, sample: Sample) {
        debug_assert!(Some(tick) > self.last);
        let before = tick.previous();
        let last = self.last.replace(tick).unwrap_or(before);
        self.hour.skip(before.steps_since(last, Span::Hour), Span::Hour.samples_max());
        self.hour.push(sample, Span::Hour.samples_max());
        self.close_day_steps(before.steps_since(last, Span::Day));
        self.open.extend(sample);
        self.close_day_steps(tick.steps_since(before, Span::Day));
    }

    fn close_day_steps(&mut self, count: usize) {
        if count > 0 {
            self.day.push(std::mem::take(&mut self.open), Span::Day.samples_max());
            self.day.skip(count - 1, Span::Day.samples_max());
        }
    }

    /// The samples of a span, oldest first.
    pub(super) fn samples(&self, span: Span) -> Vec<Sample> {
        match span {
            Span::Hour => self.hour.samples(),
            Span::Day => self.day.samples(),
        }
    }

    /// The size of its buffers.
    pub(super) fn heap_bytes(&self) -> usize {
        self.hour.heap_bytes() + self.day.heap_bytes()
    }
}
