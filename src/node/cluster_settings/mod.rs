//! Settings that are the same on every node: policies, pauses and replication factors.

pub(crate) mod pauses;
pub(crate) mod policies;
