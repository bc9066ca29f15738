//! Asking an nsqlookupd, or any node of Grapevine, for the nodes of a topic.

use std::sync::Arc;
use std::time::Duration;

use grapevine_net::sockets::host_port;
use grapevine_net::{Answer, CONSUMER_AGENT, Credentials, HttpClient, HttpError, Limits};
use grapevine_protocol::documents::{LookupDocument, TopicsDocument};
use grapevine_protocol::{TopicName, go_duration, read_go_json};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{ClientError, Options};

/// Longest answer: a thousand nodes with a thousand channels are far below it.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The header of a lookup that reports changes.
const INDEX: &str = "x-nsq-gossip-index";

/// Status of an answer for an unknown topic.
const NOT_FOUND: u16 = 404;

/// A lookup: an nsqlookupd, or a node of Grapevine, which also reports changes.
#[derive(Clone, Debug)]
pub struct Lookup {
    /// Scheme, host and port, without a path.
    base: String,
    /// `/lookup`, unless the address has another path.
    path: String,
    /// The query in the address, followed by `&`.
    query: String,
    http: HttpClient,
    /// For polls that wait for a change.
    long_polls: HttpClient,
}

/// The nodes of a topic.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct TopicNodes {
    /// `host:port`, for TCP.
    pub nodes: Vec<String>,
    /// For [`Lookup::watch`]. `None`: this lookup does not report changes.
    pub index: Option<u64>,
}

/// Answers of nsqlookupd before 1.0.
#[derive(Deserialize)]
struct Envelope<T> {
    data: T,
}

impl Lookup {
    /// `address`: `host:port` or a URL with a port.
    ///
    /// # Errors
    ///
    /// The address is neither, or the certificates that `options` name cannot be used.
    pub fn new(address: &str, options: &Options) -> Result<Self, ClientError> {
        let url = match address.contains("://") {
            true => address.to_owned(),
            false => format!("http://{address}"),
        };
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (whole, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = whole.split_at(whole.find('/').unwrap_or(whole.len()));
        let port = authority.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if port.is_none() || authority.contains(',') || !["http", "https"].contains(&scheme) {
            let what = format!("lookup {address:?}: want host:port or http://host:port");
            return Err(ClientError::Options(what));
        }
        let tls = (scheme == "https").then(|| options.tls_config()).transpose()?;
        let secret = Some(options.auth_secret.as_bytes());
        let secret = secret.filter(|it| !it.is_empty() && options.skip_lookupd_authorization);
        // go-nsq sends the secret to every lookup. But most have no TLS, and need no secret.
        let on_request = secret.map(Credentials::new);
        let expects_tls = options.tls_v1 || options.tls.authorities.is_some();
        let client = |request_timeout| {
            let limits = Limits {
                connect_timeout: options.lookupd_poll_timeout,
                request_timeout,
                body_bytes_max: ANSWER_BYTES_MAX,
            };
            let tls = tls.clone();
            let own = options.clone();
            // A lookup at `http://` may name a port with TLS.
            let tls = move || tls.or_else(|| own.tls_config().ok());
            let mut http = HttpClient::new(limits, None).with_tls_on_demand(tls);
            if let Some(credentials) = &on_request {
                http = http.with_credentials(credentials.clone());
            }
            match (expects_tls, options.tls.is_required_for_lookups) {
                (true, true) => http.requiring_tls_for_secrets(),
                (true, false) => http,
                (false, _) => http.preferring_tls_for_secrets(),
            }
        };
        Ok(Self {
            base: format!("{scheme}://{authority}"),
            path: if path.len() > 1 { path.to_owned() } else { "/lookup".to_owned() },
            query: if query.is_empty() { String::new() } else { format!("{query}&") },
            http: client(options.lookupd_poll_timeout),
            long_polls: client(options.lookupd_poll_timeout + options.lookupd_poll_interval),
        })
    }

    /// For a consumer, which gets a node also for a topic that does not exist yet.
    pub(crate) fn of_consumer(self) -> Self {
        Self { http: self.http.of_consumer(), long_polls: self.long_polls.of_consumer(), ..self }
    }

    /// Scheme, host and port.
    pub fn base(&self) -> &str {
        &self.base
    }

    /// The URL that gives the nodes of `topic`.
    pub fn url(&self, topic: &TopicName) -> String {
        // `#` is the only character of a name with a meaning in URLs.
        let topic = topic.replace('#', "%23");
        format!("{}{}?{}topic={topic}", self.base, self.path, self.query)
    }

    /// The current nodes of a topic.
    ///
    /// # Errors
    ///
    /// There is no answer, or an invalid one.
    pub async fn nodes(&self, topic: &TopicName) -> Result<TopicNodes, ClientError> {
        self.ask_nodes(&self.http, self.url(topic)).await
    }

    /// Returns the nodes of a topic when the answer differs from that with `index`, or after
    /// `wait`. A `wait` longer than `lookupd_poll_interval` may time out.
    ///
    /// # Errors
    ///
    /// As [`nodes`](Self::nodes).
    pub async fn watch(
        &self,
        topic: &TopicName,
        index: u64,
        wait: Duration,
    ) -> Result<TopicNodes, ClientError> {
        let wait = go_duration(i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX));
        let url = format!("{}&wait={wait}&index={index}", self.url(topic));
        self.ask_nodes(&self.long_polls, url).await
    }

