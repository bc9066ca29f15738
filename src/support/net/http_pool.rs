//! HTTP requests over connections that are kept for later ones.
//!
//! hyper-util's pool limits idle connections for each host alone. Here all hosts share one limit,
//! because each connection costs a file handle.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use data_encoding::BASE64;
use http::header::{AUTHORIZATION, HOST, HeaderValue};
use http::uri::PathAndQuery;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;

use crate::address_hints::AddressHints;
use crate::http_client::{HttpError, Limits};
use crate::http_connection::{HttpConnection, LazyTls, Server};

/// Idle connections are closed after this time, as in Go's HTTP client.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// A client that keeps its connections.
///
/// At most `idle_max` idle connections are kept, for all servers together. Each request under way
/// has its own. Clones share the connections.
#[derive(Clone, Debug)]
pub struct HttpPool {
    limits: Limits,
    tls: LazyTls,
    hints: Option<Arc<dyn AddressHints>>,
    idle_max: usize,
    idle: Arc<Mutex<VecDeque<IdleConnection>>>,
}

/// An idle connection. The one used last comes last.
#[derive(Debug)]
struct IdleConnection {
    server: Server,
    connection: HttpConnection,
    since: Instant,
}

impl HttpPool {
    /// `limits`: an answer longer than `body_bytes_max` ends its connection. `tls`: required for
    /// `https://`.
    pub fn new(limits: Limits, tls: Option<Arc<ClientConfig>>, idle_max: usize) -> Self {
        let limits = limits.with_finite_timeouts();
        Self { limits, tls: LazyTls::new(|| tls), hints: None, idle_max, idle: Arc::default() }
    }

    /// The same settings, with connections of its own.
    pub(super) fn keeping(self, idle_max: usize) -> Self {
        Self { idle_max, idle: Arc::default(), ..self }
    }

    pub(super) fn with_tls(self, tls: LazyTls) -> Self {
        Self { tls, idle: Arc::default(), ..self }
    }

    pub(super) const fn keeps_connections(&self) -> bool {
        self.idle_max > 0
    }

    pub(super) const fn request_timeout(&self) -> Duration {
        self.limits.request_timeout
    }

    pub(super) fn with_hints(self, hints: Option<Arc<dyn AddressHints>>) -> Self {
        Self { hints, ..self }
    }

    /// Sends `request`, whose URI is a whole URL. Returns the answer without its body.
    ///
    /// Credentials in the URL become basic authentication, unless there is such a header. If a
    /// pooled connection turns out to be closed, the request is sent again over a new one. A POST
    /// is sent again only if nothing of it was written (RFC 9110, 9.2.2).
    ///
    /// # Errors
    ///
    /// [`HttpError`]; every status is an answer.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<()>, HttpError> {
        let send = async |server: &Server, request| {
            let (connection, answer) = self.ask(server, request).await?;
            let (head, mut body) = answer.into_parts();
            if is_read(&mut body, self.limits.body_bytes_max).await {
                self.keep(server, connection);
            }
            Ok(Response::from_parts(head, ()))
        };
        self.in_time(request, send).await
    }

    /// Like [`send`](Self::send), with the body.
    ///
    /// # Errors
    ///
    /// As [`send`](Self::send), and an answer that is too long or cut off.
    pub async fn fetch(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let fetch = async |server: &Server, request| {
            let (connection, answer) = self.ask(server, request).await?;
            let (head, body) = answer.into_parts();
            let body = Limited::new(body, self.limits.body_bytes_max);
            let body = body.collect().await.map_err(HttpError::Body)?.to_bytes();
            self.keep(server, connection);
            Ok(Response::from_parts(head, body))
        };
        self.in_time(request, fetch).await
    }

    async fn in_time<T>(
        &self,
        request: Request<Bytes>,
        ask: impl AsyncFnOnce(&Server, Request<Full<Bytes>>) -> Result<T, HttpError>,
    ) -> Result<T, HttpError> {
        let (server, request) = readied(request)?;
        let timeout = self.limits.request_timeout;
        let answer = tokio::time::timeout(timeout, ask(&server, request)).await;
        answer.map_err(|_| HttpError::Timeout(timeout))?
    }

    async fn ask(
        &self,
        server: &Server,
        request: Request<Full<Bytes>>,
    ) -> Result<(HttpConnection, Response<Incoming>), HttpError> {
        if let Some(mut connection) = self.take(server)
            && connection.requests.ready().await.is_ok()
        {
            match connection.requests.try_send_request(request.clone()).await {
                Ok(answer) => return Ok((connection, answer)),
                Err(failed) if failed.message().is_some() || request.method().is_idempotent() => {}
                Err(failed) => return Err(failed.into_error().into()),
            }
        }
        let hints = self.hints.as_deref();
        let mut connection = server.connect(&self.limits, &self.tls, hints).await?;
        match connection.requests.send_request(request).await {
            Ok(answer) => Ok((connection, answer)),
            Err(error) => Err(server.failure_of(connection, error).await),
        }
    }

    fn take(&self, server: &Server) -> Option<HttpConnection> {
        let mut idle = self.idle.lock();
        loop {
            let last = idle.iter().rposition(|idle| idle.server == *server)?;
            let found = idle.remove(last)?;
            if !found.connection.requests.is_closed() && found.since.elapsed() < IDLE_TIMEOUT {
                return Some(found.connection);
            }
        }
    }

    fn keep(&self, server: &Server, connection: HttpConnection) {
        if self.idle_max == 0 {
            return;
        }
        let mut idle = self.idle.lock();
        if idle.is_empty() {
            tokio::spawn(close_unused(Arc::downgrade(&self.idle)));
        }
        while idle.len() >= self.idle_max {
            idle.pop_front();
        }
        idle.push_back(IdleConnection {
            server: server.clone(),
            connection,
            since: Instant::now(),
        });
    }
}

