//! A topic or a channel, as a command line names it.

use std::fmt;
use std::process::ExitCode;

use grapevine_admin::words::{listed, plain};
use grapevine_config::did_you_mean;
use grapevine_protocol::documents::{LookupDocument, TopicsDocument};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_remote::change::{Operation, QueueRequest};
use grapevine_remote::down::{MESSAGES_LEFT_OUT, errors_of};
use grapevine_remote::lookups::lookup_path;
use grapevine_remote::servers::{joined, query_of};

use super::any_node::AnyNode;
use super::command_line::run;
use super::view::{View, note_missing};

/// Most channels that a hint lists.
const LISTED_MAX: usize = 5;

/// A topic, or one of its channels.
#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) topic: TopicName,
    pub(super) channel: Option<ChannelName>,
}

impl Queue {
    /// Reads `TOPIC`, `TOPIC/CHANNEL` or `TOPIC CHANNEL`. No name of NSQ has a slash.
    pub(super) fn named(words: &[String]) -> Result<Self, String> {
        let names = Vec::from_iter(words.iter().flat_map(|word| word.split('/')));
        let ([topic] | [topic, _]) = names[..] else {
            return Err("name a topic or a channel, as in orders or orders/billing".to_owned());
        };
        let channel = |name| ChannelName::new(name).map_err(|error| format!("{name:?}: {error}"));
        Ok(Self {
            topic: TopicName::new(topic).map_err(|error| format!("{topic:?}: {error}"))?,
            channel: names.get(1).copied().map(channel).transpose()?,
        })
    }

    /// The same for a command that needs a channel.
    pub(super) fn channel(words: &[String]) -> Result<Self, String> {
        let count = words.iter().flat_map(|word| word.split('/')).count();
        if count == 2 {
            Self::named(words)
        } else {
            Err("name a topic and its channel, as in orders/billing".to_owned())
        }
    }

    /// `topic` or `channel`, as in nsqd's routes.
    pub(super) const fn kind(&self) -> &'static str {
        if self.channel.is_some() { "channel" } else { "topic" }
    }

    pub(super) fn request(&self, operation: Operation) -> QueueRequest<'_> {
        QueueRequest::new(operation, &self.topic, self.channel.as_deref())
    }

    pub(super) fn query(&self) -> String {
        query_of(&[
            ("topic", &self.topic),
            ("channel", self.channel.as_deref().unwrap_or_default()),
        ])
    }

    /// The request for the nodes and channels of the topic.
    pub(super) fn lookup(&self) -> String {
        lookup_path(&self.topic)
    }

    /// Runs the `work` of a command on this queue. If it fails and the cluster does not know the
    /// queue, the error also names the nearest one. It also fails, after the work, if a node that
    /// may have messages is missing.
    pub(super) fn run(
        &self,
        command: &str,
        node: &AnyNode,
        work: impl Future<Output = Result<(), String>>,
    ) -> ExitCode {
        run(command, async {
            let view = View::of_any_lookup(node).await?;
            let mut errors = Vec::new();
            if let Err(why) = work.await {
                errors.push(self.explained(why, node).await);
            }
            view.name_those_that_left().await;
            let missing = view.missing().await;
            note_missing(
                "other nodes have answered for",
                &missing.only(|it| it.is_covered_for(&self.topic)),
            );
            let down =
                errors_of(&missing.only(|it| !it.is_covered_for(&self.topic)), MESSAGES_LEFT_OUT);
            if !down.is_empty() {
                errors.push(joined(&down));
            }
            if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
        })
    }

    /// Adds the queue's [absence](Self::absence) to the reason of a failure.
    pub(super) async fn explained(&self, why: String, node: &AnyNode) -> String {
        match self.absence(node).await {
            Some(absence) => format!("{why}; {absence}"),
            None => why,
        }
    }

    /// Says that the cluster does not know this queue, and which one may be meant. `None`: the
    /// queue is known, or no node answers.
    pub(super) async fn absence(&self, node: &AnyNode) -> Option<String> {
        let servers = node.servers();
        let topic = &self.topic;
        let channels = match node.ask::<LookupDocument>(&servers, &self.lookup()).await {
            Ok((_, found)) => found.channels,
            Err(refused) if refused.iter().any(|it| it.reason == "TOPIC_NOT_FOUND") => {
                let known = node.ask::<TopicsDocument>(&servers, "/topics").await;
                let hint = did_you_mean(topic, &known.map(|it| it.1.topics).unwrap_or_default());
                return Some(plain(&format!("there is no topic {topic}{hint}")));
            }
            Err(_) => return None,
        };
        let channel = self.channel.as_deref()?;
        if channels.iter().any(|known| known == channel) {
            return None;
        }
        let mut hint = did_you_mean(channel, &channels);
        if hint.is_empty() && !channels.is_empty() {
            hint = format!(" (it has {})", listed(&channels, LISTED_MAX));
        }
        Some(plain(&format!("topic {topic} has no channel {channel}{hint}")))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<String, String> {
        let words = Vec::from_iter(line.split_whitespace().map(str::to_owned));
        Queue::named(&words).map(|queue| queue.to_string())
    }

    #[test]
    fn a_channel_follows_its_topic_after_a_slash_or_a_blank() {
        assert_eq!(read("orders").unwrap(), "orders");
        for line in ["orders/billing", "orders billing"] {
            assert_eq!(read(line).unwrap(), "orders/billing");
        }
    }

    /// `grapevine delete "orders/$CHANNEL"` with an empty variable must not delete the topic.
    #[test]
    fn half_a_name_is_refused() {
        for line in ["", "orders/", "/billing", "a/b/c", "a/b c", "a b/c", "a//b"] {
            assert!(read(line).is_err(), "{line}");
        }
    }
}
