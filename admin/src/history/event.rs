//! Changes that explain a chart.

use serde::{Deserialize, Serialize};

/// Something that happened to a node, a queue or the policies.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Event {
    /// Unix seconds.
    pub at: i64,
    /// What happened.
    pub kind: EventKind,
    /// The address of the node, the name of the queue, or the origin of the policies.
    pub name: String,
}

impl Event {
    /// Most events about nodes and policies that a node keeps, and most about queues.
    pub const KEPT_MAX: usize = 500;

    /// The event as a sentence without its full stop.
    pub fn words(&self) -> String {
        let name = &self.name;
        match self.kind {
            EventKind::Started => format!("{name} started"),
            EventKind::Up => format!("{name} joined"),
            EventKind::Down => format!("{name} became unreachable"),
            EventKind::Left => format!("{name} stopped"),
            EventKind::Paused => format!("{name} was paused"),
            EventKind::Resumed => format!("{name} was resumed"),
            EventKind::Policies => format!("Policies were changed by {name}"),
            EventKind::Other => name.clone(),
        }
    }
}

/// What an [`Event`] is about.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// The node that reports it has started.
    Started,
    /// Another node has joined, or is back.
    Up,
    /// Another node has stopped answering.
    Down,
    /// Another node has stopped cleanly.
    Left,
    /// A topic or channel was paused.
    Paused,
    /// A topic or channel was resumed.
    Resumed,
    /// The policies were changed.
    Policies,
    /// A kind of a newer build.
    #[serde(other)]
    Other,
}

impl EventKind {
    /// Whether the name of such an event is that of a topic or channel.
    pub const fn is_of_queue(self) -> bool {
        matches!(self, Self::Paused | Self::Resumed)
    }
}
