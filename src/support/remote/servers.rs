//! HTTP requests to NSQ's servers, each named by `host:port`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use grapevine_http::LookupSource;
use grapevine_net::url::without_passwords;
use grapevine_net::{Answer, Credentials, HttpClient, HttpError, Limits, Members, tls};
use grapevine_protocol::documents::{DROPPED_HEADER, REPEATS_HEADER, SeekDocument};
use grapevine_protocol::{PublishFailure, read_go_json};
use http::Method;
use http::header::RETRY_AFTER;
use rustls::ClientConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::fan_out::{Replies, Timeout, side_by_side};
use crate::members::{OfGossip, OfNamedServers};

/// Maximum size of an answer. `/stats` of a node with a million channels is not longer.
const BODY_BYTES_MAX: usize = 512 << 20;

/// Maximum length of a server's text in an error.
const MESSAGE_CHARS_MAX: usize = 200;

/// Milliseconds since a node last compared its data with another node.
const GOSSIP_AGE: &str = "x-nsq-gossip-age";

/// A request that failed or was refused.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{}: {reason}", without_passwords(address))]
pub struct Unanswered {
    /// The server that was asked.
    pub address: String,
    /// The server's message, or why there was no answer.
    pub reason: String,
    /// The HTTP status, if there was one.
    pub status: Option<u16>,
}

impl Unanswered {
    /// An answer whose status is not 200.
    pub fn of_answer(address: &str, answer: &Answer) -> Self {
        let reason = match read_go_json::<Refusal>(&answer.body) {
            Ok(Refusal { message: Some(message) }) => message,
            _ => format!("HTTP status {}: {}", answer.status, shown(&answer.body)),
        };
        Self { address: address.to_owned(), reason, status: Some(answer.status) }
    }

    /// A request without an answer.
    pub fn of_error(address: &str, error: &HttpError) -> Self {
        Self { address: address.to_owned(), reason: error.cause(), status: None }
    }

    /// Whether the server's machine has answered, if only with a refusal.
    pub fn is_reached(&self) -> bool {
        self.status.is_some() || self.reason == "Connection refused"
    }

    /// Whether the node has handed its work over, and only waits for its running jobs.
    pub fn is_stopping(&self) -> bool {
        // A probe answers with plain text, which follows the status here.
        self.status == Some(503) && self.reason.ends_with("EXITING")
    }

    /// Whether the server finds fault with the request itself.
    pub fn is_refusal(&self) -> bool {
        self.status.is_some_and(|status| (400..500).contains(&status))
    }
}

