//! Reads an unpacked backup whole, before it takes the place of anything.

use std::io;

use grapevine_admin::words::{listed, plain};
use grapevine_node::{Contents, Inventory};
use grapevine_storage::DataPath;

use crate::cli::check;

/// Most findings that an error names.
const NAMED_MAX: usize = 3;

/// Counts the messages. Also returns a sentence about damage, if there is any.
///
/// # Errors
///
/// The backup cannot be read, or lacks something that it had when it was made.
pub(super) fn verify(backup: &DataPath) -> io::Result<(Contents, Option<String>)> {
    backup.check_format()?;
    let inventory = Inventory::of(backup)?;
    let missing = inventory.missing_files(backup);
    if !missing.is_empty() {
        let files = plain(&listed(&missing, NAMED_MAX));
        return Err(io::Error::other(format!(
            "the copy is incomplete; these files are missing or changed: {files}"
        )));
    }

    let contents = Contents::of(backup)?;
    let mut losses = check::losses(backup)?;
    // Backups of release 0.4.0 have only this count, and no list of their files.
    if contents.is_less_than(inventory.contents()) {
        losses.push(format!("it had {}, and now has {contents}", inventory.contents()));
    }
    Ok((contents, (!losses.is_empty()).then(|| plain(&listed(&losses, NAMED_MAX)))))
}
