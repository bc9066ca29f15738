//! The messages between nodes: datagrams and stream frames.

use std::net::IpAddr;
use std::time::Duration;

use foca::{Codec, Header, Member, State};
use grapevine_protocol::is_valid_name;

use crate::NodeId;
use crate::change_request::ChangeRequest;
use crate::codec::{BorrowDecode, Decode, Encode, SwimCodec, decode_datagram, decode_frame};
use crate::envelope::{HEADER_BYTES, is_encrypted};
use crate::identity::{ClusterId, Identity};
use crate::node_state::{Delta, Op};
use crate::repair::BUCKETS_MAX;

/// Largest UDP payload. Every IPv6 path carries it in one piece.
pub const DATAGRAM_BYTES_MAX: usize = 1232;

/// Largest stream frame, envelope included.
pub const FRAME_BYTES_MAX: usize = 64 * 1024;

/// Most heads in one datagram.
pub const HEADS_MAX: usize = 40;

/// Most writes in one datagram's delta.
pub const DELTA_OPS_MAX: usize = 64;

/// Most announcements in one datagram. Each has at most 74 bytes.
pub const ANNOUNCEMENTS_MAX: usize = 15;

/// Most silent members in one datagram. Each has at most 58 bytes.
pub const SILENT_MEMBERS_MAX: usize = 16;

/// Most bytes of the names of a node's seeds. With their lengths they fit into a datagram.
pub const SEED_NAMES_BYTES_MAX: usize = 800;

/// Most members in one request for announcements.
pub const ASKED_MEMBERS_MAX: usize = 64;

/// Most notes about lookups in one datagram. Each has at most 173 bytes.
pub const LOOKUP_NOTES_MAX: usize = 6;

/// Most nodes that such a note lists.
const LISTED_NODES_MAX: usize = 10;

/// The body of a datagram: a packet of the failure detector, a message, or both. A digest goes with
/// a probe, so that an idle node sends and receives fewer datagrams.
#[derive(Clone, Debug, Eq, PartialEq, BorrowDecode, Encode)]
pub struct Datagram<'a> {
    /// The packet as foca made it; empty if there is none.
    pub swim: &'a [u8],
    /// The message.
    pub message: Option<Message>,
}

/// How far an owner's node state goes at the sender: its epoch and version there.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub struct Head {
    /// The owner.
    pub owner: NodeId,
    /// Its epoch.
    pub epoch: u64,
    /// Its version.
    pub ver: u64,
    /// The difference is too large for datagrams: ask by stream.
    pub by_stream: bool,
}

/// A request for the writes after `have`.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub struct Ask {
    /// Owner of the node state.
    pub owner: NodeId,
    /// The epoch the asker has, or expects.
    pub epoch: u64,
    /// The version the asker has in it.
    pub have: u64,
}

/// A delta and the owner of its node state.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub struct OwnedDelta {
    /// Owner of the node state.
    pub owner: NodeId,
    /// The writes.
    pub delta: Delta,
}

/// Most bytes of a delta besides its writes: five numbers, and the number of writes.
pub(crate) const DELTA_HEADER_BYTES: usize = 5 * 9 + 5;

impl OwnedDelta {
    /// Upper bound of its encoded size.
    pub(crate) fn size(&self) -> usize {
        DELTA_HEADER_BYTES + self.delta.ops.iter().map(Op::size).sum::<usize>()
    }
}

/// The `forget_after` of a member.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub enum ForgetAfter {
    /// The sender has not heard it.
    Unknown,
    /// The member has no such setting, like an nsqlookupd. Each node uses its own.
    Unset,
    /// The member's own time.
    Set(Duration),
}

/// What the sender knows of the time after which a member is forgotten.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub struct Announcement {
    /// The member.
    pub member: Identity,
    /// What it has announced.
    pub forget_after: ForgetAfter,
    /// For how long it has been down, if it is.
    pub down_for: Option<Duration>,
}

/// A member that may run, although the sender does not hear it.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub struct SilentMember {
    /// The member.
    pub member: Identity,
    /// For how long it has been silent.
    pub silent_for: Duration,
}

