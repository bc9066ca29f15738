//! The frames that two nodes exchange on a stream, and the state file of a chapter.
//!
//! Each frame names one chapter and has one [`Payload`]. A state may be larger than a frame, so it
//! travels as [`StatePart`]s, and its file consists of the same parts. The order of variants and
//! fields is the format, and must not change.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_gossip::codec::{self, BorrowDecode, CodecError, Decode, Encode};
use grapevine_gossip::message::FRAME_BYTES_MAX;
use grapevine_leases::WireLease;
use grapevine_protocol::TopicName;
use grapevine_storage::{Position, Reader, Span};

use crate::Capacity;
use crate::absences::TimeAway;
use crate::chapter::{Chapter, ChapterState, Term};
use crate::known_nodes::KnownNode;
use crate::replicator::home::StoredRecord;

/// Most bytes of records in one frame. The rest of gossip's frame size is for envelope and head.
pub const PIECE_BYTES_MAX: usize = FRAME_BYTES_MAX - 512;

/// Most replicas of one chapter in a frame or a file. The writer leaves out further ones, which may
/// later deliver finished messages again.
pub const REPLICA_NODES_MAX: usize = 1024;

/// Most ranges of finished records in a state that is sent or saved. The writer leaves out further
/// ones, whose messages may then come again. Each range follows an unfinished message, which takes
/// far more memory at its primary than the range's 16 bytes.
pub const RANGES_MAX: usize = 1 << 26;

/// Most ranges, and most channels, in one part. Both together fit a frame.
const PART_RANGES_MAX: usize = 1500;
const PART_CHANNELS_MAX: usize = 200;

/// One frame. `seen` counts the receiver's frames that the sender has processed.
#[derive(Clone, Debug, Eq, PartialEq, BorrowDecode, Encode)]
pub(crate) struct Frame<'a> {
    pub(crate) seen: u64,
    pub(crate) chapter: WireChapter<'a>,
    pub(crate) payload: Payload<'a>,
}

/// A [`Chapter`] in a frame.
#[derive(Clone, Debug, Eq, PartialEq, BorrowDecode, Encode)]
pub(crate) struct WireChapter<'a> {
    topic: &'a str,
    writer: NodeId,
    epoch: u64,
    number: u32,
}

