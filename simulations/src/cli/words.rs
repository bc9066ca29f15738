//! Lets `simulate` take flags as the other commands do: with one dash, and as `-switch=false`.
//!
//! clap alone reads `-html` as four short flags, of which the first asks for help.

use clap::Command;

/// The words of a command line, as clap expects them.
pub(super) fn for_clap(simulate: &Command, words: &[String]) -> Vec<String> {
    let command = words.first().and_then(|name| simulate.find_subcommand(name)).unwrap_or(simulate);
    let flags_end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let (flags, rest) = words.split_at(flags_end);
    flags.iter().filter_map(|word| translated(command, word)).chain(rest.iter().cloned()).collect()
}

/// `None` for a switch that the word turns off.
fn translated(command: &Command, word: &str) -> Option<String> {
    let flag = word.strip_prefix("--").or_else(|| word.strip_prefix('-')).unwrap_or_default();
    let (name, value) = flag.split_once('=').unwrap_or((flag, ""));
    if name.len() < 2 || !name.starts_with(char::is_alphabetic) {
        return Some(word.to_owned());
    }

    let Some(known) = command.get_arguments().find(|arg| arg.get_long() == Some(name)) else {
        // A short flag may have its value attached, as in `-oout.html`.
        let mut with_values = command.get_arguments().filter(|arg| arg.get_action().takes_values());
        let is_short = with_values.any(|arg| arg.get_short() == name.chars().next());
        return Some(if is_short { word.to_owned() } else { format!("--{flag}") });
    };
    let is_switch = !known.get_action().takes_values();
    match value {
        "true" if is_switch => Some(format!("--{name}")),
        "false" if is_switch => None,
        _ => Some(format!("--{flag}")),
    }
}

/// Whether the words name nothing but a command, apart from asking for help.
pub(super) fn ask_only_for_help(words: &[String]) -> bool {
    words.iter().filter(|word| !matches!(word.as_str(), "help" | "-h" | "--help")).count() <= 1
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::SimulateArgs;

    #[test]
    fn long_flags_get_two_dashes_and_all_else_stays() {
        for (line, want) in [
            ("run x -html a -seed=1 -q", "run x --html a --seed=1 -q"),
            ("run x -htlm a", "run x --htlm a"),
            ("run x -json=true -quiet=false -case=false", "run x --json --case=false"),
            ("run -- -odd.toml", "run -- -odd.toml"),
            ("render x -oout.html -output=a -o=a", "render x -oout.html --output=a -o=a"),
            ("-help", "--help"),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            assert_eq!(for_clap(&SimulateArgs::command(), &words).join(" "), want);
        }
    }
}
