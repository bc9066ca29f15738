//! Builds a node from its options, runs it, and stops it in order.

mod error;
pub(crate) mod gateway;
mod gossip;
mod listeners;
pub(crate) mod nsqlookupd;
mod port;
pub mod preflight;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use grapevine_admin_server::PATH_OF_NODE;
use grapevine_auth::http_auth::HttpAuth;
use grapevine_broker::IdSource;
use grapevine_clock::Clock;
use grapevine_clock::unix_seconds;
use grapevine_config::{Options, TlsRequired};
use grapevine_executor::Stop;
use grapevine_gossip::Producer;
use grapevine_gossip::id_bits::RANDOM_BITS;
use grapevine_net::task::{self, Tasks};
use grapevine_process::systemd;
use grapevine_protocol::VERSION;
use grapevine_storage::DataPath;
use tokio::sync::watch;
use tracing::{error, info, warn};

pub use self::error::StartError;
use self::listeners::Listeners;
use self::settings::{import_limits, registry_options};
use super::gateway::tunnel;
use super::http::gateway::GatewayBackend;
use super::listener::{self, Listener, Port};
use super::lookup::tcp;
use super::registry::Registry;
use super::tcp::auth::Authenticator;
use super::tcp::upgrade::{ServerTls, Tls};
use super::{forward, http, replication};
use crate::background::{checkpointer, dead_letters, disk_watch, id_bits, missed_channels};
use crate::backup;
use crate::cluster_link::ClusterLink;
use crate::cluster_link::lookupd::{Lookupds, host_port};
use crate::cluster_settings::policy_file::PolicyFile;
use crate::cluster_settings::{horizon, policies, share};
use crate::crashes::Crashes;
use crate::import::{self, ImportError};
use crate::node::Node;
use crate::peer_reports::backlogs;
use crate::peer_reports::stop_notice::Announcer;
use crate::statsd;
use crate::tcp::options::session_options;
use crate::troubles::alone;

/// Maximum time for clients' tasks to return their messages when the node stops.
pub(super) const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);

/// Runs a node until SIGTERM or SIGINT, or the end of a drain.
///
/// # Errors
///
/// [`StartError`] if it cannot start.
pub async fn run(options: Arc<Options>) -> Result<(), StartError> {
    // Signals are caught from here on, so that a stop during the start is an orderly one.
    let mut stopping = Stopping::listen().map_err(StartError::Load)?;
    let data_path = DataPath::open(&options.data_path)?;
    data_path.check_restore_is_complete().map_err(StartError::Load)?;
    let tls = Tls::open(&options).map_err(StartError::Tls)?;
    tls.watch();
    let auth = Authenticator::open(&options, &tls)
        .map_err(|why| StartError::Auth(why).of_file(&options.auth_file))?;
    let mut listeners = Listeners::open(&options, tls.server.is_some()).await?;
    let clock = Clock::start();
    let ids = message_ids(&data_path, &options).map_err(StartError::Load)?;
    let port = |listener: &Option<Listener>| listener.as_ref().and_then(Listener::port);
    let tcp_port = port(&listeners.tcp);
    let http_port = port(&listeners.http);
    options.live.set_ports(tcp_port.unwrap_or_default(), http_port.unwrap_or_default());
    let gossip = join(&options, &data_path, &mut listeners).await?;
    let lookupds = Lookupds::new(&options, &tls.client);
    let link = ClusterLink::new(gossip.clone()).with_lookupds(Arc::clone(&lookupds));
    let registry = Registry::new(data_path, registry_options(&options), clock, ids, link);
    registry.disk_space().set_max(options.max_disk_bytes);
    registry.load_clock_steps().map_err(StartError::Load)?;
    let node = Arc::new(Node {
        tcp_port,
        http_port,
        https_port: port(&listeners.https),
        lookup_http_port: listeners.lookup_http.as_ref().and_then(|it| it.listener()?.port()),
        http_auth: http_auth(&options, auth.as_deref()),
        tls_files: tls.files().clone(),
        ..Node::new(Arc::clone(&registry), Arc::clone(&options), &tls.peer)
    });
    node.drain.resume().map_err(StartError::Load)?;
    let policy_file = open_policies(&registry, &options.policy_file).await?;
    let (stop, stopped) = watch::channel(false);
    let (stop_http, http_stopped) = watch::channel(false);
    let mut serving = Tasks::default();
    // Probes must be answered during a long start, or a supervisor ends it again and again.
    serve_http(&node, &mut listeners, tls.server.clone(), &http_stopped, &mut serving);
    if !load(&node, &mut stopping).await? {
        stop_http.send_replace(true);
        end_during_load(&registry).await;
        return Ok(());
    }
    // Announced only after all topics are loaded, so that clients who find this node are served at
    // once. The announcement says whether the node drains.
    gossip.set_producer_info(producer(&options, &node.hostname));
    serve(&node, listeners, tls.server, auth.clone(), &stopped, &mut serving);
    task::spawn(self::gossip::check(Arc::clone(&options)));
    let hostname = node.hostname.clone();
    serving.spawn(lookupds.run(Arc::clone(&options), hostname, stopped));
    let background = start_tasks(&node, auth, policy_file);
    let (mut steps, announcer) = tokio::select! {
        stopped = super::stop::wait(&node, &mut stopping) => stopped,
        // An orderly stop would hand messages over, and leave the cluster, in the original's name.
        why = gossip.gave_up() => {
            stop.send_replace(true);
            stop_http.send_replace(true);
            drop(background);
            exit_at_once(registry).await;
            return Err(StartError::Copy(why));
        }
    };
    stop.send_replace(true);
    gossip.write(|own| own.end_service());
    super::stop::finish(&node, &mut steps, &mut stopping, &stop_http).await;
    shut_down(&registry, &mut serving, background, steps, announcer).await;
    info!("stopped");
    let messages = steps.messages_left_by_drain();
    if messages == 0 { Ok(()) } else { Err(StartError::MessagesLeft(messages)) }
}