/// The content of a frame.
#[derive(Clone, Debug, Eq, PartialEq, BorrowDecode, Encode)]
pub(crate) enum Payload<'a> {
    /// A part of the sender's state. The next frame of another kind completes it.
    State(StatePart),
    /// The end of the sender's replica. Up to `finished_mark - 1` the sender needs no records, even
    /// after a crash; 0 promises nothing.
    Status { kind: StatusKind, end: WireCursor, finished_mark: u64 },
    /// The sender has no replica.
    NoReplica,
    /// Consecutive records. `More` has the bytes that do not fit this frame.
    Records { index_base: u64, first: WireCursor, end: WireCursor, bytes: &'a [u8] },
    /// More bytes of the same records.
    More { bytes: &'a [u8] },
    /// The sender has written all records before `end`.
    Stored { end: WireCursor },
    /// The sender cannot write. Records before `end` are written.
    Full { end: WireCursor },
    /// A copy of a replication factor, which only revision 12 sends. It is ignored.
    FactorSetting { at: u64, node: NodeId, factor: u8 },
    /// Earlier deliveries without their versions, from and for nodes of revision 12.
    BareAttempts { channel: &'a str, prior_attempts: Vec<WireAttempt> },
    /// A pause or a deletion of the topic at a single node.
    Setting { at: u64, node: NodeId, subject: &'a str, is_paused: bool },
    /// The last record of the sender's replica.
    LastRecord { at: WireCursor, checksum: u32 },
    /// The two replicas have different records under one number. The sender has given its replica
    /// another name, and the receiver must do so too.
    Diverged,
    /// The sender's records from `first` up to `end` are damaged.
    Fetch { first: WireCursor, end: WireCursor },
    /// An answer to `Fetch`, with some of these records. `More` has the bytes that do not fit.
    Repair { index_base: u64, first: WireCursor, end: WireCursor, bytes: &'a [u8] },
    /// The other answer: the sender can read none of the records of the range at `first`.
    Missing { first: WireCursor },
    /// In place of `Records` that the sender cannot read, so that the later ones get a replica.
    Unreadable { index_base: u64, first: WireCursor, end: WireCursor },
    /// The sender wrote the chapter, and asks the primary to hand it back.
    FailbackRequest,
    /// The claim for the topic's home, and what the sender does about it.
    Home(HomeStatus),
    /// Dedup ids of the topic, 16 bytes each, and the limits of their ages in nanoseconds.
    DedupIds { oldest: u64, youngest: u64, bytes: &'a [u8] },
    /// The topic was emptied or deleted at its home.
    ForgetIds,
    /// Whether the sender drains or is about to stop.
    Leaving(bool),
    /// The sender stops, and has handed all that it had to the homes.
    HasLeft,
    /// The nodes that have told the sender so, and have not come back.
    LeftNodes(Vec<NodeId>),
    /// Entries of the table of [known nodes](crate::known_nodes).
    Nodes(Vec<(NodeId, KnownNode)>),
    /// The chapter is finished up to `end`. The receiver remembers that, even without a replica.
    Finished { end: u64 },
    /// The sender wrote the chapter, and has consumers that wait for its messages.
    ConsumersWait,
    /// How well the sender would do as a home.
    Fitness(Fitness),
    /// No release sends this. It keeps the numbers of the later variants.
    Unused,
    /// Other frames, each of which counts as if it had come alone.
    Bundle(Vec<&'a [u8]>),
    /// What a home has stored while nodes were missing, and the channels that have got it.
    Retries { channels: Vec<&'a str>, records: Vec<StoredRecord> },
    /// The sender's capacity for retained messages.
    Capacity(Capacity),
    /// Whether the sender has retained messages of the topic that the receiver has yet to get.
    HasRetained(bool),
    /// For how long nodes have been away.
    Absences(Vec<(NodeId, TimeAway)>),
    /// No member sends this any more. It keeps the numbers of the later variants.
    Removed,
    /// The `forget_after` of nodes, each with the epoch that has announced it.
    ForgetAfter(Vec<(NodeId, u64, Duration)>),
    /// Which absent nodes are no longer needed.
    Rebuilds(RebuildReport),
    /// States of leases in a channel, each with the timestamp of its message.
    Leases { channel: &'a str, leases: Vec<(WireLease, Option<i64>)> },
    /// The sender waits until the receiver's file has the state that it has now.
    SaveRequest(u64),
    /// The answer to that.
    SaveAnswer(SaveAnswer),
    /// Earlier deliveries of messages that a channel has not finished, each with the term and the
    /// change of its version.
    Attempts { channel: &'a str, prior_attempts: Vec<(WireAttempt, u32, u32)> },
    /// The sender had given the receiver up, and may have forgotten the chapters that it has.
    Forgotten,
}

/// The content of a [`Payload::SaveAnswer`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub(crate) struct SaveAnswer {
    /// The number of the last request that it covers.
    pub(crate) request: u64,
    pub(crate) has_replica: bool,
    /// Whether the sender has become the primary without a handover.
    pub(crate) has_taken_over: bool,
}

/// The content of a [`Payload::Rebuilds`].
#[derive(Clone, Debug, Default, Eq, PartialEq, Decode, Encode)]
pub(crate) struct RebuildReport {
    /// Whether each message that the sender acknowledges is on another node too.
    pub(crate) is_never_alone: bool,
    /// The absent nodes that the sender's replicas no longer need.
    pub(crate) here: Vec<NodeId>,
    /// The absent nodes that the replicas of all nodes no longer need.
    pub(crate) everywhere: Vec<NodeId>,
}

/// How well the sender would do as a home.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub(crate) struct Fitness {
    /// Whether it can store messages, and takes connections.
    pub(crate) can_serve: bool,
    /// The number of topics whose home it is.
    pub(crate) homes: u32,
    /// Whether it can open a connection to the receiver.
    pub(crate) connects_to_receiver: bool,
}

impl Fitness {
    /// What holds until a node says otherwise.
    pub(crate) const ASSUMED: Self = Self { can_serve: true, homes: 0, connects_to_receiver: true };
}

impl Payload<'_> {
    /// Whether the frame means nothing to a node without a replica of its chapter.
    pub(crate) const fn needs_replica(&self) -> bool {
        matches!(
            self,
            Self::NoReplica
                | Self::Stored { .. }
                | Self::LastRecord { .. }
                | Self::Diverged
                | Self::Missing { .. }
                | Self::FailbackRequest
                | Self::ConsumersWait
        )
    }
}

/// The content of a [`Payload::Home`].
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub(crate) struct HomeStatus {
    /// The greatest claim that the sender knows.
    pub(crate) claim: Option<WireTerm>,
    pub(crate) step: HomeStep,
    /// No message of the sender has a higher id; 0: not known yet.
    pub(crate) highest_id: u64,
    /// In replies, reports and answers: the nodes that the sender takes for alive. In a request
    /// of a home: the nodes that it waits for and cannot reach. In its other frames: all that it
    /// waits for.
    pub(crate) members: Vec<NodeId>,
    /// The nodes without which a home has gone on.
    pub(crate) missing: Vec<NodeId>,
}

/// The purpose of a [`Payload::Home`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub(crate) enum HomeStep {
    /// The sender wants to know the claim.
    Asks,
    /// The reply to `Asks`, from a node that is not the home.
    Replies,
    /// Only the claim.
    Tells,
    /// The home waits for the receiver's answer.
    Gathers { request: u64 },
    /// The sender follows the claim, and has about `left` bytes to hand over.
    Works { request: u64, left: u64 },
    /// The sender has handed over all that it had.
    Answers { request: u64 },
    /// The home has saved the receiver's answer.
    Confirms,
}

/// The revision of the frames that this build knows.
pub(crate) const REVISION: u32 = 13;

/// The revision of release 0.6.0. A node with a lower one is refused.
pub(crate) const REVISION_MIN: u32 = 12;

/// Most entries of the table of known nodes, or of absences, in one frame.
pub(crate) const NODES_PER_FRAME_MAX: usize = 32;

/// The topic of a frame that is about no topic.
const NODE_TOPIC: &str = "node#ephemeral";

/// The topic of the first frame on a stream. Its chapter number is the sender's [`REVISION`], and
/// its payload has the [held topics](crate::held_topics). No replica has an ephemeral topic.
const REVISION_TOPIC: &str = "revision#ephemeral";

/// The topic of the only frame that a node sends while its disk hangs, also a `NoReplica`.
const HANGING_TOPIC: &str = "hanging#ephemeral";

/// What a frame is about, if that is its sender and not a chapter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Notice {
    /// The first frame on a stream.
    Greeting { revision: u32 },
    /// The sender has stepped down, because its disk hangs.
    Hanging,
}

impl Notice {
    /// The name that the frame of `sender` has in the place of a chapter.
    pub(crate) fn encode(self, sender: NodeId) -> Chapter {
        let (topic, number) = match self {
            Self::Greeting { revision } => (REVISION_TOPIC, revision),
            Self::Hanging => (HANGING_TOPIC, 0),
        };
        let topic = TopicName::new(topic).expect("the name is valid");
        Chapter { topic, writer: sender, epoch: 0, number }
    }

    /// Reads what [`encode`](Self::encode) wrote. Returns `None` for a real chapter.
    pub(crate) fn decode(chapter: &Chapter) -> Option<Self> {
        match chapter.topic.as_str() {
            REVISION_TOPIC => Some(Self::Greeting { revision: chapter.number }),
            HANGING_TOPIC => Some(Self::Hanging),
            _ => None,
        }
    }
}

/// The purpose of a [`Payload::Status`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub(crate) enum StatusKind {
    /// Updates.
    Update,
    /// Updates, and a request for an answer.
    Ask,
    /// The answer to `Ask`.
    Answer,
    /// The receiver should drop its replica, because enough other nodes have one.
    Drop,
    /// The answer to `Drop` if the sender must keep its replica.
    Keep,
}

/// A [`Position`] in a frame: number, then offset.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Decode, Encode)]
pub(crate) struct WireCursor {
    seq: u64,
    offset: u64,
}

impl From<Position> for WireCursor {
    fn from(cursor: Position) -> Self {
        Self { seq: cursor.seq, offset: cursor.offset }
    }
}

impl From<WireCursor> for Position {
    fn from(cursor: WireCursor) -> Self {
        Self { seq: cursor.seq, offset: cursor.offset }
    }
}

/// Converts the fields of a frame that say where its records lie.
pub(crate) fn span(index_base: u64, first: WireCursor, end: WireCursor) -> Span {
    Span { index_base, first: first.into(), end: end.into() }
}

/// A [`Term`] in a frame or a file.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Decode, Encode)]
pub(crate) struct WireTerm {
    number: u32,
    primary: NodeId,
    epoch: u64,
}

impl From<Term> for WireTerm {
    fn from(Term { number, primary, epoch }: Term) -> Self {
        Self { number, primary, epoch }
    }
}

impl From<WireTerm> for Term {
    fn from(WireTerm { number, primary, epoch }: WireTerm) -> Self {
        Self { number, primary, epoch }
    }
}

/// An [`Attempt`](grapevine_storage::Attempt) in a frame: its record, but not its version.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub(crate) struct WireAttempt {
    pub(crate) seq: u64,
    pub(crate) attempts: u16,
    pub(crate) due: i64,
}

/// A state to send, or the changed part of one.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Updates {
    pub(crate) state: ChapterState,
    /// Whether this is the whole state. A node without a replica needs it to begin one.
    pub(crate) is_whole: bool,
}

/// A part of [`Updates`] that fits a frame.
#[derive(Clone, Debug, Default, Eq, PartialEq, Decode, Encode)]
pub(crate) struct StatePart {
    is_whole: bool,
    began_as_backlog: bool,
    is_deleted: bool,
    factor: u8,
    term: WireTerm,
    replica_nodes: Vec<NodeId>,
    /// The next part may have more ranges of the last channel.
    channels: Vec<(String, Vec<(u64, u64)>)>,
}

/// Why a frame was refused. The stream then ends.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame cannot be decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// A name is not valid.
    #[error("not a valid name")]
    Name,
    /// A list or a run of records is too long.
    #[error("too long")]
    TooLong,
    /// The frame is not valid after the previous one.
    #[error("out of sequence")]
    OutOfSequence,
    /// The sender is older than release 0.6.0.
    #[error("the node is older than release 0.6.0")]
    OldRevision,
}

