//! How nodes and clients find each other, and what holds for a whole cluster.

mod discovery;
mod drain;
mod drain_backlog;
mod fleet;
mod forget;
mod late_channels;
mod lookup_consumers;
mod lookupd;
mod message_ids;
mod missed_channels;
mod missed_requests;
mod names;
mod older_members;
pub(crate) mod partition;
mod pauses;
mod stock;
mod unknown_topics;
mod watch;
