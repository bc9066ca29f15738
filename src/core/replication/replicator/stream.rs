//! The state of the stream to one other node: how many frames each side has processed, what has
//! arrived only in part, and which chapters wait to send records.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_protocol::{Moment, TopicName};
use grapevine_storage::Span;

use super::confirmation::SaveExchanges;
use super::window::Window;
use crate::capacity::{Capacity, CapacityAccount};
use crate::chapter::Chapter;
use crate::frame::{Fitness, RebuildReport, Updates};

/// The state of one stream to another node, dropped when the stream ends.
#[derive(Debug)]
pub(super) struct Stream {
    /// When the last frame came.
    pub(super) received_at: Moment,
    /// Whether the node was late with records, and has sent nothing since. No topic waits for it.
    pub(super) is_silent: bool,
    /// Whether it was asked for a sign of life because another node is silent, and has given none.
    pub(super) is_probed: bool,
    /// The topics whose records it has got and not stored in time, and about which it has sent
    /// nothing since. They are [blocked](super::blocked) there, and do not wait for it.
    pub(super) silent_topics: BTreeSet<TopicName>,
    /// When it was last found late with the records of any topic.
    pub(super) late_at: Option<Moment>,
    /// The [revision](crate::frame::REVISION) of frames that the node has announced; 0 until then.
    pub(super) revision: u32,

    /// Its capacity for retained messages, and what it was told of this node's.
    pub(super) capacity: CapacityAccount,
    pub(super) sent_capacity: Capacity,
    /// The topics of which it has retained messages for this node. The same the other way round, as
    /// far as it was told.
    pub(super) has_retained: BTreeSet<TopicName>,
    pub(super) sent_has_retained: BTreeSet<TopicName>,
    /// Whether the node has said that it drains or is about to stop.
    pub(super) is_leaving: bool,
    /// Whether it has said that it stops, and has nothing left that a home lacks.
    pub(super) has_left: bool,
    /// What the node has last said of itself as a home, and what it was last told of this one.
    pub(super) fitness: Fitness,
    pub(super) sent_fitness: Fitness,
    /// Which absent nodes it no longer needs, and what it was last told of this node's.
    pub(super) rebuilds: RebuildReport,
    pub(super) sent_rebuilds: RebuildReport,
    /// Whether this node can open a connection to it, as far as it has tried.
    pub(super) takes_connections: bool,
    /// Whether this node had given it up when the stream opened.
    pub(super) was_forgotten: bool,
    /// The other node's epoch.
    pub(super) epoch: u64,
    /// Number of frames sent, and of frames read.
    pub(super) sent: u64,
    pub(super) read: u64,
    /// Since when a request waits for any frame of the other node.
    pub(super) asked_since: Option<Moment>,
    /// Number of frames that are processed: their records are written, or their topic is
    /// [blocked](super::blocked).
    pub(super) processed: u64,
    /// When the other node last reported that it cannot write.
    pub(super) full_at: Option<Moment>,
    /// Number of this node's frames that the other node has processed.
    pub(super) peer_processed: u64,
    /// Received parts of a state, which belong to the next frame.
    pub(super) updates: Option<(Chapter, Updates)>,
    /// Records that have arrived only in part.
    pub(super) run: Option<Run>,
    /// Chapters with records to send that publishers or consumers wait for.
    pub(super) waiting: BTreeSet<Chapter>,
    /// Chapters with records to send for a new replica. They go when `waiting` is empty.
    pub(super) repairs: BTreeSet<Chapter>,
    pub(super) window: Window,
    pub(super) saves: SaveExchanges,
}

/// Consecutive records, and their bytes that have arrived.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) chapter: Chapter,
    pub(super) updates: Option<Updates>,
    pub(super) span: Span,
    pub(super) bytes: Vec<u8>,
    /// Whether they replace damaged ones.
    pub(super) is_repair: bool,
}

/// How long a node gets no new replicas after it could not write.
const FULL_PERIOD: Duration = Duration::from_secs(10);

impl Stream {
    pub(super) fn new(epoch: u64) -> Self {
        Self {
            epoch,
            revision: 0,

            capacity: CapacityAccount::new(),
            sent_capacity: Capacity::UNLIMITED,
            has_retained: BTreeSet::new(),
            sent_has_retained: BTreeSet::new(),
            is_leaving: false,
            has_left: false,
            fitness: Fitness::ASSUMED,
            sent_fitness: Fitness::ASSUMED,
            rebuilds: RebuildReport::default(),
            sent_rebuilds: RebuildReport::default(),
            takes_connections: true,
            was_forgotten: false,
            sent: 0,
            read: 0,
            asked_since: None,
            processed: 0,
            full_at: None,
            received_at: Moment::default(),
            is_silent: false,
            is_probed: false,
            silent_topics: BTreeSet::new(),
            late_at: None,
            peer_processed: 0,
            updates: None,
            run: None,
            waiting: BTreeSet::new(),
            repairs: BTreeSet::new(),
            window: Window::new(),
            saves: SaveExchanges::new(),
        }
    }

    /// Whether the node may be silent, at least about one topic.
    pub(super) fn is_partly_silent(&self) -> bool {
        self.is_silent || self.is_probed || !self.silent_topics.is_empty()
    }

    /// Whether records of a chapter wait until the other node has confirmed an earlier group.
    pub(super) fn is_stalled_with(&self, chapter: &Chapter) -> bool {
        self.window.awaits_more_than(self.peer_processed) && self.waiting.contains(chapter)
    }

    /// Whether the other node reported a short time ago that it cannot write.
    pub(super) fn is_full(&self, now: Moment) -> bool {
        self.full_at.is_some_and(|at| now.since(at) < FULL_PERIOD)
    }

    /// Lets new groups begin, whatever becomes of those that are under way.
    pub(super) fn forget_groups(&mut self) {
        self.window = Window::new();
    }
}
