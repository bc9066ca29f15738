//! The exchange of whole sections. Only a member of release 0.6.0 asks for it, with an empty first
//! frame, when it fetches the policies.
//!
//! ```text
//! both nodes   a hash of each section | the sections that differ
//! ```

use std::io;

use grapevine_protocol::stable_hash;
use grapevine_replication::{Entry, SECTION_BYTES_MAX, Section, Subject};

use crate::exchange::Exchange;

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
    if theirs.len() != hashes.len() {
        return Err(io::Error::other("the node has other sections of settings"));
    }

    let mut entries = Vec::new();
    for (index, section) in Section::ALL.into_iter().enumerate() {
        if theirs[index] == hashes[index] {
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