/// Says that a client library has asked the sender for the nodes of a topic.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub struct LookupNote {
    /// The topic.
    pub topic: String,
    /// The address of the client.
    pub caller: IpAddr,
    /// The nodes that the answer has listed; empty if they are too many.
    pub listed: Vec<NodeId>,
}

impl LookupNote {
    fn is_bounded(&self) -> bool {
        is_valid_name(self.topic.as_bytes()) && self.listed.len() <= LISTED_NODES_MAX
    }
}

/// A datagram other than the failure detector's.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub enum Message {
    /// Writes.
    Deltas(Vec<OwnedDelta>),
    /// Heads of the sender. The receiver asks for newer node states, and sends the writes that the
    /// sender lacks. For the buckets in `asks` it also sends node states that have no head here.
    Heads {
        /// Heads of the sender.
        heads: Vec<Head>,
        /// Number of buckets the sender compared; 0 asks for nothing.
        bucket_count: u16,
        /// Buckets that differ, and of which `heads` has every head.
        asks: Vec<u16>,
    },
    /// Requests, answered with [`Message::Deltas`], or with heads if the answer needs a stream.
    Pull(Vec<Ask>),
    /// Hashes of what the sender knows. A receiver with other hashes answers with heads.
    Digest {
        /// Hash of the active members and of those that left.
        view: u64,
        /// Hashes of the heads of node states, in buckets by owner. Little-endian bytes, because
        /// integers of variable length would be longer.
        buckets: Vec<[u8; 4]>,
        /// The sender's cluster.
        cluster: ClusterId,
    },
    /// The sender, with this identity, leaves the cluster.
    Leave(Identity),
    /// A request to the owner of a node state.
    ChangeRequest(ChangeRequest),
    /// Asks for [`Message::Announcements`]. Only for members that speak
    /// [`ANNOUNCEMENTS_VERSION`](crate::envelope::ANNOUNCEMENTS_VERSION).
    AskAnnouncements {
        /// The members whose `forget_after` the sender lacks.
        members: Vec<NodeId>,
        /// Whether it also wants all members that are down and not forgotten.
        with_down: bool,
    },
    /// The answer.
    Announcements(Vec<Announcement>),
    /// Only for members that [take them](crate::producer::ProducerRecord::is_current_release).
    LookupNotes(Vec<LookupNote>),
    /// Part of the answer to a request for the members that are down. This message and the next
    /// ones are only for members of [this
    /// release](crate::producer::ProducerRecord::is_current_release).
    SilentMembers(Vec<SilentMember>),
    /// The sender has reached none of its seeds, so its group must not draw an id yet.
    AwaitsSeed,
    /// Asks for [`Message::SeedNames`].
    AskSeedNames,
    /// The DNS names among the sender's seeds.
    SeedNames(Vec<String>),
    /// Asks for [`Message::NewName`], which only a member with a new name sends.
    AskNewName,
    /// A seed's name has only just got an address, so older nodes may have yet to find this group.
    NewName {
        /// For how much longer they may.
        millis: u32,
    },
}

impl Message {
    /// Whether a [`Frame::Message`] may carry it.
    pub(crate) const fn may_go_by_stream(&self) -> bool {
        !matches!(self, Self::Deltas(_) | Self::Heads { .. } | Self::Pull(_) | Self::Digest { .. })
    }

    /// Whether no list is longer than a correct sender makes it.
    pub fn is_bounded(&self) -> bool {
        match self {
            Self::Deltas(deltas) => {
                deltas.iter().all(|owned| owned.delta.ops.len() <= DELTA_OPS_MAX)
            }
            Self::Heads { heads, asks, .. } => {
                heads.len() <= HEADS_MAX && asks.len() <= BUCKETS_MAX
            }
            Self::Pull(asks) => asks.len() <= HEADS_MAX,
            Self::Digest { buckets, .. } => {
                buckets.len() <= BUCKETS_MAX && buckets.len().is_power_of_two()
            }
            Self::AskAnnouncements { members, .. } => members.len() <= ASKED_MEMBERS_MAX,
            Self::Announcements(all) => all.len() <= ANNOUNCEMENTS_MAX,
            Self::LookupNotes(notes) => {
                notes.len() <= LOOKUP_NOTES_MAX && notes.iter().all(LookupNote::is_bounded)
            }
            Self::SilentMembers(all) => all.len() <= SILENT_MEMBERS_MAX,
            Self::SeedNames(names) => are_seed_names_bounded(names),
            Self::Leave(_)
            | Self::ChangeRequest(_)
            | Self::AwaitsSeed
            | Self::AskSeedNames
            | Self::AskNewName
            | Self::NewName { .. } => true,
        }
    }
}

