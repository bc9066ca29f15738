//! Errors in scenario files.

use std::fmt;

use toml::de::{DeArray, DeTable};

use crate::plan::Problem;

/// An error in a scenario file, with its place and hints.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ScenarioError {
    /// Name of the file or of another source.
    pub file: String,
    /// Line, from 1; 0: the source has no lines.
    pub line: usize,
    /// Column in characters, from 1; 0 if there is no line.
    pub column: usize,
    /// Description of the error.
    pub message: String,
    /// Hints, one a line; may be empty.
    pub notes: Vec<String>,
}

impl std::error::Error for ScenarioError {}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, column, message, notes } = self;
        if *line == 0 {
            write!(f, "{file}: {message}")?;
        } else {
            write!(f, "{file}:{line}:{column}: {message}")?;
        }
        for note in notes {
            write!(f, "\n  {note}")?;
        }
        Ok(())
    }
}

/// An error at a key such as `fault.2.crash.node`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct KeyError {
    path: String,
    /// Further lines are hints.
    message: String,
    /// Whether the name of the key is wrong, and not its value.
    is_in_name: bool,
}

pub(super) type Checked<T = ()> = Result<T, KeyError>;

impl From<Problem> for KeyError {
    fn from(problem: Problem) -> Self {
        let (path, message) = problem;
        Self::new(&path, message)
    }
}

/// Minimum similarity of a suggested name (Jaro-Winkler, 0 to 1).
const NEAR: f64 = 0.75;

/// Lists the accepted names, after a suggestion if one of them is close to `name`.
fn hints(name: &str, accepted: &[&str]) -> String {
    let nearest = crate::text::nearest(name, accepted, NEAR);
    let hint = nearest.map_or(String::new(), |it| format!("did you mean \"{it}\"?\n"));
    format!("{hint}accepted here: {}", accepted.join(", "))
}

impl KeyError {
    /// An error in the value at `path`. An empty path stands for the whole file.
    pub(super) fn new(path: &str, message: String) -> Self {
        Self { path: path.to_owned(), message, is_in_name: false }
    }

    /// A key that is not among the accepted ones.
    pub(super) fn unknown_key(path: &str, name: &str, accepted: &[&str]) -> Self {
        let message = format!("unknown key {name:?}\n{}", hints(name, accepted));
        Self { path: path.to_owned(), message, is_in_name: true }
    }

    /// A value that is not among the accepted words.
    pub(super) fn unknown_word(path: &str, word: &str, accepted: &[&str]) -> Self {
        Self::new(path, format!("unknown word {word:?}\n{}", hints(word, accepted)))
    }

    /// The error, with its place in `text`. Without a text, it has no place.
    pub(super) fn locate(self, text: Option<&str>, file: &str) -> ScenarioError {
        let (line, column) = text.map_or((0, 0), |text| {
            let found = DeTable::parse(text).ok().and_then(|table| self.find(table.get_ref()));
            place(text, found.unwrap_or(0))
        });
        let mut lines = self.message.lines().map(str::to_owned);
        let message = lines.next().unwrap_or_default();
        ScenarioError { file: file.to_owned(), line, column, message, notes: lines.collect() }
    }

    /// The first byte of the key's value, or of the deepest part of the path that exists.
    fn find(&self, file: &DeTable<'_>) -> Option<usize> {
        let mut found = None;
        let mut table = Some(file);
        let mut list = None::<&DeArray<'_>>;
        for part in self.path.split('.') {
            let entry = table.and_then(|it| it.iter().find(|(name, _)| name.get_ref() == part));
            let item = || list?.get(part.parse::<usize>().ok()?);
            let Some(value) = entry.map(|(_, value)| value).or_else(item) else { break };
            table = value.get_ref().as_table();
            list = value.get_ref().as_array();
            // The span of a table may begin elsewhere.
            let name = entry.filter(|_| self.is_in_name || table.is_some());
            found = Some(name.map_or(value.span(), |(name, _)| name.span()).start);
        }
        found
    }
}

impl ScenarioError {
    /// Converts an error in the syntax of TOML.
    pub(super) fn from_toml(error: &toml::de::Error, text: &str, file: &str) -> Self {
        let (line, column) = place(text, error.span().map_or(0, |span| span.start));
        let message = error.message().trim().to_owned();
        Self { file: file.to_owned(), line, column, message, notes: Vec::new() }
    }
}

/// Line and column of a byte, both from 1.
fn place(text: &str, byte: usize) -> (usize, usize) {
    let before = &text[..text.floor_char_boundary(byte)];
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or("").chars().count() + 1;
    (line, column)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_found_where_it_is_written() {
        let text = "schema = 1\n[[fault]]\nat = \"1s\"\n[[fault]]\ncrash = { node = 7 }\n";
        let at = |path: &str| {
            let error =
                KeyError::from((path.to_owned(), String::new())).locate(Some(text), "x.toml");
            (error.line, error.column)
        };
        assert_eq!(at("schema"), (1, 10));
        assert_eq!(at("fault.1.crash.node"), (5, 18));
        assert_eq!(at("fault.1.crash"), (5, 1));
        assert_eq!(at("fault.1.absent").0, 4);
    }

    #[test]
    fn an_unknown_key_comes_with_the_nearest_and_all_accepted_ones() {
        let unknown = |name| KeyError::unknown_key("", name, &["at", "for", "partition"]);
        let ScenarioError { message, notes, .. } = unknown("parttion").locate(None, "");
        assert_eq!(message, "unknown key \"parttion\"");
        assert_eq!(notes, ["did you mean \"partition\"?", "accepted here: at, for, partition"]);
        assert!(unknown("zzz").locate(None, "").notes[0].starts_with("accepted"));
    }
}
