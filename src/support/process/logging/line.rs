//! One line of the log, in nsqd's format or as JSON.

use std::fmt::{Debug, Write as _};

use grapevine_config::{LogFormat, LogStyle};
use jiff::{Timestamp, ZonedDateTime};
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};

use super::journal;
use super::severity::Severity;

/// Test setups wait for nsqd's `TCP: listening on ADDRESS`, and read the port from it. They would
/// mistake `lookup TCP: listening on` for that line, so other listeners keep the field `address`.
const LISTENERS_OF_NSQD: [&str; 3] = ["TCP: listening", "HTTP: listening", "HTTPS: listening"];

/// The message and the fields of one event or span, in the order they were written.
#[derive(Debug, Default)]
pub(super) struct Fields {
    pub(super) phrase: String,
    pub(super) rest: Vec<(&'static str, Value)>,
}

impl Fields {
    /// Fields with a message only.
    pub(super) fn phrase(phrase: &str) -> Self {
        Self { phrase: phrase.to_owned(), rest: Vec::new() }
    }

    fn push(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::String(phrase)) => self.phrase = phrase,
            (name, value) => self.rest.push((name, value)),
        }
    }
}

impl Visit for Fields {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.push(field, value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.push(field, format!("{value:?}").into());
    }
}

/// Formats a line, without a line end. `spans` has the fields of the spans around the event.
pub(super) fn line<'a>(
    style: &LogStyle,
    severity: Severity,
    event: &'a Fields,
    spans: impl IntoIterator<Item = &'a (&'static str, Value)>,
) -> String {
    let fields = event.rest.iter().chain(spans);
    let level = severity.name();
    let line = match style.format {
        LogFormat::Text => text(&style.prefix, level, &event.phrase, fields),
        LogFormat::Json => json(level, &event.phrase, fields),
    };
    journal::with_priority(severity, line)
}

/// `<prefix>YYYY/MM/DD HH:MM:SS.uuuuuu LEVEL: phrase key=value ...`, in local time.
fn text<'a>(
    prefix: &str,
    level: &str,
    phrase: &str,
    fields: impl Iterator<Item = &'a (&'static str, Value)>,
) -> String {
    let time = ZonedDateTime::now().strftime("%Y/%m/%d %H:%M:%S.%6f");
    let phrase = phrase.replace(char::is_control, " ");
    let mut line = format!("{prefix}{time} {level}: {phrase}");
    for (name, value) in fields {
        if let ("address", Value::String(address)) = (*name, value)
            && LISTENERS_OF_NSQD.contains(&phrase.as_str())
        {
            line = format!("{line} on {}", address.replace(char::is_control, " "));
            continue;
        }
        let is_plain = |text: &str| {
            !text.is_empty()
                && !text.contains(|c: char| c.is_whitespace() || c.is_control() || c == '"')
        };
        // Writing to a text cannot fail.
        let _ = match value {
            Value::String(text) if is_plain(text) => write!(line, " {name}={text}"),
            Value::String(text) => write!(line, " {name}={text:?}"),
            other => write!(line, " {name}={other}"),
        };
    }
    line
}

/// A JSON object with `time` (UTC), `level` and `message`, then the fields. If a name repeats, its
/// first value counts.
fn json<'a>(
    level: &str,
    phrase: &str,
    fields: impl Iterator<Item = &'a (&'static str, Value)>,
) -> String {
    let time = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string();
    let mut object = Map::new();
    for (name, text) in [("time", time.as_str()), ("level", level), ("message", phrase)] {
        object.insert(name.to_owned(), text.into());
    }
    for (name, value) in fields {
        object.entry(*name).or_insert_with(|| value.clone());
    }
    Value::Object(object).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(format: LogFormat) -> String {
        let mut event = Fields::phrase("it \"went\"\nwrong");
        event.rest = vec![("topic", "a".into()), ("error", "no\nroom".into()), ("count", 7.into())];
        let span = [("count", Value::from(8)), ("level", "loud".into()), ("is_new", true.into())];
        let style = LogStyle { prefix: "[nsqd] ".to_owned(), format };
        line(&style, Severity::Error, &event, &span)
    }

    /// Replaces every digit by a 9.
    fn shape(time: &str) -> String {
        time.chars().map(|c| if c.is_ascii_digit() { '9' } else { c }).collect()
    }

    #[test]
    fn a_line_is_nsqds_unless_json_is_asked_for() {
        let text = said(LogFormat::Text);
        let (time, rest) = text.split_at("[nsqd] 9999/99/99 99:99:99.999999".len());
        assert_eq!(shape(time), "[nsqd] 9999/99/99 99:99:99.999999");
        let fields = r#"topic=a error="no\nroom" count=7 count=8 level=loud is_new=true"#;
        assert_eq!(rest, format!(" ERROR: it \"went\" wrong {fields}"));
    }

    #[test]
    fn a_listener_is_named_in_the_words_of_nsqd_and_stays_a_field_in_json() {
        let mut event = Fields::phrase("TCP: listening");
        event.rest = vec![("address", "127.0.0.1:4150".into())];
        let said =
            |format| line(&LogStyle { prefix: String::new(), format }, Severity::Info, &event, []);
        assert!(said(LogFormat::Text).ends_with(" INFO: TCP: listening on 127.0.0.1:4150"));
        let fields = r#""message":"TCP: listening","address":"127.0.0.1:4150"}"#;
        assert!(said(LogFormat::Json).ends_with(fields));
    }

    #[test]
    fn json_is_one_object_a_line_with_typed_fields() {
        let line = said(LogFormat::Json);
        assert!(!line.contains('\n'), "{line}");
        let (head, rest) = line.split_at(r#"{"time":"9999-99-99T99:99:99.999999Z""#.len());
        assert_eq!(shape(head), r#"{"time":"9999-99-99T99:99:99.999999Z""#);
        let want = r#","level":"ERROR","message":"it \"went\"\nwrong","topic":"a","#;
        assert_eq!(rest, format!(r#"{want}"error":"no\nroom","count":7,"is_new":true}}"#));
    }
}