pub(crate) fn are_seed_names_bounded(names: &[String]) -> bool {
    names.iter().map(|name| name.len().max(1)).sum::<usize>() <= SEED_NAMES_BYTES_MAX
}

/// Why a stream was opened.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub enum Purpose {
    /// The opener wants to become a member.
    Join,
    /// Both compare everything they know.
    Sync,
    /// The opener asks for node states.
    Pull,
}

/// What one node knows of a member.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub struct MemberState {
    /// The member.
    pub identity: Identity,
    /// Its incarnation: how often it refuted a suspicion.
    pub incarnation: u16,
    /// Whether it is alive, suspected or down.
    pub liveness: Liveness,
}

/// The three states of SWIM.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub enum Liveness {
    /// It answers.
    Alive,
    /// It did not answer a probe, and has not refuted the suspicion yet.
    Suspect,
    /// It is gone, or left.
    Down,
}

impl From<&Member<Identity>> for MemberState {
    fn from(member: &Member<Identity>) -> Self {
        let liveness = match member.state() {
            State::Alive => Liveness::Alive,
            State::Suspect => Liveness::Suspect,
            State::Down => Liveness::Down,
        };
        Self { identity: *member.id(), incarnation: member.incarnation(), liveness }
    }
}

impl From<&MemberState> for Member<Identity> {
    fn from(member: &MemberState) -> Self {
        let state = match member.liveness {
            Liveness::Alive => State::Alive,
            Liveness::Suspect => State::Suspect,
            Liveness::Down => State::Down,
        };
        Self::new(member.identity, member.incarnation, state)
    }
}

/// One step of a stream.
///
/// Join and Sync: the opener sends `Hello`, `Members`, `Heads`, `End`. The other node answers with
/// the same and, before its `End`, the node states that the opener lacks. The opener sends what the
/// other lacks, `End`, and closes. Pull: `Hello`, `Asks`, `End`; then the node states and `End`.
/// A pull without `Asks` is a probe: the answer only shows who is there.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub enum Frame {
    /// The sender, and the purpose of the stream.
    Hello {
        /// The sender.
        identity: Identity,
        /// What the opener wants.
        purpose: Purpose,
        /// The sender's cluster.
        cluster: ClusterId,
    },
    /// The cluster knows `epoch` for the opener's node or address, and the opener's is not above
    /// it. The opener must take a greater one and join again.
    EpochTaken {
        /// Highest epoch known.
        epoch: u64,
    },
    /// Known members, and nodes that left.
    Members {
        /// The members that the sender knows.
        members: Vec<MemberState>,
        /// The nodes that left, with their epochs.
        left: Vec<(NodeId, u64)>,
    },
    /// Heads of the sender's node states.
    Heads(Vec<Head>),
    /// Node states that the sender asks for.
    Asks(Vec<Ask>),
    /// Writes to some node states.
    Deltas(Vec<OwnedDelta>),
    /// Part of a snapshot, which is applied when its last part is there.
    Snapshot {
        /// Owner of the node state.
        owner: NodeId,
        /// Its epoch.
        epoch: u64,
        /// The version the whole snapshot brings.
        ver: u64,
        /// The floor it brings.
        floor: u64,
        /// This part's keys.
        ops: Vec<Op>,
        /// Whether this is the last part.
        is_last: bool,
    },
    /// The end of the sender's turn.
    End,
    /// A change request, a leave, or a message about announcements or lookups, for a member that
    /// datagrams may not reach. It is sent in a pull of its own, besides the datagram.
    Message(Message),
    /// The DNS names among the opener's seeds. They come before its hello, if its last call to join
    /// was refused because of its cluster id.
    SeedNames(Vec<String>),
}

