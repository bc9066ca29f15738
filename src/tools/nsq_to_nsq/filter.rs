//! Filters JSON messages, and their fields.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use grapevine_protocol::read_go_json;
use serde_json::value::RawValue;

use super::json::{self, Decimal};

/// Maximum number of bytes of a message that an error shows.
const SHOWN_BYTES_MAX: usize = 200;

/// The condition for passing a message on, and the fields that stay in it.
#[derive(Debug, Default)]
pub(super) struct Filter {
    /// The field that a message must have; none, if it is empty.
    field: String,
    /// The value that this field must have; any, if it is empty.
    value: String,
    /// `value` as a number.
    number: Option<Decimal>,
    /// The only fields that are passed on; all, if it is empty.
    allowed_fields: BTreeSet<String>,
}

/// The decision about a message.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum Verdict {
    /// Pass this body on.
    Pass(Bytes),
    /// Finish the message without passing it on.
    Drop,
    /// Finish the message, which is not a JSON object. The text says why.
    Unreadable(String),
    /// The message lacks the field whose value decides. It is requeued, a few times at most.
    Undecided,
}

impl Filter {
    /// From `-require-json-field`, `-require-json-value` and `-whitelist-json-field`. An empty
    /// value, or a value without a field, has no effect.
    pub(super) fn new(field: String, value: String, allowed_fields: Vec<String>) -> Self {
        Self {
            field,
            number: Decimal::read(&value),
            value,
            allowed_fields: allowed_fields.into_iter().collect(),
        }
    }

    /// Decides about the message `body`.
    pub(super) fn judge(&self, body: &Bytes) -> Verdict {
        if self.field.is_empty() && self.allowed_fields.is_empty() {
            return Verdict::Pass(body.clone());
        }
        // `null` is an object without fields, as Go reads it.
        let fields = match read_go_json::<Option<BTreeMap<String, Box<RawValue>>>>(body) {
            Ok(fields) => fields.unwrap_or_default(),
            Err(error) => return Verdict::Unreadable(format!("{error}: {}", shown(body))),
        };
        if !self.field.is_empty() {
            match (fields.get(&self.field), self.value.is_empty()) {
                (None, false) => return Verdict::Undecided,
                (None, true) => return Verdict::Drop,
                (Some(found), false) if !self.is_value(found.get()) => return Verdict::Drop,
                (Some(_), _) => {}
            }
        }
        if self.allowed_fields.is_empty() {
            return Verdict::Pass(body.clone());
        }
        let mut left = Vec::with_capacity(body.len());
        let allowed_fields = fields.iter().filter(|(key, _)| self.allowed_fields.contains(*key));
        json::write_object(allowed_fields.map(|(key, value)| (key, &**value)), 0, &mut left);
        Verdict::Pass(left.into())
    }

    /// Whether `json` is the required value: the same text or an equal number.
    fn is_value(&self, json: &str) -> bool {
        match json.as_bytes().first() {
            Some(b'"') => {
                serde_json::from_str::<Cow<'_, str>>(json).is_ok_and(|it| it == self.value)
            }
            Some(b'-' | b'0'..=b'9') => self.number.is_some() && self.number == Decimal::read(json),
            _ => false,
        }
    }
}

fn shown(body: &[u8]) -> String {
    let part = &body[..body.len().min(SHOWN_BYTES_MAX)];
    let more = if part.len() < body.len() { "..." } else { "" };
    format!("{:?}{more}", String::from_utf8_lossy(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(field: &str, value: &str, allowed_fields: &[&str], body: &str) -> Verdict {
        let allowed_fields = allowed_fields.iter().map(|field| (*field).to_owned()).collect();
        Filter::new(field.to_owned(), value.to_owned(), allowed_fields)
            .judge(&Bytes::copy_from_slice(body.as_bytes()))
    }

    fn pass(body: &str) -> Verdict {
        Verdict::Pass(Bytes::copy_from_slice(body.as_bytes()))
    }

    #[test]
    fn without_a_filter_everything_passes() {
        for body in ["plain", "", "{ \"a\" : 1 }"] {
            assert_eq!(judge("", "7", &[], body), pass(body));
        }
    }

    #[test]
    fn a_required_field_may_have_any_value_but_must_be_at_the_top() {
        for (body, passes) in [
            (r#"{ "id" : null }"#, true),
            (r#"{"x":1,"i\u0064":{}}"#, true),
            (r#"{"x":{"id":1}}"#, false),
            (r#"{"ID":1}"#, false),
            ("{}", false),
            ("null", false),
        ] {
            let want = if passes { pass(body) } else { Verdict::Drop };
            assert_eq!(judge("id", "", &[], body), want, "{body}");
        }
    }

    #[test]
    fn a_required_value_is_a_text_or_a_number() {
        for (value, json, passes) in [
            ("red", r#""red""#, true),
            ("red", r#""r\u0065d""#, true),
            ("red", r#"["red"]"#, false),
            ("7", "7", true),
            ("7", "7.0", true),
            ("7", r#""7""#, true),
            ("7", r#""7.0""#, false),
            ("9007199254740993", "9007199254740992", false),
            ("true", "true", false),
            ("true", r#""true""#, true),
            ("null", "null", false),
        ] {
            let body = format!(r#"{{"f":{json}}}"#);
            let want = if passes { pass(&body) } else { Verdict::Drop };
            assert_eq!(judge("f", value, &[], &body), want, "{value} {body}");
        }
        assert_eq!(judge("f", "7", &[], r#"{"g":7}"#), Verdict::Undecided);
    }

    #[test]
    fn only_the_fields_named_are_left() {
        let body = r#"{ "z": [1, {"b": 2.5}], "drop": 1, "a": 3.0, "id": 9007199254740993 }"#;
        let left = r#"{"a":3,"id":9007199254740993,"z":[1,{"b":2.5}]}"#;
        assert_eq!(judge("", "", &["z", "id", "a", "a", "none"], body), pass(left));
        assert_eq!(judge("drop", "1", &["none"], body), pass("{}"));
        assert_eq!(judge("", "", &["a"], "null"), pass("{}"));
    }

    #[test]
    fn what_is_no_object_is_shown_in_part() {
        for body in ["plain", "[\"id\"]", "{\"id\":", "7", "{} {}", ""] {
            let verdict = judge("id", "", &[], body);
            assert!(matches!(verdict, Verdict::Unreadable(_)), "{body}: {verdict:?}");
        }
        let Verdict::Unreadable(said) = judge("id", "", &[], &"é".repeat(1000)) else {
            panic!("no JSON");
        };
        assert!(said.ends_with("\"...") && said.len() < 300, "{said}");
    }

    #[test]
    fn bytes_that_are_no_utf_8_do_not_matter() {
        let body = Bytes::from_static(b"{\"a\":\"\xff\",\"b\":\"\\ud83d\"}");
        let filter = Filter::new("a".to_owned(), String::new(), Vec::new());
        assert_eq!(filter.judge(&body), Verdict::Pass(body.clone()));
        let filter = Filter::new(String::new(), String::new(), vec!["a".into(), "b".into()]);
        let left = "{\"a\":\"\u{fffd}\",\"b\":\"\u{fffd}\"}";
        assert_eq!(filter.judge(&body), pass(left));
    }
}
