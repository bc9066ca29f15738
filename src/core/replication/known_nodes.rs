//! The nodes that have ever joined the cluster, and which of them are still expected.
//!
//! A node is expected from its join until it is drained and stopped, replaced or forgotten. A
//! crash, a restart or a partition changes no entry, and only its [absence](crate::absences) ends
//! the wait for it. Nodes send each other this table and save it.
//! Of two entries for one node the greater wins, so their order of arrival does not matter.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_gossip::codec::{Decode, Encode};

/// Most nodes in the table. Those that are not expected go first, the oldest of them first.
pub(crate) const KNOWN_NODES_MAX: usize = 4096;

/// Most addresses of one node, and most bytes of each: a host name and a port.
const ADDRESSES_MAX: usize = 2;
const ADDRESS_BYTES_MAX: usize = 264;

/// What the cluster may expect of a node. Frames have the number of the variant.
#[derive(Clone, Copy, Debug, Default, Decode, Encode, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum NodeStatus {
    /// It takes messages and replicas.
    #[default]
    Stays,
    /// It drains, and other nodes still need what it has.
    Drains,
    /// Other nodes have all that it had. It may be switched off at any moment.
    Drained,
    /// A node with an empty disk has its address.
    Replaced,
    /// An operator has said that it never returns.
    Forgotten,
}

impl NodeStatus {
    const ALL: [Self; 5] =
        [Self::Stays, Self::Drains, Self::Drained, Self::Replaced, Self::Forgotten];

    /// Whether a node with this status is waited for while it is away.
    pub(crate) const fn is_expected(self) -> bool {
        matches!(self, Self::Stays | Self::Drains)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Stays => "stays",
            Self::Drains => "drains",
            Self::Drained => "drained",
            Self::Replaced => "replaced",
            Self::Forgotten => "forgotten",
        }
    }
}

/// The entry of one node. The order of its fields is the order of entries, and their format.
#[derive(Clone, Debug, Default, Decode, Encode, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct KnownNode {
    /// The epoch of its latest process; 0 if only gossip has named the node.
    epoch: u64,
    /// Grows with each change of the status within that epoch.
    version: u64,
    status: NodeStatus,
    /// The addresses by which operators know it.
    addresses: Vec<String>,
}

impl KnownNode {
    /// The entry of a process that has just started. Addresses that do not fit are left out.
    pub(crate) fn started(epoch: u64, mut addresses: Vec<String>) -> Self {
        addresses.retain(|address| is_address(address));
        addresses.truncate(ADDRESSES_MAX);
        Self { epoch, addresses, ..Self::default() }
    }

    /// The entry that follows this one.
    pub(crate) fn with_status(&self, status: NodeStatus) -> Self {
        Self { version: self.version.saturating_add(1), status, ..self.clone() }
    }

    /// This entry in a version that wins against `other`.
    pub(crate) fn above(&self, other: &Self) -> Self {
        Self { epoch: other.epoch, version: other.version.saturating_add(1), ..self.clone() }
    }

    pub(crate) const fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    pub(crate) const fn status(&self) -> NodeStatus {
        self.status
    }

    /// Whether the node has said that it drains. Gossip may take longer to show that.
    pub(crate) const fn drains(&self) -> bool {
        matches!(self.status, NodeStatus::Drains | NodeStatus::Drained)
    }

    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Whether the entry is within the limits that [`started`](Self::started) keeps.
    pub(crate) fn is_valid(&self) -> bool {
        self.addresses.len() <= ADDRESSES_MAX && self.addresses.iter().all(|it| is_address(it))
    }
}

fn is_address(text: &str) -> bool {
    (1..=ADDRESS_BYTES_MAX).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_graphic())
}

/// The latest entry of each node.
#[derive(Debug, Default)]
pub(crate) struct KnownNodes {
    entries: BTreeMap<NodeId, KnownNode>,
    is_unsaved: bool,
    /// The greatest epoch of an entry that this process has [dropped](Self::drop_entry).
    dropped_epoch: Option<u64>,
}

impl KnownNodes {
    pub(crate) fn get(&self, node: NodeId) -> Option<&KnownNode> {
        self.entries.get(&node)
    }

    /// The status of a node. One that is not known may well be part of the cluster.
    pub(crate) fn status(&self, node: NodeId) -> NodeStatus {
        self.get(node).map_or(NodeStatus::Stays, KnownNode::status)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &KnownNode)> {
        self.entries.iter().map(|(node, entry)| (*node, entry))
    }

    /// Takes an entry, unless a greater one is known. Returns whether it did.
    pub(crate) fn merge(&mut self, node: NodeId, entry: KnownNode) -> bool {
        if self.get(node) >= Some(&entry) {
            return false;
        }
        self.entries.insert(node, entry);
        self.is_unsaved = true;
        if self.entries.len() > KNOWN_NODES_MAX {
            let least = self.iter().min_by_key(|(_, it)| (it.status.is_expected(), it.epoch));
            let (least, _) = least.expect("the table is not empty");
            self.entries.remove(&least);
            // Otherwise nodes with full tables would pass such an entry on for ever.
            return least != node;
        }
        true
    }

