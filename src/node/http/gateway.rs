//! The gateway's HTTP port: a lookup that names the gateway, publishes, `/message/*`, and the
//! statistics of the whole cluster.
//!
//! It is for clients outside the cluster, so it has nothing for administrators.

mod address;
mod forward;
pub(crate) mod ready;
pub(super) mod stats;
mod sums;
mod target;

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use grapevine_auth::http_auth::HttpAuth;
use grapevine_http::{Api, ApiError, Outcome, Query, Routes, SingleValued, json, plain};
use grapevine_net::tls::TlsFiles;
use grapevine_protocol::VERSION;
use grapevine_protocol::documents::{
    ChannelsDocument, InfoDocument, LookupDocument, NodeProducer, NodesDocument, Producer,
    TopicsDocument,
};
use http::header::{CACHE_CONTROL, CONNECTION};
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::sync::{Semaphore, watch};

use self::address::AskedAddress;
use self::forward::pass_on;
use super::reasons::PortReasons;
use super::{message, metrics, status};
use crate::Node;
use crate::gateway::Gateway;
use crate::gateway::lookups::IfLate;
use crate::listener::stopped;
use crate::lookup::unreachable::Unreachable;

/// The HTTP ports of the nodes are not known without `-lookupd-http-address`.
const NEEDS_LOOKUP: ApiError =
    ApiError { status: StatusCode::NOT_IMPLEMENTED, code: "NEEDS_LOOKUP" };

/// For `grapevine peek`, which follows `/lookup` to this port and prints the text.
const SHOWS_NO_MESSAGES: ApiError =
    ApiError::not_found("a gateway shows no messages; name a node of the cluster");

/// For NSQ's nsqadmin, which sends its changes to the port that `/lookup` names.
const MAKES_NO_CHANGES: ApiError = ApiError::not_found(
    "a gateway changes no topics or channels; use port 4151 of a node, or port 4161 as the lookup",
);

/// The routes with which nsqd and nsqlookupd change topics and channels.
const CHANGES: [&str; 11] = [
    "/topic/create",
    "/topic/delete",
    "/topic/empty",
    "/topic/pause",
    "/topic/unpause",
    "/topic/tombstone",
    "/channel/create",
    "/channel/delete",
    "/channel/empty",
    "/channel/pause",
    "/channel/unpause",
];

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
    pub(crate) tls_files: TlsFiles,
}

impl GatewayBackend {
    /// Returns when the port must take no more connections, at the latest at `stop`.
    ///
    /// A load balancer needs a second or two to notice a failing probe, but it sends a refused
    /// connection to the next gateway at once. Consumers ask for a lookup in just that moment.
    pub(super) async fn closing(&self, stop: watch::Receiver<bool>) {
        self.gateway.stopping().await;
        // HTTP consumers of a single node have no other port at which to finish their messages.
        let is_alone = |node: &Arc<Node>| !node.registry.cluster().handle().has_other_nodes();
        if self.node.as_ref().is_some_and(is_alone) {
            stopped(stop).await;
        }
    }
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
    /// `None` in `grapevine gateway`, which is no member.
    unreachable: Option<Arc<Unreachable>>,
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
        .for_autoscalers()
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
    for path in CHANGES {
        routes = routes.post(path, async || MAKES_NO_CHANGES).open();
    }
    let reasons = PortReasons::new(Some(Arc::clone(&backend.gateway)));
    let node = backend.node.clone();
    for path in message::PATHS.into_iter().filter(|_| node.is_none()) {
        routes = routes.consume(path, pass_on);
    }
    let more = match node {
        Some(node) => message::api(node),
        None => metrics::of_gateway(backend.tls_files.clone()),
    };
    let api = routes.with_state(Arc::new(PortState {
        unreachable: backend.node.as_ref().map(|node| node.lookup_server().unreachable),
        backend,
        tcp_port,
        http_port,
        start_time: grapevine_clock::wall_ns() / 1_000_000_000,
        stats_permits: Semaphore::new(stats::REQUESTS_MAX),
    }));
    api.merge(more).guarded_by(guard).explained_by(reasons)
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

/// The answer of a lookup that would name a closed port. go-nsq then asks its next lookup at once.
/// That may have the same address, behind a load balancer, so it needs a new connection.
fn exiting() -> Response {
    ([(CONNECTION, "close")], ApiError::unavailable("EXITING")).into_response()
}

/// An unknown topic has the gateway too, so that a consumer is there from the first message.
async fn lookup(State(state): State<Arc<PortState>>, headers: HeaderMap, query: Query) -> Outcome {
    let topic = query.require("topic", "MISSING_ARG_TOPIC")?;
    let channels = state.backend.gateway.directory().channels(topic, IfLate::GoOn).await;
    if state.backend.gateway.is_stopping() {
        return Ok(exiting());
    }
    let producers = state.producers(&headers).collect();
    let mut response = not_stored(&LookupDocument { channels, producers });
    if let Some(unreachable) = &state.unreachable {
        unreachable.add_to(&mut response);
    }
    Ok(response)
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
    if state.backend.gateway.is_stopping() {
        return exiting();
    }
    let producers = state.producers(&headers).map(|producer| NodeProducer {
        producer,
        tombstones: vec![false; topics.len()],
        topics: topics.clone(),
    });
    not_stored(&NodesDocument { producers: producers.collect() })
}
