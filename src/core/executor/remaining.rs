//! Reads and writes the file of the nodes that went on running when this one stopped.
//!
//! Each line has the id of a node and the epoch of its process.

use std::fmt::Write as _;
use std::io;

use grapevine_gossip::NodeId;
use grapevine_storage::SmallFile;

use crate::{Executor, Host};

impl<H: Host> Executor<'_, H> {
    pub(crate) fn load_remaining_nodes(self) -> io::Result<()> {
        let bytes = self.host().small_files().read(SmallFile::RemainingNodes)?.unwrap_or_default();
        let epochs = String::from_utf8_lossy(&bytes).lines().filter_map(decode_line).collect();
        self.host().replicator().restore_remaining_nodes(epochs);
        Ok(())
    }

    /// Brings the file up to date. A start after a crash must not wait for nodes that were back.
    pub(crate) fn save_remaining_nodes(self) {
        let mut text = String::new();
        for (node, epoch) in self.host().replicator().remaining_nodes() {
            _ = writeln!(text, "{node} {epoch}");
        }
        let files = self.host().small_files();
        let saved = files.read(SmallFile::RemainingNodes).ok().flatten().unwrap_or_default();
        if saved == text.as_bytes() {
            return;
        }
        if text.is_empty() {
            files.remove(SmallFile::RemainingNodes);
        } else {
            files.save(SmallFile::RemainingNodes, text, true);
        }
    }
}

fn decode_line(line: &str) -> Option<(NodeId, u64)> {
    let (node, epoch) = line.split_once(' ')?;
    Some((NodeId(u64::from_str_radix(node, 16).ok()?), epoch.parse().ok()?))
}
