//! The commands of the program, and the tools that replace those of NSQ.

mod archive;
mod bench;
mod cluster;
mod forwarders;
mod migration;
mod partial_views;
mod spellings;
mod test_cluster;
mod tools;
