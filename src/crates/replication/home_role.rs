//! What a node does for a topic that has a home: the one node that stores and delivers it.

use grapevine_gossip::NodeId;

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
}
