//! How much capacity a node has for the retained messages of other nodes.
//!
//! A primary that is short of space deletes retained messages, and its replicas follow. So they
//! move only to a node that can keep them.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::codec::{Decode, Encode};
use grapevine_protocol::Moment;

use crate::chapter::Chapter;

/// A node announces its capacity again when that has changed by one part in `CHANGE_SHARE`.
const CHANGE_SHARE: u64 = 64;

/// How long a reservation outlasts its use. By then the node has announced its new capacity.
const RESERVATION_LIFETIME: Duration = Duration::from_secs(4);

/// Bytes on a node's disk, and bytes under its `-max-disk-bytes`, which counts no replicas.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Decode, Encode)]
pub struct Space {
    disk: u64,
    limit: u64,
}

impl Space {
    /// So many bytes on the disk, and so many under the limit.
    pub const fn new(disk: u64, limit: u64) -> Self {
        Self { disk, limit }
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self::new(self.disk.saturating_add(other.disk), self.limit.saturating_add(other.limit))
    }

    const fn minus(self, other: Self) -> Self {
        Self::new(self.disk.saturating_sub(other.disk), self.limit.saturating_sub(other.limit))
    }

    const fn covers(self, other: Self) -> bool {
        self.disk >= other.disk && self.limit >= other.limit
    }
}

/// What a node can take without deleting retained messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Decode, Encode)]
pub struct Capacity {
    free: Space,
    /// Whether it would delete them at once, because its disk has less than their spare bytes.
    is_short: bool,
    /// Whether its disk is so full that even its replicas of them should go.
    is_low: bool,
}

impl Capacity {
    /// Capacity for anything. That is also assumed of a node that has not announced its own.
    pub const UNLIMITED: Self = Self::of(Space::new(u64::MAX, u64::MAX));

    /// That of a node which keeps its replicas of retained messages, and nothing as a primary.
    pub const SHORT: Self = Self { is_short: true, ..Self::of(Space::new(0, 0)) };

    /// The capacity of a node whose disk is too full for those replicas too.
    pub const LOW: Self = Self { is_low: true, ..Self::SHORT };

    /// Capacity for so many bytes.
    pub const fn of(free: Space) -> Self {
        Self { free, is_short: false, is_low: false }
    }

    pub(crate) const fn is_short(self) -> bool {
        self.is_short
    }

    pub(crate) const fn is_low(self) -> bool {
        self.is_low
    }

    pub(crate) const fn has_any(self) -> bool {
        self.covers(Space::new(1, 1))
    }

    pub(crate) const fn covers(self, need: Space) -> bool {
        !self.is_low && self.free.covers(need)
    }

    /// Whether a node that was told `sent` should hear of this capacity.
    pub(crate) const fn differs_from(self, sent: Self) -> bool {
        self.free.disk.abs_diff(sent.free.disk) > sent.free.disk / CHANGE_SHARE
            || self.free.limit.abs_diff(sent.free.limit) > sent.free.limit / CHANGE_SHARE
            || self.is_low != sent.is_low
            || self.is_short != sent.is_short
    }
}

/// The capacity of one node, and the parts of it that are reserved for chapters on their way.
#[derive(Debug)]
pub(crate) struct CapacityAccount {
    capacity: Capacity,
    reservations: BTreeMap<Chapter, (Space, Moment)>,
    reserved: Space,
}

impl CapacityAccount {
    pub(crate) const fn new() -> Self {
        Self {
            capacity: Capacity::UNLIMITED,
            reservations: BTreeMap::new(),
            reserved: Space::new(0, 0),
        }
    }

    pub(crate) const fn capacity(&self) -> Capacity {
        self.capacity
    }

    /// Takes a new announcement. Returns whether a waiting chapter may have to act on it.
    pub(crate) fn set_capacity(&mut self, capacity: Capacity) -> bool {
        let before = self.capacity;
        if before == Capacity::UNLIMITED {
            *self = Self::new(); // those reservations rest on an assumption
        }
        self.capacity = capacity;
        let has_only_shrunk = before.free.covers(capacity.free) && before != Capacity::UNLIMITED;
        !has_only_shrunk || (before.is_low, before.is_short) != (capacity.is_low, capacity.is_short)
    }

    /// Whether a chapter that needs so much space may go to the node now.
    pub(crate) fn fits(&self, chapter: &Chapter, need: Space) -> bool {
        let own = self.reservation(chapter);
        let left = self.capacity.free.minus(self.reserved.minus(own));
        !self.capacity.is_low && (own.covers(need) || left.covers(need))
    }

    /// The same once the other chapters have arrived, or have gone elsewhere.
    pub(crate) fn may_fit(&self, chapter: &Chapter, need: Space) -> bool {
        self.fits(chapter, need) || self.capacity.covers(need)
    }

    /// Reserves space for a chapter if it fits, or renews that reservation.
    pub(crate) fn reserve(&mut self, now: Moment, chapter: &Chapter, need: Space) {
        if need == Space::default()
            || self.capacity == Capacity::UNLIMITED
            || !self.fits(chapter, need)
        {
            return;
        }
        let own = self.reservation(chapter);
        let added = need.minus(own);
        self.reserved = self.reserved.plus(added);
        self.reservations.insert(chapter.clone(), (own.plus(added), now + RESERVATION_LIFETIME));
    }

    /// Ends the reservations that were not renewed. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Moment) -> bool {
        let before = self.reservations.len();
        self.reservations.retain(|_, (_, until)| now < *until);
        self.reserved = self.reservations.values().fold(Space::default(), |sum, it| sum.plus(it.0));
        self.reservations.len() < before
    }

    fn reservation(&self, chapter: &Chapter) -> Space {
        self.reservations.get(chapter).map(|(space, _)| *space).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use grapevine_gossip::NodeId;
    use grapevine_protocol::TopicName;

    use super::*;

    fn chapter(number: u32) -> Chapter {
        Chapter { topic: TopicName::new("t").unwrap(), writer: NodeId(1), epoch: 1, number }
    }

    #[test]
    fn a_chapter_keeps_its_space_while_it_arrives_and_no_other_gets_it() {
        let (need, start) = (Space::new(60, 0), Moment(0));
        let mut account = CapacityAccount::new();
        account.set_capacity(Capacity::of(Space::new(100, 0)));
        account.reserve(start, &chapter(1), need);
        assert!(!account.fits(&chapter(2), need) && account.may_fit(&chapter(2), need));

        account.set_capacity(Capacity::of(Space::new(0, 0)));
        assert!(account.fits(&chapter(1), need) && !account.may_fit(&chapter(2), need));

        account.set_capacity(Capacity::of(Space::new(100, 0)));
        assert!(account.expire(start + RESERVATION_LIFETIME));
        assert!(account.fits(&chapter(2), need));
    }
}
