//! JSON as Go's encoding/json writes and reads it.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde::{Serialize, Serializer};

/// `document` as Go writes it: compact, with `&`, `<`, `>`, U+2028 and U+2029 escaped in strings.
///
/// A document that cannot be written, such as a map with keys that are not strings, gives no bytes.
/// All documents of this package can be written.
pub fn go_json(document: &impl Serialize) -> Vec<u8> {
    let json = serde_json::to_vec(document).unwrap_or_default();
    // Outside of strings none of these bytes occurs, so the whole text is searched. E2 begins the
    // two separators. Other characters with E2 are rare and only cost a little time.
    if !json.iter().any(|byte| matches!(byte, b'&' | b'<' | b'>' | 0xe2)) {
        return json;
    }
    let mut escaped = Vec::with_capacity(json.len() + 32);
    let mut rest = &json[..];
    while let Some((&byte, after)) = rest.split_first() {
        let (text, len): (&[u8], usize) = match byte {
            b'&' => (b"\\u0026", 1),
            b'<' => (b"\\u003c", 1),
            b'>' => (b"\\u003e", 1),
            0xe2 if after.starts_with(b"\x80\xa8") => (b"\\u2028", 3),
            0xe2 if after.starts_with(b"\x80\xa9") => (b"\\u2029", 3),
            _ => (&rest[..1], 1),
        };
        escaped.extend_from_slice(text);
        rest = &rest[len..];
    }
    escaped
}

/// Writes a float as Go does: without a fraction if it has none (`1`, where serde writes `1.0`).
pub(crate) fn go_float<S: Serializer>(value: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    /// Below this value, floats represent every integer exactly.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    if value.fract() == 0.0 && value.abs() < EXACT_MAX {
        // The condition above keeps the value in range.
        serializer.serialize_i64(*value as i64)
    } else {
        serializer.serialize_f64(*value)
    }
}

/// A Go struct that is filled from a JSON object.
pub(crate) trait GoStruct: Default {
    /// Reads the value of `key`, which is in lower case, with [`set`] or [`skip`].
    fn field<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<(), A::Error>;
}

/// Reads `json` as Go's `json.Unmarshal` fills a struct; `None` if Go would return an error.
///
/// Keys match in any case. Unknown keys are skipped, and the last of duplicates wins. `null`, for a
/// field or for everything, changes nothing. Bytes that are not UTF-8 become U+FFFD.
pub(crate) fn from_go_json<T: GoStruct>(json: &[u8]) -> Option<T> {
    try_from_go_json(json).ok()
}

/// As [`from_go_json`], but returns the error and its place.
pub(crate) fn try_from_go_json<T: GoStruct>(json: &[u8]) -> serde_json::Result<T> {
    let text = normal_text(json);
    let mut deserializer = serde_json::Deserializer::from_slice(&text);
    let document = go_struct(&mut deserializer)?;
    deserializer.end()?;
    Ok(document)
}

/// Reads a value that is no Go struct, such as a list. Accepts numbers and strings as Go does.
///
/// # Errors
///
/// `json` is not valid, or has another type.
pub fn read_go_json<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    match std::str::from_utf8(json) {
        // Answers of servers are long and seldom need rewriting.
        Ok(text) if !may_need_rewriting(json) => serde_json::from_str(text),
        _ => serde_json::from_slice(&normal_text(json)),
    }
}

/// Whether there is an escape or the start of a `-0`. The loop never stops early, so that the
/// compiler can check many bytes at a time.
fn may_need_rewriting(json: &[u8]) -> bool {
    let pairs = json.iter().zip(json.iter().skip(1));
    pairs.fold(false, |found, (byte, next)| {
        found | (*byte == b'\\') | ((*byte == b'-') & (*next == b'0'))
    })
}

/// Rewrites the parts of `json` that Go accepts and serde_json refuses.
///
/// Bytes that are not UTF-8 and halves of surrogate pairs become U+FFFD. `-0` becomes `0`, which
/// serde_json accepts as an integer. Source: `unquoteBytes`, encoding/json/decode.go.
fn normal_text(json: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(json.len());
    for chunk in json.utf8_chunks() {
        text.extend_from_slice(chunk.valid().as_bytes());
        text.extend(chunk.invalid().iter().flat_map(|_| *b"\xef\xbf\xbd")); // one for each byte
    }
    let mut at = 0;
    let mut is_in_string = false;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' if is_in_string => match surrogate(&text[at..]) {
                None => at += 1, // the escaped byte may be a quote
                Some(true) if surrogate(&text[at + SURROGATE_BYTES..]) == Some(false) => {
                    at += 2 * SURROGATE_BYTES - 1;
                }
                Some(_) => {
                    text[at + 2..at + SURROGATE_BYTES].copy_from_slice(b"fffd");
                    at += SURROGATE_BYTES - 1;
                }
            },
            b'-' if !is_in_string && is_whole_zero(&text, at) => text[at] = b' ',
            _ => {}
        }
        at += 1;
    }
    text
}

/// Bytes of an escape such as `\ud83d`.
const SURROGATE_BYTES: usize = 6;

