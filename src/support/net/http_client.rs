//! A client of other NSQ servers' HTTP: nodes, lookups and authorization servers.
//!
//! Callers write `http://host:port`, because that is all that lookups tell. This client protects
//! their secrets and bodies:
//!
//! - A request with a secret or a body waits until the server's scheme is known. If it is not
//!   remembered, a probe without either finds it out.
//! - [`Credentials`] go only to a server that has answered 401, and that [`Members`] accepts.
//! - No secret follows a redirection.
//!
//! Each request has its own connection, unless connections are kept. Every wait and every length
//! has a limit.

mod error;
mod known_servers;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use grapevine_protocol::read_go_json;
use http::header::{ACCEPT, AUTHORIZATION, CONNECTION, CONTENT_TYPE, LOCATION};
use http::uri::{Authority, PathAndQuery, Scheme, Uri};
use http::{HeaderMap, Method, Request};
use rustls::ClientConfig;
use serde::Deserialize;

pub use self::error::HttpError;
use self::known_servers::{KnownScheme, KnownServers};
use crate::address_hints::AddressHints;
use crate::credentials::Credentials;
use crate::http_connection::LazyTls;
use crate::http_pool::HttpPool;
use crate::members::Members;
use crate::url::{REDIRECTIONS_MAX, resolve};

/// The header of a probe for the scheme: `required` if the client requires TLS, else `optional`. It
/// asks for the answer `TLS_REQUIRED` also at a port that serves other clients without TLS.
pub const TLS_HEADER: &str = "x-nsq-tls";

/// The header of a lookup that no subscription follows. Without it, a node of Grapevine takes the
/// caller for a consumer, and names a node for a topic that does not exist.
pub const ONLY_LOOKS_HEADER: &str = "x-nsq-only-looks";

/// The user agent in the lookups of Grapevine's consumers. They hear of a new node at once, and
/// need no legs.
pub const CONSUMER_AGENT: &str = "grapevine";

/// The `Accept` header of NSQ's programs: version 1 of answers, without an envelope.
///
/// Source: `http_api.Client.GETV1`, internal/http_api/api_request.go (nsq 3103474b).
const ACCEPTED: &str = "application/vnd.nsq; version=1.0";

/// Used for a timeout of 0. Go then waits for ever, but a server that hangs must not hold a client.
const NO_TIMEOUT: Duration = Duration::from_secs(60);

/// Limits on time and size.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// For connecting.
    pub connect_timeout: Duration,
    /// For a whole request, connecting included.
    pub request_timeout: Duration,
    /// The most bytes of an answer.
    pub body_bytes_max: usize,
}

impl Limits {
    /// Replaces timeouts of 0 by a finite one.
    pub(super) fn with_finite_timeouts(mut self) -> Self {
        for timeout in [&mut self.connect_timeout, &mut self.request_timeout] {
            if timeout.is_zero() {
                *timeout = NO_TIMEOUT;
            }
        }
        self
    }
}

/// Answer of a server.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// The status code, such as 200.
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Bytes,
}

/// A client. Clones are cheap, and share what they know about servers.
#[derive(Clone, Debug)]
pub struct HttpClient {
    pool: HttpPool,
    servers: KnownServers,
    credentials: Option<Credentials>,
    /// `None`: the operator has named all servers.
    members: Option<Members>,
    tls_need: TlsNeed,
    sends_probes: bool,
    follows_redirections: bool,
    /// Whether all methods use the kept connections.
    keeps_for_all: bool,
    /// Whether subscriptions follow its lookups.
    is_of_consumer: bool,
}

/// Which requests a client sends only with TLS.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum TlsNeed {
    /// Those to a server that requires it.
    ByServer,
    /// Also those with a secret or a body to a server that offers it.
    WhereOffered,
    /// Also all with a secret or a body.
    Confidential,
    /// Also all others to a server that offers it.
    Everywhere,
}

/// A request, without its URL.
#[derive(Clone)]
struct Outgoing<'a> {
    method: Method,
    headers: Vec<(&'a str, &'a str)>,
    body: Bytes,
}

impl Outgoing<'_> {
    /// Whether it has a secret or a body when it is sent to `uri`.
    fn is_confidential(&self, uri: &Uri) -> bool {
        !self.body.is_empty()
            || self.headers.iter().any(|(name, _)| AUTHORIZATION == *name)
            || authority(uri).contains('@')
    }
}

