//! Keeps slow ephemeral channels from holding files.

use std::io;

use grapevine_storage::Disk;

use crate::Topic;
use crate::moving::{SEGMENTS_BEHIND_MAX, behind};

/// Most parts that stay only for the unread messages of ephemeral channels. Those of older parts
/// are read into memory.
const LINGERING_MAX: usize = 16;

impl<D: Disk> Topic<D> {
    /// Reads the waiting messages of slow ephemeral channels into memory, so that they hold no
    /// segments. A channel whose queue is full skips new messages, and may never read the old ones.
    ///
    /// A channel keeps at most `--mem-queue-size` messages, as in nsqd.
    pub(crate) fn keep_in_memory(&mut self) -> io::Result<()> {
        if !self.channels.keys().any(|name| name.is_ephemeral()) {
            return Ok(());
        }
        let ids = self.parts.oldest_first(|id, _| !id.is_side());
        let mut newer: usize = ids.iter().skip(1).map(|&id| self.segments(id).len()).sum();
        for (index, &id) in ids.iter().enumerate() {
            let Some(part) = self.parts.get_mut(id) else { continue };
            newer -= if id.has_copies() { part.log.segments().len() } else { 0 };
            let is_thorough = !part.is_open() && newer >= SEGMENTS_BEHIND_MAX;
            let is_forced = !part.is_open() && ids.len() - index > LINGERING_MAX;
            let old = behind(&part.log, part.released, is_thorough, is_forced);
            let Some(oldest) = old.first() else { continue };
            for (_, channel) in self.channels.iter_mut().filter(|(name, _)| name.is_ephemeral()) {
                channel.keep((id, &mut part.log), oldest.end)?;
            }
        }
        Ok(())
    }
}
