//! `nsqadmin`: the cluster in a browser, and the same as JSON.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! It asks the servers and serves the pages. `grapevine-admin` sums up the answers and
//! writes the pages.
//!
//! ```text
//! GET /admin/topics/T -> PollCache::at   one poll serves all browsers
//!   Subject::find    asks the nodes for the page's statistics, through upstreams.rs
//!   sums::topic      sums them up, without I/O
//!   Content::page    writes the HTML
//! ```

mod advice;
mod api;
mod caller;
mod changes;
pub mod config_route;
mod failure;
mod flags;
mod foreign;
mod forms;
mod graphite;
mod history;
mod live;
mod login;
mod notify;
mod on_behalf;
mod polls;
mod settings;
mod subject;
mod upstreams;
mod web;

use std::sync::Arc;
use std::time::Duration;

use grapevine_auth::AuthFile;
use grapevine_auth::http_auth::HttpAuth;
use grapevine_config::{Options, TlsRequired};
use grapevine_http::{
    Api, CONNECTIONS_MAX, LookupSource, Remote, Routes, SingleValued, plain, serve_connection,
};
use grapevine_net::task::{self, Tasks};
use grapevine_net::{Limits, sockets};
use grapevine_protocol::VERSION;
use grapevine_remote::servers::Servers;
use http::StatusCode;
use rustls::ClientConfig;
use tokio::sync::watch;
use tracing::{debug, info};

use self::graphite::Graphite;
use self::live::Viewers;
use self::notify::Notifier;
use self::on_behalf::Callers;
use self::polls::PollCache;
use self::subject::Subject;
use self::upstreams::Upstreams;

pub use self::flags::NsqadminOptions;

/// Time to complete open requests after a signal.
const STOP_MAX: Duration = Duration::from_secs(2);

/// State that all requests share.
struct Admin {
    options: Arc<NsqadminOptions>,
    upstreams: Upstreams,
    notifier: Arc<Notifier>,
    graphite: Option<Arc<Graphite>>,
    polls: PollCache,
    viewers: Viewers,
    callers: Callers,
}

/// Checks the certificates and the file of `-auth-file`, for `-check-config`.
pub fn check_files(options: &NsqadminOptions) -> Result<(), String> {
    options.tls_files.check()?;
    if options.http_auth { AuthFile::open(&options.auth_file).map(drop) } else { Ok(()) }
}

