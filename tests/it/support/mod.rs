//! Helpers for the tests: server processes, raw clients, a tiny HTTP client, waiting.
//!
//! `GRAPEVINE_TEST_SERVER` replaces the command that starts a node, so that a measurement can use a
//! release build.

mod auth_server;
mod certificates;
mod client;
mod cluster;
mod commands;
mod gateway;
mod http;
mod load;
mod lookupd;
mod node;
pub(crate) mod nsqd_files;
mod ports;
mod running;
mod stock;
mod system;
mod test_cluster;
mod trouble;
mod wait;

pub(crate) use auth_server::AuthServer;
pub(crate) use certificates::Certificates;
pub(crate) use client::{Frame, RawClient, command, message_body_of, mpub_body};
pub(crate) use cluster::Cluster;
pub(crate) use commands::{assert_says, policy, set_policy, tool};
pub(crate) use gateway::{GATEWAY_PORTS, gateway_address};
pub(crate) use http::{Response, connect, get, post, request, request_over};
pub(crate) use load::kill_while_publishing;
pub(crate) use lookupd::{FakeLookupd, Manner};
pub(crate) use node::{Nsqd, Outcome, command_of, refusal, run_to_exit, server_command};
pub(crate) use ports::{FixedPorts, Port};
pub(crate) use running::Running;
pub(crate) use stock::{Stock, stock_program};
pub(crate) use system::{raise_file_limit, socket_folder};
pub(crate) use test_cluster::TestCluster;
pub(crate) use trouble::Trouble;
pub(crate) use wait::{
    Deadline, LIMIT, eventually, eventually_ok, for_a_while, put_pipe, repeat_during,
};
