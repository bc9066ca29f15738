//! Login sessions of browsers, and their cookie.
//!
//! The cookie holds the whole session, so every node with the same client in its auth file knows
//! it. It has the end of the session and the client's secret, which pages need to ask other nodes.
//! Both are encrypted with a key made of the secret's digest and a random salt.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use data_encoding::HEXLOWER;
use grapevine_http::forwarded_prefix;
use http::HeaderMap;
use http::header::{COOKIE, HOST};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::{Digest, Secret};

/// Time from the login to the end of a session.
pub(super) const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3_600);

/// Most logouts that are remembered of one client. Beyond it, its older sessions end too.
const LOGOUTS_OF_CLIENT_MAX: usize = 100;

/// Each key encrypts one cookie, so one nonce does for all.
const NONCE: [u8; NONCE_LEN] = [0; NONCE_LEN];

/// The end of a session in Unix seconds, and its salt.
type Id = (i64, [u8; 16]);

/// A session of one client.
#[derive(Debug)]
pub(super) struct Session {
    id: Id,
    secret: Secret,
}

impl Session {
    /// Begins a session at `now`, in Unix seconds.
    pub(super) fn begin(secret: Secret, now: i64) -> Self {
        Self {
            id: (now.saturating_add_unsigned(SESSION_LIFETIME.as_secs()), rand::random()),
            secret,
        }
    }

    /// The value of the cookie. Its first byte is that of the digest, and narrows the search.
    pub(super) fn cookie(&self) -> String {
        let (end, salt) = self.id;
        let digest = self.client();
        let mut encrypted = [&end.to_be_bytes(), self.secret.as_bytes()].concat();
        key(&digest, &salt)
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(NONCE),
                Aad::empty(),
                &mut encrypted,
            )
            .expect("a secret is far below 256 GiB");
        HEXLOWER.encode(&[&digest.as_bytes()[..1], &salt, &encrypted].concat())
    }

    /// Reads a cookie. `digests` gives those of all clients that begin with a byte.
    pub(super) fn open(cookie: &str, digests: impl FnOnce(u8) -> Vec<Digest>) -> Option<Self> {
        let bytes = HEXLOWER.decode(cookie.as_bytes()).ok()?;
        let (first, rest) = bytes.split_first()?;
        let (salt, encrypted) = rest.split_first_chunk()?;
        digests(*first).iter().find_map(|digest| {
            let nonce = Nonce::assume_unique_for_key(NONCE);
            let mut encrypted = encrypted.to_vec();
            let plain =
                key(digest, salt).open_in_place(nonce, Aad::empty(), &mut encrypted).ok()?;
            let (end, secret) = plain.split_first_chunk()?;
            let session =
                Self { id: (i64::from_be_bytes(*end), *salt), secret: Secret::new(secret) };
            (session.client() == *digest).then_some(session)
        })
    }

    fn client(&self) -> Digest {
        Digest::of(self.secret.as_bytes())
    }
}

fn key(digest: &Digest, salt: &[u8]) -> LessSafeKey {
    let material = Salt::new(HKDF_SHA256, salt).extract(digest.as_bytes());
    let key = material.expand(&[b"grapevine session"], &CHACHA20_POLY1305);
    LessSafeKey::new(UnboundKey::from(key.expect("one key is a valid length")))
}

/// Sessions that were ended at this process, by client.
#[derive(Debug, Default)]
pub(super) struct Logouts(HashMap<Digest, BTreeSet<Id>>);

impl Logouts {
    /// Ends a session.
    pub(super) fn add(&mut self, session: &Session) {
        let ended = self.0.entry(session.client()).or_default();
        ended.insert(session.id);
        if ended.len() > LOGOUTS_OF_CLIENT_MAX {
            ended.pop_first();
        }
    }

    /// The secret of a session that has not ended.
    pub(super) fn admit(&self, session: Session, now: i64) -> Option<Secret> {
        let has_ended = self.0.get(&session.client()).is_some_and(|ended| {
            ended.contains(&session.id)
                || ended.len() == LOGOUTS_OF_CLIENT_MAX && Some(&session.id) < ended.first()
        });
        (!has_ended && now < session.id.0).then_some(session.secret)
    }
}

/// Name of the cookie. Browsers send a cookie to all ports of a host, so the name has the port.
fn name(headers: &HeaderMap) -> String {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let port: Option<u16> = host.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    port.map_or_else(|| "grapevine".to_owned(), |port| format!("grapevine-{port}"))
}

