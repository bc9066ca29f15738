//! The table of tools: the name, the flags and the function of each.

use std::process::ExitCode;

use clap::{Command, CommandFactory};
use grapevine_admin_server::NsqadminOptions;
use grapevine_tools::any_node::AnyNode;
use grapevine_tools::command_line::{NoFlags, NsqTool, command_of_nsq, read, start};
use grapevine_tools::plan::ChangeFlags;
use grapevine_tools::{
    backup, bench, changes, create, dead, key, lookup, members, nsq_stat, nsq_tail, nsq_to_file,
    nsq_to_http, nsq_to_nsq, peek, policy, publish, status, subscribe, to_nsq, topics,
};

use super::{check, links, manual, restore, server};

/// A command of this program.
pub(super) struct Tool {
    /// The word after `grapevine`. For NSQ's programs it is also the name of a link.
    pub(super) name: &'static str,
    /// The description in the usage text.
    pub(super) about: &'static str,
    /// Its flags.
    pub(super) flags: fn() -> Command,
    /// Runs the command with the words after its name.
    pub(super) main: fn(Vec<String>) -> ExitCode,
}

const fn of_nsq<T: NsqTool>(name: &'static str, about: &'static str) -> Tool {
    let main = |args| read(args).map_or_else(|code| code, T::run);
    Tool { name, about, flags: command_of_nsq::<T>, main }
}

/// The tools of NSQ.
pub(super) const OF_NSQ: &[Tool] = &[
    of_nsq::<nsq_stat::StatFlags>("nsq_stat", "print the statistics of one channel over all nodes"),
    of_nsq::<nsq_tail::TailFlags>("nsq_tail", "print messages as they arrive"),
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
        about: "serve the web admin for topics, channels and nodes",
        flags: NsqadminOptions::command,
        main: server::nsqadmin,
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
pub(super) const OWN: &[Tool] = tools! {
    "pub" "grapevine pub [flags] TOPIC [BODY]" publish::PubFlags, publish::main,
        "publish one message";
    "sub" "grapevine sub [flags] TOPIC[/CHANNEL]" subscribe::SubFlags, subscribe::main,
        "consume a channel and print its messages, or watch a topic";
    "topics" "grapevine topics [flags]" AnyNode, topics::main,
        "list all topics and channels with their depth";
    "create" "grapevine create [flags] TOPIC[/CHANNEL]" AnyNode, create::main,
        "create a topic or channel";
    "lookup" "grapevine lookup [flags] TOPIC" AnyNode, lookup::main,
        "show which nodes have a topic";
    "peek" "grapevine peek [flags] TOPIC[/CHANNEL]" peek::PeekFlags, peek::main,
        "show messages of a topic or channel without consuming them";
    "seek" "grapevine seek [flags] TOPIC/CHANNEL POSITION" changes::SeekFlags, changes::seek,
        "move a channel's position, to replay messages or skip them";
    "pause" "grapevine pause [flags] TOPIC[/CHANNEL]" ChangeFlags, changes::pause,
        "pause the delivery of a topic or channel on all nodes";
    "resume" "grapevine resume [flags] TOPIC[/CHANNEL]" ChangeFlags, changes::resume,
        "resume a paused topic or channel on all nodes";
    "empty" "grapevine empty [flags] TOPIC[/CHANNEL]" ChangeFlags, changes::empty,
        "drop the messages of a topic or channel on all nodes, after confirmation";
    "delete" "grapevine delete [flags] TOPIC[/CHANNEL]" ChangeFlags, changes::delete,
        "delete a topic or channel on all nodes, after confirmation";
    "dead" "grapevine dead list|return|drop|make [flags] TOPIC/CHANNEL" dead::DeadFlags, dead::main,
        "list, return or drop the dead letters of a channel, or make one of a message";
    "policy" "grapevine policy get|set FILE|edit|remove [flags]" ChangeFlags, policy::main,
        "show or change limits, retention and retries (policy get, set, edit, remove)";
    "status" "grapevine status" status::StatusFlags, status::main,
        "report the cluster's problems, its nodes and its deepest channels";
    "members" "grapevine members [forget NODE] [flags]" ChangeFlags, members::members,
        "list all members, or forget one that will not return (members forget NODE)";
    "drain" "grapevine drain [flags] NODE" members::DrainFlags, members::drain,
        "make a node refuse publishes, so that consumers can empty it";
    "backup" "grapevine backup [flags] [NODE...]" backup::BackupFlags, backup::main,
        "back up all nodes or the named ones while they run, and fetch the archives";
    "restore" "grapevine restore [flags] ARCHIVE DATA_PATH" restore::RestoreFlags, restore::main,
        "make a backup the data path of a stopped node";
    "check" "grapevine check [flags] DATA_PATH|CONFIG_FILE" check::CheckFlags, check::main,
        "check or repair a backup or the data path of a stopped node, or validate a config file";
    "bench" "grapevine bench" bench::BenchFlags, bench::main,
        "benchmark any nsqd, or two side by side";
    "key" "grapevine key new|status" key::KeyFlags, key::main,
        "create a key that encrypts gossip, or show the keys in use (key new, key status)";
    "links" "grapevine links DIRECTORY" NoFlags, links::main,
        "create symbolic links named like NSQ's programs, in a directory of your PATH";
    "man" "grapevine man DIRECTORY" NoFlags, manual::man,
        "write the manual pages of all commands to a directory";
    "completions" "grapevine completions bash|zsh|fish" NoFlags, manual::completions,
        "print a completion script for bash, zsh or fish";
};
