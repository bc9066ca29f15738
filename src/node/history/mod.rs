//! The last hour and the last day of this node's queues, for the charts of the admin.
//!
//! The round of checkpoints takes a sample every ten seconds. It reads the gauges that the rounds
//! have left, and no topic's lock, so no message waits for it. While a round hangs the gauges are
//! stale, and history rightly has a gap.
//!
//! Its times follow the monotonic clock from the start on, so that setting the wall clock neither
//! stops the samples nor makes a gap. Answers are translated to the wall clock.
//!
//! ```text
//! each second   Topic::measure                 leaves the gauges of an active topic
//! each 10 s     History::sample                reads all gauges
//!               Recorder::add -> Track::push   stores differences, within a limit of bytes
//! ```
//!
//! Nodes sample at the same multiples of ten seconds, and none stores another's samples. So history
//! costs no traffic until a page is opened, and the admin keeps none of its own.

mod events;
mod peers;
mod recorder;
mod series;
mod tick;
mod track;

use std::fmt::Write as _;

use grapevine_admin::history::{Event, EventKind, NodeHistory, Request, Sample, Samples, Span};
use grapevine_broker::Now;
use grapevine_protocol::{DEAD_SUFFIX, Moment};
use parking_lot::Mutex;
use tokio::sync::broadcast;

use self::events::Events;
use self::peers::Peers;
use self::recorder::{HISTORY_BYTES_MAX, HistoryUsage, Recorder};
use self::tick::Tick;
use super::registry::Registry;
use crate::topic::Reading;

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The samples and events of a node.
#[derive(Debug)]
pub(crate) struct History {
    /// The wall time of the monotonic clock's zero, as it was at the start, in nanoseconds.
    origin: i64,
    /// Held for a whole sample, so tasks do not take it.
    recorder: Mutex<Recorder>,
    peers: Mutex<Peers>,
    events: Mutex<Events>,
    /// The events that the registry has noted.
    noted: Mutex<broadcast::Receiver<(Event, Now)>>,
}

impl History {
    pub(crate) fn new(registry: &Registry) -> Self {
        let now = registry.clock().now();
        let recorder = Recorder::new(Tick::at(now.wall / NANOS_PER_SECOND), HISTORY_BYTES_MAX);
        Self {
            origin: now.wall - now.mono.as_nanos().cast_signed(),
            recorder: Mutex::new(recorder),
            peers: Mutex::default(),
            events: Mutex::default(),
            noted: Mutex::new(registry.subscribe_to_events()),
        }
    }

    /// A moment in the seconds that history counts in.
    const fn seconds(&self, moment: Moment) -> i64 {
        (self.origin + moment.as_nanos().cast_signed()) / NANOS_PER_SECOND
    }

    /// The seconds by which the wall clock has been set since the start.
    const fn clock_offset(&self, now: Now) -> i64 {
        (now.wall - self.origin - now.mono.as_nanos().cast_signed()) / NANOS_PER_SECOND
    }

    /// Remembers an event whose time is by the wall clock.
    fn note(&self, event: Event, now: Now) {
        self.events.lock().push(Event { at: event.at - self.clock_offset(now), ..event });
    }

    /// Remembers the events that the registry has noted since the last call.
    fn take_noted(&self) {
        let mut noted = self.noted.lock();
        while !noted.is_empty() {
            // An error only says that older events were pushed out.
            if let Ok((event, now)) = noted.try_recv() {
                self.note(event, now);
            }
        }
    }

    /// Takes a sample, if one is due.
    pub(crate) fn sample(&self, registry: &Registry, now: Now) {
        self.take_noted();
        let tick = Tick::at(self.seconds(now.mono));
        let mut recorder = self.recorder.lock();
        let steps = tick.steps_since(recorder.tick(), Span::Hour) as u64;
        if steps == 0 {
            return;
        }
        recorder.begin(tick);
        let mut total = Sample::default();
        for topic in registry.all_topics() {
            let mut readings = topic.gauges().readings(now);
            // After a gap, the counters have grown for longer than one step.
            for reading in &mut readings {
                reading.sample.published /= steps;
                reading.sample.finished /= steps;
            }
            let sample = self.add_topic(&mut recorder, topic.name(), &readings);
            // Dead letters wait for no consumer, unless their topic has a channel.
            if !topic.name().ends_with(DEAD_SUFFIX) || readings.len() > 1 {
                total.add(sample);
            }
        }
        recorder.finish(total);
        recorder.set_sample_time(registry.clock().moment().since(now.mono));
        drop(recorder);

        let gossip = registry.cluster().handle();
        let wall = now.wall / NANOS_PER_SECOND;
        let changes =
            self.peers.lock().changes(&gossip.members(), &gossip.recent_transitions(), wall);
        for event in changes {
            self.note(event, now);
        }
    }

    /// Records a topic and its channels. Returns the topic's sample.
    fn add_topic(&self, recorder: &mut Recorder, topic: &str, readings: &[Reading]) -> Sample {
        let mut sum = Sample::default();
        for Reading { channel, sample, .. } in readings {
            // A message is published once, however many channels receive it.
            let published = if channel.is_none() { sample.published } else { 0 };
            sum.add(Sample { published, ..*sample });
        }
        recorder.add(topic, sum);
        let mut name = topic.to_owned();
        for reading in readings {
            name.truncate(topic.len());
            if let Some(channel) = &reading.channel {
                // Writing to a string does not fail.
                let _ = write!(name, "/{channel}");
                recorder.add(&name, reading.sample);
            }
            for change in &reading.changes {
                let at = self.seconds(change.at);
                self.events.lock().push(Event { at, kind: change.kind, name: name.clone() });
            }
        }
        sum
    }

    /// Remembers that this node, with the address `name`, has started.
    pub(crate) fn note_start(&self, name: String) {
        let at = self.seconds(Moment::default());
        self.events.lock().push(Event { at, kind: EventKind::Started, name });
    }

    /// `GET /history`. It may wait for a sample, so it must not run in a task.
    pub(crate) fn answer(&self, registry: &Registry, request: &Request, now: Now) -> NodeHistory {
        self.take_noted();
        let span = request.span;
        let offset = self.clock_offset(now);
        let since = self.seconds(now.mono) - span.seconds();
        let mut events = self.events.lock().about(&request.scope);
        events.retain(|event| event.at >= since);
        events.sort_by_key(|event| event.at);
        for event in &mut events {
            event.at += offset;
        }
        let recorder = self.recorder.lock();
        let is_known =
            |topic| recorder.has_topic(topic) || registry.existing_topic(topic).is_some();
        let has_samples = request.scope.topic().is_none_or(is_known);
        NodeHistory {
            now: now.wall / NANOS_PER_SECOND,
            step: span.step(),
            end: recorder.tick().end(span) + offset,
            samples: if has_samples { recorder.samples(request) } else { Samples::default() },
            events,
            left_out: recorder.left_out(&request.scope),
        }
    }

    /// `GET /history/usage`. It may wait for a sample too.
    pub(crate) fn usage(&self) -> HistoryUsage {
        self.recorder.lock().usage()
    }
}
