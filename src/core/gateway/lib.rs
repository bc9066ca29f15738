//! The decisions for a consumer that gets messages from several nodes, without I/O.
//!
//! [`Credits`] shares the consumer's RDY among the nodes. A gateway and the Rust client use it.
//! [`InFlightTable`] adds what only a gateway needs: which node has which message, and which
//! messages go back. [`LostMembers`] says when a leg must end, and [`Departure`] when a consumer
//! must go to another gateway. [`wanted_nodes()`] says which legs a consumer at a node's own port
//! gets, and [`LookupNotes`] whether it has asked a lookup. The simulator runs them all.

mod credits;
mod departure;
mod in_flight_table;
mod lookup_notes;
mod lost_members;
mod wanted_nodes;

pub use credits::{Credits, NodeId, ReadyUpdate, Terms, VISIT};
pub use departure::{CUT_OFF_IDLE_MAX, Departure, Verdict};
pub use in_flight_table::{InFlightTable, Step, Timeouts, UNLISTED_IDLE_MAX};
pub use lookup_notes::{LookupNotes, NOTE_AFTER_MAX, caller_address, listed_in_note, noted_nodes};
pub use lost_members::{CONNECT_MAX, LostMembers, MEMBERS_INTERVAL, SeenMember};
pub use wanted_nodes::{
    Home, LATE_TIME, LookupConsumer, MemberId, SMALL_TOPIC_NODES, leg_creates_channel,
    ready_of_legs, wanted_nodes,
};
