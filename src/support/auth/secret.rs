//! The secret that a client sends to authenticate.

use std::fmt;
use std::sync::Arc;

use data_encoding::BASE64;
use http::HeaderMap;
use http::header::AUTHORIZATION;

/// A client's secret. Its `Debug` output hides it, so that no log shows it.
#[derive(Clone, Eq, PartialEq)]
pub struct Secret(Arc<[u8]>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    /// Copies `secret`.
    pub fn new(secret: &[u8]) -> Self {
        Self(secret.into())
    }

    /// The secret itself, for a request or a comparison.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Reads the secret from a request's headers: a bearer token, or the password of basic
    /// authentication. The user name is ignored.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let header = headers.get(AUTHORIZATION)?.as_bytes();
        let (scheme, rest) = header.split_at(header.iter().position(|&byte| byte == b' ')?);
        let rest = rest.trim_ascii_start();
        if scheme.eq_ignore_ascii_case(b"bearer") {
            return Some(Self::new(rest));
        }
        if !scheme.eq_ignore_ascii_case(b"basic") {
            return None;
        }
        let credentials = BASE64.decode(rest).ok()?;
        let colon = credentials.iter().position(|&byte| byte == b':')?;
        Some(Self::new(&credentials[colon + 1..]))
    }
}

#[cfg(test)]
mod tests {
    use grapevine_net::authorization;
    use http::HeaderValue;

    use super::*;

    fn read(header: &str) -> Option<Vec<u8>> {
        let header = HeaderValue::from_bytes(header.as_bytes()).unwrap();
        let secret = Secret::of(&HeaderMap::from_iter([(AUTHORIZATION, header)]))?;
        Some(secret.as_bytes().to_vec())
    }

    #[test]
    fn a_secret_is_a_bearer_token_or_a_password() {
        // anyone:s3:cret
        for header in ["Bearer s3:cret", "bearer  s3:cret", "Basic YW55b25lOnMzOmNyZXQ="] {
            assert_eq!(read(header).as_deref(), Some(&b"s3:cret"[..]), "{header}");
        }
        for header in ["s3:cret", "Digest s3:cret", "Basic s3:cret", "Basic YW55b25l", ""] {
            assert_eq!(read(header), None, "{header}");
        }
    }

    #[test]
    fn every_secret_can_be_sent() {
        for text in ["s3cret", "two words ", "gr\u{fc}n", "a\nb", ":"] {
            let secret = Secret::new(text.as_bytes());
            assert_eq!(
                read(&authorization(text.as_bytes())).as_deref(),
                Some(text.as_bytes()),
                "{text}"
            );
            assert!(!format!("{secret:?}").contains(text));
        }
    }
}
