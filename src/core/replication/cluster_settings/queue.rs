//! The name of a topic or of a channel.

use std::fmt;

use grapevine_protocol::{ChannelName, TopicName};

use super::{Aspect, Subject};

/// A topic, or one of its channels. A topic sorts directly before its channels.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Queue {
    topic: TopicName,
    channel: Option<ChannelName>,
}

impl Queue {
    /// A channel of a topic, or with `None` the topic itself.
    pub const fn new(topic: TopicName, channel: Option<ChannelName>) -> Self {
        Self { topic, channel }
    }

    /// The queue with these names, if they are valid.
    pub fn parse(topic: &str, channel: Option<&str>) -> Option<Self> {
        Some(Self::new(
            TopicName::new(topic).ok()?,
            channel.map(ChannelName::new).transpose().ok()?,
        ))
    }

    /// The topic.
    pub const fn topic(&self) -> &TopicName {
        &self.topic
    }

    /// The channel; `None` for the topic itself.
    pub const fn channel(&self) -> Option<&ChannelName> {
        self.channel.as_ref()
    }

    /// The topic as a queue.
    #[must_use]
    pub fn whole_topic(&self) -> Self {
        Self::new(self.topic.clone(), None)
    }

    /// A channel of the same topic.
    #[must_use]
    pub fn with_channel(&self, channel: &ChannelName) -> Self {
        Self::new(self.topic.clone(), Some(channel.clone()))
    }

    /// Whether `other` is this queue, or one of its channels.
    pub fn contains(&self, other: &Self) -> bool {
        self.topic == other.topic && (self.channel.is_none() || self.channel == other.channel)
    }

    /// Whether it ends at each node by itself. The cluster has no settings for such a queue.
    pub fn is_ephemeral(&self) -> bool {
        self.topic.is_ephemeral() || self.channel.as_ref().is_some_and(ChannelName::is_ephemeral)
    }

    /// The subject of one of its settings.
    pub fn subject(&self, aspect: Aspect) -> Subject {
        Subject::Queue(self.clone(), aspect)
    }
}

impl fmt::Display for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.channel {
            Some(channel) => write!(f, "{}/{channel}", self.topic),
            None => write!(f, "{}", self.topic),
        }
    }
}
