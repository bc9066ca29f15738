//! Metrics of topics and channels: series for named ones, sums for the rest.

use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_broker::{ChannelStats, DedupStats, LimitStats, TopicStats};

use super::exposition::Exposition;
use crate::topic::TopicMetrics;
use crate::{Registry, Topic};

/// Longest time that a scrape waits for the locks of all topics together.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// A topic with its metrics.
type Measured = (Arc<Topic>, Arc<TopicMetrics>);

/// A metric with one sample for each topic or channel: name, meaning, value.
type Column<T> = (&'static str, &'static str, fn(&T) -> u64);

/// A topic with the bytes of its files.
type Row = (TopicStats, u64);

const OF_TOPICS: [Column<Row>; 5] = [
    ("grapevine_topic_messages_total", "Messages published.", |(topic, _)| topic.message_count),
    ("grapevine_topic_message_bytes_total", "Bytes of published message bodies.", |(topic, _)| {
        topic.message_bytes
    }),
    ("grapevine_topic_depth_messages", "Messages not yet passed to channels.", |(topic, _)| {
        topic.depth
    }),
    ("grapevine_topic_disk_bytes", "Size of the topic's message files.", |(_, bytes)| *bytes),
    ("grapevine_topic_paused", "1 if the topic is paused.", |(topic, _)| topic.is_paused.into()),
];

const OF_CHANNELS: [Column<ChannelStats>; 8] = [
    ("grapevine_channel_messages_total", "Messages received by the channel.", |it| {
        it.message_count
    }),
    ("grapevine_channel_requeues_total", "Messages requeued by consumers.", |it| it.requeue_count),
    ("grapevine_channel_timeouts_total", "Messages not acknowledged in time.", |it| {
        it.timeout_count
    }),
    ("grapevine_channel_depth_messages", "Messages waiting to be delivered.", |it| it.depth),
    (
        "grapevine_channel_in_flight_messages",
        "Messages delivered and not yet acknowledged.",
        |it| it.in_flight_count,
    ),
    ("grapevine_channel_deferred_messages", "Messages waiting for a delay to end.", |it| {
        it.deferred_count
    }),
    ("grapevine_channel_consumers", "Connected consumers.", |it| it.consumer_count()),
    ("grapevine_channel_paused", "1 if the channel is paused.", |it| it.is_paused.into()),
];

const OF_KEYS: [Column<DedupStats>; 5] = [
    ("grapevine_once_repeats_total", "Duplicate publishes that were not stored.", |it| it.repeats),
    ("grapevine_once_ids", "Deduplication ids that the topic remembers.", |it| it.ids),
    ("grapevine_once_window_seconds", "Effective deduplication window.", |it| it.window.as_secs()),
    ("grapevine_messages_without_key_total", "Messages that lack the policy's key.", |it| {
        it.without_key
    }),
    ("grapevine_messages_without_id_total", "Messages that lack the policy's id.", |it| {
        it.without_id
    }),
];

/// Sums over topics and channels without series of their own.
#[derive(Debug, Default)]
struct Unnamed {
    topics: u64,
    channels: u64,
    depth: u64,
}

impl Unnamed {
    fn add(&mut self, channels: &[ChannelStats]) {
        self.channels += channels.len() as u64;
        self.depth += channels.iter().map(|channel| channel.depth).sum::<u64>();
    }
}

/// Writes the metrics of topics, channels and policies. Without `may_wait`, a topic whose lock is
/// taken shows its last values at once.
pub(super) fn write(page: &mut Exposition, registry: &Registry, names_max: u64, may_wait: bool) {
    let deadline = Instant::now() + if may_wait { LOCK_TIMEOUT } else { Duration::ZERO };
    let mut all = Vec::new();
    for topic in registry.all_topics() {
        let metrics = topic.metrics(deadline.saturating_duration_since(Instant::now()));
        all.push((topic, metrics));
    }
    write_queues(page, registry, &all, names_max);
    write_policies(page, registry, all, names_max);
}

