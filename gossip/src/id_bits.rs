//! Keeps the message ids of members apart.
//!
//! The lowest 16 bits of a message id name its node, and each node has them in its record. Of two
//! nodes with the same bits, the one that started later draws others. Both see the same order, so
//! exactly one of them changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::NodeId;
use crate::catalogue::Catalogue;
use crate::node_state::{Key, ProducerId, Value};
use crate::producer::ProducerRecord;
use crate::registrar::Registrar;

/// The lowest id bits, which are random. Those above them are the node's `-node-id`.
pub const RANDOM_BITS: u32 = 6;

/// The decision to change this node's id bits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Redraw {
    /// The earlier member that has the present bits.
    pub member: NodeId,
    /// The new bits, which no member has.
    pub bits: u16,
}

/// A process, and the bits of its ids.
#[derive(Clone, Copy, Debug)]
struct Issuer {
    epoch: u64,
    node: NodeId,
    bits: u16,
}

impl Issuer {
    fn is_earlier_than(self, other: Self) -> bool {
        (self.epoch, self.node) < (other.epoch, other.node)
    }
}

impl Catalogue {
    /// Chooses other id bits for this node, if an earlier member has `bits`.
    pub fn redraw_id_bits(&self, bits: u16, random: u32) -> Option<Redraw> {
        let mut others = Vec::new();
        // A member that is down counts too. It may still run behind a network partition.
        for (node, remote) in self.remote_states() {
            let record = remote.node_state.record(ProducerId::NSQD);
            if let Some(bits) = record.and_then(|record| record.id_bits()) {
                others.push(Issuer { epoch: remote.node_state.epoch, node, bits });
            }
        }
        redraw(Issuer { epoch: self.own().epoch, node: self.me(), bits }, &others, random)
    }

    /// The id bits in this node's own record.
    pub fn announced_id_bits(&self) -> Option<u16> {
        self.own().record(ProducerId::NSQD)?.id_bits()
    }
}

impl Registrar<'_> {
    /// Writes the id bits into this node's record. A new description of its nsqd removes them.
    pub fn announce_id_bits(&mut self, bits: u16) {
        let Some(record) = self.catalogue.own().record(ProducerId::NSQD) else { return };
        let record = ProducerRecord::clone(record).with_id_bits(bits);
        let value = Value::Producer(Arc::new(record));
        self.catalogue.write(Key::record(ProducerId::NSQD), Some(value), self.now.at);
    }
}

fn redraw(own: Issuer, others: &[Issuer], random: u32) -> Option<Redraw> {
    let earlier = others.iter().find(|it| it.bits == own.bits && it.is_earlier_than(own))?;
    let taken = BTreeSet::from_iter(others.iter().map(|it| it.bits));
    let is_free = |bits: &u16| !taken.contains(bits);

    // An operator may have chosen the `-node-id`, so it stays in the ids while that is possible.
    let first = own.bits >> RANDOM_BITS << RANDOM_BITS;
    let last = first | ((1 << RANDOM_BITS) - 1);
    let mut free = Vec::from_iter((first..=last).filter(is_free));
    if free.is_empty() {
        free.extend((0..=u16::MAX).filter(is_free));
    }

    // The choice is random, so that nodes which draw at the same time seldom meet again.
    let index = (random as usize).checked_rem(free.len())?;
    Some(Redraw { member: earlier.node, bits: free[index] })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id bits of `-node-id=7` whose random bits are 0.
    const SEVEN: u16 = 7 << RANDOM_BITS;

    const fn issuer(epoch: u64, node: u64, bits: u16) -> Issuer {
        Issuer { epoch, node: NodeId(node), bits }
    }

    #[test]
    fn of_two_nodes_with_the_same_bits_only_the_later_one_draws() {
        let later = issuer(20, 2, SEVEN);
        for earlier in [issuer(10, 3, SEVEN), issuer(20, 1, SEVEN)] {
            assert_eq!(redraw(earlier, &[later], 0), None);
            let expected = Redraw { member: earlier.node, bits: SEVEN + 1 };
            assert_eq!(redraw(later, &[earlier], 0), Some(expected));
        }
        assert_eq!(redraw(later, &[issuer(10, 3, SEVEN + 1)], 0), None);
    }

    #[test]
    fn the_new_bits_are_free_and_keep_the_node_id_until_it_is_used_up() {
        let own = issuer(20, 100, SEVEN + 3);
        let all = Vec::from_iter((0..64).map(|it| issuer(10, it.into(), SEVEN + it)));
        for random in [0, 1, 450, u32::MAX] {
            assert_eq!(redraw(own, &all[..63], random).unwrap().bits, SEVEN + 63);
            assert_ne!(redraw(own, &all, random).unwrap().bits >> RANDOM_BITS, 7);
        }
    }
}
