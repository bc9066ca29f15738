//! The node's HTTP listeners: nsqd's API with the cluster view, and nsqlookupd's API.
//!
//! Handlers only translate requests: the registry and gossip make the changes. There is no Go
//! profiler. On nsqd's port, everything under `/debug`, where nsqd serves pprof, answers 404.

mod backup;
pub(crate) mod cluster;
mod config;
mod dead_letters;
mod delay;
mod drain;
pub(super) mod gateway;
mod history;
mod homes;
mod jobs;
mod message;
mod metrics;
mod peek;
mod policy;
mod publish;
mod reasons;
pub(super) mod replay;
mod replicas;
mod report;
mod serving;
mod stats;
mod status;
#[cfg(test)]
mod tests;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use grapevine_admin_server::{HostNode, PATH_OF_NODE};
use grapevine_config::TlsRequired;
use grapevine_http::{Api, CONNECTIONS_MAX, Remote, Routes, SingleValued, serve_connection};
use grapevine_net::TLS_HEADER;
use tokio::sync::watch;
use tracing::debug;

use self::reasons::PortReasons;
use super::listener::{Listener, stopped};
use super::lookup::LookupServer;
use super::tcp::transport::Transport;
use super::tcp::upgrade::{self, ServerTls};
use crate::handles::{Caller, Handles};
use crate::node::Node;

/// The first byte of a TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// How long a client may take to begin its handshake at a port where TLS is optional.
const FIRST_BYTE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Which connections of a listener use TLS.
#[derive(Clone)]
enum Encryption {
    None,
    All(Arc<ServerTls>),
    /// Those that begin with a handshake. The others get this API.
    Demanded(Arc<ServerTls>, Arc<Api>),
}

impl Encryption {
    /// The settings for a new connection; `None` if it does not use TLS.
    async fn of(self, transport: &Transport) -> Option<Arc<ServerTls>> {
        match (self, transport) {
            (Self::Demanded(tls, _), Transport::Tcp(stream)) => {
                let mut first = [0];
                // The server of plain HTTP deals with a client that is silent or gone.
                let _ = tokio::time::timeout(FIRST_BYTE_WAIT_MAX, stream.peek(&mut first)).await;
                (first == [TLS_HANDSHAKE]).then_some(tls)
            }
            (Self::All(tls) | Self::Demanded(tls, _), _) => Some(tls),
            (Self::None, _) => None,
        }
    }
}

/// Serves nsqd's API and the cluster view until `stop`, over `tls` if there is one. If TLS is
/// required, each answer without it only names the HTTPS port.
pub(crate) async fn serve(
    listener: Listener,
    tls: Option<Arc<ServerTls>>,
    node: Arc<Node>,
    stop: watch::Receiver<bool>,
) {
    let mut api = nsqd_api(Arc::clone(&node), tls.is_some());
    if tls.is_none() && node.options.tls_required == TlsRequired::Yes {
        api = api.refusing_plain_http(node.https_port.unwrap_or(0));
    }
    let tls = tls.map_or(Encryption::None, Encryption::All);
    accept_until(listener, &node.handles, api, tls, stopped(stop.clone()), stop).await;
}

/// Serves nsqlookupd's API until `stop`. With `tls`, only lookups and probes are answered without
/// it, because most stock clients cannot use it there.
pub(crate) async fn serve_lookup(
    listener: Listener,
    server: LookupServer,
    tls: Option<Arc<ServerTls>>,
    stop: watch::Receiver<bool>,
) {
    let handles = Arc::clone(&server.handles);
    // A unix socket has no port, and nobody can listen in on it.
    let (api, tls) = match tls.zip(listener.port()) {
        None => (lookup_api(server, false), Encryption::None),
        Some((tls, port)) => {
            let api = lookup_api(server, true);
            let plain = api.clone().refusing_plain_http_at_tls_port(port, TLS_HEADER);
            (api, Encryption::Demanded(tls, Arc::new(plain)))
        }
    };
    accept_until(listener, &handles, api, tls, stopped(stop.clone()), stop).await;
}