/// A message of the failure detector.
pub type SwimMessage = foca::Message<Identity>;

/// The header of the failure detector's packet in an unencrypted datagram.
pub fn swim_header(datagram: &[u8]) -> Option<Header<Identity>> {
    let Datagram { swim, .. } = decode_datagram(datagram.get(HEADER_BYTES..)?).ok()?;
    split_swim(swim).map(|(header, _)| header)
}

/// Splits a packet of the failure detector into its header and its encoded members.
pub(crate) fn split_swim(packet: &[u8]) -> Option<(Header<Identity>, &[u8])> {
    let mut rest = packet;
    let header = SwimCodec.decode_header(&mut rest).ok()?;
    Some((header, rest))
}

/// The kind of a datagram, for traces: `ping`, `gossip`, `deltas` and so on. An encrypted datagram
/// is `sealed`, and one that cannot be decoded is `junk`.
pub fn describe(datagram: &[u8]) -> &'static str {
    let body = datagram.get(HEADER_BYTES..).map(decode_datagram::<Datagram<'_>>);
    if is_encrypted(datagram) {
        return "sealed";
    }
    let Some(Ok(Datagram { swim, message })) = body else { return "junk" };
    match (split_swim(swim), message) {
        (Some((header, _)), Some(_)) if matches!(header.message, SwimMessage::Ping(_)) => {
            "ping+digest"
        }
        (Some((header, _)), _) => describe_swim(&header.message),
        (None, Some(Message::Deltas(_))) => "deltas",
        (None, Some(Message::Heads { .. })) => "heads",
        (None, Some(Message::Pull(_))) => "pull",
        (None, Some(Message::Digest { .. })) => "digest",
        (None, Some(Message::Leave(_))) => "leave",
        (None, Some(Message::ChangeRequest(_))) => "wish",
        (None, Some(Message::AskAnnouncements { .. })) => "ask-announcements",
        (None, Some(Message::Announcements(_))) => "announcements",
        (None, Some(Message::LookupNotes(_))) => "lookup-notes",
        (None, Some(Message::SilentMembers(_))) => "silent-members",
        (None, Some(Message::AwaitsSeed)) => "awaits-seed",
        (None, Some(Message::AskSeedNames)) => "ask-seed-names",
        (None, Some(Message::SeedNames(_))) => "seed-names",
        (None, Some(Message::AskNewName)) => "ask-new-name",
        (None, Some(Message::NewName { .. })) => "new-name",
        (None, None) => "junk",
    }
}

/// The same for a stream frame.
pub fn describe_frame(frame: &[u8]) -> &'static str {
    if is_encrypted(frame) {
        return "sealed";
    }
    match frame.get(HEADER_BYTES..).map(decode_frame::<Frame>) {
        Some(Ok(Frame::Hello { .. })) => "hello",
        Some(Ok(Frame::EpochTaken { .. })) => "epoch-taken",
        Some(Ok(Frame::Members { .. })) => "members",
        Some(Ok(Frame::Heads(_))) => "heads",
        Some(Ok(Frame::Asks(_))) => "asks",
        Some(Ok(Frame::Deltas(_))) => "deltas",
        Some(Ok(Frame::Snapshot { .. })) => "snapshot",
        Some(Ok(Frame::End)) => "end",
        Some(Ok(Frame::Message(_))) => "message",
        Some(Ok(Frame::SeedNames(_))) => "seed-names",
        Some(Err(_)) | None => "junk",
    }
}

const fn describe_swim(message: &SwimMessage) -> &'static str {
    match message {
        SwimMessage::Ping(_) => "ping",
        SwimMessage::Ack(_) => "ack",
        SwimMessage::PingReq { .. } => "ping-req",
        SwimMessage::IndirectPing { .. } => "indirect-ping",
        SwimMessage::IndirectAck { .. } => "indirect-ack",
        SwimMessage::ForwardedAck { .. } => "forwarded-ack",
        SwimMessage::Gossip => "gossip",
        SwimMessage::Announce | SwimMessage::Feed => "announce",
        SwimMessage::Broadcast => "broadcast",
        SwimMessage::TurnUndead => "turn-undead",
    }
}
