//! `-filename-format`: the names of a topic's files.

use std::path::{Component, Path, PathBuf};

use jiff::ZonedDateTime;
use regex::Regex;

use super::datetime::DateTimeFormat;

/// Placeholder for the topic.
const TOPIC: &str = "<TOPIC>";
/// Placeholder for the revision, a number that tells files of the same name apart.
const REVISION: &str = "<REV>";
/// A revision in the name of a file.
const REVISION_PATTERN: &str = "(-[0-9]{6,})";

/// Highest revision. More files of one name are a mistake, and each start checks all of them.
pub(super) const REVISION_MAX: u32 = 9_999_999;

/// The flags that determine the names.
#[derive(Clone, Debug)]
pub(super) struct NameFlags {
    /// `-filename-format`.
    pub(super) format: String,
    /// `-datetime-format`.
    pub(super) datetime: DateTimeFormat,
    /// The text for `<HOST>`.
    pub(super) host: String,
    /// The number for `<PID>`.
    pub(super) pid: u32,
    /// Whether names end in `.gz`.
    pub(super) is_gzip: bool,
    /// Whether one time can have several files. If not, `<REV>` is left out.
    pub(super) has_revisions: bool,
}

/// A format that gives no usable names.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum NameError {
    /// The text is the official tool's.
    #[error("missing <REV> in --filename-format when gzip, rotation, or work dir enabled")]
    NoRevision,
    /// The format is empty, or ends in `..`.
    #[error("--filename-format gives no name of a file")]
    NoName,
}

/// The names of one topic's files, below the folder they are in.
#[derive(Clone, Debug)]
pub(super) struct FileNames {
    /// Topic and host are filled in.
    format: String,
    datetime: DateTimeFormat,
    pid: u32,
}

/// A name without its revision. Files of other names begin with revision 0 again.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct DatedName(String);

impl FileNames {
    /// The names of `topic`'s files.
    ///
    /// # Errors
    ///
    /// The format gives no names, or the same name to files that must differ.
    pub(super) fn new(flags: &NameFlags, topic: &str) -> Result<Self, NameError> {
        let mut format = flags.format.clone();
        if !flags.has_revisions {
            format = format.replace(REVISION, "");
        } else if !format.contains(REVISION) {
            return Err(NameError::NoRevision);
        }
        if is_nameless(&format) {
            return Err(NameError::NoName);
        }
        format = format.replace(TOPIC, topic).replace("<HOST>", &flags.host);
        if flags.is_gzip && !format.ends_with(".gz") {
            format.push_str(".gz");
        }
        Ok(Self { format, datetime: flags.datetime.clone(), pid: flags.pid })
    }

    /// The names of all topics' files, to find them.
    ///
    /// # Errors
    ///
    /// As [`new`](Self::new).
    pub(super) fn of_all_topics(flags: &NameFlags) -> Result<Self, NameError> {
        Self::new(flags, TOPIC)
    }

    /// The name at a time.
    pub(super) fn at(&self, time: &ZonedDateTime) -> DatedName {
        let format = self.format.replace("<PID>", &self.pid.to_string());
        DatedName(format.replace("<DATETIME>", &self.datetime.at(time)))
    }

    /// Finds files that any run with these flags can have made.
    pub(super) fn finder(&self) -> Finder {
        let placeholders = [
            (TOPIC, "[.a-zA-Z0-9_-]+(?:#ephemeral)?"),
            ("<PID>", "[0-9]+"),
            ("<DATETIME>", self.datetime.pattern()),
            (REVISION, REVISION_PATTERN),
        ];
        let mut pattern = regex::escape(&self.format);
        for (placeholder, texts) in placeholders {
            pattern = pattern.replace(placeholder, texts);
        }
        let levels = pattern.split('/').filter(|level| !matches!(*level, "" | r"\."));
        // A pattern that is too large for the crate finds no leftovers.
        let levels = levels.map(|level| Regex::new(&format!("^(?:{level})$")));
        Finder { levels: levels.collect::<Result<_, _>>().unwrap_or_default() }
    }
}

impl DatedName {
    /// The path of a revision.
    pub(super) fn revision(&self, revision: u32) -> PathBuf {
        normal(&self.0.replace(REVISION, &format!("-{revision:06}")))
    }

    /// Which revision to try first for this name, after a file of `last` was closed.
    pub(super) fn first_revision(&self, last: Option<&(Self, u32)>) -> u32 {
        match last {
            Some((name, revision)) if name == self => revision + 1,
            _ => 0,
        }
    }
}

/// Recognises the names of files, with one pattern for each folder level.
#[derive(Clone, Debug)]
pub(super) struct Finder {
    levels: Vec<Regex>,
}

impl Finder {
    /// Number of parts of a file's path, its name included.
    pub(super) fn depth(&self) -> usize {
        self.levels.len()
    }

