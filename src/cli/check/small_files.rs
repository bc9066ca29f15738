//! The part of `grapevine check` for the small files that have a checksum.

use std::io;

use grapevine_node::stored_policies;
use grapevine_process::terminal;
use grapevine_storage::Fault;
use grapevine_storage::{DataPath, SmallFile};

use super::Found;

/// Prints a line for each damaged file. If `repairs`, it restores those whose content is left. The
/// others count as replicas do, because only a running node can fetch them.
pub(super) fn check(data_path: &DataPath, repairs: bool) -> io::Result<Found> {
    let files = data_path.small_files();
    let mut found = Found::default();
    let mut are_policies_lost = false;
    for file in SmallFile::ALL {
        let Some(fault) = files.fault(file)? else { continue };
        terminal::out(&format!("{}: {fault}; {}\n", file.name(), consequence(file, fault)));
        if fault == Fault::Lost {
            found.replicas += 1;
            are_policies_lost |= file == SmallFile::Policies;
        } else {
            found.own += 1;
        }
    }
    // The file of an older build has no checksum, but may be unreadable all the same.
    if !are_policies_lost && let Err(why) = stored_policies(data_path) {
        let consequence = consequence(SmallFile::Policies, Fault::Lost);
        terminal::out(&format!("policies: {why}; {consequence}\n"));
        found.own += 1;
    }
    if repairs {
        files.repair();
    }
    Ok(found)
}

fn consequence(file: SmallFile, fault: Fault) -> &'static str {
    match (file, fault) {
        (_, Fault::File | Fault::Copy) => "nothing is lost",
        (SmallFile::Policies, Fault::Lost) => {
            "the node starts only if another node sends it the policies"
        }
        (SmallFile::PolicyFileText, Fault::Lost) => {
            "the node will take -policy-file as at its first start"
        }
        (_, Fault::Lost) => "the node will fetch the content from the other nodes",
    }
}