/// Ends a node that was told to stop before it had loaded its topics.
async fn end_during_load(registry: &Registry) {
    registry.cluster().handle().leave().await;
    registry.close_shared_log();
    Crashes::note_clean_stop(registry.data_path());
    info!("stopped; loading continues at the next startup");
}

/// Starts gossip. Fails if the data path is a copy that would disturb its original.
async fn join(
    options: &Options,
    data_path: &DataPath,
    listeners: &mut Listeners,
) -> Result<grapevine_gossip::Handle, StartError> {
    let mut gossip_options = options.gossip.clone();
    if let Some(prefix) = data_path.cluster_name_prefix().map_err(StartError::Load)? {
        if options.basics.given.contains_key("lookupd-tcp-address") {
            return Err(StartError::Copy(
                "this data path is a separate copy, so it must not register at the nsqlookupd of \
                 its original; remove -lookupd-tcp-address"
                    .to_owned(),
            ));
        }
        gossip_options.cluster_name.insert_str(0, &prefix);
        info!(cluster = gossip_options.cluster_name, "this node is a separate copy");
    }

    let membership = gossip::Membership {
        options: &gossip_options,
        is_port_named: options.basics.given.contains_key("gossip-address"),
        files: Some(data_path.small_files()),
        is_restored: data_path.is_backup(),
        inactive_producer_timeout: options.inactive_producer_timeout,
        tombstone_lifetime: options.tombstone_lifetime,
        forget_after: Some(options.forget_after),
    };
    let gossip = membership.start(&mut listeners.conflicts).await?;
    listeners.conflicts.report(!options.gossip.seed_addresses.is_empty());
    gossip.look_for_original().await.map_err(StartError::Copy)?;
    Ok(gossip)
}

/// Reads the policies of the data path, and the file of `-policy-file` if `path` names one.
async fn open_policies(
    registry: &Arc<Registry>,
    path: &str,
) -> Result<Option<PolicyFile>, StartError> {
    policies::open(registry).await.map_err(StartError::Policies)?;
    let file = (!path.is_empty()).then(|| PolicyFile::open(path, registry)).transpose();
    file.map_err(|why| StartError::Policies(why).of_file(path))
}

