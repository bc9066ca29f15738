//! The messages of a node, and what may be said about them when the node does not answer.
//!
//! A node that is cut off may go on accepting messages. So its last report is always given with its
//! age, and never says that the node is empty now.

use serde::Serialize;

use super::Backlog;
use crate::words::{counted, counted_are, lasted};

/// The unfinished messages of a node, as far as they are known.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
pub struct KnownBacklog {
    /// All of them.
    pub unfinished: u64,
    /// Those that no other node has.
    pub only_here: u64,
    /// The age of the node's last report to another node; `None` if it has answered itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_seconds: Option<u64>,
}

impl KnownBacklog {
    pub(super) const fn new(backlog: Backlog, age_seconds: Option<u64>) -> Self {
        Self { unfinished: backlog.unfinished, only_here: backlog.only_here, age_seconds }
    }

    /// `12 s ago`; `None` if the node has answered itself.
    pub fn age(&self) -> Option<String> {
        self.age_seconds.map(|seconds| format!("{} ago", lasted(seconds)))
    }

    /// What the loss of the node's disk would cost, without a full stop. `in_doubt`: the replicated
    /// messages whose other nodes may not be running.
    pub(super) fn cost_of_loss(&self, in_doubt: u64) -> String {
        let alone = format!("{} stored only on its disk", counted_are(self.only_here, "message"));
        let alone = match (self.only_here, self.age()) {
            (0, None) => "All its messages have replicas".to_owned(),
            (_, None) => alone,
            (0, Some(age)) => format!(
                "It is not known whether it has messages without a replica. It had none at its \
                 last report, {age}, but may have accepted some since"
            ),
            (_, Some(age)) => format!("According to its last report, {age}, {alone}"),
        };
        if in_doubt == 0 {
            return alone;
        }
        format!(
            "{alone}. The replicas of {} may all be on nodes that are not running, so keep its \
             disk",
            counted(in_doubt, "message")
        )
    }
}
