//! Names that the lookup API has made, and whose node is gone.

use super::Catalogue;
use crate::NodeId;
use crate::section::{Key, ProducerId, Section};

/// Most names that wait for a new owner. More are forgotten.
const ORPHANS_MAX: usize = 100_000;

impl Catalogue {
    /// Notes the names of a section that is forgotten, except those deleted at this node.
    pub(super) fn note_orphans(&mut self, owner: NodeId, section: &Section) {
        let names = section.entries().filter(|(key, _)| key.producer == ProducerId::NAMES);
        let live = names.filter_map(|(key, entry)| {
            self.wishes.seen_through(
                owner,
                section.epoch,
                key,
                entry.ver,
                entry.value.as_ref()?,
            )?;
            Some(key.clone())
        });
        let room = ORPHANS_MAX - self.orphans.len();
        self.orphans.extend(live.take(room));
    }

    /// Names of sections that were forgotten since the last call. They last only if a node
    /// registers them again.
    pub fn take_orphans(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.orphans)
    }
}
