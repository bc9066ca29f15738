//! The decisions for a consumer that gets messages from several nodes, without I/O.
//!
//! [`Credits`] shares the consumer's RDY among the nodes. A gateway and the Rust client use it.
//! [`InFlightTable`] adds what only a gateway needs: which node has which message, and which
//! messages go back. The simulator runs both.

mod credits;
mod in_flight_table;

pub use credits::{Credits, NodeId, ReadyUpdate, Terms, VISIT};
pub use in_flight_table::{InFlightTable, Step, Timeouts, UNLISTED_IDLE_MAX};
