//! Keeps the settings of both groups when two clusters merge.

use std::io;

use grapevine_config::parse_policies;
use grapevine_executor::Host as _;
use grapevine_gossip::identity::ClusterId;
use grapevine_replication::{PolicyText, RemoteSettings};
use tracing::{info, warn};

use super::share::REVISION;
use crate::registry::Registry;

/// For how long after a merge, in milliseconds, a node may still meet the other group's policies.
/// Later it only meets older versions of the common ones.
const JOINS_POLICIES_MS: u64 = 60_000;

/// The first frame of a comparison.
pub(super) fn greeting(cluster: ClusterId) -> Vec<u8> {
    [&REVISION[..], &cluster.0.to_be_bytes()].concat()
}

/// Fails while two nodes of a merge still have different ids. One of them has yet to end its
/// deletions. A member of release 0.6.0 sends no id.
pub(super) fn check_greeting(theirs: &[u8], own: ClusterId) -> io::Result<()> {
    let id = theirs.get(REVISION.len()..).and_then(|id| id.try_into().ok());
    let theirs = id.map_or(ClusterId::NONE, |id| ClusterId(u64::from_be_bytes(id)));
    if own.is_drawn() && theirs.is_drawn() && own != theirs {
        return Err(io::Error::other("the other node has another cluster id"));
    }
    Ok(())
}

/// Sets the policies of both groups, if this node has just merged and `theirs` has other ones. The
/// newer text alone would win otherwise.
pub(super) fn join_policies(registry: &Registry, theirs: &RemoteSettings) {
    let executor = registry.executor();
    let now = (registry.now().wall / 1_000_000).cast_unsigned();
    let Some(merged_at) = executor.merged_at().filter(|at| now < at + JOINS_POLICIES_MS) else {
        return;
    };
    let replicator = registry.replicator();
    let own = replicator.settings().policies().map(|(at, it)| (at, it.text().to_owned()));
    drop(replicator);
    let mut entries = theirs.entries.iter().map(|(_, entry)| entry);
    let theirs = entries.find_map(|it| Some((it.at(), it.policies()?.text().to_owned())));
    let Some((own, theirs)) = own.zip(theirs) else { return };
    let (newer, older) = if own > theirs { (own, theirs) } else { (theirs, own) };
    if newer.0 >= merged_at {
        return;
    }
    match joined(&newer.1, &older.1) {
        Ok(None) => {}
        Ok(Some(text)) => {
            info!("two clusters with different policies have merged, and keep those of both");
            // A node that stops leaves this to the others.
            _ = executor.set_policies(PolicyText::new(text, "a merge of two clusters"));
        }
        Err(error) => warn!(
            %error, older = older.1,
            "two clusters have merged, and their policies cannot be joined; the older ones are gone"
        ),
    }
}

/// A text with the policies of both; `None` if `newer` has them all. Where two policies set the
/// same key for a queue, the first one holds.
fn joined(newer: &str, older: &str) -> Result<Option<String>, String> {
    let known = parse_policies(newer)?;
    if parse_policies(older)?.iter().all(|policy| known.iter().any(|it| it == policy)) {
        return Ok(None);
    }
    let text = format!("{newer}\n{older}");
    parse_policies(&text).map(|_| Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: &str = "[[policy]]\ntopic = \"orders\"\nmax_messages = 5";
    const MAILS: &str = "[[policy]]\ntopic = \"mails\"\nchannel = \"*\"\nmax_attempts = 3\n";

    #[test]
    fn policies_are_joined_once_with_the_newer_ones_first() {
        let both = joined(ORDERS, MAILS).unwrap().unwrap();
        assert!(both.starts_with(ORDERS) && both.ends_with(MAILS));
        for older in [ORDERS, MAILS, ""] {
            assert_eq!(joined(&both, older), Ok(None));
        }
    }

    #[test]
    fn only_two_different_ids_keep_nodes_from_comparing() {
        let own = ClusterId(7);
        for theirs in [greeting(own), greeting(ClusterId::NONE), REVISION.to_vec(), Vec::new()] {
            assert!(check_greeting(&theirs, own).is_ok());
        }
        assert!(check_greeting(&greeting(ClusterId(8)), own).is_err());
    }
}