impl<'a> Frame<'a> {
    pub(crate) fn new(seen: u64, chapter: &'a Chapter, payload: Payload<'a>) -> Self {
        let Chapter { topic, writer, epoch, number } = chapter;
        let chapter = WireChapter { topic, writer: *writer, epoch: *epoch, number: *number };
        Self { seen, chapter, payload }
    }

    /// A frame that is about no topic.
    pub(crate) const fn about_node(seen: u64, payload: Payload<'a>) -> Self {
        let chapter = WireChapter { topic: NODE_TOPIC, writer: NodeId(0), epoch: 0, number: 0 };
        Self { seen, chapter, payload }
    }

    /// A frame that only counts, and says how many frames its sender has processed.
    pub(crate) fn empty(seen: u64) -> Vec<u8> {
        Self::about_node(seen, Payload::NoReplica).encode()
    }

    /// One frame that carries all of `frames`.
    pub(crate) fn bundle(frames: &[Vec<u8>]) -> Vec<u8> {
        Frame::about_node(0, Payload::Bundle(frames.iter().map(Vec::as_slice).collect())).encode()
    }

    /// Whether an encoded frame is about this topic.
    pub(crate) fn is_about(frame: &[u8], topic: &str) -> bool {
        Frame::decode(frame).is_ok_and(|frame| frame.chapter.topic == topic)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, FrameError> {
        Ok(codec::decode_frame(bytes)?)
    }
}

/// The frames that a frame carries, or else that frame itself.
pub(crate) fn frames_in(frame: &[u8]) -> Vec<&[u8]> {
    match Frame::decode(frame) {
        Ok(Frame { payload: Payload::Bundle(frames), .. }) => frames,
        _ => vec![frame],
    }
}

/// The chapters for which a frame answers a request for a status. The simulator uses them to check
/// failovers.
pub fn answered_chapters(frame: &[u8]) -> Vec<Chapter> {
    let frames = frames_in(frame).into_iter().filter_map(|frame| Frame::decode(frame).ok());
    let answers =
        frames.filter(|it| matches!(it.payload, Payload::Status { kind: StatusKind::Answer, .. }));
    answers.filter_map(|frame| frame.chapter.chapter().ok()).collect()
}

impl WireChapter<'_> {
    pub(crate) fn chapter(&self) -> Result<Chapter, FrameError> {
        let topic = TopicName::new(self.topic).map_err(|_| FrameError::Name)?;
        Ok(Chapter { topic, writer: self.writer, epoch: self.epoch, number: self.number })
    }
}

