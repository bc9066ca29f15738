//! NSQ's tools, and Grapevine's own. Each is `grapevine <name>`; NSQ's can also be links.

mod any_node;
mod backlog_warning;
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
mod policy_effects;
mod publish;
mod replay;
mod secret;
pub(crate) mod servers;
mod status;
mod survey;
mod table;
mod to_nsq;

use std::process::ExitCode;

use clap::{Command, CommandFactory};

use self::any_node::AnyNode;
use self::command_line::{NoFlags, NsqTool, command_of_nsq, read, start};
use self::plan::Consent;
use crate::cli::manual;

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

const fn of_nsq<T: NsqTool>(name: &'static str, about: &'static str) -> Tool {
    let main = |args| read(args).map_or_else(|code| code, T::run);
    Tool { name, about, flags: command_of_nsq::<T>, main }
}

/// The tools of NSQ.
pub(crate) const OF_NSQ: &[Tool] = &[
    of_nsq::<nsq_stat::StatFlags>("nsq_stat", "print a table of one channel over all nodes"),
    of_nsq::<nsq_tail::TailFlags>("nsq_tail", "print messages as they come"),
    of_nsq::<nsq_to_file::ToFileFlags>("nsq_to_file", "write messages to files"),
    of_nsq::<nsq_to_http::ToHttpFlags>(
        "nsq_to_http",
        "send each message of a topic as an HTTP request",
    ),
    of_nsq::<nsq_to_nsq::CopyFlags>("nsq_to_nsq", "copy topics to other nodes"),
    Tool {
        name: "to_nsq",
        about: "publish the lines of standard input",
        flags: command_of_nsq::<to_nsq::ToNsqFlags>,
        main: |args| start("to_nsq", args, to_nsq::main),
    },
    Tool {
        name: "nsqadmin",
        about: "show topics, channels and nodes in a browser, and change them",
        flags: nsqadmin::NsqadminOptions::command,
        main: nsqadmin::main,
    },
];

/// A list of commands, each with its name, usage line, flags, function and description.
macro_rules! tools {
    ($($name:literal $usage:literal $flags:ty, $main:path, $about:literal;)*) => {
        &[$(Tool {
            name: $name,
            about: $about,
            flags: || <$flags>::command().name($usage),
            main: |args| start::<$flags>($usage, args, $main),
        }),*]
    };
}

/// The tools that only Grapevine has.
pub(crate) const OWN: &[Tool] = tools! {
    "status" "grapevine status" status::StatusFlags, status::main,
        "say what is wrong in the cluster; show its nodes and deepest channels";
    "members" "grapevine members [forget NODE] [flags]" Consent, members::members,
        "list all members, or forget one that will not return (members forget NODE)";
    "drain" "grapevine drain [flags] NODE" members::DrainFlags, members::drain,
        "let a node refuse publishers, so that consumers empty it";
    "lookup" "grapevine lookup [flags] TOPIC" AnyNode, lookup::main,
        "show which nodes have a topic";
    "pub" "grapevine pub [flags] TOPIC [BODY]" publish::PubFlags, publish::main,
        "publish one message";
    "peek" "grapevine peek [flags] TOPIC [CHANNEL]" peek::PeekFlags, peek::main,
        "show messages of a topic or channel on all nodes, and leave them there";
    "seek" "grapevine seek [flags] TOPIC CHANNEL PLACE" changes::SeekFlags, changes::seek,
        "move a channel on all nodes, to get old messages again or skip some";
    "pause" "grapevine pause [flags] TOPIC [CHANNEL]" Consent, changes::pause,
        "stop the delivery of a topic or channel on all nodes";
    "resume" "grapevine resume [flags] TOPIC [CHANNEL]" Consent, changes::resume,
        "end a pause on all nodes";
    "empty" "grapevine empty [flags] TOPIC [CHANNEL]" Consent, changes::empty,
        "drop the messages of a topic or channel on all nodes, after counting them";
    "delete" "grapevine delete [flags] TOPIC [CHANNEL]" Consent, changes::delete,
        "delete a topic or channel on all nodes, after counting its messages";
    "dead" "grapevine dead list|return|drop|make [flags] TOPIC CHANNEL" dead::DeadFlags, dead::main,
        "handle the dead letters of a channel (dead list, return, drop, make)";
    "policy" "grapevine policy get|set FILE|edit|remove [flags]" Consent, policy::main,
        "show or change the policies of all nodes (policy get, set, edit, remove)";
    "check" "grapevine check [flags] PATH" check::CheckFlags, check::main,
        "say what is damaged in the data path of a stopped node, and mend it";
    "bench" "grapevine bench" bench::BenchFlags, bench::main,
        "measure any nsqd, or two side by side";
    "key" "grapevine key new|status" key::KeyFlags, key::main,
        "make a key for gossip, or show which nodes have which (key new, key status)";
    "links" "grapevine links FOLDER" NoFlags, links::main,
        "make links named like NSQ's programs, in a folder of your PATH";
    "man" "grapevine man FOLDER" NoFlags, manual::man,
        "write manual pages of all commands to a folder";
    "completions" "grapevine completions bash|zsh|fish" NoFlags, manual::completions,
        "print what completes commands and flags in bash, zsh or fish";
};