/// Writes the metrics of topics and channels. `names_max` of them get series: durable ones first,
/// in order of name, so that a scraper finds the same ones each time.
fn write_queues(page: &mut Exposition, registry: &Registry, all: &[Measured], names_max: u64) {
    let mut named: Vec<Row> =
        all.iter().map(|(_, metrics)| (metrics.stats().clone(), metrics.disk_bytes())).collect();
    let topics = named.len() as u64;
    let channels: usize = named.iter().map(|(topic, _)| topic.channels.len()).sum();
    let unsynced =
        all.iter().filter(|_| !registry.is_fsync()).map(|(it, _)| it.storage().unsynced_messages());
    let unsynced = unsynced.sum();
    let unnamed = keep_names(&mut named, names_max);
    let mut gauge = |name, help, value: u64| page.metric(name, help).add(&[], value);
    gauge("grapevine_topics", "Topics on this node.", topics);
    gauge("grapevine_channels", "Channels on this node.", channels as u64);
    let help = "Topics without series of their own (-max-metrics-names).";
    gauge("grapevine_unnamed_topics", help, unnamed.topics);
    gauge(
        "grapevine_unnamed_channels",
        "Channels without series of their own (-max-metrics-names).",
        unnamed.channels,
    );
    let help = "Messages waiting in topics and channels without series of their own.";
    gauge("grapevine_unnamed_depth_messages", help, unnamed.depth);
    let help = "Messages not yet synced to disk, which a power failure could lose.";
    gauge("grapevine_unsynced_messages", help, unsynced);
    write_columns(page, &named);
}

/// Leaves `names_left` topics and channels in `rows`. Returns the sums over the others.
fn keep_names(rows: &mut Vec<Row>, mut names_left: u64) -> Unnamed {
    let mut unnamed = Unnamed::default();
    let mut fits = || names_left.checked_sub(1).map(|left| names_left = left).is_some();
    for of_ephemeral in [false, true] {
        rows.retain_mut(|(topic, _)| {
            let is_ephemeral = topic.name.is_ephemeral();
            if is_ephemeral == of_ephemeral && !fits() {
                unnamed.topics += 1;
                unnamed.depth += topic.depth;
                unnamed.add(&topic.channels);
                return false;
            }
            let goes = |it: &mut ChannelStats| {
                (is_ephemeral || it.name.is_ephemeral()) == of_ephemeral && !fits()
            };
            unnamed.add(&Vec::from_iter(topic.channels.extract_if(.., goes)));
            true
        });
    }
    unnamed
}

fn write_columns(page: &mut Exposition, named: &[Row]) {
    for (name, help, value) in OF_TOPICS {
        page.metric(name, help).by("topic", named.iter().map(|row| (&*row.0.name, value(row))));
    }
    for (name, help, value) in OF_CHANNELS {
        let mut samples = page.metric(name, help);
        for (topic, _) in named {
            for channel in &topic.channels {
                let labels = [("topic", &*topic.name), ("channel", &*channel.name)];
                samples.add(&labels, value(channel));
            }
        }
    }
}

