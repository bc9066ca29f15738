//! The readers of a chapter: all that can keep its records from being deleted.
//!
//! The state of a chapter has a set of finished records for each reader. Frames and files have only
//! a channel's name for such an entry. So the readers that are no channels are spelt there like
//! ephemeral channels, which no chapter lists.

use std::collections::BTreeMap;

use grapevine_protocol::ChannelName;

use crate::Ranges;

/// The records of a chapter that each of its readers has finished.
pub type Finished = BTreeMap<Reader, Ranges>;

/// Something that needs the records of a chapter until it has finished them.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Reader {
    /// A durable channel.
    Channel(ChannelName),
    /// The topic's backlog. It has finished the records that the topic has released or dropped.
    Backlog,
    /// The topic's retention. It has finished the records that need not be retained any more. So
    /// retained messages get replicas and move between nodes, as unfinished ones do.
    Retention,
    /// One replay of a channel.
    Replay(ReplayMark),
    /// Says that a replay brings what a late channel has missed, so that these messages expire as
    /// new ones do. It has finished all records.
    CatchUp(ReplayMark),
    /// Says that a node has only assumed the list of channels. It has finished all records.
    Assumed,
    /// Says that the chapter has compacted messages and returned dead letters, which are not sorted
    /// by time. It has finished all records.
    Compacted,
    /// Says where a channel began that lacks the first records. Those count as finished for it, so
    /// nothing else tells them from the ones that it has had. This entry has finished all records.
    Beginning(Beginning),
    /// An entry of a later release. It is kept and passed on.
    Unknown(ChannelName),
}

/// Names one replay of one channel.
///
/// What a channel has finished only grows in a chapter's state, so a replay cannot take it back. It
/// is a reader of its own instead. A record is finished for a channel if the channel and all its
/// replays have finished it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ReplayMark {
    /// The name itself may be too long for the name of the entry.
    channel_hash: u64,
    requested_at: i64,
}

/// The first record of a chapter that a channel has got.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Beginning {
    channel_hash: u64,
    first: u64,
}

const BACKLOG: &str = "backlog#ephemeral";
const RETENTION: &str = "retained#ephemeral";
const ASSUMED: &str = "assumed#ephemeral";
const COMPACTED: &str = "compacted#ephemeral";
const REPLAY: &str = "replay";
const CATCH_UP: &str = "catch-up";
const BEGINNING: &str = "began";

impl Reader {
    /// The reader for a durable channel.
    pub fn of(channel: &ChannelName) -> Self {
        debug_assert!(!channel.is_ephemeral(), "no chapter lists an ephemeral channel");
        Self::Channel(channel.clone())
    }

    /// The entries for durable channels that have finished nothing.
    pub fn all_of<'a>(channels: impl IntoIterator<Item = &'a ChannelName>) -> Finished {
        channels.into_iter().map(|channel| (Self::of(channel), Ranges::new())).collect()
    }

    /// The entry that says that `channel` has got the records from `first` on.
    pub fn beginning(channel: &str, first: u64) -> (Self, Ranges) {
        (Self::Beginning(Beginning { channel_hash: hash_of(channel), first }), Ranges::all())
    }

    /// The record at which `channel` began, if this entry says so.
    pub fn beginning_of(&self, channel: &str) -> Option<u64> {
        match self {
            Self::Beginning(it) if it.channel_hash == hash_of(channel) => Some(it.first),
            _ => None,
        }
    }

    /// The name of the channel, if this reader is one.
    pub const fn channel(&self) -> Option<&ChannelName> {
        match self {
            Self::Channel(name) => Some(name),
            _ => None,
        }
    }

    /// Whether this reader is `channel` or one of its replays.
    pub fn reads_for(&self, channel: &str) -> bool {
        match self {
            Self::Channel(name) => **name == *channel,
            Self::Replay(mark) => mark.is_of(channel),
            Self::Backlog
            | Self::Retention
            | Self::Assumed
            | Self::Compacted
            | Self::CatchUp(_)
            | Self::Beginning(_)
            | Self::Unknown(_) => false,
        }
    }

    /// The name of this reader in frames and files.
    pub fn encode(&self) -> String {
        match self {
            Self::Channel(name) | Self::Unknown(name) => name.to_string(),
            Self::Backlog => BACKLOG.to_owned(),
            Self::Retention => RETENTION.to_owned(),
            Self::Assumed => ASSUMED.to_owned(),
            Self::Compacted => COMPACTED.to_owned(),
            Self::Replay(mark) => mark.encode(REPLAY),
            Self::CatchUp(mark) => mark.encode(CATCH_UP),
            Self::Beginning(it) => encode_mark(BEGINNING, it.channel_hash, it.first),
        }
    }

    /// Reads what [`encode`](Self::encode) wrote. Returns `None` if that is no valid name.
    pub fn decode(name: &str) -> Option<Self> {
        let valid = ChannelName::new(name).ok()?;
        Some(match name {
            BACKLOG => Self::Backlog,
            RETENTION => Self::Retention,
            ASSUMED => Self::Assumed,
            COMPACTED => Self::Compacted,
            _ if !valid.is_ephemeral() => Self::Channel(valid),
            _ => match decode_mark(name) {
                Some((REPLAY, channel_hash, time)) => {
                    Self::Replay(ReplayMark { channel_hash, requested_at: time.cast_signed() })
                }
                Some((CATCH_UP, channel_hash, time)) => {
                    Self::CatchUp(ReplayMark { channel_hash, requested_at: time.cast_signed() })
                }
                Some((BEGINNING, channel_hash, first)) => {
                    Self::Beginning(Beginning { channel_hash, first })
                }
                Some(_) | None => Self::Unknown(valid),
            },
        })
    }
}

