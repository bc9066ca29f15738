//! Messages of a channel, dead letters, policies. NSQ does not have these documents.

use serde::{Deserialize, Serialize};

/// `GET /channel/peek`: some messages of a channel, which stay there.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct MessagesDocument {
    /// Waiting messages first, then those in flight, then deferred ones.
    pub messages: Vec<MessageView>,
}

/// A [`MessagesDocument`] that also says how far the search has got.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct SearchDocument {
    /// The messages found so far.
    pub messages: Vec<MessageView>,
    /// Whether the node has found enough, or looked at all messages.
    pub complete: bool,
    /// The number of messages that the node has looked at.
    pub searched: u64,
    /// The number of messages to look at. For a topic, it grows with each channel.
    pub total: u64,
    /// The value of the parameter `search` that continues the search; empty at its end.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub search: String,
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
    /// `max_attempts`, `expired`, `rejected` or `given_up`; empty if the letter's note is missing.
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

/// A [`LettersDocument`] with the texts of its letters, in either order.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct LettersPage {
    /// The topic that has the letters.
    pub topic: String,
    /// Channels of that topic, whose consumers get the letters.
    pub channels: Vec<String>,
    /// Number of letters that match the request, on all pages.
    pub count: u64,
    /// Whether the node has followed `order=newest`.
    pub newest_first: bool,
    /// Number of matching letters that the parameter `before` has left out.
    pub newer: u64,
    /// When the node began to count, in Unix nanoseconds. As `until`, it leaves out later letters.
    pub counted_at: i64,
    /// The letters of this page.
    pub letters: Vec<DetailedLetter>,
}

impl LettersPage {
    /// The value of `until` with which no node takes a letter that these pages have not counted. It
    /// is empty if no node has said when it has counted.
    pub fn until<'a>(pages: impl Iterator<Item = &'a Self>) -> String {
        let first = pages.map(|page| page.counted_at).filter(|at| *at > 0).min();
        first.map(|at| at.to_string()).unwrap_or_default()
    }
}

/// A dead letter with the text of the worker or operator who has made it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct DetailedLetter {
    /// All other fields.
    #[serde(flatten)]
    pub view: LetterView,
    /// The text; empty if there is none.
    pub detail: String,
}

impl DetailedLetter {
    /// Reads the JSON that is stored with a dead letter.
    pub fn of_origin(origin: &[u8]) -> Option<Self> {
        /// The longest escape of JSON, such as `\u001b`.
        const ESCAPE_BYTES_MAX: usize = 6;
        if let Ok(letter) = serde_json::from_slice(origin) {
            return Some(letter);
        }
        // A node of release 0.3.0 that copies a letter keeps 1,000 bytes. They end within `detail`.
        let mut ends = (0..=origin.len()).rev().take(ESCAPE_BYTES_MAX);
        ends.find_map(|end| serde_json::from_slice(&[&origin[..end], b"\"}"].concat()).ok())
    }

    /// The id that consumers saw, or the letter's own if that is not known.
    pub fn delivered_id(&self) -> &str {
        if self.view.was.is_empty() { &self.view.id } else { &self.view.was }
    }

    /// Its place in a list.
    pub fn key(&self) -> LetterKey {
        LetterKey { died: self.view.died, id: u64::from_str_radix(&self.view.id, 16).unwrap_or(0) }
    }
}

/// Orders the dead letters of all nodes by time. As text it is `DIED-ID`.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct LetterKey {
    died: i64,
    id: u64,
}

impl LetterKey {
    /// Reads the text form.
    pub fn parse(text: &str) -> Option<Self> {
        let (died, id) = text.rsplit_once('-')?;
        Some(Self { died: died.parse().ok()?, id: u64::from_str_radix(id, 16).ok()? })
    }
}

impl std::fmt::Display for LetterKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{:016x}", self.died, self.id)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_that_was_cut_within_its_text_keeps_the_rest() {
        let view = LetterView { reason: "rejected".into(), died: 7, ..LetterView::default() };
        let letter = DetailedLetter { view, detail: "a\u{1b}\"\\\u{1f347}".repeat(9) };
        let origin = serde_json::to_vec(&letter).unwrap();
        for lost in 0..40 {
            let read = DetailedLetter::of_origin(&origin[..origin.len() - lost]).unwrap();
            assert!(read.view == letter.view && letter.detail.starts_with(&read.detail), "{lost}");
        }
        assert_eq!(DetailedLetter::of_origin(b""), None);
    }
}