/// Serves the pages until `stopped` resolves.
pub async fn serve(
    options: NsqadminOptions,
    stopped: impl Future<Output = ()>,
) -> Result<(), String> {
    info!(version = VERSION, "nsqadmin starting");
    let failed = |error| format!("listen ({}) failed - {error}", options.http_address);
    let address = sockets::resolve_own(&options.http_address).await;
    let listener = address.and_then(sockets::listen).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?.to_string();
    task::spawn(options.tls_files.clone().watch(|| ()));
    let auth = http_auth(&options)?;
    let base = options.base_path.clone();
    let api = with_login(routes(Arc::new(Admin::new(options)?)), auth.as_ref(), &base);
    let api = Arc::new(api.guarded_by(auth.map(|auth| auth.guard(false))));
    info!(%address, "HTTP: listening");

    let (stop, stopping) = watch::channel(false);
    let mut accepting = sockets::Accepting::at(address);
    let mut connections = Tasks::default();
    tokio::pin!(stopped);
    loop {
        let has_capacity = connections.len() < CONNECTIONS_MAX;
        tokio::select! {
            (stream, remote) = accepting.next(|cx| listener.poll_accept(cx)), if has_capacity => {
                sockets::ready(&stream);
                sockets::limit_unread(&stream);
                let remote = Remote(sockets::canonical(remote).to_string().into());
                let api = Arc::clone(&api);
                let mut stopping = stopping.clone();
                connections.spawn(async move {
                    let stopped = async { drop(stopping.wait_for(|stop| *stop).await) };
                    if let Err(error) = serve_connection(stream, remote, &api, stopped).await {
                        debug!(%error, "http connection ended early");
                    }
                });
            }
            Some(_) = connections.join_next() => {}
            () = &mut stopped => break,
        }
    }
    drop(listener);
    stop.send_replace(true);
    let ended = async { while connections.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(STOP_MAX, ended).await; // the rest is cut off
    info!("nsqadmin stopped");
    Ok(())
}

/// The permissions for HTTP, if `-http-auth` is set.
fn http_auth(options: &NsqadminOptions) -> Result<Option<Arc<HttpAuth>>, String> {
    if !options.http_auth {
        return Ok(None);
    }
    let file = Arc::new(AuthFile::open(&options.auth_file)?);
    task::spawn(Arc::clone(&file).watch());
    Ok(Some(HttpAuth::new(file, Some(&options.base_path))))
}

impl Admin {
    fn new(options: NsqadminOptions) -> Result<Self, String> {
        let limits = Limits {
            connect_timeout: options.http_client_connect_timeout,
            request_timeout: options.http_client_request_timeout,
            body_bytes_max: 0,
        };
        let mut servers = Servers::new(limits.connect_timeout, limits.request_timeout);
        if let Some(tls) = &options.tls {
            servers = servers.with_tls(Arc::clone(tls));
        }
        if let Some(secret) = options.secret.secret() {
            servers = servers.with_credentials(grapevine_net::Credentials::new(secret.as_bytes()));
        }
        let endpoint = &options.notification_http_endpoint;
        let upstreams = Upstreams::new(servers, options.lookupds.clone(), options.nsqds.clone());
        Ok(Self {
            notifier: Arc::new(Notifier::start(endpoint, limits, options.tls.clone())?),
            graphite: Graphite::new(&options.graphite_url, limits)?.map(Arc::new),
            ..Self::asking(upstreams, options)
        })
    }

    /// An admin without notifications and graphs.
    fn asking(upstreams: Upstreams, options: NsqadminOptions) -> Self {
        Self {
            options: Arc::new(options),
            upstreams,
            notifier: Arc::default(),
            graphite: None,
            polls: PollCache::new(),
            viewers: Viewers::default(),
            callers: Callers::default(),
        }
    }
}

/// Base path of the pages on a node, where `/topics`, `/nodes` and others are nsqlookupd's.
pub const PATH_OF_NODE: &str = "/admin";

/// The node that serves the admin at [`PATH_OF_NODE`].
pub struct HostNode<'a> {
    /// The node's options.
    pub options: &'a Options,
    /// The port of its plain HTTP listener, if it has one.
    pub http_port: Option<u16>,
    /// Its permissions for HTTP, if `-http-auth` is set.
    pub http_auth: Option<&'a Arc<HttpAuth>>,
    /// Its TLS settings for connections to other nodes.
    pub tls: &'a Arc<ClientConfig>,
}

/// The same pages and JSON for a node, which needs no lookup. Requests to other nodes use this
/// node's TLS files.
pub fn of_node(gossip: Arc<dyn LookupSource>, host: &HostNode<'_>) -> Api {
    let node = host.options;
    let options = NsqadminOptions::of_node(PATH_OF_NODE);
    let mut servers =
        Servers::new(options.http_client_connect_timeout, options.http_client_request_timeout);
    // A certificate is made out to the announced name, so TLS needs that one.
    if let Some(port) = host.http_port.filter(|_| node.tls_required != TlsRequired::Yes) {
        let bound = node.http_address.to_string();
        let host = match bound.rsplit_once(':').unwrap_or_default().0 {
            "" | "0.0.0.0" | "[::]" => "127.0.0.1",
            host => host,
        };
        let announced = format!("{}:{}", node.broadcast_address, node.advertised_http_port());
        servers = servers.with_own(announced, format!("{host}:{port}"));
    }
    if !node.tls_root_ca_file.is_empty() {
        servers = servers.with_tls(Arc::clone(host.tls));
    }
    servers = servers.requiring_tls(node.tls_required == TlsRequired::Yes);
    let admin = Admin::asking(Upstreams::of_node(servers, gossip), options);
    with_login(routes(Arc::new(admin)), host.http_auth, PATH_OF_NODE)
}

