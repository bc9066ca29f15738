//! The files of a node's gossip: its id, its last epoch and the members it knew.

use std::io;
use std::net::SocketAddr;

use grapevine_net::task;
use grapevine_storage::{DataDisk, SharedText, SmallFile, SmallFiles};

use super::StartError;
use super::origin::Origin;
use crate::NodeId;
use crate::catalogue::NAMES_FILE_BYTES_MAX;
use crate::identity::{ClusterId, Identity, next_epoch};

/// Largest state file that is read. That of the names is the largest.
const FILE_BYTES_MAX: u64 = NAMES_FILE_BYTES_MAX as u64;

/// Most characters of an invalid file in a log line: twice a valid id.
const EXCERPT_CHARS_MAX: usize = 32;

/// The members of the last run. Each line of their file has an address, a node's id and its epoch.
#[derive(Debug, Default, Eq, PartialEq)]
pub(super) struct StoredPeers {
    pub(super) addrs: Vec<SocketAddr>,
    /// Release 0.6.0 has stored only the addresses.
    pub(super) members: Vec<Identity>,
}

impl StoredPeers {
    fn parse(text: &str) -> Self {
        let mut peers = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            let Some(addr) = words.next().and_then(|it| it.parse().ok()) else { continue };
            peers.addrs.push(addr);
            let node = words.next().and_then(|it| u64::from_str_radix(it, 16).ok());
            let epoch = words.next().and_then(|it| it.parse().ok());
            if let Some((node, epoch)) = node.zip(epoch) {
                peers.members.push(Identity { addr, node: NodeId(node), epoch, renew: 0 });
            }
        }
        peers
    }
}

/// The state directory. Without it, nothing is stored.
#[derive(Clone, Debug)]
pub(super) struct StateDir {
    files: Option<SmallFiles<DataDisk>>,
}

impl StateDir {
    pub(super) const fn new(files: Option<SmallFiles<DataDisk>>) -> Self {
        Self { files }
    }

    /// The stored id of the node. Without a valid one, `drawn` becomes the id and is stored.
    pub(super) fn node(&self, drawn: u64) -> Result<NodeId, StartError> {
        let new = NodeId(drawn.max(1));
        let Some(files) = &self.files else { return Ok(new) };
        if let Some(text) = read(files, SmallFile::NodeId).map_err(StartError::State)? {
            if let Ok(node @ 1..) = u64::from_str_radix(text.trim(), 16) {
                return Ok(NodeId(node));
            }
            tracing::warn!(
                file = %files.path(SmallFile::NodeId).display(), content = excerpt(&text),
                "the node's id is not a hexadecimal number above 0; the node gets a new id and \
                 joins the cluster as a new member"
            );
        }
        files.stage(SmallFile::NodeId, format!("{new}\n"), true);
        files.try_flush(SmallFile::NodeId).map_err(StartError::State)?;
        Ok(new)
    }

    /// Takes an epoch above the stored one, and stores it. The wall clock helps a node that lost
    /// its disk.
    pub(super) fn next_epoch(&self, wall_ms: u64, random: u64) -> Result<u64, StartError> {
        let Some(files) = &self.files else { return Ok(next_epoch(None, wall_ms, random)) };
        files.repair();
        let stored = read(files, SmallFile::GossipEpoch).map_err(StartError::State)?;
        let last = stored.as_ref().and_then(|text| text.trim().parse().ok());
        if let Some(text) = &stored
            && last.is_none()
        {
            tracing::warn!(
                file = %files.path(SmallFile::GossipEpoch).display(), content = excerpt(text),
                "the gossip epoch is not a number; a new one is derived from the clock, and \
                 members that know a higher one will ignore this node"
            );
        }
        let epoch = next_epoch(last, wall_ms, random);
        files.stage(SmallFile::GossipEpoch, epoch_text(epoch), true);
        files.try_flush(SmallFile::GossipEpoch).map_err(StartError::State)?;
        Ok(epoch)
    }

    pub(super) fn store_epoch(&self, epoch: u64) {
        self.store_later(SmallFile::GossipEpoch, epoch_text(epoch));
    }

