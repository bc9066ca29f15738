//! The series of all queues of a node, within a limit of memory.
//!
//! Topics and the node have series of their own, so their sums are right even if a channel is left
//! out. Time is an argument.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use grapevine_admin::history::{LeftOut, Request, Sample, Samples, Scope, Span};
use serde::Serialize;

use super::series::Series;
use super::tick::Tick;

/// Most bytes that the series of topics and channels have after a sample. Their buffers grow in
/// small steps, for which the allocator needs up to three quarters as much again.
pub(super) const HISTORY_BYTES_MAX: usize = 12 * 1024 * 1024;

/// Most names of queues without history that a node lists. It counts the others.
const LEFT_OUT_NAMES_MAX: usize = 10_000;

/// An estimate of what the map and the allocator need for a queue, besides its name and series.
const OVERHEAD_BYTES: usize = 64;

/// `GET /history/usage`
#[derive(Debug, Serialize)]
pub(crate) struct HistoryUsage {
    bytes: usize,
    bytes_max: usize,
    /// How long the last sample took.
    sample_microseconds: u128,
    /// The topics and channels with history, including deleted ones.
    queues: usize,
    left_out: LeftOut,
}

#[derive(Debug)]
struct Queue {
    series: Series,
    /// The first and the last tick at which the queue was seen.
    first: Tick,
    seen: Tick,
    /// The recorder's `last_shortage` at the first tick.
    unknown_until: Option<Tick>,
}

impl Queue {
    fn bytes(&self, name: &str) -> usize {
        OVERHEAD_BYTES + name.len() + size_of::<Self>() + self.series.heap_bytes()
    }
}

/// A sample is taken by [`begin`](Self::begin), [`add`](Self::add) for each queue, and
/// [`finish`](Self::finish).
#[derive(Debug)]
pub(super) struct Recorder {
    /// The tick of the last sample, or of the start.
    tick: Tick,
    /// The ticks of the last day that have a sample.
    recorded: VecDeque<Tick>,
    total: Series,
    /// By `topic` or `topic/channel`.
    queues: BTreeMap<Box<str>, Box<Queue>>,
    left_out: LeftOut,
    /// The last tick at which a queue was left out or lost its series. A queue without a series is
    /// known to have had no messages only after it.
    last_shortage: Option<Tick>,
    bytes: usize,
    bytes_max: usize,
    sample_time: Duration,
}

impl Recorder {
    /// A recorder whose first sample will be later than `start`.
    pub(super) fn new(start: Tick, bytes_max: usize) -> Self {
        Self {
            tick: start,
            recorded: VecDeque::new(),
            total: Series::default(),
            queues: BTreeMap::new(),
            left_out: LeftOut::default(),
            last_shortage: None,
            bytes: 0,
            bytes_max,
            sample_time: Duration::ZERO,
        }
    }

    /// The tick of the last sample, or of the start.
    pub(super) const fn tick(&self) -> Tick {
        self.tick
    }

    /// Begins the sample of `tick`, which is later than the last one.
    pub(super) fn begin(&mut self, tick: Tick) {
        self.tick = tick;
        self.left_out = LeftOut::default();
        let forgotten = self.recorded.partition_point(|it| tick.has_forgotten(*it));
        self.recorded.drain(..forgotten);
        self.recorded.push_back(tick);
    }

    /// Adds the sample of a topic or channel, or notes that there is no memory for it.
    pub(super) fn add(&mut self, name: &str, sample: Sample) {
        let tick = self.tick;
        if let Some(queue) = self.queues.get_mut(name) {
            queue.seen = tick;
            queue.series.push(tick, sample);
        } else if self.has_room() {
            let mut series = Series::default();
            series.push(tick, sample);
            let queue =
                Queue { series, first: tick, seen: tick, unknown_until: self.last_shortage };
            self.bytes += queue.bytes(name);
            self.queues.insert(name.into(), Box::new(queue));
        } else {
            self.last_shortage = Some(tick);
            self.left_out.count += 1;
            if self.left_out.names.len() < LEFT_OUT_NAMES_MAX {
                self.left_out.names.push(name.to_owned());
            }
        }
    }

    /// Whether a further queue gets a series. The last eighth is for the others to grow into, so
    /// that a queue which has just lost its series does not get a new one at once.
    const fn has_room(&self) -> bool {
        self.bytes < self.bytes_max / 8 * 7
    }