impl ReplayMark {
    /// The mark for the replay of `channel` that was requested at this wall time, in nanoseconds.
    pub fn new(channel: &str, requested_at: i64) -> Self {
        Self { channel_hash: hash_of(channel), requested_at }
    }

    /// The wall time of the request, in nanoseconds.
    pub const fn requested_at(self) -> i64 {
        self.requested_at
    }

    fn encode(self, kind: &str) -> String {
        encode_mark(kind, self.channel_hash, self.requested_at.cast_unsigned())
    }

    /// Whether it marks a replay of `channel`.
    pub fn is_of(self, channel: &str) -> bool {
        self == Self::new(channel, self.requested_at)
    }
}

fn hash_of(channel: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(channel.as_bytes())
}

/// The name of an entry of some `kind` that is about a channel.
fn encode_mark(kind: &str, channel_hash: u64, number: u64) -> String {
    format!("{kind}.{channel_hash:016x}.{number:x}#ephemeral")
}

fn decode_mark(name: &str) -> Option<(&str, u64, u64)> {
    let (kind, numbers) = name.strip_suffix("#ephemeral")?.split_once('.')?;
    let (hash, number) = numbers.split_once('.')?;
    let hash = u64::from_str_radix(hash, 16).ok()?;
    let number = u64::from_str_radix(number, 16).ok()?;
    // Any other spelling of these numbers must be passed on as it has come.
    (encode_mark(kind, hash, number) == name).then_some((kind, hash, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_keep_the_names_that_earlier_builds_have_stored() {
        let name = |text: &str| ChannelName::new(text).unwrap();
        let mark = ReplayMark { channel_hash: 0xab, requested_at: 0x18f };
        for (reader, text) in [
            (Reader::Channel(name("backlog")), "backlog"),
            (Reader::Backlog, "backlog#ephemeral"),
            (Reader::Retention, "retained#ephemeral"),
            (Reader::Assumed, "assumed#ephemeral"),
            (Reader::Compacted, "compacted#ephemeral"),
            (Reader::Replay(mark), "replay.00000000000000ab.18f#ephemeral"),
            (Reader::CatchUp(mark), "catch-up.00000000000000ab.18f#ephemeral"),
            (
                Reader::Beginning(Beginning { channel_hash: 0xab, first: 17 }),
                "began.00000000000000ab.11#ephemeral",
            ),
            (Reader::Unknown(name("replay.ab.18f#ephemeral")), "replay.ab.18f#ephemeral"),
        ] {
            assert_eq!(reader.encode(), text);
            assert_eq!(Reader::decode(text), Some(reader));
        }
        assert_eq!(Reader::decode("no name"), None);
    }

    #[test]
    fn the_replay_of_a_channel_with_the_longest_name_has_a_valid_name() {
        let channel = "c".repeat(64);
        let replay = Reader::Replay(ReplayMark::new(&channel, -1));
        assert!(replay.reads_for(&channel) && !replay.reads_for("c"));
        assert_eq!(Reader::decode(&replay.encode()), Some(replay));
    }
}
