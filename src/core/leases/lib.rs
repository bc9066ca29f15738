//! Keeps a running job with its worker while its message moves to another node.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! Before a planned move, a node turns each delivery into a [`JobLease`]. That has three parties:
//!
//! - The node that has the message *holds* it. It defers the message until the lease's deadline, so
//!   the message moves like any other that waits.
//! - The end of the worker's connection has the lease among its [`WorkerLeases`]. It turns the
//!   worker's answers into new states of the lease. That is the old node, or the worker's gateway.
//! - Every node has a [`LeaseTable`], and is sent each new state. So it does not matter where the
//!   message is when the answer comes, or whether it is between two nodes.
//!
//! Leases are only in memory. If one is lost, its job runs again after the deadline.

mod job_lease;
mod table;
mod wire_fields;
mod worker_leases;

pub use job_lease::{Answer, Deadlines, Disconnect, JobLease, Outcome, Owner, WireLease};
pub use table::{LeaseTable, Merged};
pub use worker_leases::WorkerLeases;
