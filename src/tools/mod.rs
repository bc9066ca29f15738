//! NSQ's tools, and Grapevine's own. Each is `grapevine <name>`; NSQ's can also be links.

mod any_node;
mod bench;
mod changes;
mod check;
pub(crate) mod command_line;
mod forward;
mod key;
mod links;
mod lookup;
mod nsq_stat;
mod nsq_tail;
mod nsq_to_file;
mod nsq_to_http;
mod nsq_to_nsq;
pub(crate) mod nsqadmin;
mod peek;
mod replay;
mod secret;
mod servers;
mod status;
mod table;
mod to_nsq;

use std::process::ExitCode;

use clap::{Command, CommandFactory as _};

use command_line::command_of_nsq;

/// A command of this program.
pub(crate) struct Tool {
    /// The word after `grapevine`. For NSQ's programs it is also the name of a link.
    pub(crate) name: &'static str,
    /// The description in the usage text.
    pub(crate) about: &'static str,
    /// Its flags.
    pub(crate) flags: fn() -> Command,
    /// Runs the command with the words after its name.
    pub(crate) main: fn(Vec<String>) -> ExitCode,
}

/// The tools of NSQ.
pub(crate) const OF_NSQ: &[Tool] = &[
    Tool {
        name: "nsq_stat",
        about: "print a table of one channel over all nodes",
        flags: command_of_nsq::<nsq_stat::Flags>,
        main: nsq_stat::main,
    },
    Tool {
        name: "nsq_tail",
        about: "print messages as they come",
        flags: command_of_nsq::<nsq_tail::Flags>,
        main: nsq_tail::main,
    },
    Tool {
        name: "nsq_to_file",
        about: "write messages to files",
        flags: command_of_nsq::<nsq_to_file::Flags>,
        main: nsq_to_file::main,
    },
    Tool {
        name: "nsq_to_http",
        about: "send each message of a topic as an HTTP request",
        flags: command_of_nsq::<nsq_to_http::Flags>,
        main: nsq_to_http::main,
    },
    Tool {
        name: "nsq_to_nsq",
        about: "copy topics to other nodes",
        flags: command_of_nsq::<nsq_to_nsq::Flags>,
        main: nsq_to_nsq::main,
    },
    Tool {
        name: "to_nsq",
        about: "publish the lines of standard input",
        flags: command_of_nsq::<to_nsq::Flags>,
        main: to_nsq::main,
    },
    Tool {
        name: "nsqadmin",
        about: "show topics, channels and nodes in a browser, and change them",
        flags: nsqadmin::NsqadminOptions::command,
        main: nsqadmin::main,
    },
];

/// The tools that only Grapevine has.
pub(crate) const OWN: &[Tool] = &[
    Tool {
        name: "status",
        about: "show the cluster: nodes, their health, the deepest channels",
        flags: status::Flags::command,
        main: status::main,
    },
    Tool {
        name: "lookup",
        about: "show which nodes have a topic",
        flags: lookup::Flags::command,
        main: lookup::main,
    },
    Tool {
        name: "peek",
        about: "show messages of a channel on all nodes, and leave them there",
        flags: peek::PeekFlags::command,
        main: peek::peek,
    },
    Tool {
        name: "seek",
        about: "move a channel on all nodes, to get old messages again or skip some",
        flags: changes::SeekFlags::command,
        main: changes::seek,
    },
    Tool {
        name: "empty",
        about: "drop the messages of a topic or channel on all nodes, after counting them",
        flags: changes::EmptyFlags::command,
        main: changes::empty,
    },
    Tool {
        name: "delete",
        about: "delete a topic or channel on all nodes, after counting its messages",
        flags: changes::DeleteFlags::command,
        main: changes::delete,
    },
    Tool {
        name: "check",
        about: "say what is damaged in the data path of a stopped node, and mend it",
        flags: check::Flags::command,
        main: check::main,
    },
    Tool {
        name: "bench",
        about: "measure any nsqd, or two side by side",
        flags: bench::Flags::command,
        main: bench::main,
    },
    Tool {
        name: "key",
        about: "make a key for gossip, or show which nodes have which (key new, key status)",
        flags: key::Flags::command,
        main: key::main,
    },
    Tool {
        name: "links",
        about: "make links named like NSQ's programs, in a folder of your PATH",
        flags: links::Flags::command,
        main: links::main,
    },
];
