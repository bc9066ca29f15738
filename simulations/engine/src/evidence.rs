//! The nodes, topics and packets behind the measurements of a run. They explain a missed
//! expectation.

use std::time::Duration;

use serde::Serialize;

/// A period in which one node was wrong about another.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct WrongView {
    /// The node that was wrong.
    pub node: usize,
    /// The node that it was wrong about.
    pub peer: usize,
    /// A topic whose lookup showed that, if there was one.
    pub topic: Option<String>,
    /// When the measurement began.
    pub since: Duration,
    /// When it ended.
    pub until: Duration,
    /// `None`: a fault or the end of the run came first.
    pub repair: Option<Repair>,
}

impl WrongView {
    /// How long it lasted, in ms.
    pub fn ms(&self) -> f32 {
        self.until.saturating_sub(self.since).as_secs_f32() * 1e3
    }
}

/// The event that corrected a node's view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Repair {
    /// The number of the event.
    pub event: u64,
    /// `None`: the node noticed it by itself, through a timeout or a refused connection.
    pub packet: Option<Packet>,
}

/// A datagram, or a frame of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Packet {
    /// Its number in traces and replays.
    pub id: u64,
    /// Its sender.
    pub from: usize,
    /// Its type, such as `deltas` or `snapshot`.
    pub kind: &'static str,
}

/// What is behind the measurements of a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Evidence {
    /// The last node with a wrong list of members after the healing.
    pub members: Option<WrongView>,
    /// The last node with a wrong lookup after the healing.
    pub lookups: Option<WrongView>,
    /// The last node to learn of each change that no fault disturbed.
    pub changes: Vec<WrongView>,
    /// The last node to learn of each other change, among those that reached its owner.
    pub changes_during_faults: Vec<WrongView>,
    /// The longest time for which a node listed a producer that was gone or unreachable.
    pub phantom: Option<WrongView>,
    /// The moments at which a live node was declared dead without cause.
    pub false_downs: Vec<WrongView>,
    /// The node that sent the most, for each second of the run.
    pub busiest_nodes: Vec<usize>,
    /// The seconds in which nothing changed.
    pub idle_seconds: Vec<usize>,
}
