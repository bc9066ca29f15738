//! NSQ's protocols over TCP and HTTP, and the clients that speak them.

mod client;
mod crowds;
mod delivery;
mod differences;
mod handles;
mod http;
mod interop;
mod large_bodies;
mod refusals;
mod upgrade;
mod wire;
