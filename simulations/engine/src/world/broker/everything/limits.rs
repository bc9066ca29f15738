//! Looks at the queues before and after a publish, for the rules W8 to W10.

use grapevine_broker::{MessageState, PeekLimits, PublishError, Seen};

use crate::broker::policies::number;
use crate::broker::workers::{Publishing, QueueSample};
use crate::broker::{Brokers, LocalTopic, names};
use crate::world::World;
use crate::world::broker::Result;

impl World<'_> {
    /// What waits in each channel of a topic at a node. Empty, unless those rules apply.
    pub(in crate::world::broker) fn sample_queues(
        &self,
        b: &Brokers,
        at: LocalTopic,
    ) -> Vec<QueueSample> {
        let workers = b.workers.as_ref().filter(|it| it.checks_sizes());
        let topic = b.hosts[at.node].process.as_ref().and_then(|it| it.topic(at.topic));
        let Some((workers, topic)) = workers.zip(topic) else { return Vec::new() };
        let mut core = topic.lock();
        let stats = core.limit_stats();
        let limits = PeekLimits { messages_max: usize::MAX, body_bytes_max: usize::MAX };

        let mut samples = Vec::new();
        for (name, dropped) in stats.channels {
            let Some(channel) = names::channel_number(&name) else { continue };
            // A peek reads the records, so it does not share the counters that limits use.
            let waiting = core.peek(&name, MessageState::Waiting, limits, self.broker_now(at.node));
            let waiting = waiting.ok().flatten().unwrap_or_default().into_iter();
            let waiting = waiting.filter_map(|seen| Some((number(&seen.body)?, seen)));
            samples.push(workers.sample(channel, waiting, dropped));
        }
        samples
    }

    /// The messages that the nodes have deferred in this channel, each with its node.
    fn deferred(&self, b: &Brokers, channel: u32) -> impl Iterator<Item = (usize, Seen)> {
        let limits = PeekLimits { messages_max: usize::MAX, body_bytes_max: usize::MAX };
        let name = names::channel(channel);
        let of_nodes = b.hosts.iter().enumerate().filter_map(move |(node, host)| {
            let mut core = host.process.as_ref()?.topic(0)?.lock();
            let deferred = core.peek(&name, MessageState::Deferred, limits, self.broker_now(node));
            Some(deferred.ok()??.into_iter().map(move |seen| (node, seen)))
        });
        of_nodes.flatten()
    }

    /// The id of a message that some node has deferred in this channel.
    pub(super) fn deferred_id(&self, b: &Brokers, channel: u32, message: u64) -> Option<u64> {
        let found = self.deferred(b, channel).find(|(_, it)| number(&it.body) == Some(message));
        found.map(|(_, seen)| seen.id)
    }

    /// The node that has deferred the message with this id, and the ns until it is due.
    pub(super) fn deferral(&self, b: &Brokers, channel: u32, id: u64) -> Option<(usize, u64)> {
        let (node, seen) = self.deferred(b, channel).find(|(_, seen)| seen.id == id)?;
        Some((node, u64::try_from(seen.due - self.broker_now(node).wall).ok()?))
    }

    /// Checks what a publish of so many `bytes` has done to the queues that were sampled `before`.
    pub(in crate::world::broker) fn check_publish_limits(
        &self,
        b: &Brokers,
        at: LocalTopic,
        (before, bytes): (&[QueueSample], usize),
        error: Option<&PublishError>,
    ) -> Result {
        let Some(workers) = b.workers.as_ref().filter(|_| !before.is_empty()) else {
            return Ok(());
        };
        let publishing = Publishing::new(at.node, bytes as u64);
        match error {
            Some(PublishError::Full(queue)) if queue.starts_with("channel") => {
                workers.was_full(publishing, before)
            }
            Some(_) => Ok(()),
            None => {
                let after = self.sample_queues(b, at);
                before
                    .iter()
                    .zip(&after)
                    .try_for_each(|(before, after)| workers.stored(publishing, before, after))
            }
        }
    }
}
