//! The parts of a running node: the registry, and everything that works on it.

use std::sync::Arc;

use grapevine_admin::health::{Kind, Loading, OwnTrouble};
use grapevine_auth::http_auth::HttpAuth;
use grapevine_clock::unix_seconds;
use grapevine_config::Options;
use grapevine_net::sockets::host_port;
use grapevine_net::tls::TlsFiles;
use grapevine_process::node_names;
use grapevine_storage::BackupFiles;
use parking_lot::Mutex;
use rustls::ClientConfig;

use crate::client::Client;
use crate::crashes::Crashes;
use crate::drain::Drain;
use crate::forward::Forwarder;
use crate::gateway::Gateway;
use crate::handles::Handles;
use crate::history::History;
use crate::http_publishers::HttpPublishers;
use crate::lookup::LookupServer;
use crate::lookup::notes::NoteSender;
use crate::lookup::unknown_topics::UnknownTopics;
use crate::lookup::unreachable::Unreachable;
use crate::peer_reports::PeerReports;
use crate::registry::Registry;

/// A running node, as its HTTP handlers, its start and its stop see it.
pub struct Node {
    /// Topics and clients.
    pub registry: Arc<Registry>,
    /// The options as given.
    pub options: Arc<Options>,
    /// Start of the node, in Unix seconds.
    pub start_time: i64,
    /// The hostname, as in `/info`.
    pub hostname: String,
    /// Port of `-tcp-address`; `None` for a unix socket.
    pub tcp_port: Option<u16>,
    /// Port of `-http-address`; `None` if it is off or a unix socket.
    pub http_port: Option<u16>,
    /// Port of `-https-address`; `None` if there is no HTTPS or it is a unix socket.
    pub https_port: Option<u16>,
    /// Port of `-lookup-http-address`; `None` if it is off or a unix socket.
    pub lookup_http_port: Option<u16>,
    /// Checks HTTP requests; `None`: all requests are allowed.
    pub(crate) http_auth: Option<Arc<HttpAuth>>,
    pub(crate) tls_files: TlsFiles,
    /// Reaches the other nodes for clients.
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) lookup_notes: Arc<NoteSender>,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) drain: Arc<Drain>,
    pub(crate) peer_reports: Arc<PeerReports>,
    pub(crate) handles: Arc<Handles>,
    pub(crate) crashes: Crashes,
    pub(crate) history: History,
    pub(crate) http_publishers: HttpPublishers,
    /// The files of the backup that was last fetched, so that not every piece lists them again.
    pub(crate) backup_files: Mutex<Option<Arc<BackupFiles>>>,
}

impl Node {
    /// A node without ports, which allows all HTTP requests. `tls`: for connections to other nodes.
    pub(crate) fn new(
        registry: Arc<Registry>,
        options: Arc<Options>,
        tls: &Arc<ClientConfig>,
    ) -> Self {
        let forwarder = Arc::new(Forwarder::new(&registry));
        let peer_reports = Arc::new(PeerReports::new(&registry));
        let handles = Handles::of_process(Arc::clone(registry.data_path().open_files()));
        let hostname = match node_names::name_of(&options.http_address.to_string()) {
            // The nodes of `grapevine cluster` stand for machines with those names.
            Some(name) => name.to_owned(),
            None => gethostname::gethostname().to_string_lossy().into_owned(),
        };
        Self {
            start_time: unix_seconds().cast_signed(),
            hostname,
            tcp_port: None,
            http_port: None,
            https_port: None,
            lookup_http_port: None,
            http_auth: None,
            tls_files: TlsFiles::default(),
            lookup_notes: NoteSender::new(registry.cluster().handle().clone()),
            gateway: Gateway::of_node(
                &options,
                tls,
                &registry,
                &forwarder,
                &peer_reports,
                Arc::clone(&handles),
            ),
            forwarder,
            drain: Arc::new(Drain::new(&registry)),
            peer_reports,
            handles,
            crashes: Crashes::default(),
            backup_files: Mutex::default(),
            history: History::new(&registry),
            http_publishers: HttpPublishers::default(),
            registry,
            options,
        }
    }

    /// Passes on the statistics that a round of checkpoints has left.
    pub(crate) fn after_round(&self) {
        self.peer_reports.review();
        self.http_publishers.forget_idle(self.registry.clock().moment());
        self.history.sample(&self.registry, self.registry.clock().now());
    }

    /// What other nodes are told while this one loads its topics.
    pub(crate) fn loading(&self) -> Loading {
        let starting =
            OwnTrouble { kind: Kind::Starting, text: self.registry.startup().sentence() };
        let mut troubles = vec![starting];
        if let Some(text) = self.crashes.trouble(unix_seconds()) {
            troubles.push(OwnTrouble { kind: Kind::Crashes, text });
        }
        Loading {
            node: self.registry.cluster().handle().identity().0.to_string(),
            name: self.name(),
            start_time: self.started_at(),
            troubles,
        }
    }

    /// Start of the node in Unix seconds, by the clock as it is set now.
    pub fn started_at(&self) -> i64 {
        self.start_time + self.registry.seconds_stepped()
    }

    /// Its HTTP address, by which operators know it.
    pub(crate) fn name(&self) -> String {
        host_port(&self.options.broadcast_address, self.options.advertised_http_port().into())
    }

    /// The addresses by which a successor is recognised. If a node announces only the IP address of
    /// its machine, its hostname counts too: a pod that is replaced keeps that, and gets another
    /// address.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let mut addresses = vec![self.name()];
        let ip = self.options.broadcast_address.parse::<std::net::IpAddr>();
        if ip.is_ok_and(|ip| !ip.is_loopback()) && !self.hostname.is_empty() {
            addresses.push(host_port(&self.hostname, self.options.advertised_http_port().into()));
        }
        addresses
    }

    /// Connected clients, by id.
    pub fn clients(&self) -> Vec<Arc<Client>> {
        self.registry.all_clients()
    }

    pub(crate) fn lookup_server(&self) -> LookupServer {
        let cluster = self.registry.cluster().clone();
        LookupServer {
            unreachable: Unreachable::new(cluster.clone(), Some(Arc::clone(&self.peer_reports))),
            unknown_topics: UnknownTopics::new(cluster.clone(), Some(Arc::clone(&self.registry))),
            notes: Arc::clone(&self.lookup_notes),
            cluster,
            handles: Arc::clone(&self.handles),
            startup: Arc::clone(self.registry.startup()),
            init_grace: self.registry.init_grace(),
            http_auth: self.http_auth.clone(),
            broadcast_address: self.options.broadcast_address.clone(),
            hostname: self.hostname.clone(),
            // nsqd's own HTTP port answers lookups too.
            http_port: self.lookup_http_port.or(self.http_port).unwrap_or(0),
        }
    }
}