/// Whether the escape at the start of `text` is the first half of a surrogate pair; `None` if it is
/// neither half.
fn surrogate(text: &[u8]) -> Option<bool> {
    let digits = text.strip_prefix(b"\\u")?.first_chunk::<4>()?.to_ascii_lowercase();
    match digits[..] {
        [b'd', b'8'..=b'9' | b'a'..=b'b', third, fourth] if is_hex(third, fourth) => Some(true),
        [b'd', b'c'..=b'f', third, fourth] if is_hex(third, fourth) => Some(false),
        _ => None,
    }
}

const fn is_hex(one: u8, other: u8) -> bool {
    one.is_ascii_hexdigit() && other.is_ascii_hexdigit()
}

/// Whether the minus at `at` begins the integer `-0`, not a fraction or an exponent.
fn is_whole_zero(text: &[u8], at: usize) -> bool {
    let is_exponent = at > 0 && matches!(text[at - 1], b'e' | b'E');
    let after = &text[at + 1..];
    !is_exponent
        && after.starts_with(b"0")
        && !matches!(after.get(1), Some(b'0'..=b'9' | b'.' | b'e' | b'E'))
}

/// Reads a Go struct that is part of another, for its `Deserialize`.
pub(crate) fn go_struct<'de, D: Deserializer<'de>, T: GoStruct>(input: D) -> Result<T, D::Error> {
    input.deserialize_any(StructVisitor(PhantomData))
}

/// Fills `field` with the next value of `map`, unless that is `null`.
pub(crate) fn set<'de, A, T>(field: &mut T, map: &mut A) -> Result<(), A::Error>
where
    A: MapAccess<'de>,
    T: Deserialize<'de>,
{
    if let Some(value) = map.next_value::<Option<T>>()? {
        *field = value;
    }
    Ok(())
}

/// Skips the next value of `map`.
pub(crate) fn skip<'de, A: MapAccess<'de>>(map: &mut A) -> Result<(), A::Error> {
    map.next_value::<IgnoredAny>().map(drop)
}

struct StructVisitor<T>(PhantomData<T>);

impl<'de, T: GoStruct> Visitor<'de> for StructVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object or null")
    }

    fn visit_unit<E>(self) -> Result<T, E> {
        Ok(T::default())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<T, A::Error> {
        let mut document = T::default();
        while let Some(key) = map.next_key::<String>()? {
            document.field(&fold(&key), &mut map)?;
        }
        Ok(document)
    }
}

/// `key` in lower case. Go also folds the two letters beyond ASCII that have an ASCII partner.
fn fold(key: &str) -> String {
    key.chars()
        .map(|character| match character {
            '\u{17f}' => 's',
            '\u{212a}' => 'k',
            _ => character.to_ascii_lowercase(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_for_html_as_go_does() {
        let json = go_json(&"a<b>&c \u{2028}\u{2029} \u{20ac}\"\\ \n");
        let want = "\"a\\u003cb\\u003e\\u0026c \\u2028\\u2029 \u{20ac}\\\"\\\\ \\n\"";
        assert_eq!(String::from_utf8_lossy(&json), want);
    }

    #[test]
    fn half_a_surrogate_pair_is_read_as_a_replacement() {
        for (json, want) in [
            (r#""\ud83d""#, "\u{fffd}"),
            (r#""a\uDE00b""#, "a\u{fffd}b"),
            (r#""\ud83d\uDe00""#, "\u{1f600}"),
            (r#""\ud83d\ud83d\ude00\ude00""#, "\u{fffd}\u{1f600}\u{fffd}"),
            (r#""\ud83d\u0041\ud83d\n""#, "\u{fffd}A\u{fffd}\n"),
            (r#""\\ud83d\"\\""#, r#"\ud83d"\"#),
        ] {
            assert_eq!(read_go_json::<String>(json.as_bytes()).unwrap(), want, "{json}");
        }
        let cut = read_go_json::<String>(b"\"\xff \xf0\x9f\x98\"").unwrap();
        assert_eq!(cut, "\u{fffd} \u{fffd}\u{fffd}\u{fffd}", "one for each byte");
        for bad in [r#""\ud8""#, r#""\ud83""#, r#""\ud83x""#, r#""\ud83d"#, r#""\ud83d\"#, r#""\"#]
        {
            assert!(read_go_json::<String>(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_zero_may_have_a_minus() {
        let read = |json: &str| read_go_json::<Vec<i64>>(json.as_bytes()).ok();
        assert_eq!(read("[-0,-0 ,\t-0]"), Some(vec![0, 0, 0]));
        for bad in ["[-00]", "[-0.0]", "[-0e1]", "[--0]", "[1-0]", "[- 0]", "[-]", "-0", "-"] {
            assert_eq!(read(bad), None, "{bad}");
        }
        let floats = read_go_json::<Vec<f64>>(b"[1e-0, -0.5, 1E-01]").unwrap();
        assert_eq!(floats, [1.0, -0.5, 0.1]);
        assert_eq!(read_go_json::<Vec<String>>(br#"["-0"]"#).unwrap(), ["-0"]);
    }

    #[test]
    fn whole_floats_have_no_fraction() {
        #[derive(Serialize)]
        struct Row(#[serde(serialize_with = "go_float")] f64);

        for (value, text) in
            [(1.0, "1"), (0.99, "0.99"), (-3.0, "-3"), (259_800_000.0, "259800000")]
        {
            assert_eq!(go_json(&Row(value)), text.as_bytes());
        }
    }
}
