//! The cluster's settings as bytes, for files and for other nodes.
//!
//! The table is encoded in sections, because version 0.2.0 has a file for each of the first four.
//! All but the policies are text, with a line for each entry:
//!
//! ```text
//! cluster-pauses         orders billing 1767225600000 00000000000000a1 paused
//! replicas-of-topics     orders 1767225600000 00000000000000a1 3
//! pauses-and-deletions   orders +deletion 1767225600000 00000000000000a1 false
//! cluster-changes        orders +topic 1767225600000 00000000000000a1 emptied=1767225600000
//! ```
//! The policies are their version in 8 bytes, the length of their origin in one, the origin and the
//! text.

use std::sync::Arc;

use grapevine_gossip::NodeId;
use grapevine_protocol::{ChannelName, TopicName};

use super::{
    Aspect, ClusterSettings, Entry, PolicyText, Queue, REPLICAS_MAX, Replay, SETTINGS_MAX, Subject,
    Value,
};

/// Longest encoding of a section. No line has as many as 256 bytes.
pub const SECTION_BYTES_MAX: usize = SETTINGS_MAX * 256;

/// Stands in the place of the channel where a line is about the pause of a topic.
const TOPIC_PAUSE: &str = "+pause";

/// Stands there where a line is about the deletion of a topic at one node.
const NODE_DELETION: &str = "+deletion";

/// Stands there in all other lines about a topic.
const TOPIC: &str = "+topic";

/// The entries that are stored and sent together.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Section {
    /// The pauses of the cluster.
    Pauses,
    /// The replication factors.
    Factors,
    /// The policies.
    Policies,
    /// The pauses and deletions at single nodes.
    NodeRequests,
    /// The creations, emptyings, deletions and replays in the cluster.
    Changes,
}

impl Section {
    /// All sections, in the order in which nodes exchange them.
    pub const ALL: [Self; 5] =
        [Self::Pauses, Self::Factors, Self::Policies, Self::NodeRequests, Self::Changes];

    /// The section that has the entry for a subject.
    pub const fn of(subject: &Subject) -> Self {
        match subject {
            Subject::Policies => Self::Policies,
            Subject::Queue(_, Aspect::Pause) => Self::Pauses,
            Subject::Queue(_, Aspect::Factor) => Self::Factors,
            Subject::Queue(_, Aspect::NodePause | Aspect::NodeDeletion) => Self::NodeRequests,
            Subject::Queue(
                _,
                Aspect::Creation
                | Aspect::Recreation
                | Aspect::Emptying
                | Aspect::Deletion
                | Aspect::Replay(_),
            ) => Self::Changes,
        }
    }

    /// Its name in a list of [changes](encode_changes).
    const fn name(self) -> &'static str {
        match self {
            Self::Pauses => "pauses",
            Self::Factors => "factors",
            Self::Policies => "policies",
            Self::NodeRequests => "nodes",
            Self::Changes => "changes",
        }
    }

    /// Encodes this section of a table.
    pub fn encode(self, settings: &ClusterSettings) -> Vec<u8> {
        if self == Self::Policies {
            return encode_policies(settings.policies().unwrap_or((0, &PolicyText::default())));
        }
        self.encode_entries(settings.iter())
    }

    /// Encodes those of some entries that belong to this section.
    pub(super) fn encode_entries<'a>(
        self,
        entries: impl IntoIterator<Item = (&'a Subject, &'a Entry)>,
    ) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (subject, entry) in entries.into_iter().filter(|(it, _)| Self::of(it) == self) {
            if let Subject::Queue(queue, aspect) = subject {
                bytes.extend(encode_line(queue, *aspect, entry).bytes());
            } else if let Some(policies) = entry.policies() {
                bytes.extend(encode_policies((entry.at(), policies)));
            }
        }
        bytes
    }

    /// Reads what [`encode`](Self::encode) wrote. Each `None` is an entry that cannot be read.
    pub fn decode(self, bytes: &[u8]) -> Vec<Option<(Subject, Entry)>> {
        if self != Self::Policies {
            return String::from_utf8_lossy(bytes).lines().map(|it| self.decode_line(it)).collect();
        }
        match decode_policies(bytes) {
            Some(entry) if entry.at() == 0 => Vec::new(),
            entry => vec![entry.map(|entry| (Subject::Policies, entry))],
        }
    }

    fn decode_line(self, line: &str) -> Option<(Subject, Entry)> {
        let (topic, key, at, node, word) = match *line.split(' ').collect::<Vec<_>>() {
            [topic, at, node, word] if self == Self::Factors => (topic, TOPIC, at, node, word),
            [topic, key, at, node, word] if self != Self::Factors => (topic, key, at, node, word),
            _ => return None,
        };
        let topic = TopicName::new(topic).ok()?;
        let at = at.parse().ok()?;
        let node = NodeId(u64::from_str_radix(node, 16).ok()?);
        let (subject, value) = match self {
            Self::NodeRequests => node_request_of(topic, key, word.parse().ok()?)?,
            Self::Pauses => {
                (queue_of(topic, key, TOPIC_PAUSE)?.subject(Aspect::Pause), pause_of(word)?)
            }
            Self::Factors => {
                let factor = word.parse().ok().filter(|factor| *factor <= REPLICAS_MAX)?;
                (Queue::new(topic, None).subject(Aspect::Factor), Value::Factor(factor))
            }
            Self::Changes => {
                let (aspect, value) = change_of(word)?;
                (queue_of(topic, key, TOPIC)?.subject(aspect), value)
            }
            Self::Policies => return None,
        };
        Some((subject, Entry::new(at, node, value)))
    }
}