impl StatePart {
    /// Adds this part to `updates`.
    pub(crate) fn join_to(self, updates: &mut Updates) -> Result<(), FrameError> {
        updates.is_whole = self.is_whole;
        let state = &mut updates.state;

        let mut channels = BTreeMap::new();
        for (name, ranges) in self.channels {
            let reader = Reader::decode(&name).ok_or(FrameError::Name)?;
            channels.insert(reader, ranges.into_iter().collect());
        }
        let term = self.term.into();
        let replica_nodes = self.replica_nodes.into_iter().collect();
        let Self { began_as_backlog, is_deleted, factor, .. } = self;
        state.join(&ChapterState {
            channels,
            began_as_backlog,
            replica_nodes,
            term,
            factor,
            is_deleted,
        });
        let is_bounded =
            state.replica_nodes.len() <= REPLICA_NODES_MAX && state.range_count() <= RANGES_MAX;
        if is_bounded { Ok(()) } else { Err(FrameError::TooLong) }
    }
}

impl Updates {
    /// Splits the updates into parts that fit a frame. There is at least one.
    pub(crate) fn parts(&self) -> Vec<StatePart> {
        self.parts_within(RANGES_MAX)
    }

    /// Splits the updates into parts with at most `ranges_max` ranges in all. Each channel keeps
    /// its first ones.
    fn parts_within(&self, ranges_max: usize) -> Vec<StatePart> {
        let Self { state, is_whole } = self;
        let is_too_long = state.range_count() > ranges_max;
        let of_channel_max =
            if is_too_long { ranges_max / state.channels.len() } else { ranges_max };
        let term = state.term.into();
        let head = StatePart {
            is_whole: *is_whole,
            began_as_backlog: state.began_as_backlog,
            is_deleted: state.is_deleted,
            factor: state.factor,
            term,
            replica_nodes: state.replica_nodes.iter().copied().take(REPLICA_NODES_MAX).collect(),
            channels: Vec::new(),
        };
        let mut parts = vec![head];
        let mut left = PART_RANGES_MAX;
        // Files and frames have the readers in the order of their names.
        let named = state.channels.iter().map(|(reader, done)| (reader.encode(), done));
        for (name, done) in BTreeMap::from_iter(named) {
            let all: Vec<(u64, u64)> = done.iter().take(of_channel_max).collect();
            let mut rest = &all[..];
            loop {
                let is_full = |part: &StatePart| part.channels.len() == PART_CHANNELS_MAX;
                if left == 0 || parts.last().is_none_or(is_full) {
                    parts.push(StatePart { is_whole: *is_whole, term, ..StatePart::default() });
                    left = PART_RANGES_MAX;
                }
                let (some, others) = rest.split_at(rest.len().min(left));
                if let Some(part) = parts.last_mut() {
                    part.channels.push((name.clone(), some.to_vec()));
                }
                left -= some.len();
                rest = others;
                if rest.is_empty() {
                    break;
                }
            }
        }
        parts
    }
}

