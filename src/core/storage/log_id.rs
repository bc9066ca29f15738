//! The numbers and names of a topic's logs.

use std::fmt;

/// The number of a log within its topic, on one node.
///
/// Channels read the logs with even numbers in order. Those with odd numbers are compacted logs:
/// they have the messages that compaction has moved, which channels track one by one as pending.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct LogId(pub(crate) u32);

impl LogId {
    /// The topic's own log. No other node has it.
    pub const OWN: Self = Self(0);
    /// The compacted log. No other node has it.
    pub const COMPACTED: Self = Self(1);

    /// Whether the log is a chapter, that is, it began with replicas on other nodes.
    pub const fn is_chapter(self) -> bool {
        self.0 > Self::COMPACTED.0
    }

    /// Whether this is the compacted log or a compacted chapter.
    pub const fn is_compacted(self) -> bool {
        self.0 % 2 == 1
    }

    /// The next number of the wanted kind.
    #[must_use]
    pub const fn next(self, is_compacted: bool) -> Self {
        Self((self.0 / 2 + 1) * 2 + is_compacted as u32)
    }
}

/// The name of a chapter within its topic. It is the same on all nodes. Names sort by age.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct ChapterName {
    /// The writer's epoch.
    pub epoch: u64,
    /// The node that wrote the chapter.
    pub writer: u64,
    /// The number of the chapter within that epoch.
    pub number: u32,
}

/// The name of the chapter's folder.
impl fmt::Display for ChapterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}-{}", self.writer, self.epoch, self.number)
    }
}
