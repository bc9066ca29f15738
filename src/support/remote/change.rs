//! Creates, pauses, resumes, moves, empties or deletes a queue on all nodes.
//!
//! One node records the change in the cluster's settings, from which nodes that are down catch up.
//! Each running member then confirms that it has applied the change. Such a node must not get
//! nsqd's own route as well: a second `empty` would drop what was published in between, and a slow
//! `unpause` would end a later pause.
//!
//! nsqd's routes remain the way for ephemeral queues, and for the nodes that the settings do not
//! reach: stock nsqds, and nodes that are no members of that cluster.

mod record;
mod rollout;
#[cfg(test)]
mod tests;

use grapevine_protocol::documents::{Member, SeekDocument, StatsDocument};
use grapevine_protocol::is_ephemeral;

use self::record::Record;
use self::rollout::Rollout;
use crate::fan_out::{Replies, Timeout};
use crate::replay::Place;
use crate::servers::{Servers, Unanswered, query_of};
use crate::survey::STATS;

/// What is done to a queue.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Operation {
    /// Creates it, unless it exists.
    Create,
    /// Stops its delivery.
    Pause,
    /// Ends its pause.
    Resume,
    /// Drops its messages.
    Empty,
    /// Removes it with its messages and its name.
    Delete,
    /// Moves a channel to the place that [`QueueRequest::to`] names.
    Seek,
}

impl Operation {
    /// Whether messages are gone afterwards.
    pub const fn drops_messages(self) -> bool {
        matches!(self, Self::Empty | Self::Delete)
    }

    const fn is_pause_or_resume(self) -> bool {
        matches!(self, Self::Pause | Self::Resume)
    }

    /// The last segment of its routes.
    const fn route(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Pause => "pause",
            Self::Resume => "unpause",
            Self::Empty => "empty",
            Self::Delete => "delete",
            Self::Seek => "seek",
        }
    }
}

/// The servers that a change concerns, by their HTTP addresses.
#[derive(Clone, Debug, Default)]
pub struct Targets {
    /// The nodes that lookups list for the topic.
    pub hosts: Vec<String>,
    /// The servers that may take the change for the whole cluster, the preferred one first. A new
    /// topic is created at that one. Without any, only the `hosts` are changed.
    pub coordinators: Vec<String>,
    /// The lookups that must forget a name that is deleted.
    pub lookups: Vec<String>,
    /// The members, including those that are down. NSQ's own servers know none.
    pub members: Vec<Member>,
}

/// What has become of a change.
#[derive(Clone, Debug, Default)]
pub struct ChangeReport {
    /// The running nodes that have the queue and have made the change, with what it has done.
    pub done: Vec<(String, SeekDocument)>,
    /// The servers that have taken the change for the cluster, or have deleted the name.
    pub accepted_by: Vec<String>,
    /// The hosts that have the topic without the channel.
    pub lacking: Vec<Unanswered>,
    /// The servers that have refused the change, or have not confirmed it.
    pub failed: Vec<Unanswered>,
    /// The nodes that are down, cut off or stopped, and will apply the change when they are back.
    pub later: Vec<Unanswered>,
    /// The nodes that are down or cut off, and will not learn of the change.
    pub left_out: Vec<Unanswered>,
}

/// An operation on a topic, or on one of its channels.
#[derive(Clone, Copy, Debug)]
pub struct QueueRequest<'a> {
    operation: Operation,
    topic: &'a str,
    channel: Option<&'a str>,
    /// Where a seek goes.
    place: Option<&'a Place>,
}

impl<'a> QueueRequest<'a> {
    /// A request for `topic` itself, or for its `channel`.
    pub const fn new(operation: Operation, topic: &'a str, channel: Option<&'a str>) -> Self {
        Self { operation, topic, channel, place: None }
    }

    /// This request with the place of a seek, if it is one.
    #[must_use]
    pub const fn to(self, place: Option<&'a Place>) -> Self {
        Self { place, ..self }
    }

    /// Whether unfinished messages may be gone afterwards.
    pub fn drops_messages(self) -> bool {
        self.operation.drops_messages() || self.place.is_some_and(Place::drops)
    }

    /// What the change would do at each of `hosts`. `None`: the node does not have the queue.
    pub async fn preview(
        self,
        servers: &Servers,
        hosts: &[String],
    ) -> Replies<Option<SeekDocument>> {
        if let Some(place) = self.place {
            let steps = place.plan(servers, hosts, &self.names()).await;
            return steps.into_iter().map(|step| (step.node, step.preview.map(Some))).collect();
        }
        let path = format!("{STATS}&{}", self.query());
        let replies = servers.get_all::<StatsDocument>(hosts, &path, Timeout::Full).await;
        let counted = replies.into_iter().map(|(node, it)| (node, it.map(|it| self.count(&it))));
        counted.collect()
    }

    /// Makes the change, and waits until each running node has confirmed it or has failed.
    pub async fn make(self, servers: &Servers, targets: &Targets) -> ChangeReport {
        // The cluster's routes count nothing, so messages are counted before they are dropped. A
        // pause does not wait for that.
        let mut previews = Vec::new();
        if self.operation.drops_messages() || self.operation == Operation::Seek {
            previews = self.preview(servers, &targets.hosts).await;
        }
        let record = Record::make(self, servers, &targets.coordinators).await;
        if self.operation.is_pause_or_resume() {
            previews = self.preview(servers, &targets.hosts).await;
        }
        let recorded = record.as_ref().ok().and_then(Option::as_ref);
        let mut report = Rollout::new(self, servers, targets, recorded, previews).run().await;
        // Other failures usually have the same cause.
        if let Err(mut error) = record
            && report.failed.is_empty()
        {
            error.reason += "; nodes that return or join later may not follow";
            report.failed.push(error);
        }
        report
    }

    /// Whether only nsqd's routes can change the queue, which ends at each node by itself.
    pub fn is_ephemeral(self) -> bool {
        is_ephemeral(self.topic) || self.channel.is_some_and(is_ephemeral)
    }

    /// The messages that the change concerns at the node with these `stats`.
    fn count(self, stats: &StatsDocument) -> Option<SeekDocument> {
        let topic = stats.topics.as_ref()?.first()?;
        let mut channels =
            topic.channels.iter().map(|it| it.depth + it.in_flight_count + it.deferred_count);
        let count = match (self.channel, self.operation) {
            (Some(_), _) => channels.next()?,
            (None, Operation::Empty) => topic.depth,
            (None, _) => topic.depth + channels.sum::<i64>(),
        };
        let count = count.unsigned_abs();
        Some(if self.operation.drops_messages() {
            SeekDocument { dropped: count, ..SeekDocument::default() }
        } else {
            SeekDocument { waiting: count, ..SeekDocument::default() }
        })
    }

    /// The parameters that name the queue.
    fn names(self) -> String {
        query_of(&[("topic", self.topic), ("channel", self.channel.unwrap_or_default())])
    }

    fn query(self) -> String {
        self.place.map_or_else(|| self.names(), |place| place.query(&self.names()))
    }

    /// The request for one nsqd or nsqlookupd.
    fn nsq_path(self) -> String {
        let kind = if self.channel.is_some() { "channel" } else { "topic" };
        format!("/{kind}/{}?{}", self.operation.route(), self.query())
    }
}
