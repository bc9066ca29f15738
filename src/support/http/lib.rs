//! The HTTP server that all of NSQ's programs share.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! [`Routes`] declares paths. [`Api`] answers requests as Go's NSQ does, wrong paths and methods
//! included. [`serve_connection`] speaks HTTP/1 over one byte stream. This package accepts no
//! connections and spawns no tasks; the program does.

mod access;
mod answer;
mod body;
mod body_parameters;
mod compression;
mod events;
mod framing;
mod gate;
mod handler;
mod journal;
mod lookup_source;
mod origin;
mod path;
mod presence;
mod proxy;
mod query;
mod reason;
mod refusal;
mod repeats;
mod requests;
mod routes;
mod serve;
mod target;
mod tls_requirement;

pub use access::{AUTH_TIME_MAX, Guard, Identity, Need};
pub use answer::{ApiError, Outcome, empty, json, plain, text, v1_json_text};
pub use body::{BodyError, UNREAD_BODY_BYTES_MAX, content_length, discard, read_body};
pub use body_parameters::parameters_in_body;
pub use events::{EVENT_STREAM, Events};
pub use framing::HEADER_BYTES_MAX;
pub use gate::Gate;
pub use lookup_source::{LookupSource, TopicWatch};
pub use origin::{CROSS_SITE_REQUEST, is_cross_site};
pub use presence::Presence;
pub use proxy::forwarded_prefix;
pub use query::Query;
pub use reason::{REASON_HEADER, Reasons, with_reason};
pub use repeats::SingleValued;
pub use routes::{Api, Remote, Routes};
pub use serve::{CONNECTIONS_MAX, serve_connection};