/// Answer of a server with `-tls-required` to a request without TLS.
#[derive(Deserialize)]
struct TlsRequired {
    message: Option<String>,
    /// `None`: the same port has TLS too.
    https_port: Option<u16>,
}

impl HttpClient {
    /// `tls`: required for `https://`.
    pub fn new(limits: Limits, tls: Option<Arc<ClientConfig>>) -> Self {
        Self {
            pool: HttpPool::new(limits, tls, 0),
            servers: KnownServers::default(),
            credentials: None,
            members: None,
            tls_need: TlsNeed::ByServer,
            sends_probes: true,
            follows_redirections: true,
            keeps_for_all: false,
            is_of_consumer: false,
        }
    }

    /// Keeps up to `idle_max` connections for later GET requests. A request that changes something
    /// has its own connection, so that it is never sent twice.
    #[must_use]
    pub fn keeping(self, idle_max: usize) -> Self {
        Self { pool: self.pool.keeping(idle_max), ..self }
    }

    /// The same for all methods. A POST is still never sent twice, so it fails if the server closes
    /// its connection at that moment.
    #[must_use]
    pub fn keeping_for_all(self, idle_max: usize) -> Self {
        Self { keeps_for_all: true, ..self.keeping(idle_max) }
    }

    /// Makes `https://` possible.
    #[must_use]
    pub fn with_tls(self, tls: Option<Arc<ClientConfig>>) -> Self {
        self.with_tls_on_demand(|| tls)
    }

    /// The same with settings that are made when a server needs them, because reading the system's
    /// certificates takes longer than most answers.
    #[must_use]
    pub fn with_tls_on_demand(
        self,
        tls: impl FnOnce() -> Option<Arc<ClientConfig>> + Send + 'static,
    ) -> Self {
        Self { pool: self.pool.with_tls(LazyTls::new(tls)), ..self }
    }

    /// Uses TLS with every server that offers it, and sends no secret or body to any other.
    #[must_use]
    pub fn requiring_tls(self, requires_tls: bool) -> Self {
        let tls_need = if requires_tls { TlsNeed::Everywhere } else { TlsNeed::ByServer };
        Self { tls_need, ..self }
    }

    /// Sends secrets and bodies with TLS to every server that offers it.
    #[must_use]
    pub fn preferring_tls_for_secrets(self) -> Self {
        Self { tls_need: TlsNeed::WhereOffered, ..self }
    }

    /// Sends no secret or body without TLS. Other requests use it only where a server requires it,
    /// so the name of a lookup that needs no secret need not be in its certificate.
    #[must_use]
    pub fn requiring_tls_for_secrets(self) -> Self {
        Self { tls_need: TlsNeed::Confidential, ..self }
    }

    /// Also tries the addresses of `hints`.
    #[must_use]
    pub fn with_hints(self, hints: Option<Arc<dyn AddressHints>>) -> Self {
        Self { pool: self.pool.with_hints(hints), ..self }
    }

    /// Takes a redirection for the answer, for requests with a secret in their body.
    #[must_use]
    pub fn without_redirections(self) -> Self {
        Self { follows_redirections: false, ..self }
    }

    /// For servers that are not NSQ's, whose URLs the operator has written with their scheme.
    #[must_use]
    pub fn without_probes(self) -> Self {
        Self { sends_probes: false, ..self }
    }

    /// For the lookups of a consumer, which have no [`ONLY_LOOKS_HEADER`].
    #[must_use]
    pub fn of_consumer(self) -> Self {
        Self { is_of_consumer: true, ..self }
    }

    /// Adds a secret for servers that ask for one.
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// For servers that lookups list: only `members` get a secret.
    #[must_use]
    pub fn among(self, members: Members) -> Self {
        Self { members: Some(members), ..self }
    }

    /// GET. `headers` come after the usual ones.
    ///
    /// # Errors
    ///
    /// [`HttpError`]; every status is an answer.
    pub async fn get(&self, url: &str, headers: &[(&str, &str)]) -> Result<Answer, HttpError> {
        self.ask(Method::GET, url, headers, Bytes::new()).await
    }

    /// POST of JSON.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    pub async fn post(
        &self,
        url: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Answer, HttpError> {
        self.ask(Method::POST, url, headers, body).await
    }

