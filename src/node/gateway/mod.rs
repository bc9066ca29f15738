//! The gateway: one address that serves the whole cluster.
//!
//! ```text
//! client -- Session --+-- Legs: a connection to each node of the topic, for this client alone
//!                     |     InFlightTable: which node has which message, and the RDY of each leg
//!                     +-- Relay: another node for publishes that the own one refuses
//! HTTP ---- /message/* -- HTTP consumer: the long-lived consumer `http` of a channel, at each node
//! ```
//! A consumer's commands take these ways:
//!
//! ```text
//! SUB      Session::subscribe -> Legs::open                 a leg to each listed node
//! RDY      InFlightTable::settle -> Credits::take_updates   the RDY of each leg
//! _ready_  a node has a message -> Credits::notified        a credit moves to that node
//! _idle_   another consumer got it -> notified_idle         the credit is free to move on
//! FIN      InFlightTable::answered names the leg            its credit is open again, without RDY
//! ```
//!
//! The client's own task polls its legs, so a message passes no queue. Legs are not shared: a slow
//! client would block the others, and timeouts and ownership would need a protocol of their own.
//! Nothing is fetched ahead of RDY, because it would age here while other consumers are idle.
//!
//! Every node has a [`Gateway`], with or without its ports. `grapevine gateway` has one and no
//! topics. If a topic has a home, a node lists only that. A consumer at the node's own port may
//! get legs too (`tcp/session/other_nodes.rs`), through tunnels to the gossip ports.
//!
//! The broker's `Notifier` sends `_ready_` and `_idle_`. The package `grapevine-gateway` has the
//! decisions about credits.

pub(super) mod answer_times;
mod deliveries;
mod dialer;
pub(super) mod directory;
mod down_members;
mod gossip_addresses;
pub(super) mod http_consumer;
pub(super) mod interest;
pub(super) mod legs;
pub(super) mod lookup_consumers;
pub(super) mod lookups;
pub(super) mod metrics;
mod reachability;
pub(super) mod receipt;
pub(super) mod relay;
mod topic_watches;
pub(super) mod tunnel;
mod turns;
pub(super) mod words;

use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use grapevine_auth::Secret;
use grapevine_broker::Lease;
use grapevine_client::{ClientError, Dialer, Terms, Wire};
use grapevine_clock::Clock;
use grapevine_config::{Options, TlsRequired};
use grapevine_executor::Request;
use grapevine_gossip::NodeId;
use grapevine_net::task::{self, Tasks};
use grapevine_net::{AddressHints, Credentials, HttpClient, Limits, Members};
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::Queue;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tracing::{info, warn};

use self::answer_times::AnswerTimes;
pub(crate) use self::dialer::{ClientDialer, Purpose};
use self::directory::{Directory, OWN};
use self::gossip_addresses::GossipAddresses;
use self::http_consumer::HttpConsumers;
use self::interest::Interests;
use self::legs::Reach;
use self::lookup_consumers::LookupConsumers;
use self::metrics::GatewayMetrics;
use self::reachability::Reachability;
use self::turns::Turns;
use super::forward::Forwarder;
use super::listener::{self, Listener, Port};
use super::registry::Registry;
use super::tcp::session::SessionOptions;
use super::tcp::transport::Transport;
use crate::client::Client;
use crate::handles::{Caller, Handles, OpenHandle, process_limit};
use crate::peer_reports::PeerReports;
use crate::replication::RENEWAL_PERIOD;
use crate::tcp::options::session_options;

/// The longest wait of a take.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long another node may take to answer IDENTIFY, or a request that does not wait.
pub(super) const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a request that other nodes could serve waits for a node that is not known to be slow.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a stop waits for the connections that it has closed to give their jobs back.
const DISMISSAL_TIME_MAX: Duration = Duration::from_millis(250);

/// The longest time between two heartbeats of a leg.
const LEG_HEARTBEAT: Duration = Duration::from_secs(60);

/// The lowest limit for an answer of another node, the same as for a frame over TCP. That node may
/// have larger messages than `-max-msg-size` allows here, and they must not be stranded.
const ANSWER_BYTES_LIMIT_MIN: u64 = 1 << 30;

/// Bytes on their way in each direction of the leg to the own node. That is room for several pulls,
/// so that its two tasks seldom have to wake each other.
const PIPE_BYTES: usize = 256 * 1024;

/// Most idle connections to other nodes, for the requests of HTTP workers.
const IDLE_CONNECTIONS_MAX: usize = 256;

