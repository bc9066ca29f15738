//! The metrics of topics and channels. Each has the same name and meaning on all pages.

use grapevine_protocol::documents::StatsTotals;

use super::stats::{ChannelSums, TopicSums};
use crate::words::column_key;

/// A metric of a topic or channel.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Metric {
    /// Messages received since the nodes started.
    Messages,
    /// Messages that no consumer has.
    Waiting,
    /// Messages of a topic that are in no channel yet.
    Held,
    /// Messages that a consumer has finished.
    Finished,
    /// Messages that a consumer has.
    InFlight,
    /// Messages with a delay that has not ended.
    Deferred,
    /// Messages that consumers requeued.
    Requeued,
    /// Messages that consumers did not answer in time.
    TimedOut,
    /// Subscribed connections.
    Consumers,
    /// Channels of a topic.
    Channels,
}

impl Metric {
    /// Its name on a page.
    pub const fn label(self) -> &'static str {
        self.words().0
    }

    /// What it means.
    pub const fn meaning(self) -> &'static str {
        self.words().1
    }

    const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Messages => ("Published", "messages published since the nodes started"),
            Self::Waiting => (
                "Waiting",
                "not yet delivered to a consumer; a message counts once for each channel",
            ),
            Self::Held => {
                ("Held in the topic", "kept until the topic has a channel, or until it is resumed")
            }
            Self::Finished => ("Finished", "messages that a consumer has acknowledged"),
            Self::InFlight => ("In flight", "delivered to a consumer, and not yet acknowledged"),
            Self::Deferred => ("Deferred", "delayed by a requeue or by a deferred publish"),
            Self::Requeued => {
                ("Requeued", "messages that consumers returned for a retry since the nodes started")
            }
            Self::TimedOut => {
                ("Timed out", "messages that were not acknowledged in time since the nodes started")
            }
            Self::Consumers => {
                ("Connections", "subscribed connections; one consumer may have several")
            }
            Self::Channels => ("Channels", "each channel receives every message of the topic"),
        }
    }

    /// Whether the metric only grows while nodes run. Pages show the rate of such metrics.
    pub const fn is_total(self) -> bool {
        matches!(self, Self::Messages | Self::Requeued | Self::TimedOut)
    }

    /// The metric of a column, by the column's name in an address.
    pub fn of_column(column: &str) -> Option<Self> {
        use Metric::{
            Channels, Consumers, Deferred, Held, InFlight, Messages, Requeued, TimedOut, Waiting,
        };
        let all =
            [Messages, Waiting, Held, InFlight, Deferred, Requeued, TimedOut, Consumers, Channels];
        let found = all.into_iter().find(|metric| column_key(metric.label()) == column);
        // The JSON of channels has this name, so addresses may have it too.
        found.or((column == "consumers").then_some(Consumers))
    }
}

/// A source of metrics. A metric that it does not have is 0.
pub trait MetricSource {
    /// The value of one.
    fn metric(&self, metric: Metric) -> i64;

    /// The value in a column, if that has a metric.
    fn column(&self, column: &str) -> Option<i64> {
        Metric::of_column(column).map(|metric| self.metric(metric))
    }
}

/// Converts `count`, with `i64::MAX` as the limit.
pub(crate) fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl MetricSource for ChannelSums {
    fn metric(&self, metric: Metric) -> i64 {
        match metric {
            Metric::Messages => signed(self.message_count),
            Metric::Waiting => self.depth,
            Metric::InFlight => self.in_flight_count,
            Metric::Deferred => self.deferred_count,
            Metric::Requeued => signed(self.requeue_count),
            Metric::TimedOut => signed(self.timeout_count),
            Metric::Consumers => self.client_count,
            Metric::Held | Metric::Channels | Metric::Finished => 0,
        }
    }
}

impl MetricSource for TopicSums {
    fn metric(&self, metric: Metric) -> i64 {
        let of_channels = self.channels.iter().map(|channel| channel.metric(metric));
        match metric {
            Metric::Messages => signed(self.message_count),
            Metric::Held => self.depth,
            Metric::Channels => signed(self.channels.len() as u64),
            Metric::Waiting => self.depth + of_channels.sum::<i64>(),
            Metric::Finished
            | Metric::InFlight
            | Metric::Deferred
            | Metric::Requeued
            | Metric::TimedOut
            | Metric::Consumers => of_channels.sum(),
        }
    }
}

impl MetricSource for StatsTotals {
    fn metric(&self, metric: Metric) -> i64 {
        match metric {
            Metric::Messages => signed(self.message_count),
            Metric::Waiting => self.depth,
            Metric::InFlight => self.in_flight_count,
            Metric::Deferred => self.deferred_count,
            Metric::Requeued => signed(self.requeue_count),
            Metric::TimedOut => signed(self.timeout_count),
            Metric::Consumers => self.client_count,
            Metric::Channels => signed(self.channels),
            Metric::Held | Metric::Finished => 0,
        }
    }
}
