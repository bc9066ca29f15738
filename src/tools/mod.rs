//! NSQ's tools, and Grapevine's own. Each is `grapevine <name>`; NSQ's can also be links.

mod any_node;
mod bench;
mod changes;
mod check;
pub(crate) mod command_line;
mod dead;
mod forward;
mod key;
mod links;
mod lookup;
mod members;
mod nsq_stat;
mod nsq_tail;
mod nsq_to_file;
mod nsq_to_http;
mod nsq_to_nsq;
pub(crate) mod nsqadmin;
mod patience;
mod peek;
mod plan;
mod policy;
mod publish;
mod replay;
mod secret;
mod servers;
mod status;
mod survey;
mod table;
mod to_nsq;

use std::process::ExitCode;

use clap::{Command, CommandFactory};

use command_line::{command_of_nsq, read, read_own};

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

/// A list of commands. `$read` reads the flags of each, and `$command` describes them.
macro_rules! tools {
    ($read:ident, $command:ident: $($name:literal $flags:ty, $main:path, $about:literal;)*) => {
        &[$(Tool {
            name: $name,
            about: $about,
            flags: $command::<$flags>,
            main: |args| $read::<$flags>(args).map_or_else(|code| code, $main),
        }),*]
    };
}

/// The tools of NSQ.
pub(crate) const OF_NSQ: &[Tool] = tools! { read, command_of_nsq:
    "nsq_stat" nsq_stat::StatFlags, nsq_stat::main, "print a table of one channel over all nodes";
    "nsq_tail" nsq_tail::TailFlags, nsq_tail::main, "print messages as they come";
    "nsq_to_file" nsq_to_file::ToFileFlags, nsq_to_file::main, "write messages to files";
    "nsq_to_http" nsq_to_http::ToHttpFlags, nsq_to_http::main,
        "send each message of a topic as an HTTP request";
    "nsq_to_nsq" nsq_to_nsq::CopyFlags, nsq_to_nsq::main, "copy topics to other nodes";
};

/// The tools of NSQ that read their flags in another way.
pub(crate) const MORE_OF_NSQ: &[Tool] = &[
    Tool {
        name: "to_nsq",
        about: "publish the lines of standard input",
        flags: command_of_nsq::<to_nsq::ToNsqFlags>,
        main: to_nsq::main,
    },
    Tool {
        name: "nsqadmin",
        about: "show topics, channels and nodes in a browser, and change them",
        flags: command::<nsqadmin::NsqadminOptions>,
        main: nsqadmin::main,
    },
];

/// The tools that only Grapevine has.
pub(crate) const OWN: &[Tool] = tools! { read_own, command:
    "status" status::StatusFlags, status::main,
        "say what is wrong in the cluster; show its nodes and deepest channels";
    "members" members::MembersFlags, members::members,
        "list all members, or forget one that will not return (members forget NODE)";
    "drain" members::DrainFlags, members::drain,
        "let a node refuse publishers, so that consumers empty it";
    "lookup" lookup::LookupFlags, lookup::main, "show which nodes have a topic";
    "pub" publish::PubFlags, publish::main, "publish one message";
    "peek" peek::PeekFlags, peek::main,
        "show messages of a channel on all nodes, and leave them there";
    "seek" changes::SeekFlags, changes::seek,
        "move a channel on all nodes, to get old messages again or skip some";
    "pause" changes::PauseFlags, changes::pause,
        "stop the delivery of a topic or channel on all nodes";
    "resume" changes::ResumeFlags, changes::resume, "end a pause on all nodes";
    "empty" changes::EmptyFlags, changes::empty,
        "drop the messages of a topic or channel on all nodes, after counting them";
    "delete" changes::DeleteFlags, changes::delete,
        "delete a topic or channel on all nodes, after counting its messages";
    "dead" dead::DeadFlags, dead::main,
        "handle the dead letters of a channel (dead list, return, drop, make)";
    "policy" policy::PolicyFlags, policy::main,
        "show or change the policies of all nodes (policy get, set, edit, remove)";
    "check" check::CheckFlags, check::main,
        "say what is damaged in the data path of a stopped node, and mend it";
    "bench" bench::BenchFlags, bench::main, "measure any nsqd, or two side by side";
    "key" key::KeyFlags, key::main,
        "make a key for gossip, or show which nodes have which (key new, key status)";
    "links" links::LinksFlags, links::main,
        "make links named like NSQ's programs, in a folder of your PATH";
};

fn command<T: CommandFactory>() -> Command {
    T::command()
}