impl ChapterState {
    /// The bytes of a chapter's state file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &VERSION.to_le_bytes()].concat();
        for part in (Updates { state: self.clone(), is_whole: true }).parts() {
            let part = codec::encode(&part);
            bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&part);
        }
        let check = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&check.to_le_bytes());
        bytes
    }

    /// Decodes the bytes of [`encode`](Self::encode); `None` if they are damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (content, check) = bytes.split_last_chunk()?;
        let (magic, rest) = content.split_first_chunk::<4>()?;
        let (version, mut rest) = rest.split_first_chunk::<4>()?;
        let is_good = crc32c::crc32c(content) == u32::from_le_bytes(*check)
            && *magic == MAGIC
            && u32::from_le_bytes(*version) == VERSION;
        let mut updates = Updates::default();
        while is_good && !rest.is_empty() {
            let (length, after) = rest.split_first_chunk()?;
            let (part, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            codec::decode_frame::<StatePart>(part).ok()?.join_to(&mut updates).ok()?;
            rest = after;
        }
        is_good.then_some(updates.state)
    }
}

/// First bytes of the file of a chapter's state.
const MAGIC: [u8; 4] = *b"gvcp";
/// The format written, and the only one read.
const VERSION: u32 = 1;

#[cfg(test)]
mod tests {
    use grapevine_storage::Ranges;

