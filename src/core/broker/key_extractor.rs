//! Finds the ordering key and the dedup id of a message, before the topic's lock is taken.

mod canonical;

use std::borrow::Cow;
use std::ffi::CString;

use grapevine_protocol::{ClientError, Code, Verb, go_quote};
use grapevine_storage::MessageKeys;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use self::canonical::{any_value, canonical};
use crate::key_queues::NO_KEY;

/// Keeps the ids that are made of a key and a body apart from all others.
const KEYED_BODY_SEED: u64 = 1;

/// The same for the ids that stand in for a body, such as those of `nsq_to_nsq`.
const DEFAULT_ID_SEED: u64 = 2;

// An id is the hash of some bytes, XORed with a domain that says what these bytes are. So a body
// `42`, an event 42 and an order 42 are three ids, whichever file or replica they come back from.
// Data paths have these ids: no domain may change.

/// The domain of whole bodies.
const BODY_DOMAIN: u128 = 0x6f1d_3c52_a98e_47b0_d2c7_15e4_8b3a_f609;

/// The domain of named ids while the policy has no pointer `id`.
const NAMED_DOMAIN: u128 = 0xb47a_e0c3_51d9_862f_3e95_7ac8_04f1_6d2b;

/// Makes the domain of a pointer from its text.
const POINTER_SEED: u64 = 3;

/// What serializers write for a field that was not set, besides `null`.
const EMPTY_VALUES: [&[u8]; 3] = [b"", b"{}", b"[]"];

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The fields of a JSON body that a policy names.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Fields {
    /// Messages with the same value here belong together.
    pub key: Option<Pointer>,
    /// A message with a known value here is a repeat. Without it, the whole body counts, and a
    /// key that the publisher names.
    pub id: Option<Pointer>,
}

/// The key and the id that the publisher gives a message. They take precedence over the policy. An
/// empty field is not set.
#[derive(Clone, Copy, Debug, Default)]
pub struct Named<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The id.
    pub id: &'a [u8],
    /// An id that counts only in place of the body: `id` and the policy's pointer win over it.
    pub default_id: &'a [u8],
}

impl<'a> Named<'a> {
    /// Reads the words after the parameters of a publish, such as `key=42 id=e7`. Words without a
    /// key or an id among them are ignored, as nsqd ignores all of them.
    ///
    /// # Errors
    ///
    /// There is another word beside a key or an id, or one of these has two values. Usually a value
    /// has a space in it, and its first half alone would make different messages one.
    pub fn in_words(verb: Verb, words: &'a [u8]) -> Result<Self, ClientError> {
        let invalid = |what: &str, word: &[u8]| {
            let detail = format!(
                "{} {what} {}; accepted are one key= and one id=, with values without spaces",
                verb.as_str(),
                go_quote(word)
            );
            ClientError::new(Code::Invalid, detail)
        };
        let mut key = None;
        let mut id = None;
        let mut default_id = None;
        let mut unknown = None;
        for word in words.split(|byte| *byte == b' ').filter(|word| !word.is_empty()) {
            let (known, value) = if let Some(value) = word.strip_prefix(b"key=") {
                (&mut key, value)
            } else if let Some(value) = word.strip_prefix(b"id=") {
                (&mut id, value)
            } else if let Some(value) = word.strip_prefix(b"default_id=") {
                (&mut default_id, value)
            } else {
                unknown.get_or_insert(word);
                continue;
            };
            if *known.get_or_insert(value) != value {
                return Err(invalid("second value", word));
            }
        }
        if let Some(word) = unknown.filter(|_| key.or(id).or(default_id).is_some()) {
            return Err(invalid("unknown word", word));
        }
        Ok(Self {
            key: key.unwrap_or_default(),
            id: id.unwrap_or_default(),
            default_id: default_id.unwrap_or_default(),
        })
    }

    /// Whether it names an id of either kind, which can stand for only one message.
    pub const fn has_id(&self) -> bool {
        !self.id.is_empty() || !self.default_id.is_empty()
    }
}

/// The policies of a topic that give its messages an ordering key or a dedup id.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct KeyExtractor {
    /// Where the key and the id are.
    pub fields: Fields,
    /// Whether the topic has `once`.
    pub has_ids: bool,
}

