//! The gateway's HTTP port: a lookup that names the gateway, publishes, and `/message/*`.
//!
//! It is for clients outside the cluster, so it has nothing for administrators.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use grapevine_auth::http_auth::HttpAuth;
use grapevine_http::{Api, ApiError, Outcome, Presence, Query, Routes, json, plain, read_body};
use grapevine_net::HttpError;
use grapevine_protocol::VERSION;
use grapevine_protocol::documents::{
    ChannelsDocument, LookupDocument, NodeProducer, NodesDocument, Producer, TopicsDocument,
};
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HOST, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};

use super::message::{self, NODE_UNREACHABLE};
use super::publish::{self, BODY_TOO_BIG, DRAINING, EXITING, QUEUE_FULL};
use crate::node::Node;
use crate::node::gateway::Gateway;
use crate::node::gateway::relay::ATTEMPTS_MAX;

/// No node with `/message/*` is known, only stock ones.
const NEEDS_GRAPEVINE: ApiError =
    ApiError { status: StatusCode::NOT_IMPLEMENTED, code: "NEEDS_GRAPEVINE" };

/// The HTTP ports of the nodes are not known without `-lookupd-http-address`.
const NEEDS_LOOKUP: ApiError =
    ApiError { status: StatusCode::NOT_IMPLEMENTED, code: "NEEDS_LOOKUP" };

/// Longest name in the DNS.
const HOST_BYTES_MAX: usize = 253;

tokio::task_local! {
    /// The address at which the client of this task has reached the server.
    pub(super) static REACHED: Option<IpAddr>;
}

/// What stands behind the port.
pub(crate) struct GatewayBackend {
    pub(crate) gateway: Arc<Gateway>,
    /// `None` in `grapevine gateway`.
    pub(crate) node: Option<Arc<Node>>,
    pub(crate) auth: Option<Arc<HttpAuth>>,
}

/// The state of the handlers. The ports are those of the gateway; 0 if one is off.
struct PortState {
    backend: GatewayBackend,
    tcp_port: u16,
    http_port: u16,
}

pub(super) fn api(backend: GatewayBackend, tcp_port: u16, http_port: u16, is_tls: bool) -> Api {
    let guard = backend.auth.as_ref().map(|auth| auth.guard(is_tls));
    let mut routes = Routes::default()
        .probe("/ping", async || plain(StatusCode::OK, "OK"))
        .open()
        .discovery("/lookup", lookup)
        .discovery("/topics", topics)
        .discovery("/channels", channels)
        .discovery("/nodes", nodes)
        .publish("/pub", pass_on)
        .publish("/mpub", pass_on);
    let node = backend.node.clone();
    for path in message::PATHS.into_iter().filter(|_| node.is_none()) {
        routes = routes.consume(path, pass_on);
    }
    let api = routes.with_state(Arc::new(PortState { backend, tcp_port, http_port }));
    node.into_iter().map(message::api).fold(api, Api::merge).guarded_by(guard)
}

impl PortState {
    /// The gateway, as the sender of a request reaches it.
    fn producer(&self, headers: &HeaderMap) -> Producer {
        let options = self.backend.gateway.options();
        let reached = REACHED.try_with(|ip| *ip).ok().flatten().map(|ip| ip.to_canonical());
        let asked = headers.get(HOST).and_then(|host| host_of(host.to_str().ok()?));
        let named = Some(&*options.gateway_broadcast_address).filter(|name| !name.is_empty());
        let host = named.or(asked).map(str::to_owned).or_else(|| Some(reached?.to_string()));
        let remote = reached.map(|ip| std::net::SocketAddr::new(ip, self.tcp_port).to_string());
        let tcp_port = Some(options.gateway_broadcast_tcp_port).filter(|&port| port > 0);
        Producer {
            remote_address: remote.unwrap_or_default(),
            hostname: gethostname::gethostname().to_string_lossy().into_owned(),
            broadcast_address: host.unwrap_or_else(|| options.broadcast_address.clone()),
            tcp_port: tcp_port.unwrap_or(self.tcp_port).into(),
            http_port: self.http_port.into(),
            version: VERSION.to_owned(),
            ..Producer::default()
        }
    }

