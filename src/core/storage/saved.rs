//! The saved state of a topic and its channels, and the frames of the journal that change it.

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::log_id::{ChapterName, LogId};
use crate::record::Position;

/// The state of the topic itself. Each frame has it.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct SavedTopic {
    /// Whether the topic is paused.
    pub is_paused: bool,
    /// Channels may read the own log up to here.
    pub high_watermark: Position,
    /// The end of the compacted log.
    pub compacted_end: Position,
    /// Set while the own log has records that were exported: where they end.
    pub exported_end: Option<Position>,
}

/// The name that stands for [`SavedTopic::exported_end`] in a frame's list of deleted channels. No
/// ephemeral channel is saved, so older builds ignore it.
fn encode_exported_end(end: Position) -> String {
    format!("exported.{}.{}#ephemeral", end.seq, end.offset)
}

fn decode_exported_end(name: &str) -> Option<Position> {
    let position = name.strip_prefix("exported.")?.strip_suffix("#ephemeral")?;
    let (seq, offset) = position.split_once('.')?;
    Some(Position { seq: seq.parse().ok()?, offset: offset.parse().ok()? })
}

/// A chapter, as the node that delivers it knows it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SavedChapter {
    /// Its name.
    pub name: ChapterName,
    /// Where the topic's backlog begins, if the chapter may have any.
    pub backlog_from: Option<Position>,
    /// Whether the other nodes have forgotten the chapter.
    pub is_local_only: bool,
    /// Channels that were deleted before the release, and the number of records at that time.
    pub deleted: BTreeMap<String, u64>,
    /// Set while the chapter has copies of messages that the topic's own logs have too: the seq at
    /// which the own log ends.
    pub originals_end: Option<u64>,
}

/// Stands for [`SavedChapter::originals_end`] in the list of deleted channels. No chapter lists an
/// ephemeral channel, so older builds ignore it.
const ORIGINALS_END: &str = "export.originals#ephemeral";

/// How far a channel has read a log. Messages below `next` that are not pending are finished.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SavedCursor {
    /// The first message that has never been delivered.
    pub next: Position,
    /// The channel has made the deferred publishes below this position pending. A log that is
    /// shorter after a restart must continue from here, see `Log::advance_to`.
    pub known_end: Position,
    /// Deferred publishes at or above `next`, which are pending or finished.
    pub deferred_ahead: u64,
    /// Ranges that the channel skips when `next` reaches them, ascending.
    pub jumps: Vec<Jump>,
}

/// Each frame repeats all jumps of a cursor that has at most this many. Otherwise a frame with only
/// the changes has the jumps that are new or longer.
pub const JUMPS_REPEATED_MAX: usize = 1_000;

/// When `next` reaches seq `at`, reading continues at `to`.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Jump {
    /// First seq skipped.
    pub at: u64,
    /// Where reading continues.
    pub to: Position,
}

/// An unfinished message that a channel has delivered or deferred.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct SavedMessage {
    /// The log that has its record.
    pub log_id: LogId,
    /// Its position there.
    pub position: Position,
    /// The message id, as a number.
    pub id: u64,
    /// Number of deliveries so far.
    pub attempts: u16,
    /// When it was published, wall clock, in nanoseconds since 1970.
    pub timestamp: i64,
    /// When it may be delivered, wall clock, in nanoseconds since 1970; 0 = ready.
    pub deliver_at: i64,
}

/// Everything that a channel needs to continue after a restart.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SavedChannel {
    /// Whether deliveries are stopped.
    pub is_paused: bool,
    /// It has never had the own log's records before this position.
    pub began_at: Position,
    /// How far it has read each log.
    pub cursors: BTreeMap<LogId, SavedCursor>,
    /// Its pending messages.
    pub pending: Vec<SavedMessage>,
}

/// A channel in a frame.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ChannelEntry {
    /// Its state. With `left`, it has only the pending messages that are new or have changed, and
    /// its jumps are added to the earlier ones.
    pub state: SavedChannel,
    /// The logs and seqs of messages that are finished or have changed. `None`: `state` is whole.
    pub left: Option<Vec<(LogId, u64)>>,
}

/// All that has changed in a topic between two checkpoints. A start reads all of it or nothing.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Frame {
    /// The topic itself.
    pub topic: SavedTopic,
    /// All chapters, if any of them has changed.
    pub chapters: Option<BTreeMap<LogId, SavedChapter>>,
    /// Channels that were deleted.
    pub deleted: Vec<String>,
    /// Channels that were created, after those deletions.
    pub created: Vec<String>,
    /// Channels that have changed.
    pub channels: Vec<(String, ChannelEntry)>,
}