    /// Drops the entry of a node that was forgotten long ago.
    pub(crate) fn drop_entry(&mut self, node: NodeId) {
        let epoch = self.entries.remove(&node).map(|entry| entry.epoch);
        self.dropped_epoch = self.dropped_epoch.max(epoch);
        self.is_unsaved = true;
    }

    /// Removes the entry of a node with which this one has nothing to do at present.
    pub(crate) fn remove(&mut self, node: NodeId) {
        self.is_unsaved |= self.entries.remove(&node).is_some();
    }

    /// Whether this process has probably dropped an entry that another node still has.
    pub(crate) fn has_dropped(&self, node: NodeId, entry: &KnownNode) -> bool {
        self.get(node).is_none() && self.dropped_epoch >= Some(entry.epoch)
    }

    /// The table as its file has it, if it has changed since the last call. Each node has a line:
    /// id, epoch, version, status, addresses.
    pub(crate) fn take_unsaved(&mut self, without: Option<NodeId>) -> Option<String> {
        if !std::mem::take(&mut self.is_unsaved) {
            return None;
        }
        let lines = self.iter().filter(|(node, _)| Some(*node) != without).map(
            |(node, KnownNode { epoch, version, status, addresses })| {
                let addresses = String::from_iter(addresses.iter().map(|it| format!(" {it}")));
                format!("{node} {epoch} {version} {}{addresses}\n", status.name())
            },
        );
        Some(lines.collect())
    }

    /// Has [`take_unsaved`](Self::take_unsaved) return the table, although no entry has changed.
    pub(crate) const fn note_not_saved(&mut self) {
        self.is_unsaved = true;
    }

    /// The entries of a saved table. Lines that cannot be read are skipped: the nodes are then
    /// expected, until another node says otherwise.
    pub(crate) fn parse(text: &str) -> impl Iterator<Item = (NodeId, KnownNode)> {
        text.lines().filter_map(|line| {
            let mut words = line.split(' ');
            let node = NodeId(u64::from_str_radix(words.next()?, 16).ok()?);
            let epoch = words.next()?.parse().ok()?;
            let version = words.next()?.parse().ok()?;
            let name = words.next()?;
            let status = NodeStatus::ALL.into_iter().find(|it| it.name() == name)?;
            let addresses = words.map(str::to_owned).collect();
            let entry = KnownNode { epoch, version, status, addresses };
            entry.is_valid().then_some((node, entry))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(7);

    #[test]
    fn the_latest_change_wins_in_any_order_and_a_new_process_is_expected_again() {
        let started = KnownNode::started(5, Vec::new());
        let drained = started.with_status(NodeStatus::Drained);
        let undone = drained.with_status(NodeStatus::Stays);
        let forgotten = undone.with_status(NodeStatus::Forgotten);
        let changes = [started, drained, undone, forgotten, KnownNode::started(6, Vec::new())];
        for last in 0..changes.len() {
            let mut table = KnownNodes::default();
            for entry in changes[..=last].iter().rev() {
                table.merge(NODE, entry.clone());
            }
            assert_eq!(table.get(NODE), Some(&changes[last]));
        }
    }

    #[test]
    fn a_saved_table_is_read_again_and_no_address_can_add_a_line() {
        let mut table = KnownNodes::default();
        let addresses = ["n1:4151", "a\n8 1 1 forgotten", "[::1]:4151"].map(str::to_owned);
        table.merge(NODE, KnownNode::started(5, addresses.into()).with_status(NodeStatus::Drained));
        let text = table.take_unsaved(None).unwrap();
        assert_eq!(text, "0000000000000007 5 1 drained n1:4151 [::1]:4151\n");
        assert_eq!(BTreeMap::from_iter(KnownNodes::parse(&text)), table.entries);
        assert_eq!(table.take_unsaved(None), None);
    }

    #[test]
    fn a_full_table_drops_a_node_that_is_gone_before_any_that_is_expected() {
        let mut table = KnownNodes::default();
        table.merge(NODE, KnownNode::started(9, Vec::new()).with_status(NodeStatus::Replaced));
        for number in 0..KNOWN_NODES_MAX as u64 {
            table.merge(NodeId(100 + number), KnownNode::started(1, Vec::new()));
        }
        assert_eq!((table.get(NODE), table.iter().count()), (None, KNOWN_NODES_MAX));
        let replaced = KnownNode::started(9, Vec::new()).with_status(NodeStatus::Replaced);
        assert!(!table.merge(NODE, replaced), "it is dropped again at once");
    }
}
