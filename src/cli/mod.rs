//! The command line: one program, subcommands, and links named like NSQ's tools.

mod check;
mod cluster;
mod links;
mod manual;
mod restore;
mod server;
mod tool_table;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{Command, CommandFactory as _};

use grapevine_config::{GatewayOptions, LookupdOptions, Options, ServerOptions as _, go_flags};
use grapevine_process::terminal::{self, EXIT_USAGE};
use grapevine_protocol::VERSION;

use self::tool_table::Tool;

const HELP: &str = "`grapevine help` lists the commands\n";

/// What other queues call a command, and its name here.
const SYNONYMS: [(&str, &str); 13] = [
    ("tail", "sub"),
    ("consume", "sub"),
    ("subscribe", "sub"),
    ("publish", "pub"),
    ("send", "pub"),
    ("list", "topics"),
    ("queues", "topics"),
    ("channels", "topics"),
    ("nodes", "members"),
    ("purge", "empty"),
    ("replay", "seek"),
    ("serve", "nsqd"),
    ("start", "nsqd"),
];

/// The commands by task, as the help lists them.
const TASKS: [(&str, &[&str]); 7] = [
    ("Run servers", &["nsqd", "cluster", "gateway"]),
    ("Publish and consume", &["pub", "sub", "create", "topics", "lookup"]),
    (
        "Manage queues",
        &[
            "peek", "dead", "retry", "cancel", "policy", "pause", "resume", "seek", "empty",
            "delete",
        ],
    ),
    (
        "Operate a cluster",
        &["status", "members", "drain", "rebalance", "backup", "restore", "check", "key"],
    ),
    ("Test and measure", &["simulate", "bench"]),
    (
        "Replace NSQ's other programs",
        &[
            "nsqlookupd",
            "nsqadmin",
            "nsq_stat",
            "nsq_tail",
            "nsq_to_file",
            "nsq_to_http",
            "nsq_to_nsq",
            "to_nsq",
            "links",
        ],
    ),
    ("Get help", &["help", "man", "completions", "version"]),
];

/// Servers. Links of their names start them too, as with the tools of NSQ.
const SERVERS: &[Tool] = &[
    Tool {
        name: "nsqd",
        about: "run a node: the server that stores and delivers messages",
        flags: Options::described,
        main: server::nsqd,
    },
    Tool {
        name: "nsqlookupd",
        about: "run a member that stores no messages and answers /lookup",
        flags: LookupdOptions::command,
        main: server::nsqlookupd,
    },
];

/// Commands that only `grapevine <name>` starts.
const COMMANDS: &[Tool] = &[
    Tool {
        name: "cluster",
        about: "run a temporary cluster on this machine, with faults for tests (--demo)",
        flags: cluster::ClusterFlags::command,
        main: cluster::main,
    },
    Tool {
        name: "gateway",
        about: "serve a whole cluster at one address, also one of stock nsqds",
        flags: GatewayOptions::command,
        main: server::gateway,
    },
    Tool {
        name: "simulate",
        about: "rehearse outages of your cluster (what-if), or run a scenario (run split-brain)",
        flags: grapevine_tools::what_if::simulate_flags,
        main: grapevine_tools::what_if::simulate,
    },
];

/// Commands about the program itself; listed last.
const ABOUT: &[Tool] = &[
    Tool {
        name: "help",
        about: "list the commands, or the flags of one (help COMMAND)",
        flags: || Command::new("grapevine help [COMMAND]"),
        main: help,
    },
    Tool {
        name: "version",
        about: "print the version",
        flags: || Command::new("grapevine version"),
        main: version,
    },
];

/// Prints the list of commands, or the help of the command that `words` name.
fn help(mut words: Vec<String>) -> ExitCode {
    words.retain(|word| !word.starts_with('-'));
    let Some(name) = words.first() else {
        terminal::out(&usage());
        return ExitCode::SUCCESS;
    };
    let Some(tool) = commands().find(|tool| tool.name == name) else { return unknown(name) };
    let command = (tool.flags)();
    // The simulator has subcommands, and clap's own help for each.
    if command.has_subcommands() {
        words.remove(0);
        words.push("--help".to_owned());
        return (tool.main)(words);
    }
    terminal::out(&format!("{}: {}\n\n{}", tool.name, tool.about, go_flags::usage(&command)));
    ExitCode::SUCCESS
}

/// Reports a command that does not exist.
fn unknown(command: &str) -> ExitCode {
    let names: Vec<String> = commands().map(|tool| tool.name.to_owned()).collect();
    let hint = match SYNONYMS.iter().find(|(word, _)| *word == command) {
        Some((_, name)) => format!("; did you mean {name}?"),
        None => grapevine_config::did_you_mean(command, &names),
    };
    terminal::err(&format!("grapevine: there is no command {command:?}{hint}\n{HELP}"));
    ExitCode::from(EXIT_USAGE)
}

fn version(_: Vec<String>) -> ExitCode {
    let own = env!("CARGO_PKG_VERSION");
    terminal::out(&format!("grapevine v{own} (nsqd v{VERSION})\n"));
    ExitCode::SUCCESS
}

