//! NSQ's TCP protocol: the connection and the session of each client.

pub(super) mod auth;
pub(super) mod connection;
pub(super) mod heartbeats;
pub(super) mod options;
pub(super) mod session;
pub(super) mod transport;
pub(super) mod upgrade;