/// Adds the login to the pages, if there is an `auth`.
fn with_login(pages: Api, auth: Option<&Arc<HttpAuth>>, base: &str) -> Api {
    match auth {
        Some(auth) => pages.merge(login::api(Arc::clone(auth), base)),
        None => pages,
    }
}

/// A path below the base path. Routes live as long as the program.
fn below(base: &str, path: &str) -> &'static str {
    String::leak(format!("{base}{path}"))
}

/// The pages that a browser gets. All their parameters are Grapevine's own.
fn page_routes(base: &str) -> Routes<Arc<Admin>> {
    let at = |path| below(base, path);
    let home = if base.is_empty() { "/" } else { at("") };
    Routes::default()
        .get(at("/ping"), async || plain(StatusCode::OK, "OK"))
        .open()
        .get(home, web::topics)
        .get(at("/topics"), web::topics)
        .get(at("/topics/{topic}"), web::topic)
        .get(at("/topics/{topic}/{channel}"), web::channel)
        .get(at("/topics/{topic}/{channel}/messages"), web::messages)
        .get(at("/topics/{topic}/{channel}/dead"), web::letters)
        // Below the topic, this name would be that of a channel.
        .get(at("/messages/{topic}"), web::messages)
        .get(at("/channels"), web::channels)
        .get(at("/not-found"), web::lost)
        .get(at("/nodes"), |visit| web::show(visit, Subject::Nodes))
        .get(at("/nodes/{node}"), web::node)
        .get(at("/cluster"), |visit| web::show(visit, Subject::Cluster))
        .get(at("/copies"), |visit| web::show(visit, Subject::Replicas))
        .get(at("/history"), web::history)
        .get(at("/counter"), |visit| web::show(visit, Subject::Counter))
        .get(at("/lookup"), |visit| web::show(visit, Subject::Lookup))
        .get(at("/policies"), web::policies)
        .get(at("/manual"), web::manual)
        .all_single_valued()
}

/// Everything below the base path, with nsqadmin's paths.
fn routes(admin: Arc<Admin>) -> Api {
    let base = admin.options.base_path.clone();
    let at = |path| below(&base, path);
    let mut routes = page_routes(&base)
        .get(at("/static/{asset}"), web::asset)
        .open()
        .form(at("/topics/{topic}"), forms::queue)
        .form(at("/topics/{topic}/{channel}"), forms::queue)
        .form(at("/nodes/{node}"), forms::node)
        .form(at("/lookup"), forms::create)
        .form(at("/policies"), forms::policies)
        .get(at("/api/topics"), api::topics)
        .get(at("/api/topics/{topic}"), api::topic)
        .get(at("/api/topics/{topic}/{channel}"), api::channel)
        .get(at("/api/nodes"), api::nodes)
        .get(at("/api/nodes/{node}"), api::node)
        .get(at("/api/channels"), api::channels)
        .single_valued(SingleValued::ALL)
        .get(at("/api/history"), api::history)
        .single_valued(SingleValued::ALL)
        .get(at("/api/health"), api::health)
        .get(at("/api/cluster"), api::cluster)
        .get(at("/api/counter"), api::counter)
        .get(at("/api/graphite"), graphite::rate)
        .post(at("/api/topics"), api::create)
        .with_body()
        .post(at("/api/topics/{topic}"), api::act)
        .with_body()
        .post(at("/api/topics/{topic}/{channel}"), api::act)
        .with_body()
        .delete(at("/api/topics/{topic}"), api::delete)
        .delete(at("/api/topics/{topic}/{channel}"), api::delete)
        .delete(at("/api/nodes/{node}"), api::tombstone)
        .with_body();
    // A node has its own `/config`.
    if admin.upstreams.gossip.is_none() {
        routes = routes
            .get(at("/config/{opt}"), settings::show)
            .put(at("/config/{opt}"), settings::change);
    } else {
        routes = routes.probe("/health/cluster", api::probe);
    }
    if admin.options.proxy_graphite {
        routes = routes.get(at("/render"), graphite::proxy);
    }
    routes.compressed().with_state(admin).telling_of_changes().with_lost(at("/not-found"))
}
