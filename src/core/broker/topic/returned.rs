//! When a dead letter was returned to its channel.
//!
//! A returned letter keeps the time of its first publish. A request to drop older messages is not
//! about it, if the request was made before its return and only arrives late.

use std::collections::BTreeSet;

use grapevine_storage::{Disk, Record};
use serde_json::{Value, json};

use crate::clock::Stamp;
use crate::in_flight::PendingMessage;
use crate::topic_log::Location;
use crate::{IdSource, Topic};

/// The field of a record's origin that has the wall time of the return, in nanoseconds.
const RETURNED_AT: &str = "returned_at";

/// The origin for the record of a letter that is returned at this wall time.
pub fn origin_of_return(wall: i64) -> Vec<u8> {
    json!({ RETURNED_AT: wall }).to_string().into_bytes()
}

/// The id of a record, and when it has entered its channel.
pub(crate) fn stamp_of_entry(record: &Record<'_>) -> Stamp {
    let origin = Some(record.origin).filter(|origin| !origin.is_empty());
    let origin = origin.and_then(|origin| serde_json::from_slice::<Value>(origin).ok());
    let returned_at = origin.and_then(|origin| origin.get(RETURNED_AT)?.as_i64());
    Stamp { id: record.id, timestamp: returned_at.unwrap_or(record.timestamp) }
}

impl<D: Disk> Topic<D> {
    /// The pending messages of a channel that `is_meant` selects, and that were returned at the
    /// wall time `since` or later.
    pub(super) fn returned_since(
        &mut self,
        channel: &str,
        since: i64,
        is_meant: impl Fn(&PendingMessage) -> bool,
    ) -> BTreeSet<Location> {
        let mut returned = BTreeSet::new();
        let Some(channel) = self.channels.get(channel) else { return returned };
        for (_, pending) in channel.pending().iter() {
            // A return gives a letter a new id, so few records need to be read.
            let may_be_returned =
                pending.log_id.is_compacted() && IdSource::may_be_from(pending.id, since);
            let log = self.logs.get_mut(pending.log_id).filter(|_| may_be_returned);
            let Some(log) = log.filter(|_| is_meant(pending)) else { continue };

            // If its record cannot be read, a message stays.
            let mut entered_at = i64::MAX;
            let _ = log.records.read_one(pending.position, &mut |record| {
                entered_at = stamp_of_entry(&record).timestamp;
            });
            if entered_at >= since {
                returned.insert(pending.location());
            }
        }
        returned
    }
}
