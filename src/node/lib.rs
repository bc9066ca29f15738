//! The node: sockets, clocks and tasks around the cores, with their start and their ordered stop.
//!
//! Its modules have floors: topics and the [`Registry`] below, work between nodes above them, then
//! TCP and HTTP, then the start and the stop. `tests/it/tidy/node_floors.rs` lists them.

mod background;
mod backup;
mod client;
mod cluster_link;
mod cluster_settings;
mod crashes;
mod disk_space;
mod drain;
mod exchange;
mod forward;
mod gateway;
mod handles;
mod health;
mod history;
mod http;
mod http_publishers;
mod import;
mod listener;
mod lookup;
mod node;
mod peer_reports;
mod registry;
mod replicas;
mod replication;
mod stalls;
mod start;
mod startup;
mod statistics;
mod statsd;
mod stop;
mod tcp;
mod topic;
mod troubles;

pub use backup::{Contents, Inventory};
pub use client::{Client, Layers, TlsFacts, Wake};
pub use cluster_link::ClusterLink;
pub use cluster_link::lookupd::Lookupds;
pub use cluster_settings::policies::stored as stored_policies;
pub use health::{Health, Task};
pub use import::{ImportError, ImportLimits, import_data_path};
pub use listener::Listener;
pub use node::Node;
pub use registry::shared_log::recover_shared_log;
pub use registry::{Registry, RegistryOptions};
pub use replicas::ReplicationOptions;
pub use stalls::runtime;
pub use start::gateway::run_gateway;
pub use start::nsqlookupd::run_lookupd;
pub use start::{StartError, preflight, run};
pub use startup::Startup;
pub use topic::{PendingAck, StoreError, Topic};
