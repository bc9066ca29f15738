//! The decisions for a consumer that gets messages from several nodes, without I/O.
//!
//! [`Credits`] shares the consumer's RDY among the nodes. A gateway and the Rust client use it.
//! [`InFlightTable`] adds what only a gateway needs: which node has which message, and which
//! messages go back. [`LostMembers`] says when a leg must end. The simulator runs them all.

mod credits;
mod in_flight_table;
mod lost_members;

pub use credits::{Credits, NodeId, ReadyUpdate, Terms, VISIT};
pub use in_flight_table::{InFlightTable, Step, Timeouts, UNLISTED_IDLE_MAX};
pub use lost_members::{CONNECT_MAX, LostMembers, MEMBERS_INTERVAL, SeenMember};
