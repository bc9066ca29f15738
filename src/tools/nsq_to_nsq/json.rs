//! Writes JSON values as Go's encoding/json does: compact, with sorted keys.
//!
//! Numbers keep their values. Go turns them into 64-bit floats, which changes long ids.

use std::borrow::Cow;
use std::collections::BTreeMap;

use grapevine_protocol::go_json;
use serde_json::value::RawValue;

/// Values that are nested deeper are copied unchanged, because each level is parsed again.
const DEPTH_MAX: usize = 64;
/// Whole numbers with at most this many digits are exact as floats.
const EXACT_DIGITS: usize = 15;

/// Appends `value`, which is nested `depth` levels deep, to `json`.
fn write(value: &RawValue, depth: usize, json: &mut Vec<u8>) {
    let text = value.get();
    match text.as_bytes().first() {
        Some(b'{') if depth < DEPTH_MAX => {
            if let Ok(fields) = serde_json::from_str::<BTreeMap<String, &RawValue>>(text) {
                return write_object(fields, depth + 1, json);
            }
        }
        Some(b'[') if depth < DEPTH_MAX => {
            if let Ok(values) = serde_json::from_str::<Vec<&RawValue>>(text) {
                json.push(b'[');
                for (index, value) in values.into_iter().enumerate() {
                    if index > 0 {
                        json.push(b',');
                    }
                    write(value, depth + 1, json);
                }
                return json.push(b']');
            }
        }
        Some(b'"') => {
            if let Ok(text) = serde_json::from_str::<Cow<'_, str>>(text) {
                return json.extend(go_json(&text));
            }
        }
        Some(b'-' | b'0'..=b'9') => return json.extend(number(text).as_bytes()),
        _ => {}
    }
    json.extend(text.as_bytes());
}

/// Appends an object with `fields`, in their order, to `json`. `depth` is that of the values.
pub(super) fn write_object<'a>(
    fields: impl IntoIterator<Item = (impl AsRef<str>, &'a RawValue)>,
    depth: usize,
    json: &mut Vec<u8>,
) {
    json.push(b'{');
    for (index, (key, value)) in fields.into_iter().enumerate() {
        if index > 0 {
            json.push(b',');
        }
        json.extend(go_json(&key.as_ref()));
        json.push(b':');
        write(value, depth, json);
    }
    json.push(b'}');
}

/// Writes a JSON number as Go does, unless that changes its value.
fn number(text: &str) -> Cow<'_, str> {
    if text.len() <= EXACT_DIGITS && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.into();
    }
    let Ok(float) = text.parse::<f64>() else { return text.into() };
    let written = match float.abs() {
        size if size != 0.0 && !(1e-6..1e21).contains(&size) => {
            let written = format!("{float:e}");
            if written.contains("e-") { written } else { written.replace('e', "e+") }
        }
        _ => float.to_string(),
    };
    let is_same = Decimal::read(&written).is_some_and(|it| Some(it) == Decimal::read(text));
    if is_same { written.into() } else { text.into() }
}

/// The value of a number, without a float's loss.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct Decimal {
    is_negative: bool,
    /// Without zeros at either end.
    digits: String,
    /// Place of the decimal point; 0 is before the first digit.
    point: i64,
}

impl Decimal {
    /// Reads a number from JSON or a command line. `None` if the text is not a number.
    pub(super) fn read(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        if all.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let digits = all.trim_start_matches('0');
        let zeros = i64::try_from(all.len() - digits.len()).ok()?;
        let point = exponent.parse::<i64>().ok()?.checked_add(i64::try_from(whole.len()).ok()?)?;
        let digits = digits.trim_end_matches('0').to_owned();
        Some(if digits.is_empty() {
            Self { is_negative: false, digits, point: 0 }
        } else {
            Self { is_negative: text.starts_with('-'), digits, point: point.checked_sub(zeros)? }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(json: &str) -> String {
        let mut out = Vec::new();
        write(serde_json::from_str(json).unwrap(), 0, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn values_are_compact_with_sorted_keys_and_the_last_of_duplicates() {
        let json = r#"{ "b" : [ 1 , {"z":null, "y" : true} ], "a": "x", "b2": {}, "a": [ ] }"#;
        assert_eq!(written(json), r#"{"a":[],"b":[1,{"y":true,"z":null}],"b2":{}}"#);
    }

    #[test]
    fn texts_are_escaped_as_go_does() {
        assert_eq!(written(r#""a\/b <&> \u00e9\n""#), r#""a/b \u003c\u0026\u003e é\n""#);
        assert_eq!(written(r#"{"<":1}"#), r#"{"\u003c":1}"#);
    }

    #[test]
    fn numbers_are_written_as_go_does() {
        for (given, want) in [
            ("7", "7"),
            ("3.0", "3"),
            ("-2.50", "-2.5"),
            ("1e3", "1000"),
            ("1E20", "100000000000000000000"),
            ("1e21", "1e+21"),
            ("0.000001", "0.000001"),
            ("0.00000012", "1.2e-7"),
            ("0.0", "0"),
            ("0.1", "0.1"),
        ] {
            assert_eq!(written(given), want, "{given}");
        }
    }

    #[test]
    fn no_number_becomes_another() {
        for number in [
            "9007199254740993",
            "-12345678901234567890",
            "123456789012345678901234567890",
            "0.1000000000000000000001",
            "1e400",
            "-1e-400",
            "1e99999999999999999999",
        ] {
            assert_eq!(written(number), number);
        }
        assert_eq!(written("9007199254740992"), "9007199254740992");
    }

    #[test]
    fn what_is_nested_without_end_is_copied() {
        let deep = format!("{} 1{}", "[".repeat(100_000), "]".repeat(100_000));
        assert_eq!(written(&deep).len(), deep.len());
    }

    #[test]
    fn equal_numbers_are_equal_however_they_are_written() {
        for (one, other) in
            [("7", "7.0"), ("7", "+0.7e1"), ("700", "7E2"), ("0", "-0.00e5"), (".5", "0.5")]
        {
            assert_eq!(Decimal::read(one), Decimal::read(other), "{one} {other}");
        }
        for (one, other) in
            [("7", "-7"), ("7", "70"), ("9007199254740993", "9007199254740992"), ("1", "0.1")]
        {
            assert_ne!(Decimal::read(one), Decimal::read(other), "{one} {other}");
        }
        for text in ["", "-", ".", "red", "1e", "0x10", "1 ", "inf", "1e9999999999999999999"] {
            assert_eq!(Decimal::read(text), None, "{text}");
        }
    }
}
