//! The planned handover of a chapter: its deliveries stop, and consumers answer the messages that
//! they have. Only then does another node become the primary, so that no two consumers work on the
//! same message or key.

use grapevine_storage::{ChapterName, Disk};

use crate::{Channel, Role, Topic, Wakes};

/// Why a chapter is handed over to another node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Handover {
    /// This node drains or stops.
    Leave,
    /// The chapter's writer takes it back. The writer's channels with `in_order` wait meanwhile.
    Return,
}

impl Handover {
    /// Whether the consumers of a channel must answer first. A slow consumer of a channel without
    /// `in_order` must not stop those that have it.
    pub(crate) const fn waits_for(self, channel: &Channel) -> bool {
        matches!(self, Self::Leave) || channel.is_ordered()
    }
}

impl<D: Disk> Topic<D> {
    /// Stops or resumes the deliveries from a chapter to durable channels. After a stop, the
    /// [updates](Self::updates) report when none of its messages is in flight any more. Returns
    /// `false` if this node is not the chapter's primary.
    pub fn set_handed_over(
        &mut self,
        name: ChapterName,
        handover: Option<Handover>,
        wakes: &mut Wakes,
    ) -> bool {
        let Some((id, Role::Primary)) = self.chapter(name) else { return false };
        if let Some(chapter) = self.logs.get_mut(id).and_then(|log| log.chapter.as_mut()) {
            chapter.waits_for_answers = handover;
            chapter.is_suspended = handover.is_some();
        }
        for (_, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            channel.set_handed_over(id, handover.is_some(), wakes);
        }
        true
    }
}
