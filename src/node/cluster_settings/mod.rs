//! Brings the settings of the cluster to this node: from other nodes, from the data path, and from
//! `-policy-file`. The table itself is [`ClusterSettings`], and the executor applies it.
//!
//! [`ClusterSettings`]: grapevine_replication::ClusterSettings

mod fetch;
pub(crate) mod horizon;
mod merge;
pub(crate) mod policies;
pub(crate) mod policy_file;
mod sections;
pub(crate) mod share;
