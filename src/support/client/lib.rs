//! A client of Grapevine and of NSQ, for tokio.
//!
//! - [`FailoverProducer`] publishes a [`Message`] to whichever of several nodes works.
//! - [`Producer`] publishes to one node, and leaves retries to its caller.
//! - [`Consumer`] reads a channel from all nodes, and returns each message as a [`Delivery`].
//! - [`Options`] has the settings of all three, such as TLS and the secret.
//! - [`Lookup`] finds the nodes of a topic, and [`Connection`] sends single commands.
//!
//! ```no_run
//! use grapevine_client::{
//!     ChannelName, Consumer, FailoverProducer, Message, Options, Subscription, TopicName,
//! };
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let topic = TopicName::new("orders")?;
//! let producer = FailoverProducer::new(["n1:4155", "n2:4155"], Options::default())?;
//! producer.publish(&topic, Message::new("paid").with_key("customer-7")).await?;
//!
//! let mut consumer = Consumer::start(Subscription {
//!     topic,
//!     channel: ChannelName::new("billing")?,
//!     nodes: Vec::new(),
//!     lookups: vec!["n1:4156".to_owned(), "n2:4156".to_owned()],
//!     options: Options::default(),
//!     must_reach_nodes: false,
//! })
//! .await?;
//! while let Some(delivery) = consumer.next().await {
//!     println!("{:?}", delivery.body());
//!     delivery.finish();
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The package's folder `examples` has a complete publisher and worker, with TLS and a secret.
//!
//! # Inside a consumer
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
mod failover;
mod flow;
mod inbox;
mod link;
mod lookup;
mod message;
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
pub use failover::FailoverProducer;
pub use grapevine_gateway::{Credits, NodeId, ReadyUpdate, Terms, VISIT};
pub use lookup::{Lookup, TopicNodes};
pub use message::Message;
pub use options::{BackoffStrategy, OptionError, Options, TlsOptions};
pub use producer::Producer;
pub use wire::Wire;

// These types are in the signatures above. With them here, an application needs no other package.
pub use bytes::Bytes;
pub use grapevine_net::HttpError;
pub use grapevine_net::tls::{CaCertificates, Identity, PemFile, Versions};
pub use grapevine_protocol::{ChannelName, InvalidName, MessageId, TopicName};
