//! The node: sockets, clocks and tasks around the cores, with their start and their ordered stop.
//!
//! It has eight areas. `tcp` and `http` serve clients, `lookup` tells them where topics are,
//! `gateway` reaches the other nodes for them, `forward` takes their publishes to a topic's home,
//! `replication` keeps replicas elsewhere, `history` records the last day, and `upkeep` does the
//! regular work. All reach the topics through the [`Registry`].

mod backup;
mod forward;
mod gateway;
mod history;
pub(crate) mod http;
mod listener;
mod listeners;
pub(crate) mod lookup;
pub(crate) mod preflight;
mod registry;
mod replication;
mod settings;
pub(crate) mod stalls;
mod start;
mod stop;
mod tcp;
mod topic;
mod upkeep;

pub(crate) use backup::Contents;
pub use gateway::program::run_gateway;
pub use listener::Listener;
pub use lookup::cluster::ClusterLink;
pub use lookup::lookupd::Lookupds;
pub use lookup::nsqlookupd::run_lookupd;
pub use registry::{Registry, RegistryOptions};
pub use replication::ReplicationOptions;
pub use start::{Node, StartError, run};
pub use tcp::client::{Client, Wake};
pub use tcp::upgrade::{Layers, TlsFacts};
pub use topic::{StoreError, Stored, Topic};
pub(crate) use upkeep::handles::process_limit;
pub use upkeep::health::{Health, Task};
pub(crate) use upkeep::policies::stored as stored_policies;
pub use upkeep::timer_task::TimerTask;