/// All commands that can follow `grapevine`.
fn commands() -> impl Iterator<Item = &'static Tool> {
    linked().chain(COMMANDS).chain(tool_table::OWN).chain(ABOUT)
}

/// Programs that a link of their name starts too.
fn linked() -> impl Iterator<Item = &'static Tool> {
    SERVERS.iter().chain(tool_table::OF_NSQ)
}

fn usage() -> String {
    let mut text = "\
Grapevine: a durable, distributed message queue without a coordinator, compatible with NSQ.

Usage: grapevine <command> [flags]
"
    .to_owned();
    for (task, names) in TASKS {
        text.push_str(&format!("\n{task}:\n"));
        let tools = names.iter().filter_map(|name| commands().find(|tool| tool.name == *name));
        for Tool { name, about, .. } in tools {
            text.push_str(&format!("  {name:<12} {about}\n"));
        }
    }
    text.push_str("\n`grapevine help COMMAND` shows the examples and flags of a command.\n");
    text.push_str("To see a cluster at work, run `grapevine cluster --nodes 3 --demo`.\n");
    text
}

/// Runs the command in `args`, which begin with the program's name.
///
/// A link named `nsqd` starts `grapevine nsqd`; the same holds for every program of NSQ. The exit
/// code is 0 after a clean stop, 1 after a failure, 2 for a bad command line.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    if let Some(code) = cluster::begin_as_child() {
        return code;
    }
    let mut words = Vec::new();
    for arg in args {
        match arg.into_string() {
            Ok(word) => words.push(word),
            Err(arg) => {
                terminal::err(&format!("{} is not UTF-8\n", arg.to_string_lossy()));
                return ExitCode::from(EXIT_USAGE);
            }
        }
    }
    let mut words = words.into_iter();
    let program = words.next().unwrap_or_default();
    let called = program_name(&program);
    if let Some(tool) = linked().find(|tool| called == Some(tool.name)) {
        return (tool.main)(words.collect());
    }
    let Some(command) = words.next() else {
        terminal::err(&usage());
        return ExitCode::from(EXIT_USAGE);
    };
    let command = match &*command {
        "-h" | "-help" | "--help" => "help",
        "-V" | "-version" | "--version" => "version",
        command => command,
    };
    if let Some(tool) = commands().find(|tool| tool.name == command) {
        return (tool.main)(words.collect());
    }
    unknown(command)
}

/// The last part of the program's path.
fn program_name(program: &str) -> Option<&str> {
    Path::new(program).file_name()?.to_str()
}

#[cfg(test)]
mod tests {
    use super::*;
    use grapevine_process::terminal::EXIT_FAILURE;

    fn run(words: &[&str]) -> ExitCode {
        main(words.iter().map(OsString::from))
    }

    #[test]
    fn help_and_version_are_no_mistakes() {
        for word in ["help", "-h", "--help", "version", "--version", "-version"] {
            assert_eq!(run(&["grapevine", word]), ExitCode::SUCCESS, "{word}");
        }
    }

    #[test]
    fn the_help_lists_each_command_once() {
        let mut listed = Vec::from_iter(TASKS.iter().flat_map(|(_, names)| names.iter().copied()));
        let mut all = Vec::from_iter(commands().map(|tool| tool.name));
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn each_own_command_has_examples_with_flags_that_it_accepts() {
        let go_like = COMMANDS.iter().filter(|tool| tool.name != "simulate");
        for tool in go_like.chain(tool_table::OWN).chain(&SERVERS[..1]) {
            let command = (tool.flags)();
            let examples = command.get_before_help().expect(tool.name).to_string();
            for example in examples.lines() {
                let (_, words) = example.split_once(&format!("grapevine {}", tool.name)).unwrap();
                for flag in words.split(' ').filter(|word| word.starts_with('-')) {
                    let split = go_flags::Words::split(&command, [flag.to_owned()]);
                    assert!(split.is_ok(), "{example}");
                }
            }
        }
    }

    #[test]
    fn the_flags_of_a_command_come_before_those_of_the_connection() {
        let publish = commands().find(|tool| tool.name == "pub").unwrap();
        let usage = go_flags::usage(&(publish.flags)());
        let (own, connection) = usage.split_once("Flags for the connection:").unwrap();
        assert!(own.contains("  -key ") && connection.contains("  -http-client-"), "{usage}");
    }

    #[test]
    fn an_unknown_command_or_none_ends_with_the_usage_text() {
        assert_eq!(run(&["grapevine", "nsqdd"]), ExitCode::from(EXIT_USAGE));
        assert_eq!(run(&["grapevine"]), ExitCode::from(EXIT_USAGE));
    }

    #[test]
    fn a_link_called_nsqd_takes_the_flags_of_nsqd() {
        for words in [&["/usr/bin/nsqd", "-version"][..], &["grapevine", "nsqd", "--version"]] {
            assert_eq!(run(words), ExitCode::SUCCESS);
        }
        assert_eq!(run(&["nsqd", "-no-such-flag"]), ExitCode::from(EXIT_USAGE));
        assert_eq!(run(&["nsqd", "-node-id=-1"]), ExitCode::from(EXIT_FAILURE));
    }
}
