//! `grapevine man`: a manual page for each command.

use std::fs;
use std::path::Path;

use grapevine_config::file::key;
use grapevine_process::terminal;
use grapevine_tools::command_line::{NoFlags, Started, ended, one_folder};
use roff::{Inline, Roff, bold, italic, roman};

use super::{Flag, Subcommand};
use crate::cli::commands;
use crate::cli::tool_table::Tool;

/// Writes the pages and replaces those of an earlier run.
pub(crate) fn main(_: NoFlags, words: &[String]) -> Started {
    let folder = one_folder(words, "the pages, such as ~/.local/share/man/man1")?;
    let written = write(folder);
    let folder = folder.display();
    let said =
        written.map(|pages| terminal::out(&format!("{folder}: {pages} pages, from grapevine.1\n")));
    Ok(ended("man", said.map_err(|error| format!("{folder}: {error}"))))
}

fn write(folder: &Path) -> std::io::Result<usize> {
    let mut pages = vec![("grapevine".to_owned(), overview())];
    pages.extend(commands().map(|tool| (format!("grapevine-{}", tool.name), page(tool))));
    for (name, page) in &pages {
        fs::write(folder.join(format!("{name}.1")), page.render())?;
    }
    Ok(pages.len())
}

/// A page's head: its name, and what the command is for.
fn head(name: &str, about: &str) -> Roff {
    let version = concat!("grapevine ", env!("CARGO_PKG_VERSION"));
    let mut page = Roff::new();
    // The date is blank so that every build writes the same page.
    page.control("TH", [&*name.to_uppercase(), "1", " ", version, "Grapevine"]);
    section(&mut page, "NAME");
    page.text([roman(format!("{name} - {about}"))]);
    page
}

fn section(page: &mut Roff, title: &str) {
    page.control("SH", [title]);
}

/// The page of the program itself.
fn overview() -> Roff {
    let mut page = head("grapevine", "a durable, distributed message queue, compatible with NSQ");
    section(&mut page, "SYNOPSIS");
    page.text([bold("grapevine"), roman(" "), italic("command"), roman(" [flags]")]);
    section(&mut page, "DESCRIPTION");
    page.text([roman(
        "Every node is an nsqd, the nodes gossip with each other, and any of them answers what \
         nsqlookupd answers in NSQ. One program does everything. Through a link that is called \
         like one of NSQ's programs, it is that program.",
    )]);
    section(&mut page, "COMMANDS");
    for tool in commands() {
        page.control("TP", []);
        page.text([bold(tool.name)]).text([roman(tool.about)]);
    }
    section(&mut page, "SEE ALSO");
    let mut names: Vec<Inline> = Vec::new();
    for tool in commands() {
        names.extend([bold(format!("grapevine-{}", tool.name)), roman("(1), ")]);
    }
    names.pop();
    names.push(roman("(1)"));
    page.text(names);
    page
}

fn page(tool: &Tool) -> Roff {
    let mut page = head(&format!("grapevine-{}", tool.name), tool.about);
    section(&mut page, "SYNOPSIS");
    let places = Subcommand::all_of(tool);
    for place in &places {
        if places.len() > 1 && place.command.has_subcommands() {
            continue;
        }
        page.text(synopsis(place)).control("br", []);
    }
    for place in &places {
        let flags = place.flags();
        let has_title = place.words.len() > 1;
        if has_title {
            section(&mut page, &place.words[1..].join(" ").to_uppercase());
            page.text([roman(&*place.about)]);
        } else if !flags.is_empty() {
            section(&mut page, "FLAGS");
        }
        let has_file = flags.iter().any(|flag| flag.name == "-config");
        for flag in flags.iter() {
            option(&mut page, flag, has_file);
        }
        if let Some(examples) = place.command.get_before_help() {
            section(&mut page, "EXAMPLES");
            page.control("nf", []).text([roman(examples.to_string())]).control("fi", []);
        }
        if let Some(more) = place.command.get_after_help() {
            section(&mut page, "NOTES");
            page.control("nf", []).text([roman(more.to_string())]).control("fi", []);
        }
    }
    section(&mut page, "SEE ALSO");
    page.text([bold("grapevine"), roman("(1)")]);
    page
}

/// The command line. A command that takes words has them in its clap name.
fn synopsis(place: &Subcommand) -> Vec<Inline> {
    let name = place.command.get_name();
    let words = format!("grapevine {}", place.words.join(" "));
    let of_command = name.strip_prefix(&*words).map(str::to_owned).filter(|rest| !rest.is_empty());
    let rest = of_command.unwrap_or_else(|| {
        let names = place.command.get_positionals().map(|arg| format!(" {}", arg.get_id()));
        format!("{} [flags]", names.collect::<String>().to_uppercase())
    });
    vec![bold(words), roman(rest)]
}

fn option(page: &mut Roff, flag: &Flag, has_file: bool) {
    page.control("TP", []);
    let mut line = vec![bold(&*flag.name)];
    if let Some(value) = &flag.value {
        line.extend([roman(" "), italic(&**value)]);
    }
    page.text(line);
    let mut text = flag.meaning.clone();
    if !flag.default.is_empty() {
        text.push_str(&format!(" (default {})", flag.default));
    }
    let name = flag.name.trim_start_matches('-');
    if let Some(key) = key(name).filter(|key| has_file && *key != name.replace('-', "_")) {
        text.push_str(&format!(" (in the file: {key})"));
    }
    page.text([roman(text)]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page_with_its_flags() {
        let folder = tempfile::tempdir().expect("a folder");
        let pages = write(folder.path()).expect("it can be written");
        assert_eq!(pages, 1 + commands().count());
        let read = |name: &str| {
            std::fs::read_to_string(folder.path().join(name)).expect("a page of this name")
        };
        let page = read("grapevine-nsqd.1");
        assert!(page.contains(r"\fB\-data\-path\fR \fIstring\fR"), "{page}");
        assert!(page.contains("(in the file: gossip_seed_addresses)"), "{page}");
        assert!(read("grapevine-simulate.1").contains(r"\fB\-\-no\-shrink\fR"));
        assert!(read("grapevine-lookup.1").contains("[flags] TOPIC"));
    }
}
