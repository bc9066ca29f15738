//! The table of tools: the name, the flags and the function of each.

use std::process::ExitCode;

use clap::{Command, CommandFactory};
use grapevine_admin_server::NsqadminOptions;
use grapevine_config::flag_groups::{OF_COMMAND, grouped};
use grapevine_tools::any_node::AnyNode;
use grapevine_tools::command_line::{NoFlags, NsqTool, command_of_nsq, read, start};
use grapevine_tools::plan::ChangeFlags;
use grapevine_tools::{
    backup, bench, changes, create, dead, jobs, key, lookup, members, nsq_stat, nsq_tail,
    nsq_to_file, nsq_to_http, nsq_to_nsq, peek, policy, publish, rebalance, status, subscribe,
    to_nsq, topics,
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
        main: |args| start(&to_nsq::ToNsqFlags::command().name("to_nsq"), args, to_nsq::main),
    },
    Tool {
        name: "nsqadmin",
        about: "serve the web admin for topics, channels and nodes",
        flags: NsqadminOptions::command,
        main: server::nsqadmin,
    },
];

/// The flags of one of Grapevine's own commands, as its help presents them.
fn described<T: CommandFactory>(usage: &'static str, examples: &[&str]) -> Command {
    grouped(T::command(), OF_COMMAND).name(usage).before_help(examples.join("\n"))
}

/// A list of commands, each with its name, usage line, flags, function, description and examples.
macro_rules! tools {
    ($($name:literal $usage:literal $flags:ty, $main:path, $about:literal, $examples:expr;)*) => {
        &[$(Tool {
            name: $name,
            about: $about,
            flags: || described::<$flags>($usage, &$examples),
            main: |args| start::<$flags>(&described::<$flags>($usage, &$examples), args, $main),
        }),*]
    };
}

