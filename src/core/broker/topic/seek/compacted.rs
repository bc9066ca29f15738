//! A seek in compacted logs and chapters, whose messages are not sorted by time.
//!
//! All their unfinished messages are pending, and a seek looks at each of these. A replay never
//! reads such a log, because it gets the originals.

use grapevine_protocol::ChannelName;
use grapevine_storage::{Disk, ReplayMark};

use super::{Coverage, Seek};
use crate::chapter::Role;
use crate::in_flight::PendingMessage;
use crate::topic::Topic;
use crate::topic_log::TopicLog;

impl Seek {
    /// Whether a pending message of a compacted log is dropped.
    pub(super) fn drops_compacted(&self, pending: &PendingMessage) -> bool {
        self.drops
            && self.target.is_after(pending.stamp())
            && !self.spared_logs.contains(&pending.log_id)
            && !self.spared_letters.contains(&pending.location())
    }

    fn covers_compacted<D: Disk>(&self, log: &TopicLog<D>) -> bool {
        let Some(chapter) = &log.chapter else { return self.coverage == Coverage::AllLogs };
        let has_had_it = self.mark.is_some_and(|mark| chapter.replays.contains(mark));
        !has_had_it && [Coverage::AllLogs, Coverage::Chapter(chapter.name)].contains(&self.coverage)
    }
}

impl<D: Disk> Topic<D> {
    /// The same seek, with the compacted messages that it must not drop.
    pub(super) fn spare_compacted(&mut self, channel: &ChannelName, seek: &Seek) -> Seek {
        let mut seek = seek.clone();
        let compacted = self.logs.iter().filter(|(id, _)| id.is_compacted());
        let spared = compacted.filter(|(_, log)| !seek.covers_compacted(log));
        seek.spared_logs = spared.map(|(id, _)| id).collect();

        // Across a partition, a letter may be returned here before this node hears of the request.
        if let Some(mark) = seek.mark.filter(|_| seek.drops) {
            let is_at_risk = |it: &PendingMessage| seek.drops_compacted(it);
            seek.spared_letters = self.returned_since(channel, mark.requested_at(), is_at_risk);
        }
        seek
    }

    /// Notes that compacted chapters have had a seek. Their next primary would otherwise apply it
    /// again, and drop what a later replay has put there.
    pub(super) fn mark_compacted(&mut self, seek: &Seek, mark: ReplayMark) {
        let compacted = self.logs.iter_mut().filter(|(id, _)| id.is_compacted());
        for (_, log) in compacted.filter(|(id, _)| !seek.spared_logs.contains(id)) {
            if let Some(chapter) = log.chapter.as_mut().filter(|it| it.role == Role::Primary) {
                chapter.replays.skip(mark);
            }
        }
    }
}
