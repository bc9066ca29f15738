//! The exchange of whole sections, for a node that has sent an empty first frame: one of version
//! 0.3.0, or one that only fetches the policies.
//!
//! ```text
//! both nodes   a hash of each section | the sections that differ
//! ```
//! Version 0.2.0 has only the first three sections, and exchanges all of them if any hash differs.

use std::io;

use grapevine_protocol::stable_hash;
use grapevine_replication::{Entry, SECTION_BYTES_MAX, Section, Subject};

use crate::exchange::Exchange;

/// The sections that version 0.2.0 exchanges.
const OLDER_SECTIONS: [Section; 3] = [Section::Pauses, Section::Factors, Section::Policies];

/// The encoding of each section.
type Sections = [Vec<u8>; Section::ALL.len()];

/// Sends the sections in which the two nodes differ, and returns the other node's entries of them.
/// Returns `None` if their tables are equal.
pub(super) async fn swap(
    stream: &mut Exchange,
    own: &Sections,
) -> io::Result<Option<Vec<(Subject, Entry)>>> {
    let hashes = own.each_ref().map(|section| stable_hash(section).to_be_bytes());
    let theirs = stream.swap(hashes.as_flattened()).await?;
    if theirs == hashes.as_flattened() {
        return Ok(None);
    }
    let (theirs, _) = theirs.as_chunks();
    let mut entries = Vec::new();
    for (index, section) in Section::ALL.into_iter().enumerate() {
        let is_wanted = if theirs.len() == hashes.len() {
            theirs[index] != hashes[index]
        } else {
            OLDER_SECTIONS.contains(&section)
        };
        if !is_wanted {
            continue;
        }
        let bytes = match section {
            Section::Policies => stream.swap(&own[index]).await?,
            _ => stream.swap_long(&own[index], SECTION_BYTES_MAX).await?,
        };
        entries.extend(section.decode(&bytes).into_iter().flatten());
    }
    Ok(Some(entries))
}
