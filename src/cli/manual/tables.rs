//! The tables of flags in docs/configuration.md, made from the flags.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command};
use grapevine_config::file::key;
use grapevine_config::flag_groups::in_order;
use grapevine_config::go_flags::default_anywhere;

use crate::cli::linked;

/// If this variable is set, the test writes the page instead of comparing it.
const WRITE: &str = "WRITE_DOCS";

/// The text in backticks, or nothing if it is empty.
fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

fn row(arg: &Arg) -> String {
    let name = arg.get_long().unwrap_or_default();
    let default = match default_anywhere(arg) {
        words if words.contains("hostname") => words,
        text => code(&text),
    };
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let help = help.replace('|', "\\|").replace('<', "\\<");
    let key = code(&key(name).unwrap_or_default());
    format!("| `-{name}` | {key} | {default} | {help} |\n")
}

fn table(command: &Command) -> String {
    let mut text =
        "| Flag | Key in the config file | Default | Meaning |\n|---|---|---|---|\n".to_owned();
    for group in in_order(command).chunk_by(|a, b| a.get_help_heading() == b.get_help_heading()) {
        let title = group[0].get_help_heading().unwrap_or_default();
        let rows: String = group.iter().map(|arg| row(arg)).collect();
        write!(text, "| **{title}** | | | |\n{rows}").expect("a String takes everything");
    }
    text
}

/// Replaces the text between the two comments for `program` in `page` by `table`.
fn with_table(page: &str, program: &str, table: &str) -> String {
    let begin = format!("<!-- flags of {program} -->\n");
    let end = "<!-- end -->";
    let (before, rest) = page.split_once(&begin).expect("a comment where the table begins");
    let (_, after) = rest.split_once(end).expect("a comment where it ends");
    format!("{before}{begin}{table}{end}{after}")
}

#[test]
fn the_page_of_flags_says_what_the_flags_say() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/configuration.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let nsqd = linked().find(|tool| tool.name == "nsqd").expect("a program of this name");
    let right = with_table(&page, "nsqd", &table(&(nsqd.flags)()));
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(&path, right).expect("the page can be written");
        return;
    }
    let wrong = page.lines().zip(right.lines()).find(|(is, should)| is != should);
    assert!(
        page == right,
        "docs/configuration.md is not what the flags say: {wrong:?}\n\
         to write it: {WRITE}=1 cargo test --workspace --lib the_page_of_flags"
    );
}
