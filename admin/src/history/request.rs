//! The parameters of `GET /history`.

use grapevine_http::{ApiError, Query};
use grapevine_protocol::{ChannelName, TopicName};

use super::Span;
use crate::words::escaped;

const INVALID_SPAN: ApiError = ApiError::bad_request("INVALID_ARG_SPAN: use hour or day");

/// The queues that a history is about.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub enum Scope {
    /// All topics with their channels.
    #[default]
    All,
    /// One topic with its channels.
    Topic(String),
    /// One channel.
    Channel {
        /// Name of the topic.
        topic: String,
        /// Name of the channel.
        channel: String,
    },
}

impl Scope {
    /// The name of the topic, unless it is about all.
    pub fn topic(&self) -> Option<&str> {
        match self {
            Self::All => None,
            Self::Topic(topic) | Self::Channel { topic, .. } => Some(topic),
        }
    }

    /// `topic` or `topic/channel`, unless it is about all.
    pub fn name(&self) -> Option<String> {
        match self {
            Self::All => None,
            Self::Topic(topic) => Some(topic.clone()),
            Self::Channel { topic, channel } => Some(format!("{topic}/{channel}")),
        }
    }

    /// Whether the queue with this [`name`](Self::name) has an effect on the scope's metrics.
    pub fn depends_on(&self, queue: &str) -> bool {
        let (its_topic, its_channel) = queue.split_once('/').unwrap_or((queue, ""));
        match self {
            Self::All => true,
            Self::Topic(topic) => topic == its_topic,
            Self::Channel { topic, channel } => {
                topic == its_topic && (its_channel.is_empty() || channel == its_channel)
            }
        }
    }
}

/// Which history is wanted.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Request {
    /// Of which queues.
    pub scope: Scope,
    /// For how long.
    pub span: Span,
}

impl Request {
    /// Reads the query of a request.
    ///
    /// # Errors
    ///
    /// A name or the span is invalid, or a channel is named without its topic.
    pub fn of(query: &Query) -> Result<Self, ApiError> {
        let span = match query.first("span") {
            None => Span::default(),
            Some(name) => Span::named(name).ok_or(INVALID_SPAN)?,
        };
        let scope = match (query.first("topic"), query.first("channel")) {
            (None, None) => Scope::All,
            (None, Some(_)) => return Err(ApiError::bad_request("MISSING_ARG_TOPIC")),
            (Some(topic), _) if TopicName::new(topic).is_err() => {
                return Err(ApiError::bad_request("INVALID_TOPIC"));
            }
            (Some(topic), None) => Scope::Topic(topic.to_owned()),
            (Some(_), Some(channel)) if ChannelName::new(channel).is_err() => {
                return Err(ApiError::bad_request("INVALID_CHANNEL"));
            }
            (Some(topic), Some(channel)) => {
                Scope::Channel { topic: topic.to_owned(), channel: channel.to_owned() }
            }
        };
        Ok(Self { scope, span })
    }

    /// The query that [`of`](Self::of) reads, without a question mark.
    pub fn query(&self) -> String {
        let span = self.span.name();
        match &self.scope {
            Scope::All => format!("span={span}"),
            Scope::Topic(topic) => format!("topic={}&span={span}", escaped(topic)),
            Scope::Channel { topic, channel } => {
                format!("topic={}&channel={}&span={span}", escaped(topic), escaped(channel))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_read_as_it_was_written() {
        let scope = Scope::Channel { topic: "t".into(), channel: "c#ephemeral".into() };
        let request = Request { scope, span: Span::Day };
        assert_eq!(Request::of(&Query::parse(Some(&request.query())).unwrap()).unwrap(), request);
    }

    #[test]
    fn a_channel_depends_on_its_topic_and_not_on_other_channels() {
        let queues = ["t", "t/c", "t/d", "tt", "u/c"];
        let channel = Scope::Channel { topic: "t".into(), channel: "c".into() };
        assert_eq!(queues.map(|it| channel.depends_on(it)), [true, true, false, false, false]);
        let topic = Scope::Topic("t".into());
        assert_eq!(queues.map(|it| topic.depends_on(it)), [true, true, true, false, false]);
    }
}
