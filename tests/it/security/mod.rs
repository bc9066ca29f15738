//! Certificates, secrets, permissions and the keys of gossip.

mod auth;
mod certificates;
mod gossip_keys;
mod guards;
mod hidden_keys;
mod http_auth;