/// Serves the gateway's HTTP port until `stop`. It names `tcp_port` to clients.
pub(super) async fn serve_gateway(
    listener: Listener,
    backend: gateway::GatewayBackend,
    tcp_port: u16,
    handles: Arc<Handles>,
    tls: Option<Arc<ServerTls>>,
    stop: watch::Receiver<bool>,
) {
    let http_port = listener.port().unwrap_or(0);
    let api = |is_tls| gateway::api(backend.clone(), tcp_port, http_port, is_tls);
    let (api, tls) = match tls {
        None => (api(false), Encryption::None),
        Some(tls) => {
            // A command is given `host:port`, and must learn that this port has TLS.
            let plain = if backend.gateway.options().tls_required == TlsRequired::Yes {
                api(false).refusing_plain_http_at_tls_port(http_port, TLS_HEADER)
            } else {
                api(false).offering_tls(http_port, TLS_HEADER)
            };
            (api(true), Encryption::Demanded(tls, Arc::new(plain)))
        }
    };
    let closing = backend.closing(stop.clone());
    accept_until(listener, &handles, api, tls, closing, stop).await;
}

fn lookup_api(server: LookupServer, requires_tls: bool) -> Api {
    let probes = Routes::default()
        .probe("/health/live", status::live)
        .open()
        .probe("/health/ready", status::ready_for_lookups)
        .open()
        .with_state(Arc::new(server.clone()));
    let metrics = metrics::of_cluster(server.cluster.clone());
    let additions = Some(server.additions());
    let api = super::lookup::api::api(Arc::new(server.cluster), additions, requires_tls);
    let guard = server.http_auth.map(|auth| auth.guard(false));
    let api = api.merge(probes).merge(metrics).explained_by(PortReasons::new(None));
    api.behind(server.startup).guarded_by(guard)
}

fn nsqd_api(node: Arc<Node>, is_tls: bool) -> Api {
    let cluster = Arc::new(node.registry.cluster().clone());
    let host = HostNode {
        options: &node.options,
        http_port: node.http_port,
        http_auth: node.http_auth.as_ref(),
        tls: node.gateway.tls(),
    };
    let pages = grapevine_admin_server::of_node(cluster.clone(), &host);
    let guard = node.http_auth.as_ref().map(|auth| auth.guard(is_tls));
    let startup = Arc::clone(node.registry.startup());
    let view = super::lookup::api::view(cluster, Some(node.lookup_server().additions()));
    let metrics = metrics::of_node(Arc::clone(&node));
    let reasons = PortReasons::new(Some(Arc::clone(&node.gateway)));
    let own = nsqd_routes().with_state(Arc::clone(&node)).merge(peek::api(Arc::clone(&node)));
    let own = own.merge(jobs::api(Arc::clone(&node)));
    let api = own.merge(message::api(node)).merge(view).merge(metrics).merge(pages);
    api.with_home(PATH_OF_NODE).behind(startup).guarded_by(guard).explained_by(reasons)
}

/// Grapevine's own routes, then nsqd's. Source: `newHTTPServer`, nsqd/http.go (nsq 3103474b).
fn nsqd_routes() -> Routes<Arc<Node>> {
    own_routes()
        .get("/ping", status::ping)
        .open()
        .get("/info", status::info)
        .get("/stats", stats::stats)
        .for_autoscalers()
        .single_valued(SingleValued::Only(&["topics"]))
        .publish("/pub", publish::publish_one)
        .publish("/mpub", publish::publish_many)
        .post("/topic/create", topics::create_topic)
        .post("/topic/delete", topics::delete_topic)
        .single_valued(SingleValued::Only(&["name"]))
        .post("/topic/empty", topics::empty_topic)
        .post("/topic/pause", topics::pause_topic)
        .post("/topic/unpause", topics::unpause_topic)
        .post("/channel/create", topics::create_channel)
        .single_valued(SingleValued::Only(&["from", "drop"]))
        .post("/channel/delete", topics::delete_channel)
        .single_valued(SingleValued::Only(&["name"]))
        .post("/channel/empty", topics::empty_channel)
        .post("/channel/pause", topics::pause_channel)
        .post("/channel/unpause", topics::unpause_channel)
        .get("/config/{opt}", config::show)
        .put("/config/{opt}", config::change)
}

