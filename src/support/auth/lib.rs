//! Rules for what clients may do over TCP and HTTP.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! [`AuthFile`] holds the clients of `-auth-file`, and [`Permissions`] says what one of them may
//! do. [`http_auth`] applies the rules to HTTP requests. A node applies them to TCP commands.
//!
//! `permit.rs` has the rules. The node asks the auth file and the auth servers in
//! `src/node/tcp/auth/`.

mod file;
pub mod http_auth;
mod permit;
mod reload;
mod roles;
mod secret;

pub use file::{Client, Digest};
pub use permit::{BadGrant, Compiled, Permissions};
pub use reload::AuthFile;
pub use roles::Roles;
pub use secret::Secret;