    /// The same in a list, which is empty if the gateway has no TCP port.
    fn producers(&self, headers: &HeaderMap) -> impl Iterator<Item = Producer> {
        (self.tcp_port > 0).then(|| self.producer(headers)).into_iter()
    }
}

/// The host of a `Host` header, if it is an IP address or a name of the DNS.
fn host_of(header: &str) -> Option<&str> {
    let (host, port) = match header.rsplit_once(':') {
        Some((host, port)) if !header.ends_with(']') => (host, port),
        Some(_) | None => (header, "0"),
    };
    port.parse::<u16>().ok()?;
    if let Some(ip) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        return ip.parse::<Ipv6Addr>().ok().map(|_| ip);
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    ((1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_plain)).then_some(host)
}

/// The answer depends on the request's host, so a proxy must not keep it.
fn not_stored(document: &impl serde::Serialize) -> Response {
    ([(CACHE_CONTROL, HeaderValue::from_static("no-store"))], json(document)).into_response()
}

/// An unknown topic has the gateway too, so that a consumer is there from the first message.
async fn lookup(State(state): State<Arc<PortState>>, headers: HeaderMap, query: Query) -> Outcome {
    let topic = query.require("topic", "MISSING_ARG_TOPIC")?;
    let channels = state.backend.gateway.directory().channels(topic).await;
    Ok(not_stored(&LookupDocument { channels, producers: state.producers(&headers).collect() }))
}

async fn topics(State(state): State<Arc<PortState>>) -> Response {
    json(&TopicsDocument { topics: state.backend.gateway.directory().topics().await })
}

async fn channels(State(state): State<Arc<PortState>>, query: Query) -> Outcome {
    let topic = query.require("topic", "MISSING_ARG_TOPIC")?;
    Ok(json(&ChannelsDocument {
        channels: state.backend.gateway.directory().channels(topic).await,
    }))
}

async fn nodes(State(state): State<Arc<PortState>>, headers: HeaderMap) -> Response {
    let topics = state.backend.gateway.directory().topics().await;
    let producers = state.producers(&headers).map(|producer| NodeProducer {
        producer,
        tombstones: vec![false; topics.len()],
        topics: topics.clone(),
    });
    not_stored(&NodesDocument { producers: producers.collect() })
}

/// Lets the own node store a publish. Gives all that it does not take to another node.
async fn pass_on(
    State(state): State<Arc<PortState>>,
    client: Presence,
    request: Request,
) -> Response {
    let GatewayBackend { gateway, node, .. } = &state.backend;
    let (parts, mut body) = request.into_parts();
    let options = gateway.options();
    let bytes_max = options.max_body_size.max(options.max_msg_size);
    let Ok(bytes) = read_body(&mut body, bytes_max.try_into().unwrap_or(usize::MAX)).await else {
        return publish::answer(Err(BODY_TOO_BIG), body).await;
    };
    let mut refusal = NEEDS_LOOKUP;
    if let Some(node) = node {
        let query = parts.uri.query();
        let body = &mut Body::from(bytes.clone());
        let stored = match parts.uri.path() {
            "/pub" => publish::store_one(node, query, body).await,
            _ => publish::store_many(node, query, body).await,
        };
        match stored {
            Ok(published) => return published.into_response(),
            Err(error) if [DRAINING.code, EXITING.code].contains(&error.code) => refusal = error,
            Err(error) if error.code == QUEUE_FULL.code && node.registry.disk_space.is_over() => {
                refusal = error;
            }
            Err(error) => return error.into_response(),
        }
    }
    let is_take = parts.uri.path() == message::TAKE_PATH;
    tokio::select! {
        answer = at_another_node(gateway, &parts, bytes, refusal) => answer.into_response(),
        () = async { client.gone().await }, if is_take => EXITING.into_response(),
    }
}