/// Checks HTTP requests, if `-http-auth` is set.
fn http_auth(options: &Options, auth: Option<&Authenticator>) -> Option<Arc<HttpAuth>> {
    let file = auth.filter(|_| options.http_auth)?.file()?;
    Some(HttpAuth::new(file, Some(PATH_OF_NODE)))
}

/// Imports nsqd's files, then loads all topics. Returns `false` if a signal ended the start.
async fn load(node: &Arc<Node>, stopping: &mut Stopping) -> Result<bool, StartError> {
    let registry = &node.registry;
    let limits = import_limits(&node.options);
    let mut reporting = Tasks::default();
    let described = Arc::clone(node);
    let describe = move || described.loading();
    reporting.spawn(backlogs::report_loading(Arc::clone(&node.peer_reports), describe));
    let node = Arc::clone(node);
    let loaded = task::blocking(move || {
        let loading = &node.registry;
        loading.data_path().check_format().map_err(StartError::Load)?;
        node.crashes.note_start(loading.data_path(), unix_seconds());
        node.peer_reports.load_stops();
        if let Some(fault) = loading.recover_shared_log().map_err(StartError::Load)? {
            node.crashes.note_loss(fault, unix_seconds());
        }
        // Later syncs cover only what this process writes, but its messages depend on all it finds.
        if node.crashes.follows_crash()
            && let Err(error) = loading.data_path().sync_after_crash()
        {
            warn!(%error, "cannot sync what the last process has written");
        }
        backup::clean_up(loading);
        import::import_data_path(loading.data_path(), loading.ids(), &limits, loading.startup())?;
        match loading.data_path().mark_format() {
            Ok(()) => loading.open_shared_log(),
            // The node starts all the same, because only consumers can empty a full disk.
            Err(error) => warn!(%error, "cannot write the format; each file is synced by itself"),
        }

        if loading.executor().load_settings(node.addresses()).map_err(StartError::Load)? {
            loading.replicate_with_all(); // its streams bring what is lost
        }

        let highest_id = loading.load().map_err(StartError::Load)?;
        loading.load_chapters().map_err(StartError::Load)?;
        loading.start_homes();
        Ok(highest_id)
    });
    let mut loaded = std::pin::pin!(loaded);
    let loaded = tokio::select! {
        loaded = &mut loaded => loaded,
        reason = stopping.wait() => {
            registry.startup().cancel();
            info!(reason, "stopping during startup");
            loaded.await
        }
    };
    let highest_id = match loaded.map_err(|error| StartError::Load(std::io::Error::other(error)))? {
        Ok(_) | Err(StartError::Import(ImportError::Interrupted))
            if registry.startup().is_cancelled() =>
        {
            return Ok(false);
        }
        Err(StartError::Load(error)) if error.kind() == std::io::ErrorKind::Interrupted => {
            return Ok(false);
        }
        loaded => loaded?,
    };
    registry.ids().raise(highest_id);
    if let Err(error) = registry.save_ids() {
        // No reason to stop or to look unhealthy: only consumers can empty a full disk. New ids
        // also follow the clock, and the next publish has the mark written again.
        warn!(%error, "cannot store the message id mark");
    }
    Ok(true)
}

/// Serves the HTTP ports, which must also answer while topics are loaded.
fn serve_http(
    node: &Arc<Node>,
    listeners: &mut Listeners,
    tls: Option<Arc<ServerTls>>,
    stopped: &watch::Receiver<bool>,
    tasks: &mut Tasks<()>,
) {
    if let Some(listener) = listeners.http.take() {
        info!(address = listener.address(), "HTTP: listening");
        tasks.spawn(http::serve(listener, None, Arc::clone(node), stopped.clone()));
    }
    if let (Some(listener), Some(tls)) = (listeners.https.take(), tls.clone()) {
        info!(address = listener.address(), "HTTPS: listening");
        tasks.spawn(http::serve(listener, Some(tls), Arc::clone(node), stopped.clone()));
    }
    if let Some(url) = admin_url(node) {
        info!(url, "the web admin is at this address");
    }
    if let Some(port) = listeners.lookup_http.take() {
        let tls = tls.filter(|_| node.options.tls_required == TlsRequired::Yes);
        let (server, stopped) = (node.lookup_server(), stopped.clone());
        tasks.spawn(async move {
            if let Some(listener) = port.listening(stopped.clone()).await {
                http::serve_lookup(listener, server, tls, stopped).await;
            }
        });
    }
}

