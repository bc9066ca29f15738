//! Decides which HTTP requests are allowed: `-http-auth`.
//!
//! Programs send a secret of the auth file with each request. Browsers send the secret once, to the
//! login page, and then a cookie. Each route declares what it needs.

mod attempts;
mod refusal;
mod sessions;

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::{AuthFile, Client, Permissions, Secret};
use axum::response::Response;
use grapevine_http::{Guard, Identity, Need, Query, Remote, is_cross_site};
use grapevine_protocol::Verb;
use http::request::Parts;
use http::{HeaderMap, Method};
use parking_lot::Mutex;

use self::attempts::{Attempts, Source};
pub use self::refusal::lead_to;
use self::refusal::{Refusal, Sender};
use self::sessions::{Logouts, Session};

/// State that all HTTP listeners of a program share.
#[derive(Debug)]
pub struct HttpAuth {
    file: Arc<AuthFile>,
    /// Path of the pages, such as `/admin`; `None` if there are no pages.
    pages: Option<String>,
    logouts: Mutex<Logouts>,
    attempts: Mutex<Attempts>,
}

/// The sender of a request. The [`Guard`] adds this extension to every request that it lets in.
#[derive(Clone, Debug)]
pub struct Visitor {
    /// Name shown to people; `None` without a known secret.
    pub name: Option<Arc<str>>,
    /// Sent along with this visitor's requests to other servers.
    pub secret: Option<Secret>,
    /// Whether the visitor may see everything, such as the names and addresses of clients.
    pub may_read: bool,
    /// Whether the visitor may change everything.
    pub may_change: bool,
    /// The permits that limit the channels whose messages the visitor may take; `None`: all.
    pub consumes_only: Option<Arc<Permissions>>,
    /// Whether the visitor has a login session, and so can log out.
    pub has_session: bool,
    /// Whether the request came over TLS, as far as this program or a proxy can tell.
    pub is_tls: bool,
    file: Arc<AuthFile>,
    /// The generation of the file that has let the request in.
    generation: u64,
}

impl Visitor {
    /// Whether the auth file has changed since it let the request in.
    pub fn is_outdated(&self) -> bool {
        self.file.generation() != self.generation
    }

    /// Whether the visitor may find and cancel the jobs of this channel.
    pub fn may_cancel(&self, topic: &str, channel: &str) -> bool {
        let client = self.secret.as_ref().and_then(|secret| self.file.find(secret.as_bytes()));
        self.may_change || client.is_some_and(|it| it.permissions.allow_cancel(topic, channel))
    }

    /// Whether a request that was let in to consume this channel may go on after a wait.
    pub fn may_still_consume(&self, topic: &str, channel: &str) -> bool {
        if !self.is_outdated() || self.file.everyone().allow(Need::Consume) {
            return true;
        }
        let client = self.secret.as_ref().and_then(|secret| self.file.find(secret.as_bytes()));
        client.is_some_and(|client| {
            client.allow(Need::Consume, None) || client.permissions.allow(Verb::Sub, topic, channel)
        })
    }
}

/// Why a login is refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LoginError {
    /// No client has this secret.
    Unknown,
    /// The address has sent too many wrong secrets and must wait this long.
    Wait(Duration),
}

impl HttpAuth {
    /// `pages`: path of the pages, without a slash at its end; `None` if there are no pages.
    pub fn new(file: Arc<AuthFile>, pages: Option<&str>) -> Arc<Self> {
        Arc::new(Self {
            file,
            pages: pages.map(str::to_owned),
            logouts: Mutex::default(),
            attempts: Mutex::default(),
        })
    }

    /// The guard of a listener. `is_tls`: whether the listener uses TLS.
    pub fn guard(self: &Arc<Self>, is_tls: bool) -> Arc<dyn Guard> {
        Arc::new(ListenerGuard { auth: Arc::clone(self), is_tls })
    }

