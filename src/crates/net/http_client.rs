//! A client of other NSQ servers' HTTP: authorization servers and nsqlookupds.
//!
//! Each request has its own connection, unless connections are kept. Every wait and every length
//! has a limit.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use grapevine_protocol::read_go_json;
use http::header::{ACCEPT, CONNECTION, CONTENT_TYPE, LOCATION};
use http::uri::{PathAndQuery, Scheme, Uri};
use http::{HeaderMap, Method, Request};

use rustls::ClientConfig;
use serde::Deserialize;

use crate::address_hints::AddressHints;
use crate::credentials::Credentials;
use crate::http_pool::HttpPool;
use crate::sockets;
use crate::url::{REDIRECTIONS_MAX, resolve};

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

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The URL cannot be used.
    #[error("{0:?} is not an http:// or https:// URL")]
    Url(String),
    /// The server does not take the connection in time.
    #[error("no connection to {address} within {timeout:?}")]
    ConnectTimeout {
        /// `host:port`
        address: String,
        /// The limit that has passed.
        timeout: Duration,
    },
    /// The server refuses the connection, or its certificate is not trusted.
    #[error("no connection to {address}: {}", sockets::reason(source))]
    Connect {
        /// `host:port`
        address: String,
        /// The error of the system or of TLS.
        source: io::Error,
    },
    /// An `https://` URL for a client without TLS.
    #[error("https:// is not possible here: there are no certificates to trust")]
    NoTls,
    /// Connected, but not answered in time.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The other side does not use HTTP, or ended the connection.
    #[error("invalid or incomplete HTTP response: {0}")]
    Broken(#[from] hyper::Error),
    /// The answer is too long, or was cut off.
    #[error("the answer: {0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
}

/// A client. Clones are cheap.
#[derive(Clone, Debug)]
pub struct HttpClient {
    limits: Limits,
    tls: Option<Arc<ClientConfig>>,
    /// Connections kept for later requests.
    pool: Option<Arc<HttpPool>>,
    credentials: Option<Credentials>,
    hints: Option<Arc<dyn AddressHints>>,
    follows_redirections: bool,
}

/// Answer of a server with `-tls-required` to a request without TLS.
#[derive(Deserialize)]
struct TlsRequired {
    https_port: u16,
}

impl HttpClient {
    /// `tls`: required for `https://`.
    pub fn new(limits: Limits, tls: Option<Arc<ClientConfig>>) -> Self {
        Self {
            limits: limits.with_finite_timeouts(),
            tls,
            pool: None,
            credentials: None,
            hints: None,
            follows_redirections: true,
        }
    }

    /// Keeps up to `idle_max` connections for later GET requests. A request that changes something
    /// has its own connection, so that it is never sent twice.
    #[must_use]
    pub fn keeping(self, idle_max: usize) -> Self {
        if idle_max == 0 {
            return self;
        }
        let pool = HttpPool::new(self.limits, self.tls.clone(), idle_max);
        Self { pool: Some(Arc::new(pool)), ..self }
    }

    /// Makes `https://` possible, for a client that keeps no connections.
    #[must_use]
    pub fn with_tls(self, tls: Option<Arc<ClientConfig>>) -> Self {
        Self { tls, ..self }
    }

    /// Also tries the addresses of `hints`, for a client that keeps no connections.
    #[must_use]
    pub fn with_hints(self, hints: Option<Arc<dyn AddressHints>>) -> Self {
        Self { hints, ..self }
    }

    /// Takes a redirection for the answer, for requests with a secret in their body.
    #[must_use]
    pub fn without_redirections(self) -> Self {
        Self { follows_redirections: false, ..self }
    }

