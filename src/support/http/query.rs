//! Query strings as Go's `net/url` reads them.

use std::collections::BTreeMap;

use axum::extract::FromRequestParts;
use http::request::Parts;

use crate::answer::ApiError;

/// The parameters of a request: only the query string, never a form body.
///
/// Keys are case-sensitive, the first value of a repeated key wins, `+` is a space. Bytes that are
/// not UTF-8 become U+FFFD, so that such names stay invalid. Values that identify something, such
/// as the id of a message, must be read with [`first_bytes`](Self::first_bytes).
///
/// Source: `http_api.NewReqParams`, internal/http_api/req_params.go, and Go's `url.ParseQuery`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Query {
    pairs: Vec<(String, String)>,
    /// The bytes of the values that are not UTF-8, by their index in `pairs`.
    binary_values: BTreeMap<usize, Vec<u8>>,
}

impl Query {
    /// Parses the text after the `?`, if there is any.
    ///
    /// # Errors
    ///
    /// [`ApiError::INVALID_REQUEST`] for a broken `%` escape or a `;`.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let mut pairs = Vec::new();
        let mut binary_values = BTreeMap::new();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            if pair.contains(';') {
                return Err(ApiError::INVALID_REQUEST);
            }
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let decoded = (unescape(key, true), unescape(value, true));
            let (Some(key), Some(value)) = decoded else {
                return Err(ApiError::INVALID_REQUEST);
            };
            if str::from_utf8(&value).is_err() {
                binary_values.insert(pairs.len(), value.clone());
            }
            pairs.push((lossy(key), lossy(value)));
        }
        Ok(Self { pairs, binary_values })
    }

    /// The first value of `key`; `Some("")` for a key without a value.
    pub fn first(&self, key: &str) -> Option<&str> {
        self.pairs.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// All values of `key`.
    pub fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        self.pairs.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// The first value of `key`, byte for byte.
    pub fn first_bytes(&self, key: &str) -> Option<&[u8]> {
        self.all_bytes(key).next()
    }

    /// Whether `key` is given several times with different values.
    pub fn has_conflicting_values(&self, key: &str) -> bool {
        let mut values = self.all_bytes(key);
        values.next().is_some_and(|first| values.any(|other| other != first))
    }

    fn all_bytes<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a [u8]> {
        let matching = self.pairs.iter().enumerate().filter(move |(_, (name, _))| name == key);
        matching.map(|(index, (_, value))| match self.binary_values.get(&index) {
            Some(bytes) => bytes.as_slice(),
            None => value.as_bytes(),
        })
    }

    /// All keys with their values.
    pub fn pairs(&self) -> &[(String, String)] {
        &self.pairs
    }

    /// The first value of `key`, or 400 with `code`.
    ///
    /// # Errors
    ///
    /// `code` if the key is absent. An empty value is accepted.
    pub fn require(&self, key: &str, code: &'static str) -> Result<&str, ApiError> {
        self.first(key).ok_or(ApiError::bad_request(code))
    }
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, ApiError> {
        Self::parse(parts.uri.query())
    }
}

/// Decodes `%XX`, and `+` if `plus_is_space`; `None` if an escape is broken.
pub(crate) fn unescape(text: &str, plus_is_space: bool) -> Option<Vec<u8>> {
    let mut bytes = text.bytes();
    let mut out = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        out.push(match byte {
            b'%' => (hex(bytes.next()?)? << 4) | hex(bytes.next()?)?,
            b'+' if plus_is_space => b' ',
            other => other,
        });
    }
    Some(out)
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok())
}

fn lossy(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes)
        .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(query: &str) -> Result<Option<String>, ApiError> {
        Query::parse(Some(query)).map(|query| query.first("topic").map(String::from))
    }

    #[test]
    fn the_first_value_wins_and_keys_are_case_sensitive() {
        assert_eq!(topic("a=1&topic=x&topic=y"), Ok(Some("x".into())));
        assert_eq!(topic("Topic=x"), Ok(None));
        assert_eq!(topic("topic"), Ok(Some(String::new())));
        assert_eq!(topic("&&topic=a=b&"), Ok(Some("a=b".into())));
        assert_eq!(Query::parse(None), Ok(Query::default()));
    }

    #[test]
    fn plus_and_escapes_are_decoded() {
        assert_eq!(topic("topic=a+b%2Bc%23d"), Ok(Some("a b+c#d".into())));
        assert_eq!(topic("%74opic=x"), Ok(Some("x".into())));
        assert_eq!(topic("topic=%ff"), Ok(Some("\u{fffd}".into())));
    }

    #[test]
    fn values_that_are_not_utf_8_keep_their_bytes_and_stay_different() {
        let query = Query::parse(Some("a=1&id=M%FCller&a=%31&id=M%F6ller")).unwrap();
        assert_eq!(query.first_bytes("id"), Some(&b"M\xfcller"[..]));
        assert_eq!(query.first_bytes("a"), Some(&b"1"[..]));
        assert!(query.has_conflicting_values("id"));
        assert!(!query.has_conflicting_values("a"));
        assert!(!query.has_conflicting_values("absent"));
    }

    #[test]
    fn broken_escapes_and_semicolons_are_refused() {
        for bad in ["topic=%zz", "topic=%q", "topic=%", "topic=%a", "x=%+1", "a=1;b=2", "topic=x&;"]
        {
            assert_eq!(topic(bad), Err(ApiError::INVALID_REQUEST), "{bad}");
        }
    }
}