/// Reads the session id from a request's cookie.
pub(super) fn read_cookie(headers: &HeaderMap) -> Option<String> {
    let name = name(headers);
    let lines = headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| key.trim() == name).map(|(_, id)| id.trim().to_owned())
}

/// `Set-Cookie` for a new session. Scripts cannot read the cookie, and other sites cannot send it.
pub(super) fn set_cookie(
    headers: &HeaderMap,
    id: &str,
    pages: Option<&str>,
    is_tls: bool,
) -> String {
    let name = name(headers);
    let lifetime = SESSION_LIFETIME.as_secs();
    let secure = if is_tls { "; Secure" } else { "" };
    format!("{name}={id}; Max-Age={lifetime}; {}{secure}", attributes(headers, pages))
}

/// `Set-Cookie` that deletes the cookie of an ended session.
pub(super) fn clear_cookie(headers: &HeaderMap, pages: Option<&str>) -> String {
    format!("{}=; Max-Age=0; {}", name(headers), attributes(headers, pages))
}

fn attributes(headers: &HeaderMap, pages: Option<&str>) -> String {
    let path = format!("{}{}", forwarded_prefix(headers), pages.unwrap_or_default());
    let path = if path.is_empty() { "/" } else { &path };
    format!("Path={path}; HttpOnly; SameSite=Strict")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(cookie: &str) -> Option<Session> {
        Session::open(cookie, |_| vec![Digest::of(b"ann"), Digest::of(b"bob")])
    }

    fn log_in(secret: &[u8]) -> String {
        Session::begin(Secret::new(secret), 0).cookie()
    }

    #[test]
    fn a_cookie_opens_wherever_its_client_is_known_unless_it_was_changed() {
        let cookie = log_in(b"bob");
        assert_eq!(open(&cookie).unwrap().secret, Secret::new(b"bob"));
        assert!(open(&log_in(b"eve")).is_none() && open("").is_none());
        for at in 2..cookie.len() {
            let other = if &cookie[at..=at] == "0" { "1" } else { "0" };
            assert!(open(&[&cookie[..at], other, &cookie[at + 1..]].concat()).is_none());
        }
    }

    #[test]
    fn a_session_ends_at_its_time_and_when_its_owner_says_so() {
        let mut logouts = Logouts::default();
        let cookie = log_in(b"ann");
        let session = || open(&cookie).unwrap();
        assert!(logouts.admit(session(), 43_199).is_some());
        assert!(logouts.admit(session(), 43_200).is_none());
        logouts.add(&session());
        assert!(logouts.admit(session(), 0).is_none());
    }

    #[test]
    fn many_logins_of_one_client_end_none_of_another() {
        let mut logouts = Logouts::default();
        let of_bob = log_in(b"bob");
        let of_ann = Vec::from_iter((0..2 * LOGOUTS_OF_CLIENT_MAX).map(|_| log_in(b"ann")));
        for cookie in of_ann.iter() {
            logouts.add(&open(cookie).unwrap());
        }
        assert!(of_ann.iter().all(|cookie| logouts.admit(open(cookie).unwrap(), 0).is_none()));
        assert!(logouts.admit(open(&of_bob).unwrap(), 0).is_some());
    }

    use http::HeaderValue;

    fn headers(host: &'static str, cookie: &'static str) -> HeaderMap {
        let pairs = [(HOST, host), (COOKIE, cookie)];
        pairs.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn two_nodes_of_one_host_do_not_take_each_others_sessions() {
        let cookies = "x=1; grapevine-4151=one; grapevine-5151=two; grapevine=three";
        for (host, id) in [("h:4151", "one"), ("[::1]:5151", "two"), ("nsq.example", "three")] {
            assert_eq!(read_cookie(&headers(host, cookies)).as_deref(), Some(id), "{host}");
        }
        assert_eq!(read_cookie(&headers("h:6151", cookies)), None);
    }

    #[test]
    fn scripts_and_other_sites_cannot_use_a_session() {
        let headers = headers("h:4152", "");
        let line = set_cookie(&headers, "id", Some("/admin"), true);
        let fixed = "Path=/admin; HttpOnly; SameSite=Strict";
        assert_eq!(line, format!("grapevine-4152=id; Max-Age=43200; {fixed}; Secure"));
        assert_eq!(
            clear_cookie(&headers, Some("")),
            "grapevine-4152=; Max-Age=0; Path=/; HttpOnly; SameSite=Strict"
        );
    }
}
