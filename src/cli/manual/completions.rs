//! `grapevine completions`: scripts with which shells complete commands and flags.
//!
//! The generators for clap do not support flags with one dash, as NSQ has them.

use std::process::ExitCode;

use grapevine_process::terminal;
use grapevine_tools::command_line::{NoFlags, Started};

use super::Subcommand;
use crate::cli::{commands, linked};

const BASH: &str = include_str!("complete.bash");
const ZSH: &str = include_str!("complete.zsh");
const FISH: &str = include_str!("complete.fish");

/// Placeholder for the commands and flags in a shell's script.
const PLACES: &str = "# places\n";
/// Placeholder for the names of the links.
const LINKS: &str = "@links@";

/// Prints the script of a shell.
pub(crate) fn main(_: NoFlags, words: &[String]) -> Started {
    terminal::out(&match words {
        [shell] if shell == "bash" => script(BASH, in_bash),
        [shell] if shell == "zsh" => script(ZSH, in_zsh),
        [shell] if shell == "fish" => script(FISH, in_fish),
        _ => return Err("name one shell: bash, zsh or fish".to_owned()),
    });
    Ok(ExitCode::SUCCESS)
}

/// The words that can follow a command.
struct Words {
    /// The command, beginning with the name of the program.
    place: String,
    /// Subcommands with their descriptions.
    commands: Vec<(String, String)>,
    /// Flags, each with its meaning and whether a value follows.
    flags: Vec<(String, String, bool)>,
}

/// Fills all commands and flags into a template.
fn script(template: &str, write: fn(&Words) -> String) -> String {
    let described = commands().map(|tool| (tool.name.to_owned(), brief(tool.about)));
    let mut all = vec![Words {
        place: "grapevine".to_owned(),
        commands: described.collect(),
        flags: Vec::new(),
    }];
    for tool in commands() {
        let places = Subcommand::all_of(tool);
        let is_linked = linked().any(|link| link.name == tool.name);
        for place in &places {
            let inner = places.iter().filter(|inner| inner.words.len() == place.words.len() + 1);
            let commands: Vec<_> = inner
                .filter_map(|inner| Some((inner.words.last()?.clone(), brief(&inner.about))))
                .collect();
            let flags: Vec<_> = place
                .flags()
                .into_iter()
                .map(|flag| (flag.name, brief(&flag.meaning), flag.value.is_some()))
                .collect();
            let words = place.words.join(" ");
            if is_linked {
                all.push(Words {
                    place: words.clone(),
                    commands: Vec::new(),
                    flags: flags.clone(),
                });
            }
            all.push(Words { place: format!("grapevine {words}"), commands, flags });
        }
    }
    let links: Vec<_> = linked().map(|tool| tool.name).collect();
    template
        .replace(PLACES, &all.iter().map(write).collect::<String>())
        .replace(LINKS, &links.join(" "))
}

/// Cuts a text at its first semicolon, parenthesis or colon, so that it fits in a list.
fn brief(text: &str) -> String {
    let pauses = ["; ", " (", ": "].into_iter().filter_map(|pause| text.find(pause));
    text[..pauses.min().unwrap_or(text.len())].to_owned()
}

/// A text in single quotes, as bash and zsh read it.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn in_bash(words: &Words) -> String {
    let commands: Vec<_> = words.commands.iter().map(|(name, _)| name.as_str()).collect();
    let flags: Vec<_> = words
        .flags
        .iter()
        .map(|(name, _, has_value)| format!("{name}{}", if *has_value { "=" } else { "" }))
        .collect();
    let commands = quoted(&commands.join(" "));
    let flags = quoted(&flags.join(" "));
    format!("    {}) commands={commands} flags={flags} ;;\n", quoted(&words.place))
}

fn in_zsh(words: &Words) -> String {
    let list = |items: &mut dyn Iterator<Item = (&String, &String)>| {
        let items: Vec<_> = items.map(|(name, about)| quoted(&format!("{name}:{about}"))).collect();
        items.join(" ")
    };
    let flags = |has_value: bool| {
        let those = words.flags.iter().filter(move |(_, _, value)| *value == has_value);
        list(&mut those.map(|(name, about, _)| (name, about)))
    };
    format!(
        "    {})\n      commands=({})\n      valued=({})\n      switches=({})\n      ;;\n",
        quoted(&words.place),
        list(&mut words.commands.iter().map(|(name, about)| (name, about))),
        flags(true),
        flags(false),
    )
}

fn in_fish(words: &Words) -> String {
    let quoted = |text: &str| format!("'{}'", text.replace('\\', r"\\").replace('\'', r"\'"));
    let (program, rest) = words.place.split_once(' ').unwrap_or((&words.place, ""));
    let start = format!("complete -c {program} -n '__grapevine_at");
    let mut text = String::new();
    for (name, about) in &words.commands {
        text += &format!("{start} exactly {rest}' -f -a {name} -d {}\n", quoted(about));
    }
    for (name, about, has_value) in &words.flags {
        let kind = if name.starts_with("--") { "-l" } else { "-o" };
        let name = name.trim_start_matches('-');
        let about = quoted(about);
        let value = if *has_value { " -r" } else { "" };
        text += &format!("{start} after {rest}' {kind} {name}{value} -d {about}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// The completions that bash offers for the last of `words`.
    fn offered(words: &str) -> String {
        let press = format!(
            "compopt() {{ :; }}; COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); \
             _grapevine \"${{COMP_WORDS[0]}}\"; echo \"${{COMPREPLY[*]}}\""
        );
        let script = script(BASH, in_bash) + &press;
        let output = Command::new("bash").args(["--norc", "-c", &script]).output().expect("bash");
        assert_eq!(String::from_utf8_lossy(&output.stderr), "");
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    #[test]
    fn bash_completes_commands_and_flags_with_one_dash_or_two() {
        assert_eq!(offered("grapevine clu"), "cluster");
        assert_eq!(offered("grapevine nsqd -data-"), "-data-path=");
        assert_eq!(offered("grapevine nsqd --data-"), "--data-path=");
        assert_eq!(offered("/usr/bin/nsqd -data-"), "-data-path=");
        assert_eq!(offered("grapevine nsqd -data-path ''"), "", "files, which bash knows itself");
        assert_eq!(offered("grapevine simulate swa"), "swarm");
        assert_eq!(offered("grapevine simulate run --no-"), "--no-shrink");
    }

    #[test]
    fn a_word_in_a_list_keeps_its_colons() {
        assert_eq!(brief("host:port of a node; empty: none"), "host:port of a node");
        assert_eq!(brief("run a cluster (--nodes 3)"), "run a cluster");
    }
}
