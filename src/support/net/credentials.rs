//! A secret for requests.

use std::fmt;
use std::sync::Arc;

use data_encoding::BASE64;

/// The value of an `Authorization` header. [`HttpClient`](crate::HttpClient) decides who gets it.
#[derive(Clone)]
pub struct Credentials {
    authorization: Arc<str>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

impl Credentials {
    /// The credentials of a client with this secret.
    pub fn new(secret: &[u8]) -> Self {
        Self { authorization: authorization(secret).into() }
    }

    pub(crate) fn header(&self) -> (&str, &str) {
        ("authorization", &self.authorization)
    }
}

/// The value of an `Authorization` header with this secret: a bearer token. A secret that cannot
/// stand in a header becomes the password of basic authentication.
pub fn authorization(secret: &[u8]) -> String {
    match std::str::from_utf8(secret) {
        Ok(text) if text.bytes().all(|byte| byte.is_ascii_graphic()) => format!("Bearer {text}"),
        _ => format!("Basic {}", BASE64.encode(&[b":", secret].concat())),
    }
}