/// Writes the metrics of policies. A counter is there with 0 as soon as a limit can make it grow:
/// Prometheus sees no increase in the first value of a series. At most `names_max` topics and as
/// many channels have series, durable ones first.
fn write_policies(
    page: &mut Exposition,
    registry: &Registry,
    mut topics: Vec<Measured>,
    names_max: u64,
) {
    let names_max = usize::try_from(names_max).unwrap_or(usize::MAX);
    topics.sort_by_key(|(topic, _)| topic.name().is_ephemeral());
    write_keys(page, &topics, names_max);
    write_throttled(page, &topics, names_max);
    let lossy = topics.iter().filter_map(|(topic, metrics)| {
        let may_count = registry.disk_space().limit_and_used().is_some() || metrics.has_limits();
        let metrics = metrics.limits().clone();
        (may_count || metrics != LimitStats::default()).then(|| (topic.name().clone(), metrics))
    });
    let mut lossy: Vec<_> = lossy.take(names_max).collect();
    let mut dead = 0..names_max;
    let mut dropping = 0..names_max;
    for of_ephemeral in [false, true] {
        for (_, metrics) in &mut lossy {
            metrics
                .dead
                .retain(|(it, _)| it.is_ephemeral() != of_ephemeral || dead.next().is_some());
            metrics
                .channels
                .retain(|(it, _)| it.is_ephemeral() != of_ephemeral || dropping.next().is_some());
        }
    }
    let help = "Messages refused because a queue was full.";
    let rejected = lossy.iter().map(|(topic, metrics)| (topic.as_str(), metrics.rejected));
    page.metric("grapevine_rejected_messages_total", help).by("topic", rejected);
    let help = "Messages moved to the dead-letter topic.";
    let mut letters = page.metric("grapevine_dead_letters_total", help);
    for (topic, metrics) in &lossy {
        for (channel, count) in &metrics.dead {
            letters.add(&[("topic", topic), ("channel", channel)], count);
        }
    }
    let help = "Messages dropped by a policy, because the queue was full or they expired.";
    let mut samples = page.metric("grapevine_dropped_messages_total", help);
    for (topic, metrics) in &lossy {
        let channels = metrics.channels.iter().map(|(name, dropped)| (name.as_str(), dropped));
        for (channel, dropped) in channels.chain([("", &metrics.topic)]) {
            for (reason, count) in [("full", dropped.overflow), ("expired", dropped.expired)] {
                let labels = [("topic", topic.as_str()), ("channel", channel), ("reason", reason)];
                samples.add(&labels, count);
            }
        }
    }
}

/// Writes the metric of `max_rate` and `max_in_flight`.
fn write_throttled(page: &mut Exposition, topics: &[Measured], names_max: usize) {
    let help = "Time in which messages have waited for max_rate or max_in_flight.";
    let mut samples = page.metric("grapevine_channel_throttled_seconds_total", help);
    let all = topics.iter().flat_map(|(topic, metrics)| {
        metrics.limits().throttled.iter().map(move |it| (topic.name(), it))
    });
    for (topic, (channel, time)) in all.take(names_max) {
        samples.add(&[("topic", topic), ("channel", channel)], time.as_secs_f64());
    }
}

/// Writes the metrics of `in_order` and `dedup`.
fn write_keys(page: &mut Exposition, topics: &[Measured], names_max: usize) {
    let keyed = topics.iter().filter_map(|(topic, metrics)| Some((topic.name(), metrics.dedup()?)));
    let keyed = Vec::from_iter(keyed.take(names_max));
    for (name, help, value) in OF_KEYS {
        let mut samples = page.metric(name, help);
        // A topic with only a key has no window.
        let keyed = keyed
            .iter()
            .filter(|(_, it)| name.contains("_key_") || it.is_cut || !it.window.is_zero());
        for (topic, it) in keyed {
            samples.add(&[("topic", topic)], value(it));
        }
    }
    let help = "Messages that in_order holds behind an earlier message with the same key.";
    let mut samples = page.metric("grapevine_channel_behind_messages", help);
    let all = topics.iter().flat_map(|(topic, _)| {
        topic.gauges().behind().into_iter().map(move |it| (topic.name(), it))
    });
    for (topic, (channel, behind)) in all.take(names_max) {
        samples.add(&[("topic", topic), ("channel", &channel)], behind);
    }
}

/// If there are too many channels, those with the oldest messages are named.
pub(super) fn write_ages(page: &mut Exposition, registry: &Registry, names_max: u64) {
    let now = registry.now();
    let topics = registry.all_topics();
    let queues = topics.iter().flat_map(|topic| topic.gauges().queues(topic.name(), now));
    let mut channels = Vec::from_iter(queues.filter(|it| !it.channel.is_empty() && it.dead == 0));
    channels.sort_by_key(|it| std::cmp::Reverse(it.oldest_due));
    let help = "Time for which the oldest waiting message has been due.";
    let mut samples = page.metric("grapevine_channel_oldest_due_seconds", help);
    for queue in channels.iter().take(names_max.try_into().unwrap_or(usize::MAX)) {
        samples.add(&[("topic", &queue.topic), ("channel", &queue.channel)], queue.oldest_due);
    }
}