/// Encoded sizes: of a channel without cursors and messages, and of each of these.
const CHANNEL_BYTES: usize = 26;
const CURSOR_BYTES: usize = 52;
const JUMP_BYTES: usize = 24;
const MESSAGE_BYTES: usize = 46;
const LEFT_BYTES: usize = 12;
const CHAPTER_BYTES: usize = 50;
const NAME_BYTES: usize = 2;

impl ChannelEntry {
    /// About its size in a frame, from the numbers of cursors, jumps and pending messages.
    pub const fn bytes(cursors: usize, jumps: usize, pending: usize) -> u64 {
        let cursor_bytes = cursors * CURSOR_BYTES + jumps * JUMP_BYTES;
        (CHANNEL_BYTES + cursor_bytes + pending * MESSAGE_BYTES) as u64
    }

    fn encode(&self, out: &mut Encoder) {
        out.bool(self.state.is_paused);
        out.list(self.state.cursors.iter(), |out, (log_id, cursor)| {
            out.u32(log_id.0);
            out.position(cursor.next);
            out.position(cursor.known_end);
            out.u64(cursor.deferred_ahead);
            out.list(cursor.jumps.iter(), |out, jump| jump.encode(out));
        });
        out.list(self.state.pending.iter(), |out, pending| {
            out.u32(pending.log_id.0);
            out.position(pending.position);
            pending.encode_fields(out);
        });
        out.bool(self.left.is_some());
        out.list(self.left.as_deref().unwrap_or_default().iter(), |out, (log_id, seq)| {
            out.u32(log_id.0);
            out.u64(*seq);
        });
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let is_paused = input.bool()?;
        let cursors = input.list(CURSOR_BYTES, |input| {
            let log_id = LogId(input.u32()?);
            let next = input.position()?;
            let known_end = input.position()?;
            let deferred_ahead = input.u64()?;
            let jumps = Jump::decode_all(input)?;
            Ok((log_id, SavedCursor { next, known_end, deferred_ahead, jumps }))
        })?;
        let pending = input.list(MESSAGE_BYTES, |input| {
            let log_id = LogId(input.u32()?);
            let position = input.position()?;
            SavedMessage::decode_fields(log_id, position, input)
        })?;
        let has_left = input.bool()?;
        let left = input.list(LEFT_BYTES, |input| Ok((LogId(input.u32()?), input.u64()?)))?;
        let cursors = cursors.into_iter().collect();
        let state = SavedChannel { is_paused, cursors, pending, ..SavedChannel::default() };
        Ok(Self { state, left: has_left.then_some(left) })
    }
}

impl Jump {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.at);
        out.position(self.to);
    }

    pub(crate) fn decode_all(input: &mut Decoder<'_>) -> Result<Vec<Self>, DecodeError> {
        input.list(JUMP_BYTES, |input| Ok(Self { at: input.u64()?, to: input.position()? }))
    }
}

impl SavedMessage {
    /// Writes all fields but the log and the position.
    pub(crate) fn encode_fields(&self, out: &mut Encoder) {
        out.u64(self.id);
        out.u16(self.attempts);
        out.u64(self.timestamp.cast_unsigned());
        out.u64(self.deliver_at.cast_unsigned());
    }

    pub(crate) fn decode_fields(
        log_id: LogId,
        position: Position,
        input: &mut Decoder<'_>,
    ) -> Result<Self, DecodeError> {
        let id = input.u64()?;
        let attempts = input.u16()?;
        let timestamp = input.u64()?.cast_signed();
        let deliver_at = input.u64()?.cast_signed();
        Ok(Self { log_id, position, id, attempts, timestamp, deliver_at })
    }
}

impl SavedChapter {
    fn encode(&self, out: &mut Encoder) {
        out.u64(self.name.epoch);
        out.u64(self.name.writer);
        out.u32(self.name.number);
        out.bool(self.backlog_from.is_some());
        out.position(self.backlog_from.unwrap_or_default());
        out.bool(self.is_local_only);
        let mut entries = self.deleted.clone();
        entries.extend(self.originals_end.map(|end| (ORIGINALS_END.to_owned(), end)));
        out.list(entries.iter(), |out, (channel, records)| {
            out.name(channel);
            out.u64(*records);
        });
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let name = ChapterName { epoch: input.u64()?, writer: input.u64()?, number: input.u32()? };
        let backlog_from = input.bool()?.then_some(input.position()?);
        let is_local_only = input.bool()?;
        let entries = input.list(NAME_BYTES, |input| Ok((input.name()?, input.u64()?)))?;
        let mut deleted = BTreeMap::from_iter(entries);
        let originals_end = deleted.remove(ORIGINALS_END);
        Ok(Self { name, backlog_from, is_local_only, deleted, originals_end })
    }
}

