//! A secret for requests, sent only to servers that ask for it.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use data_encoding::BASE64;
use http::Uri;
use parking_lot::Mutex;

/// Servers that are remembered. Beyond this the list is cleared, and each is asked again.
const SERVERS_MAX: usize = 10_000;

/// Decides which servers may get the secret, by `host:port`.
type Trust = dyn Fn(&str) -> bool + Send + Sync;

/// The value of an `Authorization` header, and the servers that get it.
///
/// A server gets it only after it has answered 401 to a request without it. So the secret never
/// goes in the clear to a server that requires TLS, nor to one without authentication.
#[derive(Clone)]
pub struct Credentials {
    authorization: Arc<str>,
    trust: Option<Arc<Trust>>,
    /// Servers that have asked for it, by scheme and authority.
    wanted_by: Arc<Mutex<HashSet<String>>>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

impl Credentials {
    /// Credentials for every server that asks.
    pub fn new(secret: &[u8]) -> Self {
        let authorization = authorization(secret).into();
        Self { authorization, trust: None, wanted_by: Arc::default() }
    }

    /// Limits these credentials to servers whose `host:port` is accepted by `trust`.
    #[must_use]
    pub fn only_for(self, trust: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self { trust: Some(Arc::new(trust)), ..self }
    }

    /// The header's value, if the server of `uri` has asked for it.
    pub(crate) fn known_to(&self, uri: &Uri) -> Option<&str> {
        self.wanted_by.lock().contains(&server(uri)).then_some(&*self.authorization)
    }

    /// The header's value for the server of `uri`, which asks for it and gets it from now on, if
    /// that is trusted. `asked`: the original URL, since TLS may have another port.
    pub(crate) fn give(&self, uri: &Uri, asked: &Uri) -> Option<&str> {
        let address = asked.authority().map_or("", |authority| authority.as_str());
        if self.trust.as_ref().is_some_and(|trust| !trust(address)) {
            return None;
        }
        let mut wanted_by = self.wanted_by.lock();
        if wanted_by.len() >= SERVERS_MAX {
            wanted_by.clear();
        }
        wanted_by.insert(server(uri));
        Some(&self.authorization)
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

fn server(uri: &Uri) -> String {
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    format!("{}://{authority}", uri.scheme_str().unwrap_or_default())
}
