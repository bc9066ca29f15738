//! One machine: its disk, its broker, and the outputs of its replicator.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use grapevine_gossip::NodeId;
use grapevine_protocol::ChannelName;
use grapevine_storage::{Finished, Position};

use crate::{Chapter, ChapterState, Leaving, Output, Replicator};

/// The finished records of each channel.
pub(super) type Done = Finished;

/// Bytes of each record.
pub(super) const RECORD_BYTES: u64 = 40;

#[derive(Debug, Default)]
pub(super) struct Machine {
    pub(super) id: u64,
    pub(super) epoch: u64,
    pub(super) leaving: Leaving,
    /// `None` while the machine is down.
    pub(super) core: Option<Replicator>,
    /// Outputs of the core that are not carried out yet.
    pub(super) work: VecDeque<Output>,
    pub(super) disk: BTreeMap<Chapter, File>,
    pub(super) served: BTreeMap<Chapter, Served>,
    /// The chapter that the machine writes.
    pub(super) writes: Option<Chapter>,
    /// Node id and epoch of each machine that is alive, as gossip reports.
    pub(super) view: [Option<(u64, u64)>; super::world::SLOTS],
    /// Publishes without an answer: message, chapter, record.
    pub(super) pending: Vec<(usize, Chapter, u64)>,
}

/// A chapter on the disk.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub(super) state: ChapterState,
    /// The state that survives lost power, if there is one.
    pub(super) synced_state: Option<ChapterState>,
    /// Messages; `None`: a finished one that was removed, or never copied.
    pub(super) log: Vec<Option<usize>>,
    pub(super) synced: usize,
    /// The finished records in the channels' checkpoints.
    pub(super) done: Done,
}

/// A chapter that the machine's broker delivers, or has delivered.
#[derive(Clone, Debug, Default)]
pub(super) struct Served {
    pub(super) is_served: bool,
    pub(super) done: Done,
    pub(super) in_flight: BTreeMap<ChannelName, BTreeSet<u64>>,
    /// The finished records that the machines within reach knew at the failover.
    pub(super) known: Done,
}

impl Machine {
    pub(super) const fn is_up(&self) -> bool {
        self.core.is_some()
    }

    pub(super) const fn node(&self) -> NodeId {
        NodeId(self.id)
    }
}

impl File {
    /// The state that the machine has after a restart.
    pub(super) fn remembered(&self) -> ChapterState {
        let mut state = self.state.clone();
        state.join(&ChapterState { channels: self.done.clone(), ..ChapterState::default() });
        state
    }

    /// Whether a channel still needs records of the chapter after lost power.
    pub(super) fn is_open(&self) -> bool {
        let state = self.synced_state.clone().unwrap_or_default();
        !state.is_finished(self.log.len() as u64)
    }

    pub(super) fn end(&self) -> Position {
        cursor(self.log.len() as u64)
    }
}

pub(super) const fn cursor(seq: u64) -> Position {
    Position { seq, offset: seq * RECORD_BYTES }
}
