//! Decides when the chapters that a topic writes end (rule K1). The next message begins a new one.

use grapevine_protocol::ChannelName;
use grapevine_storage::{ChapterName, Disk, LogId, Position};

use crate::Topic;
use crate::chapters::Purpose;
use crate::topic_log::TopicLog;

/// An event that ends open chapters. [`Topic::end_chapters`] says which ones, and why.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EndReason<'a> {
    /// This chapter has its greatest size.
    Full(LogId),
    /// A durable channel was created.
    ChannelCreated(&'a ChannelName),
    /// Replication cannot list a new channel in this chapter.
    ChannelRefused(LogId),
    /// A durable channel was deleted.
    ChannelDeleted,
    /// The topic was paused or resumed.
    PauseChanged,
    /// The topic has another replication factor.
    FactorChanged,
    /// The replicator asks for the end of this chapter.
    Replicator(LogId),
    /// This node no longer delivers this chapter as its primary.
    GivenUp(LogId),
    /// The process has stood still.
    Stall,
    /// The topic is deleted, or its node stops.
    Exit,
}

impl<D: Disk> Topic<D> {
    /// Ends the open chapters that `reason` concerns. No chapter ends in any other way.
    pub fn end_chapters(&mut self, reason: EndReason<'_>) {
        for purpose in [Purpose::Publishes, Purpose::Compaction] {
            let Some(id) = self.chapters.open_for(purpose) else { continue };
            let Some(TopicLog { records, chapter: Some(chapter), .. }) = self.logs.get_mut(id)
            else {
                unreachable!("a chapter ends before it is removed");
            };
            let ends = match reason {
                // A failover must not have to read too much.
                EndReason::Full(of) => of == id,
                // Publishes go on in the same chapter if the channel can join its list.
                EndReason::ChannelCreated(channel) => {
                    purpose == Purpose::Compaction || !chapter.join(channel)
                }
                EndReason::ChannelRefused(of) => of == id,
                // The list of channels only grows, and the name may be used again.
                EndReason::ChannelDeleted => true,
                // A chapter is backlog from its beginning, or never.
                EndReason::PauseChanged => true,
                // Only a new chapter gets other in-sync replicas.
                EndReason::FactorChanged => true,
                // `Replicator::must_end` has found that this node leaves, that the in-sync replicas
                // are too few, drain or could be better, that the state has too many ranges, or
                // that another node is the primary or the topic's home.
                EndReason::Replicator(of) => of == id,
                EndReason::GivenUp(of) => of == id,
                // Another node may be the primary by now, and may have deleted a channel.
                EndReason::Stall => true,
                // A chapter has one writer, which is one process.
                EndReason::Exit => true,
            };
            if !ends {
                continue;
            }
            chapter.end(records.end());
            self.chapters.close(purpose);
            if purpose == Purpose::Compaction {
                self.abort_compaction();
            }
        }
    }

    /// Ends a chapter for the replicator, if it is open. Returns where its log ends, or `None` if
    /// there is no such chapter.
    pub fn end_chapter(&mut self, name: ChapterName) -> Option<Position> {
        let id = self.logs.id_of(name)?;
        self.end_chapters(EndReason::Replicator(id));
        Some(self.end_of(id))
    }
}
