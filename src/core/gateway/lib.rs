//! The decisions for a consumer that gets messages from several nodes, without I/O.
//!
//! [`Credits`] shares the consumer's RDY among the nodes. A gateway and the Rust client use it.
//! [`InFlightTable`] adds what only a gateway needs: which node has which message, and which
//! messages go back. [`LostMembers`] says when a leg must end, and [`Departure`] when a consumer
//! must go to another gateway. The simulator runs them all.

mod credits;
mod departure;
mod in_flight_table;
mod lost_members;

pub use credits::{Credits, NodeId, ReadyUpdate, Terms, VISIT};
pub use departure::{CUT_OFF_IDLE_MAX, Departure, Verdict};
pub use in_flight_table::{InFlightTable, Step, Timeouts, UNLISTED_IDLE_MAX};
pub use lost_members::{CONNECT_MAX, LostMembers, MEMBERS_INTERVAL, SeenMember};