/// What the clients of a gateway share.
pub(crate) struct Gateway {
    options: Arc<Options>,
    clock: Clock,
    /// Notices the stalls of the process, while the gateway has a port.
    lease: Lease,
    /// The own node's port for legs in memory; `None` without a node.
    own: Option<Port>,
    handles: Arc<Handles>,
    directory: Directory,
    /// For names of nodes that DNS does not know yet; `None` without a node.
    hints: Option<Arc<dyn AddressHints>>,
    tls: Arc<ClientConfig>,
    members: Members,
    http: HttpClient,
    /// The same with connections that are kept.
    http_of_workers: HttpClient,
    http_consumers: HttpConsumers,
    interests: Interests,
    turns: Turns,
    /// The members that are down or out of reach.
    down_members: watch::Sender<down_members::Processes>,
    /// Their TCP addresses.
    down_addresses: watch::Sender<down_members::Addresses>,
    answer_times: AnswerTimes,
    reachability: Reachability,
    metrics: GatewayMetrics,
    /// Whether its probe fails because it cannot reach the nodes that store new messages.
    cut_off: watch::Sender<bool>,
    stop: watch::Sender<bool>,
    end_of_new_jobs: OnceLock<Moment>,
    /// Set when a stop closes the connections that still have jobs.
    dismissal: watch::Sender<bool>,
}

impl Gateway {
    /// The gateway of a node. `tls`: for connections to other nodes.
    pub(crate) fn of_node(
        options: &Arc<Options>,
        tls: &Arc<ClientConfig>,
        registry: &Arc<Registry>,
        forwarder: &Arc<Forwarder>,
        reports: &Arc<PeerReports>,
        handles: Arc<Handles>,
    ) -> Arc<Self> {
        // The gateway's port has checked the client's certificate and secret.
        let open = session_options(options, None, None);
        let open = Arc::new(SessionOptions { is_tls_required: false, ..(*open).clone() });
        let directory =
            Directory::of_node(Arc::clone(registry), Arc::clone(reports), Arc::clone(options));
        let lookup_consumers = Some(LookupConsumers::new(registry, options));
        let own = Port { lookup_consumers, ..Port::of_node(registry, forwarder, open) };
        Self::new(options, tls, Some(own), directory, handles)
    }

    pub(crate) fn new(
        options: &Arc<Options>,
        tls: &Arc<ClientConfig>,
        own: Option<Port>,
        directory: Directory,
        handles: Arc<Handles>,
    ) -> Arc<Self> {
        // JSON needs up to six bytes for each byte of a body.
        let body_bytes = options.max_body_size.max(options.max_msg_size).saturating_mul(7);
        let limits = Limits {
            connect_timeout: options.http_client_connect_timeout,
            request_timeout: WAIT_MAX + ANSWER_TIME_MAX * 2,
            body_bytes_max: usize::try_from(body_bytes.max(ANSWER_BYTES_LIMIT_MIN))
                .unwrap_or(usize::MAX),
        };
        let registry = own.as_ref().and_then(|port| port.registry.as_ref());
        let hints = registry.map(|registry| -> Arc<dyn AddressHints> {
            Arc::new(GossipAddresses::new(registry.cluster().handle().clone()))
        });
        let members = Members::new(directory.clone());
        let http = HttpClient::new(limits, Some(Arc::clone(tls)))
            .with_hints(hints.clone())
            .requiring_tls(options.tls_required == TlsRequired::Yes)
            .among(members.clone())
            .without_redirections();
        let idle_max = IDLE_CONNECTIONS_MAX.min(process_limit() / 16);
        Arc::new(Self {
            handles,
            options: Arc::clone(options),
            clock: own.as_ref().map_or_else(Clock::start, |port| port.clock),
            lease: Lease::default(),
            own,
            directory,
            hints,
            tls: Arc::clone(tls),
            members,
            http_of_workers: http.clone().keeping_for_all(idle_max),
            http,
            interests: Interests::default(),
            http_consumers: HttpConsumers::default(),
            turns: Turns::default(),
            down_members: watch::Sender::default(),
            down_addresses: watch::Sender::default(),
            answer_times: AnswerTimes::new(NODE_TIMEOUT),
            reachability: Reachability::of("a node"),
            metrics: GatewayMetrics::default(),
            cut_off: watch::Sender::new(false),
            stop: watch::Sender::new(false),
            end_of_new_jobs: OnceLock::new(),
            dismissal: watch::Sender::new(false),
        })
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) const fn directory(&self) -> &Directory {
        &self.directory
    }

    /// For connections to other nodes.
    pub(crate) const fn tls(&self) -> &Arc<ClientConfig> {
        &self.tls
    }