/// Tries nodes until one takes the request. Stops if the result is unknown, because another attempt
/// could duplicate a message.
async fn at_another_node(
    gateway: &Gateway,
    request: &Parts,
    body: Bytes,
    mut refusal: ApiError,
) -> Outcome {
    let target = request.uri.path_and_query().map_or("/", |target| target.as_str());
    let secret = request.headers.get(AUTHORIZATION).and_then(|secret| secret.to_str().ok());
    let secret = secret.map(|secret| ("authorization", secret));
    let mut peers = gateway.directory().peers().await;
    // A stock nsqd or an older build would not refuse a parameter with two values.
    if matches!(request.uri.path(), "/pub" | "/mpub")
        && let Some(routing_key) = &routing_key(&publish::parse_query(request.uri.query())?)
    {
        // `in_order` and `once` hold for each node by itself.
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        peers.sort_by_cached_key(|peer| hasher.hash_one((routing_key, &peer.tcp)));
    }
    if peers.is_empty() && refusal.code == NEEDS_LOOKUP.code {
        return Err(NODE_UNREACHABLE);
    }
    for peer in peers.iter().filter(|peer| !peer.http.is_empty()).take(ATTEMPTS_MAX) {
        let url = format!("http://{}{target}", peer.http);
        let answer = match gateway.http().post(&url, secret.as_slice(), body.clone()).await {
            Ok(answer) => answer,
            Err(HttpError::Connect { .. } | HttpError::ConnectTimeout { .. }) => {
                refusal = NODE_UNREACHABLE;
                continue;
            }
            Err(_) => return Err(NODE_UNREACHABLE),
        };
        let says = |error: &ApiError| {
            let text = format!(r#"{{"message":"{}"}}"#, error.code);
            answer.status == error.status && answer.body == text
        };
        if let Some(error) = [DRAINING, EXITING, ApiError::NOT_FOUND].into_iter().find(says) {
            refusal = if error.status == StatusCode::NOT_FOUND { NEEDS_GRAPEVINE } else { error };
            continue;
        }
        let passed = answer.headers.iter().filter(|(name, _)| {
            [CONTENT_TYPE, RETRY_AFTER].contains(name) || name.as_str().starts_with("x-nsq-")
        });
        let mut response = Response::new(Body::from(answer.body.clone()));
        response.headers_mut().extend(passed.map(|(name, value)| (name.clone(), value.clone())));
        *response.status_mut() = answer.status.try_into().unwrap_or(StatusCode::BAD_GATEWAY);
        return Ok(response);
    }
    Err(refusal)
}

/// The key of a publish, or else its id, however it is escaped. It only chooses a node, so values
/// that are not UTF-8 may share one.
fn routing_key(query: &Query) -> Option<String> {
    let named = |name: &str| {
        let value = query.first(name).filter(|value| !value.is_empty())?;
        Some(format!("{name}={value}"))
    };
    named("key").or_else(|| named("id"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_chooses_its_node_however_it_is_escaped() {
        let key_of = |query| routing_key(&Query::parse(Some(query)).unwrap());
        assert_eq!(key_of("id=1&key=a%3ab+c"), key_of("key=a:b%20c&id=2"));
        assert_eq!(key_of("key=&id=7").as_deref(), Some("id=7"));
    }

    #[test]
    fn only_a_name_or_an_address_is_repeated() {
        for (header, host) in [("q.example:1", "q.example"), ("q", "q"), ("[::1]", "::1")] {
            assert_eq!(host_of(header), Some(host));
        }
        assert_eq!(host_of("[2001:db8::7]:4156"), Some("2001:db8::7"));
        for header in ["", "a b", "a\"b", "<a>", "a:b", "::1", "[a]:1", &"a".repeat(254)] {
            assert_eq!(host_of(header), None, "{header}");
        }
    }
}