    use super::*;

    fn state(channels: usize, ranges: u64) -> ChapterState {
        let done: Ranges =
            (0..ranges).map(|i| (u64::MAX / 2 + 3 * i, u64::MAX / 2 + 3 * i + 1)).collect();
        let name = |i| Reader::decode(&format!("{i:0>64}")).unwrap();
        ChapterState {
            channels: (0..channels).map(|i| (name(i), done.clone())).collect(),
            began_as_backlog: true,
            replica_nodes: (0..REPLICA_NODES_MAX as u64).map(|i| NodeId(u64::MAX - i)).collect(),
            term: Term { number: 7, primary: NodeId(u64::MAX), epoch: u64::MAX },
            factor: 3,
            is_deleted: true,
        }
    }

    #[test]
    fn a_state_of_any_size_fits_into_frames_and_into_its_file() {
        let chapter = Chapter {
            topic: TopicName::new("t".repeat(64)).unwrap(),
            writer: NodeId(u64::MAX),
            epoch: u64::MAX,
            number: u32::MAX,
        };
        for (channels, ranges) in [(0, 0), (1, 0), (2, 3), (1, 20_000), (700, 0), (450, 7)] {
            let state = state(channels, ranges);
            let mut joined = Updates::default();
            for part in (Updates { state: state.clone(), is_whole: true }).parts() {
                let frame = Frame::new(u64::MAX, &chapter, Payload::State(part)).encode();
                assert!(
                    frame.len() + 64 <= FRAME_BYTES_MAX,
                    "{channels} {ranges}: {}",
                    frame.len()
                );
                let frame = Frame::decode(&frame).unwrap();
                assert_eq!(frame.chapter.chapter().unwrap(), chapter);
                let Payload::State(part) = frame.payload else { panic!("{frame:?}") };
                part.join_to(&mut joined).unwrap();
            }
            assert_eq!(joined, Updates { state: state.clone(), is_whole: true });
            assert_eq!(ChapterState::decode(&state.encode()), Some(state));
        }
        let bytes = [7; PIECE_BYTES_MAX];
        let first = WireCursor { seq: u64::MAX, offset: u64::MAX };
        let end = first;
        let payload = Payload::Records { index_base: u64::MAX, first, end, bytes: &bytes };
        assert!(Frame::new(u64::MAX, &chapter, payload).encode().len() + 64 <= FRAME_BYTES_MAX);
    }

    #[test]
    fn a_node_reads_its_own_state_with_more_than_a_million_ranges() {
        let state = state(20, 54_000);
        assert!(ChapterState::decode(&state.encode()) == Some(state));
    }

    #[test]
    fn a_state_beyond_the_limits_is_written_within_them_and_keeps_all_channels() {
        let mut large = state(3, 100);
        large.replica_nodes.insert(NodeId(1));
        let mut joined = Updates::default();
        for part in (Updates { state: large.clone(), is_whole: true }).parts_within(200) {
            part.join_to(&mut joined).unwrap();
        }
        assert_eq!(joined.state.channels, state(3, 66).channels);
        assert_eq!(joined.state.replica_nodes.len(), REPLICA_NODES_MAX);
    }

    #[test]
    fn a_damaged_file_or_frame_is_refused() {
        let bytes = state(2, 5).encode();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x20;
            assert_eq!(ChapterState::decode(&changed), None, "byte {at}");
            assert_eq!(ChapterState::decode(&bytes[..at]), None, "cut at {at}");
        }
        assert!(Frame::decode(&bytes).is_err());
        let part = StatePart {
            channels: vec![("no name".to_owned(), Vec::new())],
            ..StatePart::default()
        };
        assert!(matches!(part.join_to(&mut Updates::default()), Err(FrameError::Name)));
        let replica_nodes = (0..=REPLICA_NODES_MAX as u64).map(NodeId).collect();
        let part = StatePart { replica_nodes, ..StatePart::default() };
        assert!(matches!(part.join_to(&mut Updates::default()), Err(FrameError::TooLong)));
    }
}