/// Reads the rest of an answer. Returns whether it ends within `bytes_max`, so that its connection
/// can be kept. If not, the answer is still valid.
async fn is_read(body: &mut Incoming, bytes_max: usize) -> bool {
    let mut left = bytes_max;
    while let Some(frame) = body.frame().await {
        let len = frame.map(|frame| frame.data_ref().map_or(0, Bytes::len));
        match len.ok().and_then(|len| left.checked_sub(len)) {
            Some(after) => left = after,
            None => return false,
        }
    }
    true
}

/// Closes connections that are idle for too long. Ends when none is left.
async fn close_unused(idle: Weak<Mutex<VecDeque<IdleConnection>>>) {
    loop {
        let Some(idle) = idle.upgrade() else { return };
        let next = {
            let mut idle = idle.lock();
            while idle.front().is_some_and(|idle| idle.since.elapsed() >= IDLE_TIMEOUT) {
                idle.pop_front();
            }
            let Some(oldest) = idle.front() else { return };
            oldest.since + IDLE_TIMEOUT
        };
        drop(idle);
        tokio::time::sleep_until(next.into()).await;
    }
}

/// The server of a request, and the request in the form for a connection to it.
fn readied(request: Request<Bytes>) -> Result<(Server, Request<Full<Bytes>>), HttpError> {
    let (mut head, body) = request.into_parts();
    let server = Server::of(&head.uri)?;
    let bad_url = || HttpError::Url(head.uri.to_string());
    let authority = head.uri.authority().map_or("", |authority| authority.as_str());
    let (credentials, host) = match authority.rsplit_once('@') {
        Some((credentials, host)) => (Some(credentials), host),
        None => (None, authority),
    };
    if !head.headers.contains_key(HOST) {
        // It comes first (RFC 9110, 7.2).
        let others = std::mem::take(&mut head.headers);
        head.headers.insert(HOST, HeaderValue::from_str(host).map_err(|_| bad_url())?);
        head.headers.extend(others);
    }
    if let Some(credentials) = credentials
        && !head.headers.contains_key(AUTHORIZATION)
    {
        let (name, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let mut plain: Vec<u8> = percent_decode_str(name).collect();
        plain.push(b':');
        plain.extend(percent_decode_str(password));
        let basic = format!("Basic {}", BASE64.encode(&plain));
        head.headers.insert(AUTHORIZATION, basic.parse().map_err(|_| bad_url())?);
    }
    let path = head.uri.path_and_query().cloned();
    head.uri = path.unwrap_or_else(|| PathAndQuery::from_static("/")).into();
    Ok((server, Request::from_parts(head, Full::new(body))))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::Method;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const LIMITS: Limits = Limits {
        connect_timeout: Duration::from_secs(5),
        request_timeout: Duration::from_secs(5),
        body_bytes_max: 100,
    };
    const EMPTY: &str = "HTTP/1.1 204 No Content\r\n\r\n";

    /// A server on this machine, and how many connections it has taken.
    struct Server {
        url: String,
        connections: Arc<AtomicUsize>,
    }

    impl Server {
        /// `answer` gets the numbers of the connection and of its request, from 1, and the request.
        /// An empty answer closes the connection.
        async fn start(
            answer: impl Fn(usize, usize, String) -> String + Send + Sync + 'static,
        ) -> Self {
            let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
            let url = format!("http://{}/x", listener.local_addr().unwrap());
            let connections = Arc::new(AtomicUsize::new(0));
            let counted = Arc::clone(&connections);
            let answer = Arc::new(answer);
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let connection = counted.fetch_add(1, Ordering::Relaxed) + 1;
                    tokio::spawn(serve(stream, connection, Arc::clone(&answer)));
                }
            });
            Self { url, connections }
        }

        fn connections(&self) -> usize {
            self.connections.load(Ordering::Relaxed)
        }
    }

    async fn serve(
        mut stream: TcpStream,
        connection: usize,
        answer: Arc<impl Fn(usize, usize, String) -> String>,
    ) {
        for number in 1.. {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                let Ok(byte) = stream.read_u8().await else { return };
                request.push(byte);
            }
            let answer = answer(connection, number, String::from_utf8(request).unwrap());
            if answer.is_empty() || stream.write_all(answer.as_bytes()).await.is_err() {
                return;
            }
        }
    }

    fn pool(idle_max: usize) -> HttpPool {
        HttpPool::new(LIMITS, None, idle_max)
    }

    async fn get(pool: &HttpPool, url: &str) -> Result<u16, HttpError> {
        let request = Request::builder().method(Method::GET).uri(url).body(Bytes::new()).unwrap();
        pool.send(request).await.map(|answer| answer.status().as_u16())
    }

    #[tokio::test]
    async fn one_connection_serves_one_request_after_the_other() {
        let server = Server::start(|_, _, _| EMPTY.to_owned()).await;
        let pool = pool(1);
        for _ in 0..10 {
            assert_eq!(get(&pool, &server.url).await.unwrap(), 204);
        }
        assert_eq!(server.connections(), 1);
    }

    #[tokio::test]
    async fn a_kept_connection_that_the_server_closed_is_no_failure() {
        // The server closes each connection without notice, after the second request arrives.
        let server = Server::start(
            |_, number, _| {
                if number == 1 { EMPTY.to_owned() } else { String::new() }
            },
        );
        let server = server.await;
        let pool = pool(1);
        for _ in 0..5 {
            assert_eq!(get(&pool, &server.url).await.unwrap(), 204);
        }
        assert_eq!(server.connections(), 5);
    }

    #[tokio::test]
    async fn a_new_connection_that_ends_without_an_answer_is_one() {
        let server = Server::start(|_, _, _| String::new()).await;
        let error = get(&pool(1), &server.url).await.unwrap_err();
        assert!(matches!(error, HttpError::Broken(_)), "{error}");
        assert_eq!(server.connections(), 1);
    }

    #[tokio::test]
    async fn no_more_connections_are_kept_than_agreed() {
        let server = Server::start(|_, _, _| EMPTY.to_owned()).await;
        let pool = pool(2);
        for _ in 0..2 {
            let (one, two, three) = tokio::join!(
                get(&pool, &server.url),
                get(&pool, &server.url),
                get(&pool, &server.url)
            );
            assert_eq!((one.unwrap(), two.unwrap(), three.unwrap()), (204, 204, 204));
            assert_eq!(pool.idle.lock().len(), 2);
        }
        assert_eq!(server.connections(), 4);
    }

    #[tokio::test]
    async fn a_long_answer_stands_but_ends_its_connection() {
        let long = format!("HTTP/1.1 500 Oh\r\nContent-Length: 101\r\n\r\n{}", "x".repeat(101));
        let server = Server::start(move |_, _, _| long.clone()).await;
        let pool = pool(1);
        for connections in 1..3 {
            assert_eq!(get(&pool, &server.url).await.unwrap(), 500);
            assert_eq!(server.connections(), connections);
        }
    }

    #[tokio::test]
    async fn credentials_in_the_url_are_sent_as_a_header() {
        let server = Server::start(|_, _, request| {
            // me:p@ss
            let is_known = request.contains("\r\nAuthorization: Basic bWU6cEBzcw==\r\n");
            let is_clean = request.starts_with("GET /x HTTP/1.1\r\n") && !request.contains("p%40");
            format!("HTTP/1.1 {} X\r\n\r\n", if is_known && is_clean { 204 } else { 401 })
        });
        let url = server.await.url.replace("http://", "http://me:p%40ss@");
        assert_eq!(get(&pool(1), &url).await.unwrap(), 204);
    }

    #[tokio::test]
    async fn a_server_that_does_not_answer_costs_no_more_than_the_timeout() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let limits = Limits { request_timeout: Duration::from_millis(50), ..LIMITS };
        let error = get(&HttpPool::new(limits, None, 1), &url).await.unwrap_err();
        assert!(matches!(error, HttpError::Timeout(_)), "{error}");
    }
}