    /// All topics.
    ///
    /// # Errors
    ///
    /// As [`nodes`](Self::nodes).
    pub async fn topics(&self) -> Result<Vec<String>, ClientError> {
        let url = format!("{}/topics", self.base);
        let answer = self.ask(&self.http, &url).await?;
        read::<TopicsDocument>(url, &answer).map(|document| document.topics)
    }

    async fn ask_nodes(&self, http: &HttpClient, url: String) -> Result<TopicNodes, ClientError> {
        let answer = self.ask(http, &url).await?;
        let index = answer.headers.get(INDEX).and_then(|index| index.to_str().ok()?.parse().ok());
        if index.is_some() && answer.status == NOT_FOUND {
            return Ok(TopicNodes { nodes: Vec::new(), index });
        }
        let document: LookupDocument = read(url, &answer)?;
        let nodes = document.producers.iter();
        let nodes = nodes.map(|node| host_port(&node.broadcast_address, node.tcp_port)).collect();
        Ok(TopicNodes { nodes, index })
    }

    async fn ask(&self, http: &HttpClient, url: &str) -> Result<Answer, ClientError> {
        let headers = [("user-agent", CONSUMER_AGENT)];
        http.get(url, &headers).await.map_err(|error| no_answer(url.to_owned(), error))
    }
}

fn no_answer(url: String, source: HttpError) -> ClientError {
    ClientError::Lookup { url, source: Arc::new(source) }
}

/// Decodes the document of an answer, with or without an envelope.
fn read<T: DeserializeOwned + Default>(url: String, answer: &Answer) -> Result<T, ClientError> {
    /// Bytes shown of an answer that is no document.
    const SHOWN_BYTES_MAX: usize = 200;
    let wrong = |what: String| ClientError::Unexpected { address: url.into(), what };
    if answer.status != 200 {
        let shown = &answer.body[..answer.body.len().min(SHOWN_BYTES_MAX)];
        let shown = String::from_utf8_lossy(shown);
        return Err(wrong(format!("got response {} {shown:?}", answer.status)));
    }
    if answer.body.is_empty() {
        return Ok(T::default());
    }
    if answer.headers.contains_key("x-nsq-content-type") {
        return read_go_json(&answer.body).map_err(|error| wrong(error.to_string()));
    }
    let unwrapped = read_go_json::<Envelope<T>>(&answer.body).map(|envelope| envelope.data);
    unwrapped.or_else(|_| read_go_json(&answer.body)).map_err(|error| wrong(error.to_string()))
}