/// Where a browser finds the web admin.
fn admin_url(node: &Node) -> Option<String> {
    let plain = node.http_port.filter(|_| node.options.tls_required != TlsRequired::Yes);
    let (scheme, port) = match plain {
        Some(_) => ("http", node.options.advertised_http_port()),
        None => ("https", node.https_port?),
    };
    let address = host_port(&node.options.broadcast_address, port.into());
    Some(format!("{scheme}://{address}{PATH_OF_NODE}"))
}

/// Serves everything else, which ends the start. Clients that connected earlier have waited to be
/// accepted.
fn serve(
    node: &Arc<Node>,
    listeners: Listeners,
    tls: Option<Arc<ServerTls>>,
    auth: Option<Arc<Authenticator>>,
    stopped: &watch::Receiver<bool>,
    tasks: &mut Tasks<()>,
) {
    let options = &node.options;
    if (tls.is_some() || auth.is_some()) && options.gossip.key_file.is_empty() {
        node.forwarder.warn_of_clear_text();
    }
    let session = session_options(options, tls, auth);
    let handles = &node.handles;
    if let Some(listener) = listeners.tcp {
        info!(address = listener.address(), "TCP: listening");
        let port = Port {
            to_other_nodes: Some(Arc::clone(&node.gateway)),
            ..Port::of_node(&node.registry, &node.forwarder, Arc::clone(&session))
        };
        tasks.spawn(listener::serve(listener, port, Arc::clone(handles), stopped.clone()));
    }
    tasks.spawn(tunnel::accept(Arc::clone(&node.gateway), stopped.clone()));
    let gateway = Arc::clone(&node.gateway);
    let auth = node.http_auth.clone();
    let backend = GatewayBackend {
        gateway,
        node: Some(Arc::clone(node)),
        auth,
        tls_files: node.tls_files.clone(),
    };
    listeners.gateway.serve(backend, session, stopped, tasks);
    let (port, server, stop) = (listeners.lookup_tcp, node.lookup_server(), stopped.clone());
    tasks.spawn(async move {
        if let Some(listener) = port.listening(stop.clone()).await {
            tcp::serve(listener, server, stop).await;
        }
    });
    if !options.statsd_address.is_empty() {
        info!(address = options.statsd_address, "statsd: pushing");
        tasks.spawn(statsd::run(Arc::clone(node), stopped.clone()));
    }
    node.history.note_start(node.name());
    node.registry.startup().finish();
    systemd::notify_ready();
}

/// Starts the tasks that run until the node stops.
fn start_tasks(
    node: &Arc<Node>,
    auth: Option<Arc<Authenticator>>,
    policy_file: Option<PolicyFile>,
) -> Tasks<()> {
    let registry = &node.registry;
    let mut tasks = Tasks::default();
    if let Some(auth) = auth {
        tasks.spawn(auth.watch());
    }
    tasks.spawn(registry.run_timers());
    let sampled = Arc::clone(node);
    tasks.spawn(checkpointer::run(Arc::clone(registry), Arc::new(move || sampled.after_round())));
    if let Some(file) = policy_file {
        tasks.spawn(file.watch(Arc::clone(registry)));
    }
    tasks.spawn(dead_letters::run(Arc::clone(registry)));
    tasks.spawn(disk_watch::run(Arc::clone(registry)));
    tasks.spawn(id_bits::run(Arc::clone(registry)));
    tasks.spawn(missed_channels::run(Arc::clone(registry)));
    if let Some(consumers) = node.gateway.lookup_consumers() {
        tasks.spawn(Arc::clone(consumers).receive_notes());
    }
    tasks.spawn(share::run(Arc::clone(registry)));
    let reports = Arc::clone(&node.peer_reports);
    tasks.spawn(horizon::run(Arc::clone(registry), move || reports.stops().has_messages_away()));
    tasks.spawn(backlogs::run(Arc::clone(&node.peer_reports)));
    tasks.spawn(alone::run(Arc::clone(registry)));
    tasks.spawn(replication::export::run(Arc::clone(registry), Arc::clone(&node.drain)));
    let streams =
        registry.cluster().handle().take_streams(grapevine_gossip::peer_stream::REPLICATION);
    tasks.spawn(replication::accept(Arc::clone(registry), streams));
    tasks.spawn(replication::supervisor::run(Arc::clone(registry)));
    tasks.spawn(replication::export::gather(Arc::clone(registry)));
    tasks.spawn(replication::renew_lease(Arc::clone(registry)));
    tasks.spawn(forward::run(Arc::clone(&node.forwarder)));
    tasks.spawn(replication::upkeep::run(Arc::clone(registry)));
    if registry.is_fsync() {
        tasks.spawn(Arc::clone(registry).settle_shared_log());
    } else {
        tasks
            .spawn(crate::background::syncer::run(Arc::clone(registry), node.options.sync_timeout));
    }
    tasks
}

