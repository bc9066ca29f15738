//! Grapevine: NSQ without the lookup tier.
//!
//! This is the command line: the table of commands, and the commands that need it or a node. The
//! servers are in `grapevine_node`, and the clients in `grapevine_tools`.

pub mod cli;