/// The routes that nsqd does not have.
fn own_routes() -> Routes<Arc<Node>> {
    let takes_several_ids = SingleValued::AllBut(&["id"]);
    Routes::default()
        .probe("/ready", status::ready)
        .open()
        .probe("/health/live", status::live)
        .open()
        .probe("/health/ready", status::ready)
        .open()
        .probe("/health/serving", serving::serving)
        .open()
        .probe("/health/troubles", status::troubles)
        .probe("/health/report", report::show)
        .probe("/history", history::show)
        .get("/history/usage", history::usage)
        .post("/members/forget", replicas::forget_member)
        .post("/cluster/pause", cluster::pause)
        .post("/cluster/unpause", cluster::unpause)
        .post("/cluster/create", cluster::create)
        .post("/cluster/empty", cluster::empty_queue)
        .post("/cluster/delete", cluster::delete)
        .post("/cluster/seek", replay::seek_in_cluster)
        .post("/cluster/sync", cluster::sync)
        .get("/topic/replicas", replicas::of_topic)
        .post("/topic/replicas", replicas::set_factor)
        .post("/topic/home", homes::move_home)
        .get("/channel/seek", replay::seek)
        .post("/channel/seek", replay::seek)
        .get("/dead", dead_letters::list::show)
        .for_admins()
        .single_valued(takes_several_ids)
        .post("/dead/return", dead_letters::give_back)
        .single_valued(takes_several_ids)
        .post("/dead/make", dead_letters::make::make)
        .post("/dead/drop", dead_letters::discard)
        .single_valued(takes_several_ids)
        .get("/drain", drain::show)
        .post("/drain", drain::begin)
        .delete("/drain", drain::end)
        .post("/undrain", drain::end)
        .get("/backup", backup::show)
        .get("/backup/files", backup::files)
        .for_admins()
        .get("/backup/data", backup::data)
        .for_admins()
        .post("/backup", backup::make)
        .delete("/backup", backup::remove)
        .get("/replicas", replicas::show)
        .post("/replicas/serve", replicas::serve)
        .post("/replicas/forget", replicas::forget)
        .get("/config/policy", policy::show)
        .put("/config/policy", policy::change)
        .delete("/config/policy", policy::remove)
        .all_single_valued()
}

/// Accepts connections until `closing`, and serves them until `stop`. Then it waits for the running
/// requests.
async fn accept_until(
    listener: Listener,
    handles: &Arc<Handles>,
    api: Api,
    tls: Encryption,
    closing: impl Future<Output = ()>,
    stop: watch::Receiver<bool>,
) {
    let api = Arc::new(api);
    let quota = handles.quota(Caller::Http, CONNECTIONS_MAX);
    let converse = |transport: Transport, remote: String| {
        transport.limit_unread();
        let reached = transport.reached();
        let remote = Remote(remote.into());
        let served = converse(transport, remote, Arc::clone(&api), tls.clone(), stop.clone());
        gateway::REACHED.scope(reached, served)
    };
    let mut connections = listener.accept_until(quota, closing, converse).await;
    while connections.join_next().await.is_some() {}
}

/// Serves one connection, including its TLS handshake if there is one.
async fn converse(
    mut transport: Transport,
    remote: Remote,
    mut api: Arc<Api>,
    encryption: Encryption,
    mut stop: watch::Receiver<bool>,
) {
    let tls = tokio::select! {
        biased;
        tls = encryption.clone().of(&transport) => tls,
        _ = stop.wait_for(|stop| *stop) => return,
    };
    if let Some(tls) = tls {
        let accepted = tokio::select! {
            accepted = Box::pin(upgrade::accept(transport, Bytes::new(), tls)) => accepted,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        match accepted {
            Ok((inside, _)) => transport = inside,
            Err(refused) => {
                debug!(client = %remote.0, reason = refused.reason, "tls handshake failed");
                return;
            }
        }
    } else if let Encryption::Demanded(_, plain) = encryption {
        api = plain;
    }
    let stopped = async { drop(stop.wait_for(|stop| *stop).await) };
    if let Err(error) = serve_connection(transport, remote.clone(), &api, stopped).await {
        debug!(client = %remote.0, %error, "http connection ended early");
    }
}
