//! Rules for what clients may do over TCP and HTTP, without I/O. `node::auth` and `http_auth` apply
//! the rules.

mod file;
mod go_pattern;
mod permit;
mod roles;
mod secret;

pub(crate) use file::{AUTH_FILE_BYTES_MAX, AuthClients, Client, Digest};
pub(crate) use permit::{BadGrant, Compiled, Permissions, pattern};
pub(crate) use roles::Roles;
pub(crate) use secret::Secret;
