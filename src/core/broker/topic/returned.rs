//! When a letter has died, or was returned to its channel.
//!
//! Its record keeps the time of the first publish. But its age counts from its death or its return.
//! Nor is an earlier request to drop older messages about it, if that request only arrives late.

use std::collections::BTreeSet;

use grapevine_storage::{Disk, Record};
use serde_json::{Value, json};

use crate::clock::Stamp;
use crate::in_flight::PendingMessage;
use crate::topic_log::Location;
use crate::{IdSource, Topic};

/// The field of a record's origin that has the wall time of the return, in nanoseconds.
const RETURNED_AT: &str = "returned_at";

/// The same for the time of a dead letter's death.
const DIED: &str = "died";

/// The origin for the record of a letter that is returned at this wall time.
pub fn origin_of_return(wall: i64) -> Vec<u8> {
    json!({ RETURNED_AT: wall }).to_string().into_bytes()
}

/// The id of a record, and when it has entered its topic or returned to it.
pub(crate) fn stamp_of_entry(record: &Record<'_>) -> Stamp {
    let entered_at = time_in_origin(record, &[RETURNED_AT, DIED]);
    Stamp { id: record.id, timestamp: entered_at.unwrap_or(record.timestamp) }
}

/// Whether a record is that of a returned letter.
pub(crate) fn is_returned(record: &Record<'_>) -> bool {
    time_in_origin(record, &[RETURNED_AT]).is_some()
}

fn time_in_origin(record: &Record<'_>, fields: &[&str]) -> Option<i64> {
    let origin = Some(record.origin).filter(|origin| !origin.is_empty())?;
    let origin = serde_json::from_slice::<Value>(origin).ok()?;
    fields.iter().find_map(|field| origin.get(field)?.as_i64())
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
