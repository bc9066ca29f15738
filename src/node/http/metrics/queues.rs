//! Metrics of messages that policies have kept out of queues.

use grapevine_broker::BoundFigures;

use super::exposition::Exposition;
use crate::node::Registry;

/// Writes the metrics of policies. A counter is there with 0 as soon as a bound can make it grow:
/// Prometheus sees no increase in the first value of a series. At most `names_max` topics and as
/// many channels have series, lasting ones first.
pub(super) fn write(page: &mut Exposition, registry: &Registry, names_max: u64) {
    let names_max = usize::try_from(names_max).unwrap_or(usize::MAX);
    let mut topics = registry.all_topics();
    topics.sort_by_key(|topic| topic.name().is_ephemeral());
    let lossy = topics.iter().filter_map(|topic| {
        let figures = topic.bound_figures();
        let may_count = registry.room.figures().is_some() || topic.is_bounded();
        (may_count || figures != BoundFigures::default()).then(|| (topic.name().clone(), figures))
    });
    let mut lossy: Vec<_> = lossy.take(names_max).collect();
    let (mut dead, mut dropping) = (0..names_max, 0..names_max);
    for of_ephemeral in [false, true] {
        for (_, figures) in &mut lossy {
            figures
                .dead
                .retain(|(it, _)| it.is_ephemeral() != of_ephemeral || dead.next().is_some());
            figures
                .channels
                .retain(|(it, _)| it.is_ephemeral() != of_ephemeral || dropping.next().is_some());
        }
    }
    let help = "Messages whose publishers were refused, because a queue was full.";
    let mut rejected = page.metric("grapevine_rejected_messages_total", help);
    for (topic, figures) in &lossy {
        rejected.add(&[("topic", topic)], figures.rejected);
    }
    let help = "Messages that were delivered too often and are dead letters now.";
    let mut letters = page.metric("grapevine_dead_letters_total", help);
    for (topic, figures) in &lossy {
        for (channel, count) in &figures.dead {
            letters.add(&[("topic", topic), ("channel", channel)], count);
        }
    }
    let help = "Messages that policies dropped: the queue was full, or they were too old.";
    let mut samples = page.metric("grapevine_dropped_messages_total", help);
    for (topic, figures) in &lossy {
        let channels = figures.channels.iter().map(|(name, dropped)| (name.as_str(), dropped));
        for (channel, dropped) in channels.chain([("", &figures.topic)]) {
            for (reason, count) in [("full", dropped.overflow), ("expired", dropped.expired)] {
                let labels = [("topic", topic.as_str()), ("channel", channel), ("reason", reason)];
                samples.add(&labels, count);
            }
        }
    }
}