    /// Adds a secret for servers that ask for one.
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self { credentials: Some(credentials), ..self }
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
        let ask = async {
            let mut answer = self.ask_server(&method, &uri, &uri, headers, body.clone()).await?;
            let mut at = uri.clone();
            for _ in 0..REDIRECTIONS_MAX {
                let moved =
                    || moved_to(&method, &at, &answer).filter(|_| self.follows_redirections);
                let Some(next) = https_of(&at, &answer).or_else(moved) else { break };
                // Secrets go to no other host, and never from TLS into the clear.
                let is_safe = next.host() == uri.host()
                    && (next.scheme() == uri.scheme() || next.scheme() == Some(&Scheme::HTTPS));
                answer = match is_safe {
                    true => {
                        self.ask_server(
                            &method,
                            &with_user_of(&uri, &next),
                            &uri,
                            headers,
                            body.clone(),
                        )
                        .await?
                    }
                    false => self.ask_once(&method, &next, &[], body.clone()).await?,
                };
                at = next;
            }
            Ok(answer)
        };
        let timeout = self.limits.request_timeout;
        tokio::time::timeout(timeout, ask).await.map_err(|_| HttpError::Timeout(timeout))?
    }

    /// Sends the request with the secret, if the server has asked for it before or does so now.
    /// `asked`: as for [`Credentials::give`].
    async fn ask_server(
        &self,
        method: &Method,
        uri: &Uri,
        asked: &Uri,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Answer, HttpError> {
        let ask = async |secret: Option<&str>| {
            let secret = secret.map(|secret| ("authorization", secret));
            let headers: Vec<_> = headers.iter().copied().chain(secret).collect();
            self.ask_once(method, uri, &headers, body.clone()).await
        };
        let credentials = self.credentials.as_ref();
        let known = credentials.and_then(|credentials| credentials.known_to(uri));
        let answer = ask(known).await?;
        // Parallel requests may all have been sent without it.
        let is_missing = known.is_none() && answer.status == 401;
        let credentials = credentials.filter(|_| is_missing);
        match credentials.and_then(|credentials| credentials.give(uri, asked)) {
            Some(secret) => ask(Some(secret)).await,
            None => Ok(answer),
        }
    }

    async fn ask_once(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Answer, HttpError> {
        let bad_url = || HttpError::Url(uri.to_string());
        let pool = self.pool.as_deref().filter(|_| method == Method::GET);
        let mut request =
            Request::builder().method(method).uri(uri.clone()).header(ACCEPT, ACCEPTED);
        if pool.is_none() {
            request = request.header(CONNECTION, "close");
        }
        if method == Method::POST {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(body).map_err(|_| bad_url())?;
        let single = HttpPool::new(self.limits, self.tls.clone(), 0).with_hints(self.hints.clone());
        let (head, body) = pool.unwrap_or(&single).fetch(request).await?.into_parts();
        Ok(Answer { status: head.status.as_u16(), headers: head.headers, body })
    }
}

/// The URL for a second attempt, if the server requires TLS: its answer has the port.
///
/// Source: `http_api.Client.GETV1`, internal/http_api/api_request.go (nsq 3103474b).
fn https_of(uri: &Uri, answer: &Answer) -> Option<Uri> {
    if answer.status != 403 || uri.scheme() != Some(&Scheme::HTTP) {
        return None;
    }
    let TlsRequired { https_port } = read_go_json(&answer.body).ok()?;
    let authority = format!("{}:{https_port}", uri.host()?);
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    Uri::builder().scheme(Scheme::HTTPS).authority(authority).path_and_query(path).build().ok()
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
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const LIMITS: Limits = Limits {
        connect_timeout: Duration::from_secs(5),
        request_timeout: Duration::from_secs(5),
        body_bytes_max: 100,
    };

    /// A server that answers one request with `answer`. Returns its URL, and the request.
    async fn server(answer: &'static str) -> (String, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let url = format!("http://{}/auth?a=b", listener.local_addr().unwrap());
        let asked = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.windows(4).any(|four| four == b"\r\n\r\n") {
                let mut buffer = [0; 1024];
                let len = stream.read(&mut buffer).await.unwrap();
                assert!(len > 0, "a whole request");
                request.extend_from_slice(&buffer[..len]);
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        });
        (url, asked)
    }

    #[tokio::test]
    async fn every_status_is_an_answer_and_the_request_is_what_nsq_asks() {
        let (url, asked) = server("HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\n{}").await;
        let answer = HttpClient::new(LIMITS, None).get(&url, &[("x", "y")]).await.unwrap();
        assert_eq!((answer.status, &answer.body[..]), (404, &b"{}"[..]));
        let asked = asked.await.unwrap();
        assert!(asked.starts_with("GET /auth?a=b HTTP/1.1\r\nHost: 127.0.0.1:"), "{asked}");
        for header in ["Accept: application/vnd.nsq; version=1.0", "Connection: close", "X: y"] {
            assert!(asked.contains(&format!("\r\n{header}\r\n")), "{asked}");
        }
    }

    #[tokio::test]
    async fn a_secret_goes_only_to_who_asks_for_it() {
        let refusal = "HTTP/1.1 401 X\r\nContent-Length: 0\r\n\r\n";
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let url = format!("http://{}/x", listener.local_addr().unwrap());
        let asked = tokio::spawn(async move {
            let mut requests = Vec::new();
            for _ in 0..4 {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut buffer = [0; 4096];
                let len = stream.read(&mut buffer).await.unwrap();
                stream.write_all(refusal.as_bytes()).await.unwrap();
                requests.push(String::from_utf8_lossy(&buffer[..len]).contains("Bearer s3cret"));
            }
            requests
        });
        let credentials = Credentials::new(b"s3cret");
        let client = HttpClient::new(LIMITS, None);
        let distrusted = credentials.clone().only_for(|address| address.is_empty());
        client.clone().with_credentials(distrusted).get(&url, &[]).await.unwrap();
        let client = client.with_credentials(credentials);
        for _ in 0..2 {
            assert_eq!(client.get(&url, &[]).await.unwrap().status, 401);
        }
        assert_eq!(asked.await.unwrap(), [false, false, true, true]);
    }

    #[tokio::test]
    async fn questions_side_by_side_are_all_asked_again_with_the_secret() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let url = format!("http://{}/x", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut early = Vec::new();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut buffer = [0; 4096];
                let len = stream.read(&mut buffer).await.unwrap();
                let is_known = String::from_utf8_lossy(&buffer[..len]).contains("Bearer s3cret");
                if is_known {
                    let answer = b"HTTP/1.1 200 X\r\nContent-Length: 0\r\n\r\n";
                    stream.write_all(answer).await.unwrap();
                    continue;
                }
                early.push(stream);
                if early.len() == 2 {
                    for mut stream in early.drain(..) {
                        let refusal = b"HTTP/1.1 401 X\r\nContent-Length: 0\r\n\r\n";
                        stream.write_all(refusal).await.unwrap();
                    }
                }
            }
        });
        let client = HttpClient::new(LIMITS, None).with_credentials(Credentials::new(b"s3cret"));
        let (one, two) = tokio::join!(client.get(&url, &[]), client.get(&url, &[]));
        assert_eq!((one.unwrap().status, two.unwrap().status), (200, 200));
    }

    #[tokio::test]
    async fn an_answer_longer_than_agreed_is_not_read_to_its_end() {
        let answer = "HTTP/1.1 200 OK\r\ncontent-length: 1000000000\r\n\r\n0123456789";
        let (url, _asked) = server(answer).await;
        let error = HttpClient::new(LIMITS, None).get(&url, &[]).await.unwrap_err();
        assert!(matches!(error, HttpError::Body(_)), "{error}");
    }

    #[tokio::test]
    async fn who_does_not_answer_is_waited_for_so_long_and_no_longer() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let limits = Limits { request_timeout: Duration::from_millis(50), ..LIMITS };
        let error = HttpClient::new(limits, None).get(&url, &[]).await.unwrap_err();
        assert!(matches!(error, HttpError::Timeout(_)), "{error}");
    }

    #[tokio::test]
    async fn a_timeout_of_0_is_none() {
        let (url, _asked) = server("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
        let zero = Duration::ZERO;
        let limits = Limits { connect_timeout: zero, request_timeout: zero, ..LIMITS };
        let answer = HttpClient::new(limits, None).get(&url, &[]).await;
        assert_eq!(answer.unwrap().status, 200);
    }

    #[tokio::test]
    async fn what_is_no_url_of_a_web_server_is_refused_by_name() {
        for url in ["", "127.0.0.1:80", "ftp://127.0.0.1/", "http://", "http://a b/"] {
            let error = HttpClient::new(LIMITS, None).get(url, &[]).await.unwrap_err();
            assert!(matches!(error, HttpError::Url(_)), "{url}: {error}");
        }
    }

    #[test]
    fn a_server_that_requires_tls_is_asked_again_at_the_port_that_has_it() {
        let uri: Uri = "http://one.example:4161/channels?topic=t".parse().unwrap();
        let answer =
            |status, body: &'static str| Answer { status, body: body.into(), ..Answer::default() };
        let refusal = r#"{"message": "TLS_REQUIRED", "https_port": 4162}"#;
        let again = https_of(&uri, &answer(403, refusal)).unwrap();
        assert_eq!(again, "https://one.example:4162/channels?topic=t");
        assert_eq!(https_of(&uri, &answer(400, refusal)), None);
        assert_eq!(https_of(&uri, &answer(403, "{}")), None);
        assert_eq!(https_of(&again, &answer(403, refusal)), None, "once only");
    }

    #[tokio::test]
    async fn redirections_and_odd_headers_are_taken_and_a_password_stays_with_its_host() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let heads = [
            format!("301 Moved\r\nLocation: http://127.0.0.1:{port}/b"),
            format!("302 Found\r\nLocation: http://localhost:{port}/c"),
            format!("200 OK\r\nA : b\r\nC: d,\r\n e{}", "\r\nSet-Cookie: a=b".repeat(120)),
        ];
        let serve = async {
            let mut had_password = Vec::new();
            for head in heads {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                had_password.push(String::from_utf8(request).unwrap().contains("Basic YTpi"));
                let answer = format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n");
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
            had_password
        };
        let limits =
            Limits { connect_timeout: NO_TIMEOUT, request_timeout: NO_TIMEOUT, body_bytes_max: 10 };
        let url = format!("http://a:b@127.0.0.1:{port}/a");
        let ask = async {
            assert_eq!(HttpClient::new(limits, None).get(&url, &[]).await.unwrap().status, 200);
        };
        assert_eq!(tokio::join!(serve, ask).0, [true, true, false]);
    }
}
