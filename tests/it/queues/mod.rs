//! What queues offer beyond NSQ: policies, order, dead letters and retention.

mod consumers;
mod incidents;
mod old_replays;
mod order;
mod policies;
pub(crate) mod rejection;
mod retention;
mod retention_space;
mod search;