    /// Whether the disk has the last epoch. It waits for a write that is under way.
    pub(super) async fn has_stored_epoch(&self) -> bool {
        let Some(files) = self.files.clone() else { return true };
        matches!(task::blocking(move || files.try_flush(SmallFile::GossipEpoch)).await, Ok(Ok(())))
    }

    /// The stored id of the cluster. Without a readable one, the node takes that of its members.
    pub(super) fn cluster(&self) -> ClusterId {
        let stored = self.read_shared(SmallFile::ClusterId);
        ClusterId(u64::from_str_radix(stored.trim(), 16).unwrap_or(0))
    }

    pub(super) fn store_cluster(&self, id: ClusterId) {
        self.store_later(SmallFile::ClusterId, format!("{id}\n"));
    }

    /// The text with the stored names. Without a readable one, other nodes must have the names.
    pub(super) fn names(&self) -> String {
        self.read_shared(SmallFile::GossipNames)
    }

    pub(super) fn store_names(&self, text: String) {
        self.store_later(SmallFile::GossipNames, text);
    }

    /// Members known before the last restart. Without a readable list, the node has only its seeds.
    pub(super) fn peers(&self) -> StoredPeers {
        StoredPeers::parse(&self.read_shared(SmallFile::GossipPeers))
    }

    pub(super) fn store_peers(&self, peers: &[Identity]) {
        let line = |peer: &Identity| format!("{} {} {}\n", peer.addr, peer.node, peer.epoch);
        self.store_later(SmallFile::GossipPeers, peers.iter().map(line).collect());
    }

    pub(super) fn origin(&self) -> Option<Origin> {
        Origin::parse(&self.read_shared(SmallFile::GossipAddress))
    }

    pub(super) fn store_origin(&self, origin: Origin) {
        self.store_later(SmallFile::GossipAddress, origin.to_string());
    }

    /// Waits until all files are written, or have failed.
    pub(super) async fn flush(&self) {
        let Some(files) = self.files.clone() else { return };
        let flushed = task::blocking(move || {
            for file in [
                SmallFile::ClusterId,
                SmallFile::GossipAddress,
                SmallFile::GossipNames,
                SmallFile::GossipPeers,
            ] {
                files.flush(file);
            }
        });
        let _ = flushed.await;
    }

    /// The text of a file whose content other nodes have too. It is empty if it cannot be read.
    fn read_shared(&self, file: SmallFile) -> String {
        let Some(files) = &self.files else { return String::new() };
        match check_size(files, file).and_then(|()| files.read_shared(file)) {
            Ok(SharedText::Intact(text)) => return text,
            Ok(SharedText::Lost) => self.store_later(file, String::new()),
            Err(error) => tracing::warn!(%error, "cannot read gossip state"),
        }
        String::new()
    }

    /// Writes a file in the background.
    fn store_later(&self, file: SmallFile, content: String) {
        if let Some(files) = self.files.clone()
            && files.stage(file, content, true)
        {
            drop(task::blocking(move || files.flush(file)));
        }
    }
}

fn read(files: &SmallFiles<DataDisk>, file: SmallFile) -> io::Result<Option<String>> {
    check_size(files, file)?;
    Ok(files.read(file)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

fn check_size(files: &SmallFiles<DataDisk>, file: SmallFile) -> io::Result<()> {
    if files.bytes(file)? > FILE_BYTES_MAX {
        let text = format!("{}: file is too large", files.path(file).display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(())
}

fn epoch_text(epoch: u64) -> String {
    format!("{epoch}\n")
}

/// The beginning of a file's content, for the log.
fn excerpt(text: &str) -> String {
    text.trim().chars().take(EXCERPT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_peers_are_read_with_and_without_their_ids() {
        let peers = StoredPeers::parse("10.0.0.1:4162\n[::1]:4162 00000000000000a1 7\r\nx 1 2\n");
        let addrs = ["10.0.0.1:4162", "[::1]:4162"].map(|it| it.parse().unwrap());
        let member = Identity { addr: addrs[1], node: NodeId(0xa1), epoch: 7, renew: 0 };
        assert_eq!(peers, StoredPeers { addrs: addrs.into(), members: vec![member] });
    }
}
