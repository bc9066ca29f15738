//! The network layer of NSQ programs.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! - [`sockets`]: listening and connecting, as Go does it for nsqd.
//! - [`task`]: starting tasks.
//! - [`test_proxy`]: how the nodes of `grapevine cluster` reach each other.
//! - [`tls`]: certificates to trust, and to show.
//! - [`Packed`]: snappy or deflate around any stream.
//! - [`HttpClient`]: one request to an NSQ server.
//! - [`Members`]: the servers that may get a caller's secret.
//! - [`HttpPool`]: many requests to any server, over pooled connections.

mod address_hints;
mod certificate;
mod codec;
mod credentials;
mod deflate;
mod file;
mod http_client;
mod http_connection;
mod http_pool;
mod members;
mod pem;
mod snappy;
pub mod sockets;
pub mod task;
pub mod test_proxy;
pub mod tls;
mod trust;
pub mod url;

pub use address_hints::{AddressHints, connect_with_hints};
pub use certificate::common_name;
pub use codec::{Codec, Packed, Stream};
pub use credentials::{Credentials, authorization};
pub use deflate::Deflate;
pub use http_client::{
    Answer, CONSUMER_AGENT, HttpClient, HttpError, Limits, ONLY_LOOKS_HEADER, TLS_HEADER,
};
pub use http_pool::HttpPool;
pub use members::{MemberAddresses, MemberAnswers, MemberSource, Members};
pub use snappy::Snappy;
