//! Keeps slow ephemeral channels from holding files.

use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use grapevine_storage::{Cursor, Disk, Log, PartId, Record};

use crate::in_flight::Held;
use crate::moving::{MOVED_BYTES_MAX, MOVED_MESSAGES_MAX, SEGMENTS_BEHIND_MAX, behind};
use crate::reading::Reading;
use crate::{Channel, Topic};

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
                let Some(mut reading) = channel.readings.take(id) else { continue };
                let kept = channel.keep((id, &mut part.log), &mut reading, oldest.end);
                channel.readings.put(id, reading);
                kept?;
            }
        }
        Ok(())
    }
}

impl Channel {
    /// Reads new messages before `end` into memory, as many as one call may move.
    fn keep<D: Disk>(
        &mut self,
        (id, log): (PartId, &mut Log<D>),
        reading: &mut Reading,
        end: Cursor,
    ) -> io::Result<()> {
        let (mut left, mut bytes_left) = (MOVED_MESSAGES_MAX, MOVED_BYTES_MAX);
        let mut until = reading.take_jumps();
        while left > 0 && bytes_left > 0 && reading.next < end {
            let from = reading.next;
            let after = log.read(from, until, &mut |record: Record<'_>| {
                left -= 1;
                bytes_left = bytes_left.saturating_sub(record.body.len() as u64);
                reading.next = record.next;
                if record.deliver_at == 0 {
                    let body = Some(Bytes::copy_from_slice(record.body));
                    self.held.add_ready(Held { body, ..Held::new(id, &record) });
                } else {
                    reading.deferred_ahead = reading.deferred_ahead.saturating_sub(1);
                }
                match left > 0 && bytes_left > 0 {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            })?;
            reading.next = reading.next.max(after);
            until = reading.take_jumps();
            if reading.next == from {
                break;
            }
        }
        Ok(())
    }
}
