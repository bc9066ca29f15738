//! The part of `grapevine check` for the small files that have a checksum.

use std::io;

use grapevine_node::stored_policies;
use grapevine_process::terminal;
use grapevine_storage::DataPath;
use grapevine_storage::checked_files::{self, Fault};

use super::Found;

/// Prints a line for each damaged file. If `repairs`, it restores those whose content is left. The
/// others count as replicas do, because only a running node can fetch them.
pub(super) fn check(data_path: &DataPath, repairs: bool) -> io::Result<Found> {
    let disk = data_path.disk();
    let mut found = Found::default();
    let mut are_policies_lost = false;
    for &name in checked_files::NAMES {
        let fault = checked_files::fault(&disk, name)
            .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
        let Some(fault) = fault else { continue };
        terminal::out(&format!("{name}: {fault}; {}\n", consequence(name, fault)));
        *if fault == Fault::Lost { &mut found.replicas } else { &mut found.own } += 1;
        are_policies_lost |= (name, fault) == ("policies", Fault::Lost);
    }
    // The file of an older build has no checksum, but may be unreadable all the same.
    if !are_policies_lost && let Err(why) = stored_policies(data_path) {
        terminal::out(&format!("policies: {why}; {}\n", consequence("policies", Fault::Lost)));
        found.own += 1;
    }
    if repairs {
        checked_files::repair(&disk)?;
    }
    Ok(found)
}

fn consequence(name: &str, fault: Fault) -> &'static str {
    match (name, fault) {
        (_, Fault::File | Fault::Copy) => "nothing is lost",
        ("policies", Fault::Lost) => "the node starts only if another node sends it the policies",
        ("policies.file", Fault::Lost) => "the node will take -policy-file as at its first start",
        (_, Fault::Lost) => "the node will fetch the content from the other nodes",
    }
}