/// Encodes entries of all sections, except for the policies. Each line begins with the name of its
/// section.
pub fn encode_changes<'a>(entries: impl IntoIterator<Item = (&'a Subject, &'a Entry)>) -> String {
    let mut text = String::new();
    for (subject, entry) in entries {
        if let Subject::Queue(queue, aspect) = subject {
            text += Section::of(subject).name();
            text += " ";
            text += &encode_line(queue, *aspect, entry);
        }
    }
    text
}

/// Reads what [`encode_changes`] wrote. Each `None` is a line that cannot be read.
pub fn decode_changes(text: &str) -> Vec<Option<(Subject, Entry)>> {
    let decode = |line: &str| {
        let (name, rest) = line.split_once(' ')?;
        Section::ALL.into_iter().find(|section| section.name() == name)?.decode_line(rest)
    };
    text.lines().map(decode).collect()
}

fn encode_line(queue: &Queue, aspect: Aspect, entry: &Entry) -> String {
    let (topic, at, node) = (queue.topic(), entry.at(), entry.node());
    let key = |of_topic| queue.channel().map_or(of_topic, ChannelName::as_str);
    if let Some((key, flag)) = encode_node_request(queue, aspect, entry.value()) {
        return format!("{topic} {key} {at} {node} {flag}\n");
    }
    let (key, word) = match (aspect, entry.value()) {
        (_, Value::Factor(factor)) => return format!("{topic} {at} {node} {factor}\n"),
        (_, Value::Paused) => (key(TOPIC_PAUSE), "paused".to_owned()),
        (Aspect::Creation, Value::Released) => (key(TOPIC), "released".to_owned()),
        (_, Value::Released) => (key(TOPIC_PAUSE), "released".to_owned()),
        (_, Value::Resumed) => (key(TOPIC_PAUSE), "resumed".to_owned()),
        (_, Value::Created) => (key(TOPIC), "created".to_owned()),
        (_, Value::Recreated) => (key(TOPIC), "recreated".to_owned()),
        (Aspect::Emptying, Value::DropsBefore(time)) => (key(TOPIC), format!("emptied={time}")),
        (_, Value::DropsBefore(time)) => (key(TOPIC), format!("deleted={time}")),
        (Aspect::Replay(requested_at), Value::Replay(replay)) => {
            (key(TOPIC), format!("replay={}", replay.encode(requested_at)))
        }
        (_, Value::Deleted | Value::Kept | Value::Policies(_) | Value::Replay(_)) => {
            unreachable!("{aspect:?} has no such value")
        }
    };
    format!("{topic} {key} {at} {node} {word}\n")
}

/// A request at a single node, as its file and the frames of replication have it: a key and a flag.
/// Returns `None` for all other entries.
pub(crate) fn encode_node_request<'a>(
    queue: &'a Queue,
    aspect: Aspect,
    value: &Value,
) -> Option<(&'a str, bool)> {
    match aspect {
        Aspect::NodePause => {
            let key = queue.channel().map_or(TOPIC_PAUSE, ChannelName::as_str);
            Some((key, *value == Value::Paused))
        }
        Aspect::NodeDeletion => Some((NODE_DELETION, *value == Value::Kept)),
        _ => None,
    }
}

/// Reads what [`encode_node_request`] wrote.
pub(crate) fn node_request_of(topic: TopicName, key: &str, flag: bool) -> Option<(Subject, Value)> {
    if key == NODE_DELETION {
        let value = if flag { Value::Kept } else { Value::Deleted };
        return Some((Queue::new(topic, None).subject(Aspect::NodeDeletion), value));
    }
    let value = if flag { Value::Paused } else { Value::Resumed };
    Some((queue_of(topic, key, TOPIC_PAUSE)?.subject(Aspect::NodePause), value))
}

/// The channel that `key` names, or the topic itself if it is `topic_key`.
fn queue_of(topic: TopicName, key: &str, topic_key: &str) -> Option<Queue> {
    let channel = if key == topic_key { None } else { Some(ChannelName::new(key).ok()?) };
    Some(Queue::new(topic, channel))
}

fn pause_of(word: &str) -> Option<Value> {
    match word {
        "paused" => Some(Value::Paused),
        "released" => Some(Value::Released),
        // Version 0.2.0 notes in this way that a node was paused after the resume.
        "resumed" | "superseded" => Some(Value::Resumed),
        _ => None,
    }
}

fn change_of(word: &str) -> Option<(Aspect, Value)> {
    match word.split_once('=') {
        None if word == "created" => Some((Aspect::Creation, Value::Created)),
        None if word == "released" => Some((Aspect::Creation, Value::Released)),
        None if word == "recreated" => Some((Aspect::Recreation, Value::Recreated)),
        Some(("emptied", time)) => Some((Aspect::Emptying, Value::DropsBefore(time.parse().ok()?))),
        Some(("replay", replay)) => Replay::decode(replay),
        Some(("deleted", time)) => Some((Aspect::Deletion, Value::DropsBefore(time.parse().ok()?))),
        _ => None,
    }
}

fn encode_policies((version, policies): (u64, &PolicyText)) -> Vec<u8> {
    let origin = policies.origin().as_bytes();
    let length = u8::try_from(origin.len()).expect("a long origin is cut");
    [&version.to_be_bytes()[..], &[length], origin, policies.text().as_bytes()].concat()
}

fn decode_policies(bytes: &[u8]) -> Option<Entry> {
    let (version, rest) = bytes.split_first_chunk()?;
    let (&length, rest) = rest.split_first()?;
    let (origin, text) = rest.split_at_checked(length.into())?;
    let text = String::from_utf8(text.to_vec()).ok()?;
    let policies = PolicyText::new(text, str::from_utf8(origin).ok()?);
    Some(Entry::new(u64::from_be_bytes(*version), NodeId(0), Value::Policies(Arc::new(policies))))
}
