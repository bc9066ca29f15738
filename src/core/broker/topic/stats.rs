//! Statistics of a topic, its channels and their consumers at one moment.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use hdrhistogram::Histogram;

use crate::ConsumerId;
use crate::clock::Now;
use crate::topic::Topic;

/// The statistics of one topic. Counters begin at the start of the process.
#[derive(Clone, Debug)]
pub struct TopicStats {
    /// Name.
    pub name: TopicName,
    /// Messages not yet released to channels.
    pub depth: u64,
    /// The part of `depth` beyond `--mem-queue-size`.
    pub backend_depth: u64,
    /// Messages published.
    pub message_count: u64,
    /// Bytes of their bodies.
    pub message_bytes: u64,
    /// Whether the topic is paused, so that its channels get no new messages.
    pub is_paused: bool,
    /// Latencies of its channels together, in microseconds, if percentiles are configured.
    pub latency: Option<Histogram<u64>>,
    /// The channels, sorted by name.
    pub channels: Vec<ChannelStats>,
}

/// The statistics of one channel.
#[derive(Clone, Debug)]
pub struct ChannelStats {
    /// Name.
    pub name: ChannelName,
    /// Messages waiting, without in-flight and deferred ones.
    pub depth: u64,
    /// The part of `depth` beyond `--mem-queue-size`.
    pub backend_depth: u64,
    /// Messages that consumers have and have not answered.
    pub in_flight_count: u64,
    /// Messages whose delay is not over.
    pub deferred_count: u64,
    /// Messages released to the channel.
    pub message_count: u64,
    /// REQs.
    pub requeue_count: u64,
    /// Deliveries that timed out.
    pub timeout_count: u64,
    /// Deliveries to consumers of the node's zone.
    pub zone_local_count: u64,
    /// Deliveries to consumers of the node's region.
    pub region_local_count: u64,
    /// Other deliveries.
    pub global_count: u64,
    /// Whether the channel is paused, so that its consumers get no messages.
    pub is_paused: bool,
    /// Latencies in microseconds, if percentiles are configured.
    pub latency: Option<Histogram<u64>>,
    /// The statistics of its consumers.
    pub consumers: BTreeMap<ConsumerId, ConsumerStats>,
}

impl ChannelStats {
    /// The number of consumers that count at this node. The sum over all nodes has each once.
    pub fn consumer_count(&self) -> u64 {
        let counted = self.consumers.values().filter(|it| !it.is_counted_elsewhere);
        counted.filter(|it| !it.is_lookup_leg).count() as u64
    }
}

/// The statistics of one consumer.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConsumerStats {
    /// Its last RDY count.
    pub ready_count: u64,
    /// Messages that it has and has not answered.
    pub in_flight_count: u64,
    /// Deliveries.
    pub message_count: u64,
    /// FINs.
    pub finish_count: u64,
    /// REQs.
    pub requeue_count: u64,
    /// Whether messages may pass it by for a moment. It hangs and others may be idle, or a job
    /// that may crash a worker must be delivered alone.
    pub is_held: bool,
    /// See [`Signal::is_counted_elsewhere`](crate::Signal::is_counted_elsewhere).
    pub is_counted_elsewhere: bool,
    /// See [`Signal::is_lookup_leg`](crate::Signal::is_lookup_leg).
    pub is_lookup_leg: bool,
}

impl<D: grapevine_storage::Disk> Topic<D> {
    /// Returns the statistics at `now`, with the channels that `wants` selects.
    pub fn stats(&mut self, now: Now, wants: &dyn Fn(&ChannelName) -> bool) -> TopicStats {
        // Nothing of an ephemeral queue is on disk.
        let is_ephemeral = self.name.is_ephemeral();
        let memory_max = if is_ephemeral { u64::MAX } else { self.settings.mem_queue_size };
        let depth = self.depth();
        let mut latency: Option<Histogram<u64>> = None;
        let mut channels = Vec::new();
        for (name, channel) in &mut self.channels {
            let channel_latency = channel.latency(now);
            if let Some(add) = &channel_latency {
                match &mut latency {
                    Some(all) => all.add(add).expect("all latencies have the same bounds"),
                    None => latency = Some(add.clone()),
                }
            }
            if wants(name) {
                let stats =
                    channel.stats(name, if name.is_ephemeral() { u64::MAX } else { memory_max });
                channels.push(ChannelStats { latency: channel_latency, ..stats });
            }
        }
        TopicStats {
            name: self.name.clone(),
            depth,
            backend_depth: depth.saturating_sub(memory_max),
            message_count: self.message_count,
            message_bytes: self.message_bytes,
            is_paused: self.is_paused,
            latency,
            channels,
        }
    }
}

impl ChannelStats {
    /// Messages that wait, are in flight or deferred.
    pub const fn unfinished(&self) -> u64 {
        self.depth + self.in_flight_count + self.deferred_count
    }
}

/// Longest latency that is recorded exactly: one day in microseconds.
const LATENCY_US_MAX: u64 = 86_400_000_000;

/// The latencies of two half windows. The older half is dropped after each half window.
#[derive(Debug)]
pub(crate) struct Latency {
    halves: [Histogram<u64>; 2],
    turned_at: Moment,
    half_window: Duration,
}

impl Latency {
    pub(crate) fn new(window: Duration, now: Moment) -> Self {
        let empty =
            || Histogram::new_with_bounds(1, LATENCY_US_MAX, 2).expect("the bounds are constants");
        Self { halves: [empty(), empty()], turned_at: now, half_window: window / 2 }
    }

    pub(crate) fn record(&mut self, nanos: i64, now: Moment) {
        self.turn(now);
        self.halves[0].saturating_record(u64::try_from(nanos / 1_000).unwrap_or(0).max(1));
    }

    fn turn(&mut self, now: Moment) {
        if now.since(self.turned_at) < self.half_window {
            return;
        }
        let is_stale = now.since(self.turned_at) >= 2 * self.half_window;
        self.halves.swap(0, 1);
        self.halves[0].reset();
        if is_stale {
            self.halves[1].reset();
        }
        self.turned_at = now;
    }

    /// Both halves together, in microseconds.
    pub(crate) fn merged(&mut self, now: Moment) -> Histogram<u64> {
        self.turn(now);
        let mut all = self.halves[0].clone();
        all.add(&self.halves[1]).expect("both halves have the same bounds");
        all
    }
}