impl Frame {
    /// The content of the frame, without length and checksums.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(&self.channels, Vec::new())
    }

    /// About the size of its channels, which is nearly all of a large frame.
    pub(crate) fn bytes_of_channels(&self) -> usize {
        let bytes = |(_, entry): &(String, ChannelEntry)| {
            ChannelEntry::bytes(entry.state.cursors.len(), 0, entry.state.pending.len()) as usize
        };
        self.channels.iter().map(bytes).sum()
    }

    /// Appends the content to `bytes`, with `channels` in place of the frame's own. A channel may
    /// have millions of pending messages, so it is not copied.
    pub(crate) fn encode_with(
        &self,
        channels: &[(String, ChannelEntry)],
        bytes: Vec<u8>,
    ) -> Vec<u8> {
        let mut out = Encoder::after(bytes);
        out.bool(self.topic.is_paused);
        out.position(self.topic.high_watermark);
        out.position(self.topic.compacted_end);
        out.bool(self.chapters.is_some());
        if let Some(chapters) = &self.chapters {
            out.list(chapters.iter(), |out, (id, chapter)| {
                out.u32(id.0);
                chapter.encode(out);
            });
        }
        let mut deleted = self.deleted.clone();
        deleted.extend(self.topic.exported_end.map(encode_exported_end));
        for names in [&deleted, &self.created] {
            out.list(names.iter(), |out, name| out.name(name));
        }
        out.list(channels.iter(), |out, (name, entry)| {
            out.name(name);
            entry.encode(out);
        });
        for (_, entry) in channels {
            out.position(entry.state.began_at);
        }
        out.into_bytes()
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`]; never panics, never allocates more than a small multiple of the input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let input = &mut Decoder::new(bytes);
        let is_paused = input.bool()?;
        let high_watermark = input.position()?;
        let compacted_end = input.position()?;
        let chapter =
            |input: &mut Decoder<'_>| Ok((LogId(input.u32()?), SavedChapter::decode(input)?));
        let chapters = if input.bool()? { Some(input.list(CHAPTER_BYTES, chapter)?) } else { None };
        let mut deleted = input.list(NAME_BYTES, Decoder::name)?;
        let exported_end = deleted.last().and_then(|name| decode_exported_end(name));
        deleted.pop_if(|_| exported_end.is_some());
        let created = input.list(NAME_BYTES, Decoder::name)?;
        let mut channels =
            input.list(CHANNEL_BYTES, |input| Ok((input.name()?, ChannelEntry::decode(input)?)))?;
        // Before format 6, a frame ends here. Its channels count as having had all records.
        if !input.is_empty() {
            for (_, entry) in &mut channels {
                entry.state.began_at = input.position()?;
            }
        }
        input.finish()?;
        let topic = SavedTopic { is_paused, high_watermark, compacted_end, exported_end };
        Ok(Self { topic, chapters: chapters.map(BTreeMap::from_iter), deleted, created, channels })
    }
}

/// A channel as a start finds it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct FoundChannel {
    /// `None`: its state is lost, and it gets all that is left.
    pub state: Option<SavedChannel>,
    /// The state covers the compacted log up to here. Later records may be messages of this
    /// channel.
    pub compacted_end: Position,
}

/// A topic as a start finds it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Found {
    /// `None`: its state is lost, or was never written.
    pub topic: Option<SavedTopic>,
    /// The chapters that this node delivered.
    pub chapters: BTreeMap<LogId, SavedChapter>,
    /// The channels.
    pub channels: BTreeMap<String, FoundChannel>,
    /// What is wrong with the files.
    pub flaws: Vec<Flaw>,
    /// A range of the own log that is known to have no deferred publish.
    pub undeferred: Option<std::ops::Range<Position>>,
}

impl Found {
    /// All positions that the saved state has in one log.
    pub fn positions_in(&self, log_id: LogId) -> Vec<SavedPosition> {
        let without_id = |position| SavedPosition { position, id: None };
        let mut all = Vec::new();
        match self.topic {
            Some(topic) if log_id == LogId::OWN => all.push(without_id(topic.high_watermark)),
            Some(topic) if log_id == LogId::COMPACTED => all.push(without_id(topic.compacted_end)),
            Some(_) | None => {}
        }
        for state in self.channels.values().filter_map(|channel| channel.state.as_ref()) {
            if let Some(cursor) = state.cursors.get(&log_id) {
                all.extend([cursor.next, cursor.known_end].map(without_id));
            }
            for pending in state.pending.iter().filter(|pending| pending.log_id == log_id) {
                all.push(SavedPosition { position: pending.position, id: Some(pending.id) });
            }
        }
        all
    }
}

/// A position in a log that a journal has.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SavedPosition {
    /// The position.
    pub position: Position,
    /// The id of the message there, if the journal has it as a pending message.
    pub id: Option<u64>,
}

/// Something wrong with a file of saved state. No message is lost by it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Flaw {
    /// The file.
    pub file: String,
    /// What is wrong.
    pub reason: String,
}
