//! The figures of topics and channels. Each has the same name and meaning on all pages.

use grapevine_protocol::documents::StatsTotals;

use super::stats::{ChannelSums, TopicSums};
use crate::words::column_key;

/// A figure of a topic or channel.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Figure {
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

impl Figure {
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
                ("Consumers", "subscribed connections; one process may have several")
            }
            Self::Channels => ("Channels", "each channel receives every message of the topic"),
        }
    }

    /// Whether the figure only grows while nodes run. Pages show the rate of such figures.
    pub const fn is_total(self) -> bool {
        matches!(self, Self::Messages | Self::Requeued | Self::TimedOut)
    }

    /// The figure of a column, by the column's name in an address.
    pub fn of_column(column: &str) -> Option<Self> {
        use Figure::{
            Channels, Consumers, Deferred, Held, InFlight, Messages, Requeued, TimedOut, Waiting,
        };
        let all =
            [Messages, Waiting, Held, InFlight, Deferred, Requeued, TimedOut, Consumers, Channels];
        all.into_iter().find(|figure| column_key(figure.label()) == column)
    }
}

/// A source of figures. A figure that it does not have is 0.
pub trait Figured {
    /// The value of one.
    fn figure(&self, figure: Figure) -> i64;

    /// The value in a column, if that has a figure.
    fn column(&self, column: &str) -> Option<i64> {
        Figure::of_column(column).map(|figure| self.figure(figure))
    }
}

/// Converts `count`, with `i64::MAX` as the limit.
pub(crate) fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl Figured for ChannelSums {
    fn figure(&self, figure: Figure) -> i64 {
        match figure {
            Figure::Messages => signed(self.message_count),
            Figure::Waiting => self.depth,
            Figure::InFlight => self.in_flight_count,
            Figure::Deferred => self.deferred_count,
            Figure::Requeued => signed(self.requeue_count),
            Figure::TimedOut => signed(self.timeout_count),
            Figure::Consumers => self.client_count,
            Figure::Held | Figure::Channels | Figure::Finished => 0,
        }
    }
}

impl Figured for TopicSums {
    fn figure(&self, figure: Figure) -> i64 {
        let of_channels = self.channels.iter().map(|channel| channel.figure(figure));
        match figure {
            Figure::Messages => signed(self.message_count),
            Figure::Held => self.depth,
            Figure::Channels => signed(self.channels.len() as u64),
            Figure::Waiting => self.depth + of_channels.sum::<i64>(),
            Figure::Finished
            | Figure::InFlight
            | Figure::Deferred
            | Figure::Requeued
            | Figure::TimedOut
            | Figure::Consumers => of_channels.sum(),
        }
    }
}

impl Figured for StatsTotals {
    fn figure(&self, figure: Figure) -> i64 {
        match figure {
            Figure::Messages => signed(self.message_count),
            Figure::Waiting => self.depth,
            Figure::InFlight => self.in_flight_count,
            Figure::Deferred => self.deferred_count,
            Figure::Requeued => signed(self.requeue_count),
            Figure::TimedOut => signed(self.timeout_count),
            Figure::Consumers => self.client_count,
            Figure::Channels => signed(self.channels),
            Figure::Held | Figure::Finished => 0,
        }
    }
}