impl KeyExtractor {
    /// Returns the ordering key and the dedup id of one message.
    pub fn extract(&self, body: &[u8], named: Named<'_>) -> MessageKeys {
        let key = match (named.key, &self.fields.key) {
            ([], pointer) => pointer.as_ref().and_then(|pointer| pointer.key_of(body)),
            (key, _) => Some(hash_key(key)),
        };
        let id = match (named.id, &self.fields.id) {
            _ if !self.has_ids => None,
            ([], Some(pointer)) => pointer.id_of(body),
            ([], None) => Some(default_id(named, body)),
            (id, Some(pointer)) => Some(xxh3_128(id) ^ pointer.domain),
            (id, None) => Some(xxh3_128(id) ^ NAMED_DOMAIN),
        };
        MessageKeys { key, id }
    }

    /// The domains that its ids can have. An id without its domain is the one that earlier builds
    /// stored for the same message, and matches no id that this build stores.
    pub(crate) fn domains(&self) -> Vec<u128> {
        match &self.fields.id {
            Some(pointer) => vec![pointer.domain],
            None => vec![BODY_DOMAIN, NAMED_DOMAIN],
        }
    }
}

/// Two keys with one hash only wait for each other.
fn hash_key(key: &[u8]) -> u32 {
    (xxh3_64(key) as u32).max(NO_KEY + 1)
}

/// The id of a message that has no other. A key from a pointer is a part of the body already.
fn default_id(named: Named<'_>, body: &[u8]) -> u128 {
    if !named.default_id.is_empty() {
        return xxh3_128_with_seed(named.default_id, DEFAULT_ID_SEED);
    }
    if named.key.is_empty() {
        return xxh3_128(body) ^ BODY_DOMAIN;
    }
    let both = [xxh3_128(named.key).to_le_bytes(), xxh3_128(body).to_le_bytes()];
    xxh3_128_with_seed(both.as_flattened(), KEYED_BODY_SEED)
}

/// A JSON pointer (RFC 6901), such as `/customer/id`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Pointer {
    text: String,
    steps: Vec<String>,
    /// The domain of its values as ids, and of the ids that publishers name in their place.
    domain: u128,
}

impl Pointer {
    /// `None` if the text does not begin with a slash, or has a `~` without 0 or 1.
    pub fn new(text: &str) -> Option<Self> {
        let steps = text.strip_prefix('/')?.split('/');
        let steps = steps.map(|step| step.replace("~1", "/").replace("~0", "~")).collect();
        let is_sound = text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        let domain = xxh3_128_with_seed(text.as_bytes(), POINTER_SEED);
        is_sound.then(|| Self { text: text.to_owned(), steps, domain })
    }

    /// As a policy has it.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The text of a string, or the canonical spelling of any other value. `None`: the body is no
    /// JSON, or has nothing or `null` there. Reads only as far as the first match.
    pub(crate) fn find<'a>(&self, body: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let mut json = Json::of_body(body);
        for step in &self.steps {
            json.enter(step)?;
        }
        json.value().filter(|value| *value != b"null").and_then(canonical)
    }

    /// The hash of the value in `body`, as a key.
    pub(crate) fn key_of(&self, body: &[u8]) -> Option<u32> {
        self.find(body).map(|value| hash_key(&value))
    }

    /// The same as an id. An empty value is none: all messages that lack an id would share it.
    fn id_of(&self, body: &[u8]) -> Option<u128> {
        let value = self.find(body)?;
        (!EMPTY_VALUES.contains(&&*value)).then(|| xxh3_128(&value) ^ self.domain)
    }

    /// Whether some pointer finds this key in `body`. Earlier builds hashed values as they are
    /// written, so that counts too.
    pub(crate) fn any_gives(key: u32, body: &[u8]) -> bool {
        let is_key = |value: &[u8]| {
            hash_key(value) == key || canonical(value).is_some_and(|it| hash_key(&it) == key)
        };
        let is_container = |value: &&[u8]| matches!(value.first(), Some(b'{' | b'['));
        let root = Json::of_body(body).value().filter(is_container);
        root.is_some_and(|root| any_value(root, &is_key))
    }
}

/// The text of a string, or any other value as it is written.
fn text_of(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    match value {
        [b'"', text @ .., b'"'] if !text.contains(&b'\\') => Some(text.into()),
        [b'"', ..] => match serde_json::from_slice::<String>(value) {
            Ok(text) => Some(text.into_bytes().into()),
            // A `CString` is read as bytes, which need not be UTF-8.
            Err(_) => Some(serde_json::from_slice::<CString>(value).ok()?.into_bytes().into()),
        },
        _ => Some(value.into()),
    }
}

/// The unread rest of a JSON text.
struct Json<'a>(&'a [u8]);

