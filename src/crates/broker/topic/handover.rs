//! A planned handover of a part: its deliveries stop, and consumers answer what they have. Only
//! then another node gets it, so that no two consumers work on one message or one key.

use grapevine_storage::{ChapterName, Disk};

use crate::{Channel, Role, Topic, Wakes};

/// Why a part goes to another node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Handover {
    /// This node drains or stops.
    Leave,
    /// The part's writer takes it back, and its channels with `in_order` wait meanwhile.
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
    /// Stops or resumes the deliveries from a part to durable channels. After a stop the
    /// [updates](Self::updates) tell when no message of it is in flight. Returns `false` if the
    /// topic does not deliver the part.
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
