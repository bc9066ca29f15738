//! Grapevine: NSQ without the lookup tier.
//!
//! The program is [`cli`]. The library is internal: any release may change its items.
//!
//! Each module imports only from the rows below its own, and from the packages:
//!
//! | modules | hold |
//! |---|---|
//! | `cli` | the table of commands, and the commands that need it or a node |
//! | `node`, `tools` | the servers; the clients. They do not know each other |
//! | `import` | the import of a stock nsqd's data path |
//! | `logging`, `process`, `startup` | the log, the limits of the process, start-up progress |
//! | `terminal` | stdout, stderr and exit codes |

pub mod cli;
pub mod import;
mod logging;
pub mod node;
mod process;
pub mod startup;
mod terminal;
mod tools;