/// The tools that only Grapevine has.
pub(super) const OWN: &[Tool] = tools! {
    "pub" "grapevine pub [flags] TOPIC [BODY]" publish::PubFlags, publish::main,
        "publish one message",
        ["grapevine pub orders 'order 17'", "grapevine pub -delay=10m reminders 'call back'"];
    "sub" "grapevine sub [flags] TOPIC[/CHANNEL]" subscribe::SubFlags, subscribe::main,
        "consume a channel and print its messages, or watch a topic",
        ["grapevine sub orders/billing", "grapevine sub -n=5 -json orders/billing"];
    "topics" "grapevine topics [flags]" AnyNode, topics::main,
        "list all topics and channels with their waiting messages",
        ["grapevine topics"];
    "create" "grapevine create [flags] TOPIC[/CHANNEL]" AnyNode, create::main,
        "create a topic or channel",
        ["grapevine create orders/billing"];
    "lookup" "grapevine lookup [flags] TOPIC" AnyNode, lookup::main,
        "show which nodes have a topic",
        ["grapevine lookup orders"];
    "peek" "grapevine peek [flags] TOPIC[/CHANNEL]" peek::PeekFlags, peek::main,
        "show messages of a topic or channel without consuming them",
        ["grapevine peek orders/billing", "grapevine peek -contains='order 17' orders/billing"];
    "seek" "grapevine seek [flags] TOPIC/CHANNEL POSITION" changes::SeekFlags, changes::seek,
        "move a channel's position, to replay messages or skip them",
        ["grapevine seek orders/billing 90m", "grapevine seek -dry-run orders/billing oldest"];
    "pause" "grapevine pause [flags] TOPIC[/CHANNEL]" ChangeFlags, changes::pause,
        "pause the delivery of a topic or channel on all nodes",
        ["grapevine pause orders/billing"];
    "resume" "grapevine resume [flags] TOPIC[/CHANNEL]" ChangeFlags, changes::resume,
        "resume a paused topic or channel on all nodes",
        ["grapevine resume orders/billing"];
    "empty" "grapevine empty [flags] TOPIC[/CHANNEL]" ChangeFlags, changes::empty,
        "drop the messages of a topic or channel on all nodes, after confirmation",
        ["grapevine empty -dry-run orders/billing", "grapevine empty orders/billing"];
    "delete" "grapevine delete [flags] TOPIC[/CHANNEL]" ChangeFlags, changes::delete,
        "delete a topic or channel on all nodes, after confirmation",
        ["grapevine delete orders/billing"];
    "retry" "grapevine retry [flags] TOPIC/CHANNEL" jobs::JobFlags, jobs::retry,
        "run the jobs that wait after a failure now",
        ["grapevine retry -dry-run orders/billing", "grapevine retry orders/billing"];
    "cancel" "grapevine cancel [flags] TOPIC/CHANNEL" jobs::JobFlags, jobs::cancel,
        "remove waiting and deferred jobs for good, after confirmation",
        [
            "grapevine cancel -id=17f3a0c2b4d5e000 orders/billing",
            "grapevine cancel -dry-run -contains=customer-42 orders/billing",
        ];
    "dead" "grapevine dead list|return|drop|make [flags] TOPIC/CHANNEL" dead::DeadFlags, dead::main,
        "list, retry or drop the failed messages (dead letters) of a channel",
        [
            "grapevine dead list orders/billing",
            "grapevine dead return -reason=max_attempts orders/billing",
            "grapevine dead make -id=17f3a0c2b4d5e000 -reason='blocks its key' orders/billing",
        ];
    "policy" "grapevine policy get|set FILE|edit|remove [flags]" ChangeFlags, policy::main,
        "show or change the policies, which set limits, retention and attempts",
        ["grapevine policy get", "grapevine policy edit", "grapevine policy set policies.toml"];
    "status" "grapevine status" status::StatusFlags, status::main,
        "report the cluster's problems, its nodes and its fullest channels",
        ["grapevine status", "grapevine status -wait -timeout=10m"];
    "members" "grapevine members [forget NODE] [flags]" members::MembersFlags, members::members,
        "list all nodes, or forget those that will not return",
        ["grapevine members", "grapevine members forget n2:4151", "grapevine members forget -down"];
    "drain" "grapevine drain [flags] NODE" members::DrainFlags, members::drain,
        "move all messages off a node, so that it can be removed",
        ["grapevine drain -wait n2:4151", "grapevine drain -undo n2:4151"];
    "rebalance" "grapevine rebalance [flags]" ChangeFlags, rebalance::main,
        "spread the homes of topics evenly, as after adding nodes",
        ["grapevine rebalance -dry-run", "grapevine rebalance"];
    "backup" "grapevine backup [flags] [NODE...]" backup::BackupFlags, backup::main,
        "back up all nodes or the named ones while they run, and fetch the archives",
        ["grapevine backup -output=backups/monday -remove"];
    "restore" "grapevine restore [flags] ARCHIVE DATA_PATH" restore::RestoreFlags, restore::main,
        "restore a backup into the data path of a stopped node",
        ["grapevine restore -replace backups/monday/n1_4151-*.tar /var/lib/grapevine"];
    "check" "grapevine check [flags] DATA_PATH|CONFIG_FILE" check::CheckFlags, check::main,
        "check a config file, a backup, or the data path of a stopped node",
        ["grapevine check /etc/grapevine/grapevine.toml", "grapevine check /var/lib/grapevine"];
    "bench" "grapevine bench" bench::BenchFlags, bench::main,
        "benchmark any nsqd, or two side by side",
        ["grapevine nsqd -data-path=\"$(mktemp -d)\" & sleep 1; grapevine bench; kill $!"];
    "key" "grapevine key new|status" key::KeyFlags, key::main,
        "create a key that encrypts gossip, or show the keys in use",
        ["grapevine key new >keys.toml", "grapevine key status"];
    "links" "grapevine links DIRECTORY" NoFlags, links::main,
        "create symbolic links named like NSQ's programs, in a directory of your PATH",
        ["grapevine links ~/bin"];
    "man" "grapevine man DIRECTORY" NoFlags, manual::man,
        "write the manual pages of all commands to a directory",
        ["grapevine man ~/.local/share/man/man1"];
    "completions" "grapevine completions bash|zsh|fish" NoFlags, manual::completions,
        "print a completion script for bash, zsh or fish",
        ["source <(grapevine completions bash)"];
};