    /// Ends the sample with the sum of all topics, and frees memory if that is needed.
    pub(super) fn finish(&mut self, total: Sample) {
        let tick = self.tick;
        self.total.push(tick, total);
        let keeps_deleted = self.has_room();
        self.bytes = 0;
        self.queues.retain(|name, queue| {
            if queue.seen < tick {
                if !keeps_deleted {
                    self.last_shortage = self.last_shortage.max(Some(queue.seen));
                }
                if !keeps_deleted || tick.has_forgotten(queue.seen) {
                    return false;
                }
                queue.series.push(tick, Sample::default());
            }
            self.bytes += queue.bytes(name);
            true
        });
        if self.bytes > self.bytes_max {
            self.evict();
        }
    }

    /// Removes the series of ephemeral queues, then the newest ones, until a sixteenth is free.
    fn evict(&mut self) {
        let mut order = Vec::from_iter(self.queues.iter());
        order.sort_by_key(|(name, queue)| {
            Reverse((name.contains("#ephemeral"), queue.first, *name))
        });
        let mut evicted = Vec::new();
        for (name, queue) in order {
            if self.bytes <= self.bytes_max / 16 * 15 {
                break;
            }
            self.bytes -= queue.bytes(name);
            evicted.push(name.clone());
        }
        for name in evicted {
            self.queues.remove(&name);
        }
        self.last_shortage = Some(self.tick);
    }

    /// Whether a topic has a series. That of a deleted one stays for a day.
    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.queues.contains_key(topic)
    }

    /// All samples of a span. The last is that of [`Tick::end`].
    pub(super) fn samples(&self, request: &Request) -> Samples {
        let span = request.span;
        let (mut stored, unknown_until) = match request.scope.name() {
            None => (self.total.samples(span), None),
            Some(name) => match self.queues.get(name.as_str()) {
                Some(queue) => (queue.series.samples(span), queue.unknown_until),
                None => (Vec::new(), self.last_shortage),
            },
        };
        let mut samples = Vec::with_capacity(span.samples_max());
        let mut end = self.tick.end(span);
        while samples.len() < span.samples_max() {
            let start = end - span.step();
            let was_empty = unknown_until.is_none_or(|tick| tick.seconds() <= start);
            let sample = stored.pop().or_else(|| was_empty.then(Sample::default));
            let ticks = self.ticks_until(end) - self.ticks_until(start);
            samples.push(sample.filter(|_| ticks > 0).map(|it| for_whole_step(it, ticks, span)));
            end = start;
        }
        samples.into_iter().rev().collect()
    }

    fn ticks_until(&self, seconds: i64) -> usize {
        self.recorded.partition_point(|tick| tick.seconds() <= seconds)
    }

    /// The queues of `scope` that the last sample has left out.
    pub(super) fn left_out(&self, scope: &Scope) -> LeftOut {
        let own = scope.name();
        let names = self.left_out.names.iter().filter(|name| match scope {
            Scope::All | Scope::Topic(_) => scope.depends_on(name),
            Scope::Channel { .. } => Some(*name) == own.as_ref(),
        });
        let count = if *scope == Scope::All { self.left_out.count } else { names.clone().count() };
        LeftOut { count, names: names.take(LeftOut::NAMES_MAX).cloned().collect() }
    }

    /// Notes how long the last sample took.
    pub(super) const fn set_sample_time(&mut self, time: Duration) {
        self.sample_time = time;
    }

    pub(super) fn usage(&self) -> HistoryUsage {
        HistoryUsage {
            bytes: self.bytes,
            bytes_max: self.bytes_max,
            sample_microseconds: self.sample_time.as_micros(),
            queues: self.queues.len(),
            left_out: self.left_out.clone(),
        }
    }
}

