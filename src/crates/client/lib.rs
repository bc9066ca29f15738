//! A client of NSQ servers: [`Consumer`], [`Producer`], [`Lookup`], and [`Connection`] for single
//! commands.
//!
//! ```text
//! Lookup --nodes--> Consumer --connects--> Link (a task for each node)
//!                                           |  frames, many at once
//!                      Credits              v
//!                   RDY for each Link <-- Inbox --> next, next_batch --> Delivery
//!                                           ^                              |
//!                                  FIN, REQ, many in one write <-----------+
//! ```
//!
//! A gateway puts the same parts together by itself: [`Dialer`], [`Wire`], [`Nodes`], [`Credits`].
//!
//! The decisions in `core/` need no I/O and take time as an argument. All errors name the address
//! and the cause. Connections log their events with `tracing`.

mod connect;
mod connection;
mod consumer;
mod core;
mod delivery;
mod discovery;
mod error;
mod flow;
mod inbox;
mod link;
mod lookup;
mod options;
mod producer;
mod wire;

pub use core::nodes::Nodes;

pub use connect::{Dialer, OnBehalf};
pub use connection::Connection;
pub use consumer::{Consumer, Stopper, Subscription};
pub use delivery::Delivery;
pub use discovery::{Found, watch_lookup};
pub use error::ClientError;
pub use grapevine_gateway::{Credits, NodeId, ReadyUpdate, Terms, VISIT};
pub use lookup::{Lookup, TopicNodes};
pub use options::{BackoffStrategy, OptionError, Options, TlsOptions};
pub use producer::Producer;
pub use wire::Wire;

/// An older name of [`Credits`].
#[doc(hidden)]
pub type Slots = Credits;

/// An older name of [`ReadyUpdate`].
#[doc(hidden)]
pub type Order = ReadyUpdate;
