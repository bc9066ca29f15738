//! The changes that pages offer.

use grapevine_protocol::documents::SeekDocument;

use crate::words::counted;

/// Declares each action with its name in forms, its words in a heading, and the notice after it.
macro_rules! actions {
    ($($action:ident $name:literal $title:literal $notice:literal;)*) => {
        /// A change that a page offers.
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub enum Action {
            $(#[doc = $notice] $action,)*
        }

        impl Action {
            /// The action with this name in forms and addresses.
            pub fn named(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$action),)*
                    _ => None,
                }
            }

            const fn texts(self) -> [&'static str; 3] {
                match self { $(Self::$action => [$name, $title, $notice],)* }
            }
        }
    };
}

actions! {
    Create "create" "Create" "Created.";
    Delete "delete" "Delete" "Deleted on every node that had it.";
    Pause "pause" "Pause" "Paused on every node.";
    Unpause "unpause" "Resume" "Resumed on every node.";
    Empty "empty" "Empty" "Emptied on every node.";
    Seek "seek" "Replay" "The channel is at its new position on every node.";
    Return "return" "Return the dead letters of" "Returned to the channel:";
    Drop "drop" "Drop the dead letters of" "Dropped permanently:";
    Retry "retry" "Retry jobs of" "Retried";
    Cancel "cancel" "Cancel jobs of" "Cancelled";
    Make "make" "Make a dead letter in" "The message is a dead letter, and its key is unblocked.";
    Tombstone "tombstone" "Remove from a node:" "Deleted on that node.";
    Publish "publish" "Publish to" "Published.";
    Replicas "copies" "Set the replication factor of" "Its messages get this number of replicas.";
    Drain "drain" "Drain" "The node refuses publishes while consumers and other nodes empty it.";
    Undrain "undrain" "End the drain of" "The node accepts messages again.";
    Forget "forget" "Forget" "The node is forgotten.";
    Policy "policy" "Save the policies" "Saved. All nodes have the policies within seconds.";
}

impl Action {
    /// Its name.
    pub const fn name(self) -> &'static str {
        self.texts()[0]
    }

    /// The words before a topic, a channel or a node in a heading.
    pub const fn title(self) -> &'static str {
        self.texts()[1]
    }

    /// Whether each node must be asked for it. A node that is away misses such a change.
    pub(super) const fn asks_each_node(self) -> bool {
        matches!(self, Self::Seek | Self::Return | Self::Drop | Self::Retry | Self::Cancel)
    }

    /// Says that this many nodes are down, and will catch up on a change. `None` for no node.
    pub fn later_notice(nodes: u64) -> Option<String> {
        match nodes {
            0 => None,
            1 => Some("1 node is down, and will apply this when it is back.".to_owned()),
            _ => Some(format!("{nodes} nodes are down, and will apply this when they are back.")),
        }
    }

    /// What it has done on the servers that took part, if it counts messages.
    pub fn partial_notice(self, counts: &SeekDocument) -> Option<String> {
        match self {
            Self::Return | Self::Drop | Self::Retry | Self::Cancel => Some(self.notice(counts)),
            Self::Seek => Some(replayed(counts)),
            _ => None,
        }
    }

    /// What it has done, with the `counts` of messages.
    pub(super) fn notice(self, counts: &SeekDocument) -> String {
        let notice = self.texts()[2];
        match self {
            Self::Return | Self::Drop => {
                format!("{notice} {}.", counted(counts.again + counts.dropped, "dead letter"))
            }
            Self::Cancel if counts.waiting > 0 => format!(
                "{notice} {}, and left {}.",
                counted(counts.dropped, "job"),
                counted(counts.waiting, "running job")
            ),
            Self::Retry | Self::Cancel => {
                format!("{notice} {}.", counted(counts.again + counts.dropped, "job"))
            }
            Self::Seek => format!("{notice} {}", replayed(counts)),
            _ if counts.dropped > 0 => {
                format!("{notice} That dropped {}.", counted(counts.dropped, "message"))
            }
            _ => notice.to_owned(),
        }
    }
}

/// What a replay has done to messages.
fn replayed(counts: &SeekDocument) -> String {
    format!(
        "The replay redelivers {} and drops {}, which leaves {} waiting.",
        counted(counts.again, "message"),
        counted(counts.dropped, "message"),
        counted(counts.waiting, "message")
    )
}