/// All errors on one line.
pub fn joined(errors: &[Unanswered]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// How NSQ's servers refuse a request.
#[derive(Deserialize)]
struct Refusal {
    message: Option<String>,
}

/// A publish that a node has answered with `OK`.
#[derive(Debug)]
pub struct Published {
    node: String,
    is_repeat: bool,
}

impl Published {
    /// The node that took the message.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Whether nothing was stored, because the policy `once` knew the id of the message.
    pub const fn is_repeat(&self) -> bool {
        self.is_repeat
    }
}

/// Sends requests to servers.
#[derive(Clone, Debug)]
pub struct Servers {
    http: HttpClient,
    /// The announced address of this process, and one that needs neither DNS nor NAT.
    own: Option<Arc<(String, String)>>,
}

impl Servers {
    /// A client without TLS settings, a secret or idle connections.
    pub fn new(connect_timeout: Duration, request_timeout: Duration) -> Self {
        let limits = Limits { connect_timeout, request_timeout, body_bytes_max: BODY_BYTES_MAX };
        let system = || tls::client(tls::Trusted::BySystem, None, tls::Versions::Both).ok();
        Self { http: HttpClient::new(limits, None).with_tls_on_demand(system), own: None }
    }

    /// Keeps up to `idle_max` connections, for repeated requests.
    pub fn keeping(self, idle_max: usize) -> Self {
        Self { http: self.http.keeping(idle_max), ..self }
    }

    /// Uses `tls` for servers that want TLS, instead of the system's certificates.
    pub fn with_tls(self, tls: Arc<ClientConfig>) -> Self {
        Self { http: self.http.with_tls(Some(tls)), ..self }
    }

    /// See [`HttpClient::requiring_tls`].
    pub fn requiring_tls(self, requires_tls: bool) -> Self {
        Self { http: self.http.requiring_tls(requires_tls), ..self }
    }

    /// See [`HttpClient::preferring_tls_for_secrets`].
    pub fn preferring_tls_for_secrets(self) -> Self {
        Self { http: self.http.preferring_tls_for_secrets(), ..self }
    }

    /// Sends requests for `announced` to `local`.
    pub fn with_own(self, announced: String, local: String) -> Self {
        Self { own: Some(Arc::new((announced, local))), ..self }
    }

    /// Sends this secret to servers that ask for one.
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self { http: self.http.with_credentials(credentials), ..self }
    }

    /// Sends secrets only to the servers that the operator has `named`, and to the members that
    /// these know. Call this after the settings of TLS.
    pub fn among_members_of(self, named: impl Fn() -> Vec<String> + Send + Sync + 'static) -> Self {
        let members = self.members_of(named);
        Self { http: self.http.among(members), ..self }
    }

    /// The servers that the operator has `named`, and the members that these know.
    pub fn members_of(&self, named: impl Fn() -> Vec<String> + Send + Sync + 'static) -> Members {
        Members::new(OfNamedServers::new(self.clone(), Box::new(named)))
    }

    /// Sends secrets only to members of a node's cluster. Call this after
    /// [`with_own`](Self::with_own).
    pub fn among_members_in(self, gossip: Arc<dyn LookupSource>) -> Self {
        let own = self.own.as_ref().map(|own| own.1.clone());
        Self { http: self.http.among(Members::new(OfGossip::new(gossip, own))), ..self }
    }

    /// The JSON document that `address` has at `path`.
    pub async fn get<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
    ) -> Result<T, Unanswered> {
        self.get_aged(address, path).await.map(|(document, _)| document)
    }

    /// As [`get`](Self::get), with the time since the node last compared its data, if known.
    pub async fn get_aged<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
    ) -> Result<(T, Option<Duration>), Unanswered> {
        let answer = self.send(Method::GET, address, path, Bytes::new()).await?;
        let age = answer.headers.get(GOSSIP_AGE).and_then(|age| age.to_str().ok()?.parse().ok());
        Ok((document_in(&answer, address, path)?, age.map(Duration::from_millis)))
    }

    /// The JSON document with which `address` answers a POST for `path`.
    pub async fn post_for<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
    ) -> Result<T, Unanswered> {
        document_in(&self.send(Method::POST, address, path, Bytes::new()).await?, address, path)
    }

    /// The number in the header `name` of the answer at `path`, whatever its status is.
    pub async fn number_in_header(&self, address: &str, path: &str, name: &str) -> Option<u64> {
        let answer = self.request(&Method::GET, address, path, &Bytes::new()).await.ok()?;
        answer.headers.get(name)?.to_str().ok()?.parse().ok()
    }

    /// Sends a POST for `path` to `address`, for example to create a topic. Returns what that has
    /// done to messages, as far as the server says.
    pub async fn post(&self, address: &str, path: &str) -> Result<SeekDocument, Unanswered> {
        let answer = self.send(Method::POST, address, path, Bytes::new()).await?;
        let dropped =
            answer.headers.get(DROPPED_HEADER).and_then(|it| it.to_str().ok()?.parse().ok());
        let counts: SeekDocument = read_go_json(&answer.body).unwrap_or_default();
        Ok(SeekDocument { dropped: dropped.unwrap_or(counts.dropped), ..counts })
    }

    /// Publishes a message at the first of `nodes` that takes it. The next node is tried only if
    /// the one before is unavailable, and has certainly not stored the message.
    ///
    /// # Errors
    ///
    /// The error of each node that was tried.
    pub async fn publish(
        &self,
        nodes: &[String],
        query: &str,
        body: Bytes,
    ) -> Result<Published, Vec<Unanswered>> {
        let path = format!("/pub?{query}");
        let mut refused = Vec::new();
        for node in nodes {
            let (error, failure) = match self.request(&Method::POST, node, &path, &body).await {
                Ok(answer) if answer.status == 200 => {
                    let is_repeat = answer.headers.contains_key(REPEATS_HEADER);
                    return Ok(Published { node: node.clone(), is_repeat });
                }
                Ok(answer) => {
                    let error = Unanswered::of_answer(node, &answer);
                    let has_retry_after = answer.headers.contains_key(RETRY_AFTER);
                    let failure =
                        PublishFailure::of_http(answer.status, &error.reason, has_retry_after);
                    (error, failure)
                }
                Err(error) if error.is_unsent() => {
                    (Unanswered::of_error(node, &error), PublishFailure::Unavailable)
                }
                Err(error) => {
                    let mut error = Unanswered::of_error(node, &error);
                    error.reason += PublishFailure::MAY_BE_STORED;
                    (error, PublishFailure::Unclear)
                }
            };
            refused.push(error);
            if failure != PublishFailure::Unavailable {
                break;
            }
        }
        Err(refused)
    }

    /// Sends any request. Each status but 200 is an error.
    pub async fn send(
        &self,
        method: Method,
        address: &str,
        path: &str,
        body: Bytes,
    ) -> Result<Answer, Unanswered> {
        match self.request(&method, address, path, &body).await {
            Ok(answer) if answer.status == 200 => Ok(answer),
            Ok(answer) => Err(Unanswered::of_answer(address, &answer)),
            Err(error) => Err(Unanswered::of_error(address, &error)),
        }
    }

    async fn request(
        &self,
        method: &Method,
        address: &str,
        path: &str,
        body: &Bytes,
    ) -> Result<Answer, HttpError> {
        let to = self.own.as_ref().filter(|own| own.0 == address).map_or(address, |own| &own.1);
        self.http.ask(method.clone(), &format!("http://{to}{path}"), &[], body.clone()).await
    }

    /// Gets the documents of many servers at the same time, in the order of `addresses`.
    pub async fn get_all<T: DeserializeOwned + Send + 'static>(
        &self,
        addresses: &[String],
        path: &str,
        timeout: Timeout,
    ) -> Replies<T> {
        side_by_side(addresses, timeout, |address| {
            let servers = self.clone();
            let path = path.to_owned();
            async move { servers.get(&address, &path).await }
        })
        .await
    }

    /// Sends a POST for `path` to many servers at the same time, in the order of `addresses`.
    pub async fn post_all(&self, addresses: &[String], path: &str) -> Replies<SeekDocument> {
        side_by_side(addresses, Timeout::Full, |address| {
            let servers = self.clone();
            let path = path.to_owned();
            async move { servers.post(&address, &path).await }
        })
        .await
    }
}

/// The beginning of an answer that is not in NSQ's format, on one line.
fn shown(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    text.trim().chars().take(MESSAGE_CHARS_MAX).flat_map(char::escape_debug).collect()
}

fn document_in<T: DeserializeOwned>(
    answer: &Answer,
    address: &str,
    path: &str,
) -> Result<T, Unanswered> {
    read_go_json(&answer.body).map_err(|error| Unanswered {
        address: address.to_owned(),
        reason: format!("{path} has no JSON of an NSQ server: {error}"),
        status: Some(200),
    })
}

/// Escapes a text for use as a value in a query.
pub fn escaped(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// A query with those of the parameters that have a value.
pub fn query_of(parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    Vec::from_iter(given.map(|(name, value)| format!("{name}={}", escaped(value)))).join("&")
}
