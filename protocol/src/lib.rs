//! The protocol that all parts of Grapevine use: names, commands, frames, IDENTIFY and JSON
//! documents. Also decodes the text of users' files.
//!
//! This crate has no I/O, no clock and no randomness. It follows NSQ 1.3.0.
//!
//! Its errors are those of nsqd, byte for byte. The tests of errors and of the decoder check that,
//! and so does `tests/it/protocol/wire.rs`.

mod auth;
mod command;
mod decoder;
pub mod documents;
mod duration;
mod error;
pub mod frame;
mod go_json;
mod identify;
mod lookup_command;
mod message_id;
mod moment;
mod mpub;
mod name;
mod publish_failure;
pub mod request;
mod text_file;

pub use auth::{AuthAnswer, AuthGrant, Authorization, auth_response};
pub use command::{ClientState, Command, Gate, Limits};
pub use decoder::{Decoded, Decoder, LINE_BYTES_MAX};
pub use duration::{DurationError, go_duration, parse_duration, parse_go_duration};
pub use error::{ClientError, Code, Verb, go_quote};
pub use go_json::{go_json, read_go_json};
pub use identify::{ClientSettings, Identify, Negotiated, ServerSettings, negotiate};
pub use lookup_command::{
    LOOKUP_BODY_BYTES_MAX, LOOKUP_LINE_BYTES_MAX, LookupCommand, LookupDecoded, LookupIdentity,
    MAGIC_V1, PeerInfo, decode_lookup, decode_lookup_response, lookup_response,
};
pub use message_id::{MESSAGE_ID_LEN, MessageId};
pub use moment::Moment;
pub use mpub::{Messages, parse_mpub, split_mpub_lines};
pub use name::{
    ChannelName, DEAD_SUFFIX, InvalidName, NAME_BYTES_MAX, TopicName, is_ephemeral, is_valid_name,
    stable_hash,
};
pub use publish_failure::PublishFailure;
pub use text_file::{NotUtf8, text_of_file};

/// The version that all NSQ clients, tools and nsqadmin see.
///
/// Clients compare it as a semantic version. So it starts with the NSQ release whose behaviour
/// Grapevine has.
pub const VERSION: &str = concat!("1.3.0+grapevine.", env!("CARGO_PKG_VERSION"));

/// Whether `version` is that of any release of Grapevine. Those of stock NSQ never are.
pub fn is_grapevine_version(version: &str) -> bool {
    version.contains("+grapevine")
}
