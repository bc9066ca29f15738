//! The gateway's HTTP port: a lookup that names the gateway, publishes, `/message/*`, and the
//! statistics of the whole cluster.
//!
//! It is for clients outside the cluster, so it has nothing for administrators.

mod address;
mod forward;
mod ready;
mod stats;
mod sums;

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use grapevine_auth::http_auth::HttpAuth;
use grapevine_http::{Api, ApiError, Outcome, Query, Routes, SingleValued, json, plain};
use grapevine_protocol::VERSION;
use grapevine_protocol::documents::{
    ChannelsDocument, InfoDocument, LookupDocument, NodeProducer, NodesDocument, Producer,
    TopicsDocument,
};
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::sync::Semaphore;

use self::address::AskedAddress;
use self::forward::pass_on;
use super::{message, status};
use crate::Node;
use crate::gateway::Gateway;
use crate::gateway::lookups::IfLate;

/// The HTTP ports of the nodes are not known without `-lookupd-http-address`.
const NEEDS_LOOKUP: ApiError =
    ApiError { status: StatusCode::NOT_IMPLEMENTED, code: "NEEDS_LOOKUP" };

/// For `grapevine peek`, which follows `/lookup` to this port and prints the text.
const SHOWS_NO_MESSAGES: ApiError =
    ApiError::not_found("a gateway shows no messages; name a node of the cluster");

tokio::task_local! {
    /// The address at which the client of this task has reached the server.
    pub(super) static REACHED: Option<IpAddr>;
}

/// What stands behind the port.
#[derive(Clone)]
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
    /// Unix seconds.
    start_time: i64,
    /// For the requests for `/stats` that ask the nodes.
    stats_permits: Semaphore,
}

pub(super) fn api(backend: GatewayBackend, tcp_port: u16, http_port: u16, is_tls: bool) -> Api {
    let guard = backend.auth.as_ref().map(|auth| auth.guard(is_tls));
    let mut routes = Routes::default()
        .probe("/ping", async || plain(StatusCode::OK, "OK"))
        .open()
        .probe("/health/live", status::live)
        .open()
        .probe("/health/ready", ready::ready)
        .open()
        .get("/info", info)
        .get("/stats", stats::stats)
        .single_valued(SingleValued::Only(&["topics"]))
        .get("/topic/peek", async || SHOWS_NO_MESSAGES)
        .open()
        .get("/channel/peek", async || SHOWS_NO_MESSAGES)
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
    let api = routes.with_state(Arc::new(PortState {
        backend,
        tcp_port,
        http_port,
        start_time: grapevine_clock::wall_ns() / 1_000_000_000,
        stats_permits: Semaphore::new(stats::REQUESTS_MAX),
    }));
    node.into_iter().map(message::api).fold(api, Api::merge).guarded_by(guard)
}

impl PortState {
    /// The gateway, as the sender of a request reaches it.
    fn producer(&self, headers: &HeaderMap) -> Producer {
        let options = self.backend.gateway.options();
        let reached = REACHED.try_with(|ip| *ip).ok().flatten().map(|ip| ip.to_canonical());
        let asked = AskedAddress::of(headers);
        let named = Some(&*options.gateway_broadcast_address).filter(|name| !name.is_empty());
        // The port of the request says nothing about another host.
        let asked = asked.filter(|asked| named.is_none_or(|name| name == asked.host()));
        let host = named
            .or(asked.map(|asked| asked.host()))
            .map(str::to_owned)
            .or_else(|| Some(reached?.to_string()));
        let remote = reached.map(|ip| std::net::SocketAddr::new(ip, self.tcp_port).to_string());
        let tcp_port = Some(options.gateway_broadcast_tcp_port).filter(|&port| port > 0);
        Producer {
            remote_address: remote.unwrap_or_default(),
            hostname: gethostname::gethostname().to_string_lossy().into_owned(),
            broadcast_address: host.unwrap_or_else(|| options.broadcast_address.clone()),
            tcp_port: tcp_port.unwrap_or(self.tcp_port).into(),
            http_port: asked.and_then(|asked| asked.port()).unwrap_or(self.http_port).into(),
            version: VERSION.to_owned(),
            ..Producer::default()
        }
    }

    /// The same in a list, which is empty if the gateway has no TCP port.
    fn producers(&self, headers: &HeaderMap) -> impl Iterator<Item = Producer> {
        (self.tcp_port > 0).then(|| self.producer(headers)).into_iter()
    }
}

/// The answer depends on the request's host, so a proxy must not keep it.
fn not_stored(document: &impl serde::Serialize) -> Response {
    ([(CACHE_CONTROL, HeaderValue::from_static("no-store"))], json(document)).into_response()
}

/// An unknown topic has the gateway too, so that a consumer is there from the first message.
async fn lookup(State(state): State<Arc<PortState>>, headers: HeaderMap, query: Query) -> Outcome {
    let topic = query.require("topic", "MISSING_ARG_TOPIC")?;
    let channels = state.backend.gateway.directory().channels(topic, IfLate::GoOn).await;
    Ok(not_stored(&LookupDocument { channels, producers: state.producers(&headers).collect() }))
}

/// With `-nsqd-http-address`, NSQ's `nsq_stat` asks for `/stats` at the address that it finds here.
async fn info(State(state): State<Arc<PortState>>, headers: HeaderMap) -> Response {
    let Producer { hostname, broadcast_address, tcp_port, http_port, .. } =
        state.producer(&headers);
    not_stored(&InfoDocument {
        hostname,
        broadcast_address,
        tcp_port,
        http_port,
        start_time: state.start_time,
        ..status::info_of(state.backend.gateway.options())
    })
}

async fn topics(State(state): State<Arc<PortState>>) -> Response {
    json(&TopicsDocument { topics: state.backend.gateway.directory().topics().await })
}

async fn channels(State(state): State<Arc<PortState>>, query: Query) -> Outcome {
    let topic = query.require("topic", "MISSING_ARG_TOPIC")?;
    Ok(json(&ChannelsDocument {
        channels: state.backend.gateway.directory().channels(topic, IfLate::Wait).await,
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