/// Extrapolates the traffic of a step that has only so many `ticks`. Readers divide it by the whole
/// step, which would understate the rates after a start.
fn for_whole_step(sample: Sample, ticks: usize, span: Span) -> Sample {
    let all = (span.step() / Span::Hour.step()).cast_unsigned();
    let scaled = |count: u64| count.saturating_mul(all) / ticks as u64;
    Sample { published: scaled(sample.published), finished: scaled(sample.finished), ..sample }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statistics::memory;

    /// The program's own, because the measurement below depends on it.
    #[global_allocator]
    static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

    /// Both spans have a step that ends here.
    const START: i64 = 1_800_000_000;

    fn tick(number: i64) -> Tick {
        Tick::at(START + number * 10)
    }

    fn take(recorder: &mut Recorder, number: i64, names: &[&str], sample: Sample) {
        recorder.begin(tick(number));
        for name in names {
            recorder.add(name, sample);
        }
        recorder.finish(sample);
    }

    fn waiting(waiting: u64) -> Sample {
        Sample { waiting, ..Sample::default() }
    }

    fn last(recorder: &Recorder, topic: &str, span: Span, count: usize) -> Vec<Option<Sample>> {
        let samples = recorder.samples(&Request { scope: Scope::Topic(topic.into()), span });
        assert_eq!(samples.as_slice().len(), span.samples_max());
        samples.as_slice()[span.samples_max() - count..].to_vec()
    }

    /// Metrics that all change at random by up to some thousands.
    fn busy() -> Sample {
        let any = || rand::random_range(0..5_000);
        Sample { waiting: any(), oldest: any() % 60, published: any(), finished: any(), dropped: 0 }
    }

    #[test]
    fn time_without_a_sample_is_unknown_and_time_without_the_queue_is_empty() {
        let mut recorder = Recorder::new(tick(0), HISTORY_BYTES_MAX);
        take(&mut recorder, 1, &[], waiting(0));
        take(&mut recorder, 2, &["t"], waiting(7));
        take(&mut recorder, 5, &["t"], waiting(9));
        take(&mut recorder, 6, &[], waiting(0));
        let expected = [None, Some(0), Some(7), None, None, Some(9), Some(0)];
        assert_eq!(last(&recorder, "t", Span::Hour, 7), expected.map(|it| it.map(waiting)));
        take(&mut recorder, 9_000, &[], waiting(0));
        assert!(!recorder.has_topic("t"), "a deleted topic is forgotten after a day");
    }

    #[test]
    fn a_step_of_the_day_has_the_peak_of_levels_and_the_rate_of_its_recorded_part() {
        let mut recorder = Recorder::new(tick(20), HISTORY_BYTES_MAX);
        for number in (21..=40).chain(95..=121) {
            let waiting = if number == 25 { 900 } else { 1 };
            let sample = Sample { waiting, published: 10, dropped: 1, ..Sample::default() };
            take(&mut recorder, number, &["t"], sample);
        }
        let step =
            |waiting, dropped| Sample { waiting, published: 300, dropped, ..Sample::default() };
        let expected = [None, Some(step(900, 10)), Some(step(1, 10)), None, Some(step(1, 26))];
        assert_eq!(last(&recorder, "t", Span::Day, 5), expected);
    }

    #[test]
    fn memory_stays_within_its_limit_and_queues_without_history_are_named_and_unknown() {
        let limit = 64 * 1024;
        let mut recorder = Recorder::new(tick(0), limit);
        let names = Vec::from_iter((10..50).map(|number| format!("t{number}")));
        let mut names = Vec::from_iter(names.iter().map(String::as_str));
        names.insert(0, "a#ephemeral");
        for number in 1..=9_000 {
            take(&mut recorder, number, &names, busy());
            assert!(recorder.bytes <= limit);
        }
        let usage = recorder.usage();
        assert!(usage.queues >= 8 && usage.queues + usage.left_out.count == names.len());
        assert_eq!(recorder.left_out(&Scope::Topic("t49".into())).names, ["t49"]);
        assert_eq!(usage.left_out.names[0], "a#ephemeral");
        assert!(last(&recorder, "t49", Span::Day, 288).iter().all(Option::is_none));
        assert!(last(&recorder, "t10", Span::Day, 288).iter().all(Option::is_some));

        // Deleted queues make way, and the time before that stays unknown.
        for number in 9_001..=9_002 {
            take(&mut recorder, number, &["t49"], waiting(3));
        }
        assert_eq!(last(&recorder, "t49", Span::Hour, 3), [None, None, Some(waiting(3))]);
    }

    /// For `docs/internals/benchmarks.md`. `BUSY` is the number of channels with traffic.
    #[test]
    #[ignore = "a measurement, which takes minutes"]
    fn measurement_of_the_memory_of_a_day_with_five_thousand_channels() {
        let busy_count = std::env::var("BUSY").map_or(5_000, |it| it.parse().unwrap());
        let names =
            Vec::from_iter((0..5_000).map(|it| format!("topic-{:03}/channel-{it}", it / 10)));
        let before = memory().unwrap().heap_in_use_bytes;
        let mut recorder = Recorder::new(tick(0), HISTORY_BYTES_MAX);
        for number in 1..=9_000 {
            recorder.begin(tick(number));
            for (index, name) in names.iter().enumerate() {
                let sample = if index < busy_count { busy() } else { Sample::default() };
                if index % 10 == 0 {
                    recorder.add(name.split('/').next().unwrap(), sample);
                }
                recorder.add(name, sample);
            }
            recorder.finish(busy());
        }
        let resident = memory().unwrap().heap_in_use_bytes - before;
        let HistoryUsage { bytes, queues, left_out, .. } = recorder.usage();
        println!(
            "{bytes} bytes, {resident} resident, {queues} queues, {} left out",
            left_out.count
        );
    }
}
