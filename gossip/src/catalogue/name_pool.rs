//! One copy of each name for all node states. In a fleet, hundreds of them have the same names.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::node_state::{Key, Name, Op};

/// A pool of up to this many names is never searched for unused ones.
const SWEEP_MIN: usize = 64;

/// The names that keys use, and some that they have used.
#[derive(Debug, Default)]
pub(super) struct NamePool {
    names: BTreeSet<Name>,
    /// The number of names that the last sweep has kept.
    kept: usize,
}

impl NamePool {
    /// The same key with the pool's names.
    pub(super) fn key(&mut self, key: &Key) -> Key {
        let topic = self.name(&key.topic);
        let channel = self.name(&key.channel);
        Key { topic, producer: key.producer, channel }
    }

    /// The same writes with the pool's names.
    pub(super) fn ops(&mut self, ops: &[Op]) -> Vec<Op> {
        let shared = |op: &Op| Op { ver: op.ver, key: self.key(&op.key), value: op.value.clone() };
        ops.iter().map(shared).collect()
    }

    fn name(&mut self, name: &Name) -> Name {
        if let Some(known) = self.names.get(name) {
            return Arc::clone(known);
        }
        // A sweep at each doubling costs a constant time for each new name.
        if self.names.len() >= SWEEP_MIN.max(2 * self.kept) {
            self.names.retain(|name| Arc::strong_count(name) > 1);
            self.kept = self.names.len();
        }
        // The caller's copy may be in another pool, where neither would ever look unused.
        let own_copy = Name::from(&**name);
        self.names.insert(Arc::clone(&own_copy));
        own_copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_state::ProducerId;

    #[test]
    fn keys_share_a_name_for_as_long_as_one_of_them_has_it() {
        let mut pool = NamePool::default();
        let first = pool.key(&Key::new(ProducerId(1), "orders", "audit"));
        for pod in 0..10_000 {
            pool.key(&Key::new(ProducerId(1), "orders", &format!("pod-{pod}#ephemeral")));
            assert!(pool.names.len() <= SWEEP_MIN);
        }
        let second = pool.key(&Key::new(ProducerId(2), "orders", "audit"));
        assert!(Arc::ptr_eq(&first.topic, &second.topic));
        assert!(Arc::ptr_eq(&first.channel, &second.channel));
    }
}
