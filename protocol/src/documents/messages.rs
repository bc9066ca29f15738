//! Messages of a channel, dead letters, policies. NSQ does not have these documents.

use serde::{Deserialize, Serialize};

/// `GET /channel/peek`: some messages of a channel, which stay there.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct MessagesDocument {
    /// Waiting messages first, then those in flight, then deferred ones.
    pub messages: Vec<MessageView>,
}

/// A message as it is in its channel.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct MessageView {
    /// Message id.
    pub id: String,
    /// `waiting`, `in_flight` or `deferred`.
    pub state: String,
    /// When it was published, Unix nanoseconds.
    pub timestamp: i64,
    /// Deliveries so far.
    pub attempts: u16,
    /// When the timeout or delay ends, Unix nanoseconds; 0 for a waiting message.
    pub due: i64,
    /// Address of the consumer that has the message; empty if none has it.
    pub client: String,
    /// Length of the body.
    pub bytes: u64,
    /// `utf-8`, or `base64` if the body is no text.
    pub encoding: String,
    /// The body, or its beginning.
    pub body: String,
}

/// `GET /config/policy?format=json`: the policies of all topics.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct PolicyDocument {
    /// Grows with each change. Nodes with the same version have the same policies. 0: there never
    /// were any.
    pub version: u64,
    /// Origin of the last change: client and node, or file and host.
    pub origin: String,
    /// The policies in TOML.
    pub text: String,
}

/// `GET /dead`: dead letters of a channel.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct LettersDocument {
    /// The topic that has the letters.
    pub topic: String,
    /// Channels of that topic. If there are any, their consumers get the letters, and none are
    /// shown here.
    pub channels: Vec<String>,
    /// Number of letters that match the request, shown or not.
    pub count: u64,
    /// The oldest of them.
    pub letters: Vec<LetterView>,
}

/// A dead letter, and what happened to it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct LetterView {
    /// Message id in the topic of dead letters.
    pub id: String,
    /// Message id in the original topic.
    pub was: String,
    /// `max_attempts`; empty if the note about the letter is missing.
    pub reason: String,
    /// Number of deliveries.
    pub attempts: u16,
    /// The original topic.
    pub topic: String,
    /// The channel that gave the message up.
    pub channel: String,
    /// When the message was first published, Unix nanoseconds.
    pub timestamp: i64,
    /// When the message became a dead letter, Unix nanoseconds.
    pub died: i64,
    /// Length of the body.
    pub bytes: u64,
    /// `utf-8`, or `base64` if the body is no text.
    pub encoding: String,
    /// The body, or its beginning.
    pub body: String,
}

/// The answer of `/channel/seek`: what the move of a channel does, in messages.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct SeekDocument {
    /// Finished ones that come again.
    pub again: u64,
    /// Unfinished ones that are dropped.
    pub dropped: u64,
    /// Unfinished ones afterwards.
    pub waiting: u64,
    /// When the first message at the place was published, in Unix nanoseconds; 0: there is none.
    pub timestamp: i64,
}

impl std::fmt::Display for SeekDocument {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { again, dropped, waiting, .. } = self;
        match (again, waiting) {
            (0, 0) => write!(f, "{dropped} dropped"),
            _ => write!(f, "{again} again, {dropped} dropped, {waiting} waiting"),
        }
    }
}

/// Header with the number of unfinished messages that a request has dropped, if there were any.
pub const DROPPED_HEADER: &str = "x-nsq-dropped";

/// Header with the number of messages of a publish that the policy `once` took for repeats and did
/// not store, if there were any.
pub const REPEATS_HEADER: &str = "x-nsq-repeats";