    /// A request with any method.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    pub async fn ask(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Answer, HttpError> {
        let uri: Uri = url.parse().map_err(|_| HttpError::Url(url.to_owned()))?;
        let request = Outgoing { method, headers: headers.to_vec(), body };
        let timeout = self.pool.request_timeout();
        // Boxed, because it is large and callers keep many.
        let answer = tokio::time::timeout(timeout, Box::pin(self.follow(&request, &uri))).await;
        answer.map_err(|_| HttpError::Timeout(timeout))?
    }

    /// Sends the request, and follows redirections without its secret.
    async fn follow(&self, request: &Outgoing<'_>, uri: &Uri) -> Result<Answer, HttpError> {
        let mut answer = self.authenticate(request, uri).await?;
        let mut at = uri.clone();
        for _ in 0..REDIRECTIONS_MAX {
            let next = moved_to(&request.method, &at, &answer);
            let Some(next) = next.filter(|_| self.follows_redirections) else { break };
            // A body goes to no other host, and never from TLS into the clear.
            let is_safe = next.host() == uri.host()
                && (next.scheme() == uri.scheme() || next.scheme() == Some(&Scheme::HTTPS));
            if !is_safe && !request.body.is_empty() {
                break;
            }
            let mut moved = request.clone();
            moved.headers.retain(|(name, _)| is_safe && AUTHORIZATION != *name);
            answer = self.send(&moved, &next).await?;
            at = next;
        }
        Ok(answer)
    }

    /// Sends the request with the secret, if the server has asked for it before or does so now.
    async fn authenticate(&self, request: &Outgoing<'_>, uri: &Uri) -> Result<Answer, HttpError> {
        let Some(credentials) = &self.credentials else { return self.send(request, uri).await };
        if !self.servers.wants_secret(uri) {
            let answer = self.send(request, uri).await?;
            if answer.status != 401 {
                return Ok(answer);
            }
        }
        if let Some(members) = &self.members
            && !members.may_get_secret(authority(uri), Some(credentials)).await
        {
            self.servers.set_wants_secret(uri, false);
            return Err(HttpError::SecretWithheld);
        }
        let mut request = request.clone();
        request.headers.push(credentials.header());
        let answer = self.send(&request, uri).await;
        self.servers.set_wants_secret(uri, answer.is_ok());
        answer
    }

    /// Sends the request with the scheme that its server needs.
    async fn send(&self, request: &Outgoing<'_>, uri: &Uri) -> Result<Answer, HttpError> {
        if uri.scheme() != Some(&Scheme::HTTP) {
            return self.send_as_is(request, uri).await;
        }
        let known = self.servers.scheme(uri);
        let mut answer = self.send_with(known, request, uri).await;
        // The server may have been restarted with another port for TLS, or with none.
        if matches!(known, Some(KnownScheme::Tls { .. }))
            && matches!(answer, Err(HttpError::Connect { .. } | HttpError::Tls { .. }))
        {
            self.servers.set_scheme(uri, None);
            answer = self.send_with(None, request, uri).await;
        }
        answer.inspect_err(|_| self.servers.set_scheme(uri, None))
    }

    async fn send_with(
        &self,
        mut known: Option<KnownScheme>,
        request: &Outgoing<'_>,
        uri: &Uri,
    ) -> Result<Answer, HttpError> {
        let is_confidential = request.is_confidential(uri);
        let needs_scheme = is_confidential || self.tls_need == TlsNeed::Everywhere;
        if known.is_none() && self.sends_probes && needs_scheme {
            known = Some(self.probe(uri).await?);
            self.servers.set_scheme(uri, known);
        }
        let port = match known {
            Some(KnownScheme::Tls { port }) => port,
            _ if is_confidential && self.tls_need >= TlsNeed::Confidential => {
                return Err(HttpError::Unencrypted);
            }
            Some(KnownScheme::Plain) | None => {
                let answer = self.send_as_is(request, uri).await?;
                let Some(port) = https_port(uri, &answer) else {
                    self.servers.confirm_plain(uri);
                    return Ok(answer);
                };
                self.servers.set_scheme(uri, Some(KnownScheme::Tls { port }));
                port
            }
        };
        self.send_as_is(request, &with_https(uri, port)?).await
    }

    /// Finds out the scheme of a server. All servers of NSQ have `/ping`, and refuse it as any
    /// other request if they require TLS.
    async fn probe(&self, uri: &Uri) -> Result<KnownScheme, HttpError> {
        let address = host_and_port(uri);
        let ping = format!("http://{address}/ping").parse();
        let ping: Uri = ping.map_err(|_| HttpError::Url(uri.to_string()))?;
        let need = if self.tls_need == TlsNeed::ByServer { "optional" } else { "required" };
        let headers = vec![(TLS_HEADER, need)];
        let probe = Outgoing { method: Method::GET, headers, body: Bytes::new() };
        let answer = self.send_as_is(&probe, &ping).await.map_err(|error| match error {
            // The caller must be able to tell that its own request was not sent.
            HttpError::Broken(_) | HttpError::Body(_) => {
                HttpError::Connect { address: address.to_owned(), source: io::Error::other(error) }
            }
            error => error,
        })?;
        // A proxy redirects instead.
        let moved = moved_to(&Method::GET, &ping, &answer);
        let moved =
            moved.filter(|to| to.scheme() == Some(&Scheme::HTTPS) && to.host() == uri.host());
        let port = https_port(uri, &answer).or(moved.map(|to| to.port_u16().unwrap_or(443)));
        Ok(port.map_or(KnownScheme::Plain, |port| KnownScheme::Tls { port }))
    }

    async fn send_as_is(&self, outgoing: &Outgoing<'_>, uri: &Uri) -> Result<Answer, HttpError> {
        let Outgoing { method, headers, body } = outgoing;
        let mut request =
            Request::builder().method(method).uri(uri.clone()).header(ACCEPT, ACCEPTED);
        let mut pool = self.pool.clone();
        if method != Method::GET && !self.keeps_for_all || !pool.keeps_connections() {
            pool = pool.keeping(0);
            request = request.header(CONNECTION, "close");
        }
        if !self.is_of_consumer && uri.path().ends_with("/lookup") {
            request = request.header(ONLY_LOOKS_HEADER, "true");
        }
        if method == Method::POST {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(body.clone()).map_err(|_| HttpError::Url(uri.to_string()))?;
        let (head, body) = Box::pin(pool.fetch(request)).await?.into_parts();
        Ok(Answer { status: head.status.as_u16(), headers: head.headers, body })
    }
}

