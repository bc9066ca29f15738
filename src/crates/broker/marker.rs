//! Finds the key and the id of a message, before the topic's lock is taken.

use std::borrow::Cow;

use grapevine_storage::Marks;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::lines::NO_KEY;

/// The fields of a JSON body that a policy names.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Fields {
    /// Messages with the same value here belong together.
    pub key: Option<Pointer>,
    /// A message with a known value here is a repeat. Without it, the whole body counts.
    pub id: Option<Pointer>,
}

/// What the publisher says of a message. It wins over the policy. Empty: it says nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Named<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The id.
    pub id: &'a [u8],
}

impl<'a> Named<'a> {
    /// Reads `key=42 id=e7`. Other words are ignored, as nsqd ignores all of them.
    pub fn in_words(words: &'a [u8]) -> Self {
        let value = |name| words.split(|byte| *byte == b' ').find_map(|it| it.strip_prefix(name));
        Self {
            key: value(b"key=" as &[u8]).unwrap_or_default(),
            id: value(b"id=").unwrap_or_default(),
        }
    }
}

/// The policies of a topic that mark its messages.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Marker {
    /// Where the key and the id are.
    pub fields: Fields,
    /// Whether the topic has `once`.
    pub has_ids: bool,
}

impl Marker {
    /// The marks of one message.
    pub fn marks(&self, body: &[u8], named: Named<'_>) -> Marks {
        // Two keys with one hash only wait for each other.
        let hash = |key: &[u8]| (xxh3_64(key) as u32).max(NO_KEY + 1);
        let key = match (named.key, &self.fields.key) {
            ([], pointer) => pointer.as_ref().and_then(|it| it.find(body)).map(|it| hash(&it)),
            (key, _) => Some(hash(key)),
        };
        let id = match (named.id, &self.fields.id) {
            _ if !self.has_ids => None,
            ([], Some(pointer)) => pointer.find(body).map(|it| xxh3_128(&it)),
            ([], None) => Some(xxh3_128(body)),
            (id, _) => Some(xxh3_128(id)),
        };
        Marks { key, id }
    }
}

/// A JSON pointer (RFC 6901), such as `/customer/id`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Pointer {
    text: String,
    steps: Vec<String>,
}

impl Pointer {
    /// `None` if the text does not begin with a slash, or has a `~` without 0 or 1.
    pub fn new(text: &str) -> Option<Self> {
        let steps = text.strip_prefix('/')?.split('/');
        let steps = steps.map(|step| step.replace("~1", "/").replace("~0", "~")).collect();
        let is_sound = text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        is_sound.then(|| Self { text: text.to_owned(), steps })
    }

    /// As a policy has it.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The text of a string, or any other value as it is written. `None`: the body is no JSON, or
    /// has nothing or `null` there. Reads only as far as the first match, and builds no tree.
    pub(crate) fn find<'a>(&self, body: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let mut json = Json(body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body));
        self.steps.iter().try_for_each(|step| json.enter(step))?;
        json.value().filter(|value| *value != b"null").and_then(text_of)
    }
}

fn text_of(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    match value {
        [b'"', text @ .., b'"'] if !text.contains(&b'\\') => Some(text.into()),
        [b'"', ..] => Some(serde_json::from_slice::<String>(value).ok()?.into_bytes().into()),
        _ => Some(value.into()),
    }
}

/// The unread rest of a JSON text.
struct Json<'a>(&'a [u8]);

impl<'a> Json<'a> {
    /// Takes the next byte that is no blank.
    fn sign(&mut self) -> Option<u8> {
        let (first, rest) = self.0.trim_ascii_start().split_first()?;
        self.0 = rest;
        Some(*first)
    }

    fn expect(&mut self, sign: u8) -> Option<()> {
        (self.sign()? == sign).then_some(())
    }

    /// Goes to a member of the next object, or to an element of the next array.
    fn enter(&mut self, step: &str) -> Option<()> {
        let skip = |json: &mut Self| json.value().and_then(|_| json.expect(b','));
        match self.sign()? {
            b'[' => (0..step.parse::<usize>().ok()?).try_for_each(|_| skip(self)),
            b'{' => loop {
                let name = text_of(self.value()?)?;
                self.expect(b':')?;
                if *name == *step.as_bytes() {
                    return Some(());
                }
                skip(self)?;
            },
            _ => None,
        }
    }