    /// Begins a session. Returns the value of its `Set-Cookie` header.
    ///
    /// # Errors
    ///
    /// No client has the secret, or the address must wait.
    pub fn log_in(
        &self,
        secret: &Secret,
        remote: &Remote,
        headers: &HeaderMap,
        is_tls: bool,
    ) -> Result<String, LoginError> {
        let from = Source::of(&remote.0, headers);
        let now = Instant::now();
        let wait = self.attempts.lock().wait(from, now);
        if !wait.is_zero() {
            return Err(LoginError::Wait(wait));
        }
        let Some(client) = self.file.find(secret.as_bytes()) else {
            self.attempts.lock().failed(from, now);
            tracing::info!(from = &*remote.0, "login refused: unknown secret");
            return Err(LoginError::Unknown);
        };
        let id = Session::begin(secret.clone(), unix_seconds()).cookie();
        tracing::info!(user = &*client.name, from = &*remote.0, "logged in");
        Ok(sessions::set_cookie(headers, &id, self.pages.as_deref(), is_tls))
    }

    /// Ends the session of a request. Returns the value of the `Set-Cookie` header.
    pub fn log_out(&self, headers: &HeaderMap) -> String {
        if let Some(session) = self.session(headers) {
            self.logouts.lock().add(&session);
        }
        sessions::clear_cookie(headers, self.pages.as_deref())
    }

    /// The client that sent a request, its secret, and whether the secret comes from a session.
    fn client(&self, headers: &HeaderMap) -> Option<(Client, Secret, bool)> {
        let sent = Secret::of(headers).map(|secret| (secret, false));
        let find = |(secret, has_session): (Secret, bool)| {
            Some((self.file.find(secret.as_bytes())?, secret, has_session))
        };
        // A browser may also send a password meant for a proxy. The session counts then.
        sent.and_then(find).or_else(|| {
            let session = self.session(headers)?;
            find((self.logouts.lock().admit(session, unix_seconds())?, true))
        })
    }

    fn session(&self, headers: &HeaderMap) -> Option<Session> {
        Session::open(&sessions::read_cookie(headers)?, |first| self.file.digests(first))
    }
}

fn unix_seconds() -> i64 {
    grapevine_clock::wall_ns() / 1_000_000_000
}

/// The guard of one listener's routes.
#[derive(Debug)]
struct ListenerGuard {
    auth: Arc<HttpAuth>,
    is_tls: bool,
}

impl Guard for ListenerGuard {
    fn refusal(&self, need: Need, parts: &mut Parts) -> Option<Response> {
        let auth = &*self.auth;
        let generation = auth.file.generation();
        let found = auth.client(&parts.headers);
        let client = found.as_ref().map(|(client, ..)| client);
        let name = client.map(|client| Arc::clone(&client.name));
        parts.extensions.insert(Identity(name.clone()));
        // Browsers send sessions and passwords by themselves, even for a page of another site.
        if parts.method != Method::GET && is_cross_site(&parts.headers) {
            return Some(Refusal::CrossSite.answer(parts, auth.pages.as_deref()));
        }
        let everyone = auth.file.everyone();
        let may = |need| {
            let topic = || Query::parse(parts.uri.query()).ok()?.first("topic").map(str::to_owned);
            let topic = (need == Need::Publish).then(topic).flatten();
            everyone.allow(need)
                || client.is_some_and(|client| client.allow(need, topic.as_deref()))
        };
        let limited = client.filter(|_| need == Need::Consume && !may(need));
        let consumes_only = limited.map(|client| Arc::clone(&client.permissions));
        if !may(need) && consumes_only.is_none() {
            let sender = match name {
                Some(name) => Sender::Known(name),
                None if Secret::of(&parts.headers).is_some() => Sender::Unknown,
                None => Sender::Silent,
            };
            return Some(Refusal::Missing(need, sender).answer(parts, auth.pages.as_deref()));
        }
        let may_read = may(Need::Read);
        let may_change = may(Need::Admin);
        let has_session = found.as_ref().is_some_and(|(.., has_session)| *has_session);
        let secret = found.map(|(_, secret, _)| secret);
        let forwarded = parts.headers.get("x-forwarded-proto");
        let is_tls = self.is_tls || forwarded.is_some_and(|scheme| scheme == "https");
        let visitor = Visitor {
            name,
            secret,
            may_read,
            may_change,
            consumes_only,
            has_session,
            is_tls,
            file: Arc::clone(&auth.file),
            generation,
        };
        parts.extensions.insert(visitor);
        None
    }
}