/// `host:port`, after `user:password@` if there is one.
fn authority(uri: &Uri) -> &str {
    uri.authority().map_or("", Authority::as_str)
}

fn host_and_port(uri: &Uri) -> &str {
    authority(uri).rsplit('@').next().unwrap_or_default()
}

/// The port with TLS, if the answer says that the server requires it.
///
/// Source: `http_api.Client.GETV1`, internal/http_api/api_request.go (nsq 3103474b).
fn https_port(uri: &Uri, answer: &Answer) -> Option<u16> {
    if answer.status != 403 {
        return None;
    }
    let TlsRequired { message, https_port } = read_go_json(&answer.body).ok()?;
    let is_required = message.as_deref() == Some("TLS_REQUIRED");
    https_port.or(is_required.then(|| uri.port_u16().unwrap_or(80)))
}

/// The same URL at the server's port with TLS.
fn with_https(uri: &Uri, port: u16) -> Result<Uri, HttpError> {
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let https = format!("https://{}:{port}{path}", uri.host().unwrap_or_default()).parse();
    Ok(with_user_of(uri, &https.map_err(|_| HttpError::Url(uri.to_string()))?))
}

/// The URL that a redirection names. A POST follows only where it stays a POST.
fn moved_to(method: &Method, uri: &Uri, answer: &Answer) -> Option<Uri> {
    let is_moved = matches!(answer.status, 301 | 307 | 308)
        || matches!(answer.status, 302 | 303) && method == Method::GET;
    resolve(uri, answer.headers.get(LOCATION).filter(|_| is_moved)?.to_str().ok()?)
}

/// `next` with the `user:password@` of `first`, unless it has one.
fn with_user_of(first: &Uri, next: &Uri) -> Uri {
    let with_user = || {
        let (user, _) = first.authority()?.as_str().rsplit_once('@')?;
        let host = next.authority().filter(|host| !host.as_str().contains('@'))?;
        format!("{}://{user}@{host}{}", next.scheme()?, next.path_and_query()?).parse().ok()
    };
    with_user().unwrap_or_else(|| next.clone())
}

#[cfg(test)]
mod secrecy_tests;
#[cfg(test)]
mod tests;