impl<'a> Json<'a> {
    fn of_body(body: &'a [u8]) -> Self {
        Self(body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body))
    }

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
            b'[' => {
                for _ in 0..step.parse::<usize>().ok()? {
                    skip(self)?;
                }
                Some(())
            }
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
        let text = self.0.trim_ascii_start();
        let mut depth = 0_usize;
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
        let extractor = KeyExtractor { fields, has_ids: true };
        let of_body = extractor.extract(br#"{"k":42,"i":"e7"}"#, Named::default());
        assert_eq!(extractor.extract(br#"{"k":1,"i":2}"#, named(b"id=e7 key=42")), of_body);
        assert_eq!(
            KeyExtractor::default().extract(b"x", named(b"id=e7 key=")),
            MessageKeys::default()
        );
    }

    fn named(words: &[u8]) -> Named<'_> {
        Named::in_words(Verb::Pub, words).unwrap()
    }

    #[test]
    fn other_words_are_ignored_alone_and_refused_beside_a_key_or_an_id() {
        assert_eq!(named(b"any thing").id, b"");
        assert_eq!(named(b" id=M\xfcller  key=7 key=7 ").id, b"M\xfcller");
        for words in ["id=order 1", "x key=7", "id= 1", "id=a id=b", "key= key=7", "key=7 ID=1"] {
            assert!(Named::in_words(Verb::Pub, words.as_bytes()).is_err(), "{words}");
        }
    }

    #[test]
    fn an_empty_id_is_no_id() {
        let extractor =
            KeyExtractor { fields: Fields { key: None, id: Pointer::new("/i") }, has_ids: true };
        let id_of =
            |value: &[u8]| extractor.extract(&[b"{\"i\":", value, b"}"].concat(), named(b"")).id;
        for empty in [r#""""#, "null", "{ }", "[]"] {
            assert_eq!(id_of(empty.as_bytes()), None, "{empty}");
        }
        let domain = xxh3_128_with_seed(b"/i", 3);
        assert_eq!(id_of(b"0"), Some(xxh3_128(b"0") ^ domain));
        assert_eq!(id_of(b"\"M\xfc\\/\""), Some(xxh3_128(b"M\xfc/") ^ domain));
    }

    #[test]
    fn a_named_key_is_part_of_the_default_id_only() {
        let extractor = KeyExtractor { fields: Fields::default(), has_ids: true };
        let id_of = |words: &str, body: &str| {
            extractor.extract(body.as_bytes(), named(words.as_bytes())).id.unwrap()
        };
        assert_eq!(id_of("key=7", "close"), id_of("key=7", "close"));
        assert_ne!(id_of("key=7", "close"), id_of("key=8", "close"));
        assert_ne!(id_of("key=7", "1close"), id_of("key=71", "close"));
        // Data paths have these hashes.
        assert_eq!(id_of("", "close"), xxh3_128(b"close") ^ BODY_DOMAIN);
        assert_eq!(id_of("key=7 id=e1", "close"), xxh3_128(b"e1") ^ NAMED_DOMAIN);
    }

    fn id_under(pointer: &str, words: &str, body: &str) -> Option<u128> {
        let fields = Fields { key: None, id: Pointer::new(pointer) };
        KeyExtractor { fields, has_ids: true }.extract(body.as_bytes(), named(words.as_bytes())).id
    }

    #[test]
    fn the_same_bytes_in_different_roles_are_different_ids() {
        let ids = std::collections::BTreeSet::from([
            id_under("", "", "42"),
            id_under("", "id=42", "x"),
            id_under("", "default_id=42", "x"),
            id_under("/0", "", "[42,42]"),
            id_under("/1", "", "[42,42]"),
            Some(xxh3_128(b"42")),
        ]);
        assert_eq!(ids.len(), 6);
    }

    #[test]
    fn a_default_id_counts_only_in_place_of_the_body() {
        assert_eq!(id_under("", "default_id=a", "x"), id_under("", "default_id=a", "y"));
        assert_ne!(id_under("", "default_id=a", "x"), id_under("", "default_id=b", "x"));
        assert_eq!(id_under("", "default_id=a id=7", "x"), id_under("", "id=7", "x"));
        assert_eq!(id_under("/0", "default_id=a", "[7]"), id_under("/0", "", "[7]"));
        assert_eq!(id_under("/0", "default_id=a", "[]"), None);
        assert!(Named::in_words(Verb::Pub, b"default_id=a b").is_err());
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
            let wanted = value.pointer(&pointer).map(text_of);
            let cut = cut as usize;
            let text = value.to_string();
            prop_assert_eq!(find(&pointer, &text), wanted);
            Pointer::new(&pointer).unwrap().find(&text.as_bytes()[..cut.min(text.len())]);
        }
    }
}
