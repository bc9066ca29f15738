//! The producers of one topic, or of the whole cluster, sorted by address.

use std::cmp::{Ordering, Reverse};
use std::sync::Arc;

use crate::NodeId;
use crate::node_state::ProducerId;
use crate::producer::ProducerRecord;

/// A full list grows by this fraction, because there is one for each topic.
const GROWTH_DIVISOR: usize = 4;

/// A producer as one owner lists it.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    owner: NodeId,
    id: ProducerId,
    record: Arc<ProducerRecord>,
    is_tombstoned: bool,
}

impl Listing {
    pub(crate) fn new(owner: NodeId, id: ProducerId, record: &Arc<ProducerRecord>) -> Self {
        Self { owner, id, record: Arc::clone(record), is_tombstoned: false }
    }

    pub(crate) fn tombstoned(self, is_tombstoned: bool) -> Self {
        Self { is_tombstoned, ..self }
    }

    fn order(&self, other: &Self) -> Ordering {
        let by_address = self.record.producer.cmp_address(&other.record.producer);
        by_address.then((self.owner, self.id).cmp(&(other.owner, other.id)))
    }
}

/// Listings in the order of address, owner and id. An nsqd may be registered at several owners.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listings(Vec<Listing>);

impl Listings {
    pub(crate) fn insert(&mut self, listing: Listing) {
        let found = self.0.binary_search_by(|other| other.order(&listing));
        debug_assert!(found.is_err(), "{listing:?} is listed already");
        if self.0.len() == self.0.capacity() {
            self.0.reserve_exact(1 + self.0.len() / GROWTH_DIVISOR);
        }
        if let Err(at) = found {
            self.0.insert(at, listing);
        }
    }

    pub(crate) fn remove(&mut self, listing: &Listing) {
        let found = self.0.binary_search_by(|other| other.order(listing));
        debug_assert!(found.is_ok(), "{listing:?} is not listed");
        if let Ok(at) = found {
            self.0.remove(at);
        }
    }

    /// The number of listings, which counts an nsqd once for each owner.
    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    /// Each producer of a topic once, and whether it is tombstoned at any owner. An active record
    /// is preferred.
    pub(crate) fn of_topic(&self) -> impl Iterator<Item = (&Arc<ProducerRecord>, bool)> {
        self.by_address().map(|listings| {
            let shown = listings.iter().find(|it| it.record.active).unwrap_or(&listings[0]);
            (&shown.record, listings.iter().any(|it| it.is_tombstoned))
        })
    }

    /// The owners whose own nsqds a lookup lists, and that take the legs of lookup consumers.
    pub(crate) fn nodes_for_legs(&self) -> Vec<NodeId> {
        let listed = self.0.iter().filter(|it| it.record.active && !it.is_tombstoned);
        listed.filter(|it| it.record.is_current_release()).map(|it| it.owner).collect()
    }

    /// Each producer of the cluster once.
    ///
    /// Several nodes may share an address, as behind a load balancer. Active ones that do not drain
    /// are preferred, then the lowest node id, so that all nodes list the same record.
    pub(crate) fn of_cluster(&self) -> impl Iterator<Item = &Arc<ProducerRecord>> {
        self.by_address().filter_map(|listings| {
            let records = listings.iter().map(|listing| &listing.record);
            records.min_by_key(|record| (Reverse(record.active), record.draining))
        })
    }

    fn by_address(&self) -> impl Iterator<Item = &[Listing]> {
        self.0.chunk_by(|one, next| one.record.producer.cmp_address(&next.record.producer).is_eq())
    }
}
