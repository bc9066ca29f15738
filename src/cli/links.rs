//! `grapevine links`: makes links to this program that are named like NSQ's programs.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::ExitCode;

use grapevine_process::terminal;
use grapevine_tools::command_line::{NoFlags, Started, ended, one_folder};

use crate::cli;

/// The result of making a link.
#[derive(Debug, Eq, PartialEq)]
enum Outcome {
    Made,
    /// The link existed and leads to this program.
    Present,
    /// Something else has the name; the text says what.
    Taken(String),
}

/// Makes the links that are not there yet. Exit code 1 if one of the names leads elsewhere.
pub(super) fn main(_: NoFlags, words: &[String]) -> Started {
    let folder = one_folder(words, "the links, such as ~/bin")?;
    let failed = |what: &dyn std::fmt::Display| ended("links", Err(what.to_string()));
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return Ok(failed(&format!("cannot tell where this program is: {error}"))),
    };
    let mut made = Vec::new();
    let mut present = Vec::new();
    let mut code = ExitCode::SUCCESS;
    for name in cli::linked().map(|tool| tool.name) {
        match link(&program, folder, name) {
            Ok(Outcome::Made) => made.push(name),
            Ok(Outcome::Present) => present.push(name),
            Ok(Outcome::Taken(by)) => {
                let path = folder.join(name);
                code = failed(&format!("{} is {by}, and stays", path.display()));
            }
            Err(error) => return Ok(failed(&format!("{}: {error}", folder.join(name).display()))),
        }
    }
    for (what, names) in [("made", made), ("already there", present)] {
        if !names.is_empty() {
            terminal::out(&format!("{}: {what}: {}\n", folder.display(), names.join(", ")));
        }
    }
    Ok(code)
}

/// Makes `folder/name` lead to `program`, unless the name is taken.
fn link(program: &Path, folder: &Path, name: &str) -> io::Result<Outcome> {
    let path = folder.join(name);
    match symlink(program, &path) {
        Ok(()) => Ok(Outcome::Made),
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        Err(_) if fs::canonicalize(&path).ok() == fs::canonicalize(program).ok() => {
            Ok(Outcome::Present)
        }
        Err(_) => Ok(Outcome::Taken(match fs::read_link(&path) {
            Ok(target) => format!("a link to {}", target.display()),
            Err(_) => "another file".to_owned(),
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_taken_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("grapevine");
        fs::write(&program, "a program").unwrap();
        let made = |name| link(&program, folder.path(), name).unwrap();
        assert_eq!(made("nsqd"), Outcome::Made);
        assert_eq!(fs::read(folder.path().join("nsqd")).unwrap(), b"a program");
        assert_eq!(made("nsqd"), Outcome::Present);

        fs::write(folder.path().join("nsq_tail"), "the official one").unwrap();
        assert_eq!(made("nsq_tail"), Outcome::Taken("another file".to_owned()));
        assert_eq!(fs::read(folder.path().join("nsq_tail")).unwrap(), b"the official one");
        symlink("/gone/nsq_stat", folder.path().join("nsq_stat")).unwrap();
        assert_eq!(made("nsq_stat"), Outcome::Taken("a link to /gone/nsq_stat".to_owned()));
    }
}
