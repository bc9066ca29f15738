//! Manual pages and shell completions, made from the commands and their flags.

mod completions;
mod man;
#[cfg(test)]
mod tables;

pub(crate) use completions::main as completions;
pub(crate) use man::main as man;

use clap::{Arg, Command};
use grapevine_config::flag_groups::in_order;
use grapevine_config::go_flags::{default_anywhere, is_switch, kind};

use crate::cli::tool_table::Tool;

/// A flag as it is typed and explained.
struct Flag {
    /// The name with its dashes: one in Go's syntax, which also accepts two.
    name: String,
    /// The type of the value; `None` if no value follows.
    value: Option<String>,
    /// The default in words that are true on every machine; may be empty.
    default: String,
    meaning: String,
}

impl Flag {
    fn of(arg: &Arg, is_go: bool) -> Self {
        let has_value = if is_go { !is_switch(arg) } else { arg.get_action().takes_values() };
        Self {
            name: format!(
                "{}{}",
                if is_go { "-" } else { "--" },
                arg.get_long().unwrap_or_default()
            ),
            value: has_value.then(|| kind(arg).to_owned()),
            default: default_anywhere(arg),
            meaning: arg.get_help().map(ToString::to_string).unwrap_or_default(),
        }
    }
}

/// A command or subcommand, with the words that start it.
struct Subcommand {
    /// The words after `grapevine`.
    words: Vec<String>,
    about: String,
    command: Command,
    is_go: bool,
}

impl Subcommand {
    /// The command itself, then its subcommands.
    fn all_of(tool: &Tool) -> Vec<Self> {
        let command = (tool.flags)();
        // Only the simulator has subcommands, and it uses clap's syntax.
        let is_go = !command.has_subcommands();
        let of_tool = |word: Option<&str>, about: &str, command: &Command| Self {
            words: std::iter::once(tool.name).chain(word).map(str::to_owned).collect(),
            about: about.to_owned(),
            command: command.clone(),
            is_go,
        };
        let within = command.get_subcommands().map(|inner| {
            let about = inner.get_about().map(ToString::to_string).unwrap_or_default();
            of_tool(Some(inner.get_name()), &about, inner)
        });
        std::iter::once(of_tool(None, tool.about, &command)).chain(within).collect()
    }

    /// The flags, in the order of the help.
    fn flags(&self) -> Vec<Flag> {
        let args = in_order(&self.command).into_iter();
        let args = args.filter(|arg| arg.get_long().is_some() && !arg.is_hide_set());
        args.map(|arg| Flag::of(arg, self.is_go)).collect()
    }
}
