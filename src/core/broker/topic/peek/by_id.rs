//! Looks for messages by their ids, with the [index](crate::id_index) of each log.
//!
//! Once the indexes are complete, one step finds the records and their places in the channel. So no
//! message can slip past it, and nothing of the channel is copied.

use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{Disk, LogId, Position, Record};

use super::matches::{Match, Matches, Place};
use super::span::STEP_BYTES_MAX;
use super::{MessageState, Seen, due_and_consumer, state_of};
use crate::Channel;
use crate::clock::Now;
use crate::id_index::WantedId;
use crate::in_flight::PendingMessage;
use crate::topic::Topic;

impl<D: Disk> Topic<D> {
    /// Whether the messages of a channel can be found in this way. Ephemeral queues keep some of
    /// theirs only in memory.
    pub(super) fn has_index_for(&self, channel: &str, wanted: &WantedId) -> bool {
        let is_durable =
            self.channels.get_key_value(channel).is_some_and(|it| !it.0.is_ephemeral());
        let has_ids = matches!(wanted, WantedId::Messages(_)) || self.has_once();
        is_durable && has_ids && !self.name.is_ephemeral()
    }

    /// Takes one step towards complete indexes. Returns whether they are complete.
    pub(super) fn complete_indexes(&mut self) -> io::Result<bool> {
        let mut bytes_left = STEP_BYTES_MAX;
        for id in Vec::from_iter(self.logs.iter().map(|(id, _)| id)) {
            let floor = self.floor(id);
            let extractor = self.keys.extractor().map(AsRef::as_ref);
            let Some(log) = self.logs.get_mut(id) else { continue };
            let floor = floor.max(log.records.start());
            if !log.index.complete(&mut log.records, floor, extractor, &mut bytes_left)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Offers the unfinished messages of a channel that may be `wanted`. Returns the place of the
    /// last match that the channel has not read.
    pub(super) fn offer_by_id(
        &mut self,
        channel: &str,
        wanted: &WantedId,
        matches: &mut Matches,
        now: Now,
    ) -> io::Result<Option<(LogId, Position)>> {
        let Some(channel) = self.channels.get_mut(channel) else { return Ok(None) };
        let mut unread = None;
        for (log_id, log) in self.logs.iter_mut() {
            for part in log.index.parts_with(wanted) {
                let from = part.start.max(log.records.start());
                log.records.read(from, part.end.seq, &mut |record| {
                    let dedup_id = record.keys().id;
                    if matches.selects(record.id, record.body, dedup_id)
                        && let Some(found) = place_in(channel, log_id, &record, now)
                    {
                        let is_unread = matches!(found.place, Place::Unread { .. });
                        if matches.offer(found, record.body, dedup_id) && is_unread {
                            unread = Some((log_id, record.position));
                        }
                    }
                    ControlFlow::Continue(())
                })?;
            }
        }
        Ok(unread)
    }
}

/// Where a channel has the message of a record. `None`: it is finished, or not for this channel.
fn place_in(channel: &mut Channel, log_id: LogId, record: &Record<'_>, now: Now) -> Option<Match> {
    let message = PendingMessage::new(log_id, record);
    let location = message.location();
    let seen = Seen::of(record.id, record.timestamp);
    if channel.cursors().get(log_id).is_some_and(|cursor| cursor.is_unread(record)) {
        let place = Place::Unread { next: record.next, is_deferred: record.deliver_at != 0 };
        let (state, due) = if record.deliver_at > now.wall {
            (MessageState::Deferred, record.deliver_at)
        } else {
            (MessageState::Waiting, 0)
        };
        return Some(Match { state, seen: Seen { due, ..seen }, location, place });
    }

    let (slot, pending) = channel.find_pending(&message)?;
    let (due, consumer) = due_and_consumer(channel.pending(), slot, now);
    let seen = Seen { attempts: pending.attempts(), due, consumer, ..seen };
    Some(Match { state: state_of(slot, &pending), seen, location, place: Place::Pending(slot) })
}