/// Ends the work of a node without a handover, and keeps what it has acknowledged.
async fn exit_at_once(registry: Arc<Registry>) {
    registry.exit();
    let _ = task::blocking(move || registry.write_logs()).await;
}

/// Closes clients (they return their messages), leaves the cluster and saves all topics.
async fn shut_down(
    registry: &Arc<Registry>,
    serving: &mut Tasks<()>,
    mut background: Tasks<()>,
    steps: Stop,
    mut announcer: Announcer,
) {
    announcer.note_handover();
    registry.exit();
    let leaving = registry.cluster().handle().leave();
    let writing = Arc::clone(registry);
    let saving = Arc::clone(registry);
    let closing = async {
        // Not after the clients: the node may be killed while it waits for them.
        let written = task::blocking(move || writing.write_logs());
        let closed_by =
            registry.clock().instant(steps.end()).min(tokio::time::Instant::now() + CLOSE_TIME_MAX);
        let closed = tokio::time::timeout_at(closed_by, async {
            while serving.join_next().await.is_some() {}
            while registry.client_count() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        if closed.await.is_err() {
            warn!(
                "some clients did not disconnect in time; their in-flight messages will be \
                redelivered after the restart"
            );
        }
        background.shutdown().await;
        let saved = task::blocking(move || saving.save_all()).await;
        if let Err(error) = written.await.and(saved) {
            error!(%error, "cannot store the topics");
        }
        Crashes::note_clean_stop(registry.data_path());
        announcer.ended().await;
    };
    tokio::join!(leaving, closing);
}

/// Waits for SIGTERM or SIGINT. Ignores SIGHUP, which kills nsqd in the middle of its work.
pub(super) struct Stopping {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
}

impl Stopping {
    pub(super) fn listen() -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    pub(super) async fn wait(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => info!("SIGHUP has no effect; SIGTERM stops the node"),
            }
        }
    }
}

/// Source of message ids: `-node-id` and six random bits that stay with the data path. New ids are
/// above the mark of the last run.
fn message_ids(data_path: &DataPath, options: &Options) -> std::io::Result<IdSource> {
    let mark = IdSource::load_mark(&data_path.disk())?;
    let drawn = mark.unwrap_or_else(rand::random) as u16 % (1 << RANDOM_BITS);
    let node = (u16::try_from(options.node_id).unwrap_or(0) << RANDOM_BITS) | drawn;
    Ok(IdSource::new(node, mark.unwrap_or(0)))
}

/// The record under which other nodes and clients find this node.
fn producer(options: &Options, hostname: &str) -> Producer {
    Producer {
        remote_address: String::new(),
        hostname: hostname.to_owned(),
        broadcast_address: options.broadcast_address.clone(),
        tcp_port: options.advertised_tcp_port(),
        http_port: options.advertised_http_port(),
        version: VERSION.to_owned(),
        topology_zone: options.topology_zone.clone(),
        topology_region: options.topology_region.clone(),
    }
}