    /// Whether an entry `level` folders deep can be a file, or lead to one.
    pub(super) fn matches(&self, level: usize, name: &str) -> bool {
        self.levels.get(level).is_some_and(|pattern| pattern.is_match(name))
    }

    /// The name and the revision of a file that was found.
    pub(super) fn read(&self, path: &Path) -> Option<(DatedName, u32)> {
        let mut revision = None;
        let mut names = Vec::new();
        for (pattern, part) in self.levels.iter().zip(path.iter()) {
            let part = part.to_str()?;
            let groups = pattern.captures(part)?;
            let mut name = part.to_owned();
            // From the end, because each replacement moves the text after it.
            for group in groups.iter().skip(1).flatten().collect::<Vec<_>>().into_iter().rev() {
                revision = group.as_str()[1..].parse().ok();
                name.replace_range(group.range(), REVISION);
            }
            names.push(name);
        }
        Some((DatedName(names.join("/")), revision?))
    }
}

fn is_nameless(format: &str) -> bool {
    normal(format).file_name().is_none()
}

/// The path below a folder, as Go's `path.Join` reads it. A leading `/` is dropped.
fn normal(text: &str) -> PathBuf {
    let parts = Path::new(text).components();
    parts.filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(format: &str) -> NameFlags {
        NameFlags {
            format: format.to_owned(),
            datetime: DateTimeFormat::new("%Y-%m-%d_%H"),
            host: "web1".to_owned(),
            pid: 77,
            is_gzip: false,
            has_revisions: true,
        }
    }

    fn noon() -> ZonedDateTime {
        "2026-12-05T12:00:00+00:00[UTC]".parse().unwrap()
    }

    fn name(flags: &NameFlags, revision: u32) -> String {
        let name = FileNames::new(flags, "t.x").unwrap().at(&noon()).revision(revision);
        name.to_str().unwrap().to_owned()
    }

    #[test]
    fn every_placeholder_is_replaced() {
        let all = flags("<TOPIC>/<HOST>/<PID>/<DATETIME><REV>.txt");
        assert_eq!(name(&all, 3), "t.x/web1/77/2026-12-05_12-000003.txt");
        assert_eq!(name(&flags("//a/./<TOPIC><REV>"), 1_234_567), "a/t.x-1234567");
    }

    #[test]
    fn a_revision_is_left_out_or_required() {
        let unneeded = NameFlags { has_revisions: false, ..flags("<TOPIC><REV>.log") };
        assert_eq!(name(&unneeded, 0), "t.x.log");
        let missing = FileNames::new(&flags("<TOPIC>.log"), "t").err();
        assert_eq!(missing, Some(NameError::NoRevision));
        for nameless in ["", "/", "a/..", "<REV>"] {
            let flags = NameFlags { has_revisions: false, ..flags(nameless) };
            assert_eq!(FileNames::new(&flags, "t").err(), Some(NameError::NoName), "{nameless}");
        }
    }

    #[test]
    fn compressed_files_end_in_gz_once() {
        for format in ["<TOPIC><REV>.log", "<TOPIC><REV>.log.gz"] {
            let gzip = NameFlags { is_gzip: true, ..flags(format) };
            assert_eq!(name(&gzip, 0), "t.x-000000.log.gz");
        }
    }

    #[test]
    fn revisions_go_on_within_a_name_and_begin_again_with_a_new_one() {
        let names = FileNames::new(&flags("<DATETIME><REV>"), "t").unwrap();
        let now = names.at(&noon());
        assert_eq!(now.first_revision(None), 0);
        assert_eq!(now.first_revision(Some(&(now.clone(), 4))), 5);
        let later = names.at(&noon().tomorrow().unwrap());
        assert_eq!(later.first_revision(Some(&(now, 4))), 0);
    }

    #[test]
    fn files_of_other_runs_are_found_by_their_names() {
        let flags = flags("a/<DATETIME>/<TOPIC>.<PID><REV>.log");
        let names = FileNames::new(&flags, "t.x").unwrap();
        let finder = names.finder();
        let path = "a/2025-01-02_03/t.x.4-000012.log";
        assert_eq!(finder.depth(), 3);
        for (level, part) in path.split('/').enumerate() {
            assert!(finder.matches(level, part), "{part}");
        }
        let (name, revision) = finder.read(Path::new(path)).unwrap();
        assert_eq!((name.revision(12), revision), (PathBuf::from(path), 12));
        assert_eq!(name.revision(13), PathBuf::from("a/2025-01-02_03/t.x.4-000013.log"));
        for other in ["t_x.4-000012.log", "t.x.4-12.log", "t.x.4-000012.log.1", "t.x.4.log"] {
            assert!(!finder.matches(2, other), "{other}");
        }
        let all = FileNames::of_all_topics(&flags).unwrap().finder();
        assert!(all.matches(2, "t_x.4-000012.log") && !all.matches(2, "t$.4-000012.log"));
    }
}