    /// Takes the next value, as it is written.
    fn value(&mut self) -> Option<&'a [u8]> {
        let (text, mut depth) = (self.0.trim_ascii_start(), 0_usize);
        self.0 = text;
        loop {
            match self.sign()? {
                b'"' => self.pass_string()?,
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth = depth.checked_sub(1)?,
                _ if depth > 0 => {}
                _ => {
                    let is_end = |byte: &u8| b",:}] \t\r\n".contains(byte);
                    self.0 = &text[text.iter().position(is_end).filter(|end| *end > 0)?..];
                }
            }
            if depth == 0 {
                return Some(&text[..text.len() - self.0.len()]);
            }
        }
    }

    /// Passes the rest of a string, and its last quote.
    fn pass_string(&mut self) -> Option<()> {
        loop {
            let at = memchr::memchr2(b'"', b'\\', self.0)?;
            let is_end = self.0[at] == b'"';
            self.0 = self.0.get(at + if is_end { 1 } else { 2 }..)?;
            if is_end {
                return Some(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    fn find(pointer: &str, body: &str) -> Option<String> {
        let found = Pointer::new(pointer).unwrap().find(body.as_bytes())?;
        Some(String::from_utf8(found.into_owned()).unwrap())
    }

    #[test]
    fn a_value_is_the_same_however_it_is_written() {
        for body in [
            r#"{"a":{"b":42}}"#,
            "\u{feff}{ \"a\" :\r\n{\"b\": \"42\" }}",
            r#"{"x":"}\"","\u0061":{"b":"\u00342"}}"#,
        ] {
            assert_eq!(find("/a/b", body).as_deref(), Some("42"), "{body}");
        }
        assert_eq!(find("/a~1b/1", r#"{"a/b":[[1],true]}"#).as_deref(), Some("true"));
        for body in [
            "",
            "a=1",
            "{}",
            "[]",
            r#"{"a":null}"#,
            r#"{"a":"4"#,
            r#"{"a":4"#,
            r#"{"b":{"a":1}}"#,
            r#"{"a":}"#,
        ] {
            assert_eq!(find("/a", body), None, "{body}");
        }
        assert_eq!(["a", "", "/~2"].map(Pointer::new), [None, None, None]);
    }

    #[test]
    fn the_publisher_wins_over_the_policy() {
        let fields = Fields { key: Pointer::new("/k"), id: Pointer::new("/i") };
        let marker = Marker { fields, has_ids: true };
        let of_body = marker.marks(br#"{"k":42,"i":"e7"}"#, Named::default());
        assert_eq!(marker.marks(br#"{"k":1,"i":2}"#, Named::in_words(b"x id=e7 key=42")), of_body);
        assert_eq!(Marker::default().marks(b"x", Named::in_words(b"id=e7 key=")), Marks::default());
    }

    fn json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<i32>().prop_map(Value::from),
            r#"[ab"\\}\],:é ]{0,3}"#.prop_map(Value::from)
        ];
        leaf.prop_recursive(3, 20, 4, |inner| {
            let members = prop::collection::btree_map(r#"[ab"]"#, inner.clone(), 0..4);
            prop_oneof![
                prop::collection::vec(inner, 0..4).prop_map(Value::from),
                members.prop_map(Value::from_iter)
            ]
        })
    }

    fn seeded() -> ProptestConfig {
        ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn finds_what_a_parser_finds(value in json(), pointer in "(/[ab01]){1,2}", cut in 0..60) {
            let text_of = |it: &Value| it.as_str().map_or(it.to_string(), str::to_owned);
            let (wanted, cut) = (value.pointer(&pointer).map(text_of), cut as usize);
            let text = value.to_string();
            prop_assert_eq!(find(&pointer, &text), wanted);
            Pointer::new(&pointer).unwrap().find(&text.as_bytes()[..cut.min(text.len())]);
        }
    }
}