    /// For requests to other nodes.
    pub(crate) const fn http(&self) -> &HttpClient {
        &self.http
    }

    /// The same in a caller's name. Its secret goes to the members that ask for one.
    pub(crate) fn http_for(&self, secret: Option<&Secret>) -> HttpClient {
        with_secret(&self.http, secret)
    }

    /// The same for `/message/*`, where a new connection would cost more than the request.
    pub(crate) fn http_for_worker(&self, secret: Option<&Secret>) -> HttpClient {
        with_secret(&self.http_of_workers, secret)
    }

    pub(crate) const fn interests(&self) -> &Interests {
        &self.interests
    }

    pub(crate) const fn members(&self) -> &Members {
        &self.members
    }

    pub(crate) const fn http_consumers(&self) -> &HttpConsumers {
        &self.http_consumers
    }

    pub(crate) const fn turns(&self) -> &Turns {
        &self.turns
    }

    /// Of the other nodes, over HTTP.
    pub(crate) const fn answer_times(&self) -> &AnswerTimes {
        &self.answer_times
    }

    /// Of the other nodes.
    pub(crate) const fn reachability(&self) -> &Reachability {
        &self.reachability
    }

    /// Tells the consumers whether the gateway is cut off.
    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        self.cut_off.send_if_modified(|it| std::mem::replace(it, is_cut_off) != is_cut_off);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }

    /// Returns once the gateway is stopping.
    pub(crate) async fn stopping(&self) {
        listener::stopped(self.stop.subscribe()).await;
    }

    pub(crate) const fn metrics(&self) -> &GatewayMetrics {
        &self.metrics
    }

    pub(super) fn handles(&self) -> Arc<Handles> {
        Arc::clone(&self.handles)
    }

    /// `None` without a node.
    pub(crate) fn lookup_consumers(&self) -> Option<&Arc<LookupConsumers>> {
        self.own.as_ref()?.lookup_consumers.as_ref()
    }

    fn registry(&self) -> Option<&Arc<Registry>> {
        self.own.as_ref()?.registry.as_ref()
    }

    fn forwarder(&self) -> Option<&Arc<Forwarder>> {
        self.own.as_ref()?.forwarder.as_ref()
    }

    /// Serves `-gateway-tcp-address` until the gateway stops.
    pub(super) fn serve(
        self: &Arc<Self>,
        listener: Listener,
        options: Arc<SessionOptions>,
        tasks: &mut Tasks<()>,
    ) {
        info!(address = listener.address(), "gateway TCP: listening");
        let registry = self.registry().cloned();
        let forwarder = self.forwarder().cloned();
        let gateway = Some(Arc::clone(self));
        let port = Port {
            clock: self.clock,
            options,
            registry,
            forwarder,
            gateway,
            to_other_nodes: None,
            lookup_consumers: None,
            behind: None,
        };
        tasks.spawn(listener::serve(listener, port, self.handles(), self.stop.subscribe()));
        task::spawn(Self::renew_lease(Arc::downgrade(self)));
    }

    async fn renew_lease(gateway: Weak<Self>) {
        while gateway.upgrade().inspect(|it| _ = it.lease.renew(it.clock.moment())).is_some() {
            tokio::time::sleep(RENEWAL_PERIOD).await;
        }
    }

    /// Records a consumer's channel for the cluster, when no node of its topic has answered.
    /// Usually these nodes do that.
    fn record_channel(&self, topic: &TopicName, channel: &ChannelName) {
        let queue = Queue::new(topic.clone(), Some(channel.clone()));
        let Some(registry) = self.registry().cloned() else { return };
        if !registry.executor().is_unshared(&queue) {
            return;
        }
        // The client does not wait, because the own disk may be the reason for the silence.
        task::spawn(async move {
            // This is refused only while the node stops, and the client then subscribes elsewhere.
            let _ = registry.with_settings(move |it| it.request(&queue, Request::Create)).await;
        });
    }

    /// Takes no more clients. The others get no messages after `end_of_new_jobs`, and are closed
    /// when they have answered all. So a restart causes no duplicates.
    pub(super) fn stop(&self, end_of_new_jobs: tokio::time::Instant) {
        let left = end_of_new_jobs.saturating_duration_since(tokio::time::Instant::now());
        self.end_of_new_jobs.get_or_init(|| self.clock.moment() + left);
        self.stop.send_replace(true);
    }

    /// Waits until a stop has closed all consumers, at most until `deadline`.
    pub(super) async fn await_consumers(&self, deadline: tokio::time::Instant) {
        let ended = async {
            while self.metrics.consumers.get() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let _ = tokio::time::timeout_at(deadline, ended).await;
    }

    /// Closes the clients that still have messages after [`stop`](Self::stop).
    pub(super) async fn dismiss_clients(&self) {
        if self.metrics.consumers.get() > 0 {
            warn!(
                "clients of the gateway have not answered in time; their messages will be \
                redelivered"
            );
        }
        self.dismissal.send_replace(true);
        self.await_consumers(tokio::time::Instant::now() + DISMISSAL_TIME_MAX).await;
    }

    /// Connects to the member with the id `node`, through its gossip port. Several nodes may
    /// announce one TCP address.
    async fn connect_member(
        &self,
        dialer: &Dialer,
        node: &str,
        reach: Reach,
    ) -> Result<Connected, ClientError> {
        let failure = |text: &'static str| ClientError::Io {
            address: node.into(),
            source: Arc::new(io::Error::other(text)),
        };
        let gossip = self.registry().expect("only a node has its own port").cluster().handle();
        let id = u64::from_str_radix(node, 16).map(NodeId).expect("the list was made from ids");
        let member = gossip.address_of(id).ok_or_else(|| failure("the node is no member"))?;
        let mut place = None;
        if let Some(consumers) = self.lookup_consumers().filter(|_| reach == Reach::Lookup) {
            place = Some(consumers.place_for_outgoing().map_err(|_| failure("too many legs"))?);
        } else {
            self.forwarder().expect("a gateway with a registry can forward").note_use();
        }
        let opening = || tunnel::open(gossip, id, member, self.down_members.subscribe());
        let address = member.to_string();
        let connected = self.connect_within_limits(dialer.clone(), &address, opening).await;
        // A lookup consumer is no worse off than with nsqd, so its failures are no trouble.
        if reach == Reach::Home {
            self.note_reachability(&address, &connected);
        }
        Ok(Connected { node: node.into(), _place: place, ..connected? })
    }

    fn note_reachability(&self, node: &str, connected: &Result<Connected, ClientError>) {
        match connected {
            Ok(_) => self.reachability.reached(node),
            Err(error) => self.reachability.failed(node, &error.cause()),
        }
    }

    /// The socket counts as a client's, so that the topics' files keep their handles.
    async fn connect_over<S>(
        &self,
        dialer: &Dialer,
        node: &str,
        opening: impl Future<Output = io::Result<S>>,
    ) -> Result<Connected, ClientError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static,
    {
        let address = Arc::from(node);
        let io_error = |source| ClientError::Io { address: node.into(), source: Arc::new(source) };
        let connecting = async {
            let handle = self.handles.quota(Caller::Client, usize::MAX).acquire().await;
            let stream = opening.await.map_err(io_error)?;
            let (wire, terms) = dialer.connect_over(&address, Box::new(stream)).await?;
            Ok(Connected { node: address, wire, terms, _handle: Some(handle), _place: None })
        };
        let connected = tokio::time::timeout(ANSWER_TIME_MAX, connecting).await;
        connected.unwrap_or_else(|_| Err(io_error(io::ErrorKind::TimedOut.into())))
    }

    /// Connects to the own node for `client`, in memory.
    async fn connect_own(
        &self,
        dialer: &Dialer,
        client: &Arc<Client>,
    ) -> Result<Connected, ClientError> {
        let (wire, terms) = dialer.connect_over(&OWN.into(), Box::new(self.pipe(client))).await?;
        Ok(Connected { node: OWN.into(), wire, terms, _handle: None, _place: None })
    }

    fn pipe(&self, client: &Arc<Client>) -> tokio::io::DuplexStream {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        if let Some(port) = self.own.clone() {
            let port = Port { behind: Some(Arc::clone(client)), ..port };
            let remote = self.options.broadcast_address.clone();
            let stop = self.stop.subscribe();
            task::spawn(listener::welcome(Transport::Pipe(far), remote, port, stop));
        }
        near
    }
}

fn with_secret(http: &HttpClient, secret: Option<&Secret>) -> HttpClient {
    let credentials = secret.map(|secret| Credentials::new(secret.as_bytes()));
    credentials.into_iter().fold(http.clone(), HttpClient::with_credentials)
}

/// A connection to a node.
struct Connected {
    /// What the node is listed as: its address, or for a tunnel its id.
    node: Arc<str>,
    wire: Wire,
    terms: Terms,
    _handle: Option<OpenHandle>,
    /// Its place among the legs of lookup consumers.
    _place: Option<OwnedSemaphorePermit>,
}
