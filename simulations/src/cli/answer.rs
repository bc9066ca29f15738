//! What a command answers: text or one JSON object, files, and signs of progress.

use std::borrow::Cow;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use serde_json::{Map, Value};

use super::{Ending, Verdict};
use crate::case::COMMIT;
use crate::text;

/// Redraws per second of a progress bar.
const REDRAWS_PER_SECOND: u8 = 10;

/// A command says its result both ways. The answer prints the one that was asked for.
#[derive(Debug, Default)]
pub(super) struct Answer {
    is_json: bool,
    fields: Map<String, Value>,
    /// Errors of files that could not be written. They are printed last, so that a broken rule is
    /// reported first and sets the exit code.
    unwritten: Vec<String>,
    /// The files that were written, and that the text has not named yet.
    unnamed_files: Vec<String>,
}

impl Answer {
    pub(super) fn new(is_json: bool) -> Self {
        Self { is_json, ..Self::default() }
    }

    /// Prints text at once, unless the answer is JSON.
    pub(super) fn say(&mut self, text: &str) {
        if !self.is_json {
            self.print(text);
        }
    }

    /// Adds the fields of an object to the JSON.
    pub(super) fn json(&mut self, fields: Value) {
        if let Value::Object(fields) = fields {
            self.fields.extend(fields);
        }
    }

    /// Answers with text or JSON that is no result of a run, and has no verdict.
    pub(super) fn document(&mut self, text: &str, json: &Value) -> Ending {
        self.print(&if self.is_json { format!("{json:#}\n") } else { text.to_owned() });
        Ok(Verdict::Pass)
    }

    /// Returns the value, or keeps the error for the end.
    pub(super) fn written<T>(&mut self, result: Result<T, String>) -> Option<T> {
        result.map_err(|error| self.unwritten.push(error)).ok()
    }

    /// Notes the result of writing a file. Returns whether that has worked.
    pub(super) fn wrote(&mut self, path: &Path, result: Result<(), String>) -> bool {
        let is_written = self.written(result).is_some();
        if is_written {
            let path = path.strip_prefix(".").unwrap_or(path);
            self.unnamed_files.push(path.display().to_string());
        }
        is_written
    }

    /// Writes a file, and notes the result.
    pub(super) fn write(&mut self, path: &Path, text: &str) {
        self.wrote(path, write(path, text));
    }

    /// Names the files that were written so far. Call it before the verdict, which comes last.
    pub(super) fn say_written(&mut self) {
        for file in std::mem::take(&mut self.unnamed_files) {
            self.say(&format!("Wrote {file}\n"));
        }
    }

    /// Prints the rest, and returns the exit code. An unwritten file spoils a success.
    pub(super) fn end(mut self, ending: Ending) -> Verdict {
        let is_refused = ending.is_err();
        let verdict = self.written(ending).unwrap_or(Verdict::Usage);
        if self.is_json && !is_refused && !self.fields.is_empty() {
            let mut all = serde_json::json!({ "verdict": verdict, "commit": COMMIT });
            for (key, value) in self.fields.iter() {
                all[key] = value.clone();
            }
            all["unwritten"] = self.unwritten.clone().into();
            self.print(&format!("{all:#}\n"));
        }
        for error in self.unwritten.iter() {
            err(&format!("simulate: {error}\n"));
        }
        match verdict {
            Verdict::Pass | Verdict::Undecided if !self.unwritten.is_empty() => Verdict::Usage,
            verdict => verdict,
        }
    }

    /// Writes to stdout. A closed pipe, as with `head`, is no error.
    pub(super) fn print(&mut self, text: &str) {
        let mut stdout = io::stdout().lock();
        let written = stdout.write_all(shown(text).as_bytes()).and_then(|()| stdout.flush());
        let error = written.err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
        let error = error.map(|error| format!("stdout: {error}"));
        let error = error.filter(|error| !self.unwritten.contains(error));
        self.unwritten.extend(error);
    }
}

/// An error with the name of its file.
pub(super) fn at<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Writes a file.
pub(super) fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(at(path))
}

/// Writes to stderr in one call.
pub(super) fn err(text: &str) {
    let _ = io::stderr().write_all(shown(text).as_bytes());
}

/// Escapes control characters. Names from files could otherwise control the terminal.
fn shown(text: &str) -> Cow<'_, str> {
    text::escaped(text, |c| c.is_control() && c != '\n' && c != '\t')
}

/// A progress bar on stderr. Hidden if stderr is not a terminal.
pub(super) fn bar(length: u64, what: &str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(
        Some(length),
        ProgressDrawTarget::stderr_with_hz(REDRAWS_PER_SECOND),
    );
    let template = "{prefix} [{bar:30}] {human_pos}/{human_len} {eta} left  {msg}";
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("=> "));
    }
    bar.set_prefix(what.to_owned());
    bar
}

/// A spinner on stderr. Hidden if stderr is not a terminal.
pub(super) fn spinner(what: &str) -> ProgressBar {
    let target = ProgressDrawTarget::stderr_with_hz(REDRAWS_PER_SECOND);
    let bar = ProgressBar::with_draw_target(None, target);
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
        bar.set_style(style);
    }
    bar.set_message(what.to_owned());
    bar.enable_steady_tick(Duration::from_secs(1) / u32::from(REDRAWS_PER_SECOND));
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_written_spoils_a_success_and_hides_no_failure() {
        for (before, after) in [
            (Verdict::Pass, Verdict::Usage),
            (Verdict::Undecided, Verdict::Usage),
            (Verdict::Violation, Verdict::Violation),
            (Verdict::Nondeterminism, Verdict::Nondeterminism),
        ] {
            assert_eq!(Answer::default().end(Ok(before)), before);
            let mut answer = Answer::default();
            assert_eq!(answer.written::<()>(Err("x: no space".to_owned())), None);
            assert_eq!(answer.end(Ok(before)), after);
        }
    }

    #[test]
    fn a_name_cannot_command_the_terminal() {
        assert_eq!(shown("a\u{1b}[2Jb\r\u{9b}1m\n\tc"), "a\\u{1b}[2Jb\\r\\u{9b}1m\n\tc");
        assert_eq!(text::name("x\nPASS"), "x\\nPASS");
        assert_eq!(text::name("gc-pause"), "gc-pause");
    }
}
