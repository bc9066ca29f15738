//! A member of the cluster that stores no messages, like NSQ's nsqlookupd.

use std::sync::Arc;
use std::time::Duration;

use grapevine_auth::AuthFile;
use grapevine_auth::http_auth::HttpAuth;
use grapevine_config::LookupdOptions;
use grapevine_gossip::{Handle, Producer};
use grapevine_net::task::{self, Tasks};
use grapevine_process::systemd;
use grapevine_protocol::VERSION;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::gossip::Membership;
use crate::cluster_link::ClusterLink;
use crate::handles::Handles;
use crate::http;
use crate::listener::Listener;
use crate::lookup::notes::NoteSender;
use crate::lookup::unknown_topics::UnknownTopics;
use crate::lookup::unreachable::Unreachable;
use crate::lookup::{LookupServer, tcp};
use crate::start::listeners::PortConflicts;
use crate::start::port::Port;
use crate::start::{CLOSE_TIME_MAX, StartError, Stopping};
use crate::startup::Startup;

/// Maximum time that lookups wait for the seeds' data. Clients wait longer for their answers.
const FIRST_SYNC_MAX: Duration = Duration::from_secs(1);

/// How long an nsqlookupd is not ready while no seed answers: the default of `-init-grace`.
const INIT_GRACE: Duration = Duration::from_secs(5);

/// Runs an nsqlookupd until SIGTERM or SIGINT.
///
/// # Errors
///
/// [`StartError`] if it cannot start. A default port in use is no error: usually a node of this
/// machine has it and answers there.
pub async fn run_lookupd(options: &LookupdOptions) -> Result<(), StartError> {
    let mut stopping = Stopping::listen().map_err(StartError::Load)?;
    let auth_file = options.http_auth.then(|| AuthFile::open(&options.auth_file).map(Arc::new));
    let auth_file =
        auth_file.transpose().map_err(|why| StartError::Auth(why).of_file(&options.auth_file))?;
    let mut conflicts =
        PortConflicts::new("this nsqlookupd listens there as soon as the port is free");
    let http = conflicts.bind(&options.basics.given, "http-address", &options.http_address).await?;
    let tcp = conflicts.bind(&options.basics.given, "tcp-address", &options.tcp_address).await?;
    conflicts.follow(tcp.iter().chain(&http));
    let hostname = gethostname::gethostname().to_string_lossy().into_owned();
    let gossip = membership(options).start(&mut conflicts).await?;
    conflicts.report(!options.gossip.seed_addresses.is_empty());
    gossip.set_producer_info(producer(options, &hostname));
    let http_port = http.as_ref().and_then(Listener::port);
    let cluster = ClusterLink::new(gossip.clone());
    let server = LookupServer {
        unreachable: Unreachable::new(cluster.clone(), None),
        unknown_topics: UnknownTopics::new(cluster.clone(), None),
        notes: NoteSender::new(gossip.clone()),
        cluster,
        handles: Handles::of_process(Arc::default()),
        startup: Arc::new(Startup::default()),
        init_grace: INIT_GRACE,
        http_auth: auth_file.as_ref().map(|file| HttpAuth::new(Arc::clone(file), None)),
        broadcast_address: options.broadcast_address.clone(),
        hostname,
        http_port: http_port.or(options.http_address.port()).unwrap_or(0),
    };
    let (stop, stopped) = watch::channel(false);
    let mut serving = Tasks::default();
    serving.spawn({
        let port = Port::new("HTTP", options.http_address.clone(), http);
        let server = server.clone();
        let stopped = stopped.clone();
        async move {
            if let Some(listener) = port.listening(stopped.clone()).await {
                http::serve_lookup(listener, server, None, stopped).await;
            }
        }
    });
    serving.spawn({
        let port = Port::new("TCP", options.tcp_address.clone(), tcp);
        let server = server.clone();
        async move {
            if let Some(listener) = port.listening(stopped.clone()).await {
                tcp::serve(listener, server, stopped).await;
            }
        }
    });
    serving.spawn(learn(gossip.clone(), server.startup));
    let watching = auth_file.map(|file| task::spawn(file.watch()));
    let reason = stopping.wait().await;
    info!(reason, "stopping");
    stop.send_replace(true);
    if let Some(watching) = watching {
        watching.abort();
    }
    let closed = async { while serving.join_next().await.is_some() {} };
    let (_, closed) = tokio::join!(gossip.leave(), timeout(CLOSE_TIME_MAX, closed));
    if closed.is_err() {
        warn!("some connections did not close in time");
    }
    info!("stopped");
    Ok(())
}

/// Without ports, this record is in no lookup, but other members see it.
fn producer(options: &LookupdOptions, hostname: &str) -> Producer {
    Producer {
        hostname: hostname.to_owned(),
        broadcast_address: options.broadcast_address.clone(),
        version: VERSION.to_owned(),
        ..Producer::default()
    }
}

/// An nsqlookupd is a member without a data path and without topics.
fn membership(options: &LookupdOptions) -> Membership<'_> {
    Membership {
        options: &options.gossip,
        is_port_named: options.basics.given.contains_key("gossip-address"),
        files: None,
        is_restored: false,
        inactive_producer_timeout: options.inactive_producer_timeout,
        tombstone_lifetime: options.tombstone_lifetime,
        forget_after: None,
    }
}

/// Admits lookups when the seeds have sent their data, or do not answer in time.
async fn learn(gossip: Handle, startup: Arc<Startup>) {
    if timeout(FIRST_SYNC_MAX, gossip.first_sync()).await.is_err() {
        warn!("no seed answers yet; lookups list only the nodes that register here");
    }
    startup.finish();
    systemd::notify_ready();
}
