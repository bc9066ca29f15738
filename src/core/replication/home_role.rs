//! What a node does for a topic that has a home: the one node that stores and delivers it.

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

/// What this node does for one topic.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum HomeRole {
    /// The topic has no home, so each node stores and delivers its own messages.
    #[default]
    NoHome,
    /// The topic needs a home, and this node knows none that is alive.
    Unknown,
    /// This node is the home, and waits for the answers of the other nodes.
    Gathers,
    /// This node is the home and stores messages, but delivers none. A backlog is still arriving,
    /// or the home is about to move.
    StoresOnly,
    /// This node is the home.
    Serves,
    /// Another node is the home. This one hands it all that it has.
    Follows(NodeId),
}

/// Where a publish goes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Route {
    /// This node stores it.
    Here,
    /// No node can store it yet.
    Wait,
    /// It is forwarded to the home.
    To(NodeId),
}

impl HomeRole {
    /// Where a publish goes now.
    pub const fn route(self) -> Route {
        match self {
            Self::NoHome | Self::StoresOnly | Self::Serves => Route::Here,
            Self::Unknown | Self::Gathers => Route::Wait,
            Self::Follows(home) => Route::To(home),
        }
    }

    /// Whether this node is the topic's home.
    pub const fn is_home(self) -> bool {
        matches!(self, Self::Gathers | Self::StoresOnly | Self::Serves)
    }

    /// Whether the topic waits for a home that has heard from all nodes. `action` is pending.
    pub const fn awaits_answers(self, action: PendingAction) -> bool {
        match self {
            Self::Unknown | Self::Gathers => true,
            Self::StoresOnly => matches!(action, PendingAction::None),
            Self::NoHome | Self::Serves | Self::Follows(_) => false,
        }
    }
}

/// What the caller must do with a topic besides its role, and report with [`HomeProgress`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum PendingAction {
    /// Nothing.
    #[default]
    None,
    /// The home is about to move.
    Copy {
        /// Whether to export a large backlog of unreplicated messages. A home that moves only
        /// because its disk is full does not.
        exports: bool,
        /// When to take back the messages that consumers still hold.
        by: Option<Moment>,
    },
    /// Another node is the home. Export all unreplicated messages.
    HandOver {
        /// When to take back the messages that consumers still hold.
        by: Moment,
    },
}

/// A new role or pending action for one topic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HomeChange {
    /// Tells this change from all others of the process.
    pub number: u64,
    /// The role.
    pub role: HomeRole,
    /// The pending action.
    pub action: PendingAction,
    /// The role holds only while the process has stood still this often.
    pub stalls: u64,
    /// When the home has last gone on without a node that may still bring messages.
    pub missing_since: Option<Moment>,
    /// New messages must get ids above this one.
    pub highest_id: u64,
}

impl std::fmt::Display for HomeChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let moves = self.action != PendingAction::None;
        f.write_str(match self.role {
            HomeRole::Follows(home) => {
                return write!(f, "follows {home}, which has the last claim");
            }
            HomeRole::NoHome => "works alone, because the policies ask for no home",
            HomeRole::Unknown => "waits, because it knows of no home that runs",
            HomeRole::Gathers => "is the home, and waits for what the other nodes have",
            HomeRole::StoresOnly if moves => "only stores, because the home is about to move",
            HomeRole::StoresOnly => "only stores, because a node has not handed over yet",
            HomeRole::Serves if moves => "serves, and copies its messages to the next home",
            HomeRole::Serves => "serves as the home",
        })
    }
}

impl HomeChange {
    /// What holds for a topic that needs a home, until the first change.
    pub const FIRST: Self = Self {
        number: 0,
        role: HomeRole::Unknown,
        action: PendingAction::None,
        stalls: 0,
        missing_since: None,
        highest_id: 0,
    };
}

/// How far a topic has got with its [`PendingAction`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HomeProgress {
    /// The number of the [`HomeChange`] that was in force.
    pub change: u64,
    /// Whether consumers of durable channels hold messages.
    pub has_in_flight: bool,
    /// About how many bytes of unfinished messages are in no chapter.
    pub unexported_bytes: u64,
    /// Whether the disk has space to export them while this node keeps its replicas.
    pub can_export: bool,
    /// No message of this node has a higher id.
    pub highest_id: u64,
}

/// The state of one topic's home, for operators.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct HomeReport {
    /// The topic.
    pub topic: TopicName,
    /// What this node does for it.
    pub role: HomeRole,
    /// Since when its publishes or channels wait, unless that is briefly for a planned move.
    pub waits_since: Option<Moment>,
    /// The nodes that they wait for.
    pub awaited: Vec<NodeId>,
    /// The nodes without which this home has gone on.
    pub missing: Vec<NodeId>,
}
