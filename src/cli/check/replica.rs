//! The check of one replica. It changes nothing, because other nodes may have what this one lacks.

use std::io;

use grapevine_admin::words::counted;
use grapevine_replication::ChapterState;
use grapevine_storage::{CHAPTER_STATE_FILE, Disk, DryDisk, Log, readable_records};

use super::{FINISHED, damage, describe, options};

/// Returns a line for each finding in the files of a replica.
pub(super) fn findings<D: Disk>(disk: &D) -> io::Result<Vec<String>> {
    let file = disk.read(CHAPTER_STATE_FILE)?;
    let state = file.as_deref().and_then(ChapterState::decode);
    let mut lines = Vec::from_iter(damage(disk, &[])?.iter().map(describe));
    if let Some(state) = &state {
        let needed = unreadable(disk, state)?;
        let others = match state.replica_nodes.len().saturating_sub(1) {
            0 => "no other node is known to have a replica".to_owned(),
            others => format!("{} may have a replica", counted(others as u64, "other node")),
        };
        if needed > 0 {
            lines.push(format!("{} missing here; {others}", counted(needed, "unfinished message")));
        } else {
            for line in lines.iter_mut() {
                line.push_str(FINISHED);
            }
        }
    } else if file.is_some() {
        lines.push(format!("{CHAPTER_STATE_FILE}: damaged; finished messages may be redelivered"));
    }
    Ok(lines)
}

/// Counts the unfinished messages before the end of the log that are damaged, or in no file.
fn unreadable<D: Disk>(disk: &D, state: &ChapterState) -> io::Result<u64> {
    let mut needed = 0;
    let mut next = 0;
    for (from, until) in readable_records(disk)?.iter() {
        needed += state.count_needed(next, from);
        next = until;
    }
    let (log, _) = Log::open(DryDisk(disk.clone()), options())?;
    Ok(needed + state.count_needed(next, log.end().seq.max(next)))
}
