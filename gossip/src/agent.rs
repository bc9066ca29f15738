//! The task that runs gossip, and the handle that the rest of the node uses.

mod address;
mod address_watch;
mod conflicts;
mod deletions;
mod driver;
mod handle;
mod metrics;
mod names;
mod origin;
pub mod peer_stream;
mod port;
mod state;
mod stream;
mod successors;
mod troubles;
mod watches;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use grapevine_net::sockets::{self, Datagrams};
use grapevine_net::task;
use grapevine_protocol::Moment;
use grapevine_storage::{DataDisk, SmallFiles};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use crate::cluster::{Boot, Cluster, ClusterTime, Input, Output};
use crate::config::Profile;
use crate::envelope::Keyring;
use crate::identity::Identity;
use crate::producer::Producer;
use crate::view::LookupView;
use address_watch::AddressWatch;
use conflicts::Conflicts;
use deletions::Deletions;
use driver::Driver;
use names::NamesFile;
use state::StateDir;
use watches::Watches;

pub use handle::{Handle, Member};
pub use metrics::{Metrics, Transition, TransitionKind, Transitions};
pub use port::{DEFAULT_PORT, ask_for_port};
pub use watches::{WATCHES_MAX, Watch};

/// Attempts to find a port that is free for both UDP and TCP.
const BIND_TRIES_MAX: u32 = 16;

/// Receive buffer of the UDP socket: some hundred datagrams while the process is busy elsewhere.
const RECEIVE_BUFFER_BYTES: usize = 1024 * 1024;

/// Settings of a node's gossip.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where to listen, UDP and TCP (`--gossip-address`). Port 0 picks one.
    pub bind: SocketAddr,
    /// Whether the port is only the default, so that gossip [gives it up](ask_for_port) if another
    /// program needs it.
    pub gives_way: bool,
    /// Address for other nodes, if it is not the bound one. Port 0: the bound port.
    pub advertise: Option<SocketAddr>,
    /// `host:port` of nodes to join through. The names are resolved again and again.
    pub seeds: Vec<String>,
    /// Nodes with another cluster name ignore each other.
    pub cluster_name: String,
    /// The kind of network, which sets the timings.
    pub profile: Profile,
    /// Keys that encrypt gossip. Without keys it is not encrypted, and open to all.
    pub keys: Option<Keyring>,
    /// The node's small files, whose failed writes the caller retries. Without them, each start
    /// makes a new node.
    pub files: Option<SmallFiles<DataDisk>>,
    /// Whether the files are a backup, on which no node has run yet.
    pub is_restored: bool,
    /// This node's nsqd. It is not listed while both ports are 0; [`Handle::set_producer_info`]
    /// changes them.
    pub producer: Producer,
    /// `--inactive-producer-timeout`, for stock nsqds that register at this node.
    pub inactive_producer_timeout: Duration,
    /// `--tombstone-lifetime`.
    pub tombstone_lifetime: Duration,
    /// `--forget-after`: for how long the others list this node when it is down. `None`: each
    /// of them uses its own time.
    pub forget_after: Option<Duration>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            bind: SocketAddr::from(([0, 0, 0, 0], DEFAULT_PORT)),
            gives_way: false,
            advertise: None,
            seeds: Vec::new(),
            cluster_name: "default".to_owned(),
            profile: Profile::Lan,
            keys: None,
            files: None,
            is_restored: false,
            producer: Producer::default(),
            inactive_producer_timeout: Duration::from_secs(45),
            tombstone_lifetime: Duration::from_secs(45),
            forget_after: None,
        }
    }
}

/// Why gossip cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The gossip address cannot be bound.
    #[error("cannot listen on gossip address {address}: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// A state file cannot be read or written. Nothing was sent to other nodes.
    #[error("cannot store gossip state in {0}")]
    State(#[source] io::Error),
}

/// Starts gossip.
///
/// # Errors
///
/// [`StartError`] if the address or a state file cannot be used.
pub async fn start(config: Config) -> Result<Handle, StartError> {
    let started = Instant::now();
    let state = StateDir::new(config.files.clone());
    let (socket, listener, bound) =
        bind(config.bind).map_err(|source| StartError::Bind { address: config.bind, source })?;
    let (addr, source) = address::advertised(&config, bound).await;
    // A key or an address for other nodes shows that these are expected.
    let gives_way = config.gives_way && config.keys.is_none() && config.advertise.is_none();
    let node = state.node(rand::random())?;
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = state.next_epoch(u64::try_from(wall.as_millis()).unwrap_or(0), rand::random())?;
    let conflicts = Conflicts::new(&config, state.clone(), addr, epoch);
    let peers = state.peers();
    let boot = Boot {
        node,
        epoch,
        addr,
        seeds: config.seeds.len(),
        peers: peers.addrs,
        cluster_name: config.cluster_name,
        timings: config.profile.timings(),
        inactive_producer_timeout: config.inactive_producer_timeout,
        tombstone_lifetime: config.tombstone_lifetime,
        seed: rand::random(),
    };
    tracing::info!(%node, epoch, address = %addr, bound = %bound, "gossip");
    let mut cluster = Cluster::new(boot, now_since(started));
    cluster.keep_view();
    cluster.restore_id(state.cluster());
    cluster.set_seed_names(&config.seeds);
    cluster.restore_members(now_since(started).at, &peers.members);
    if let Some(forget_after) = config.forget_after {
        cluster.set_forget_after(forget_after);
    }
    if let Some(keys) = config.keys {
        cluster.set_keys(now_since(started), keys, rand::random());
    }
    let names = NamesFile::restore(&state, &mut cluster, now_since(started));
    let watches = Arc::new(Watches::default());
    let view = Arc::new(LookupView::new(started, watches.clone()));
    let shared = Arc::new(Shared {
        cluster: Mutex::new(cluster),
        view,
        watches,
        deletions: Mutex::default(),
        transitions: Mutex::default(),
        started,
        addresses: Mutex::new(Addresses { bound, advertised: addr, is_gone: false }),
        gives_way,
        seeds: config.seeds.clone(),
        wake_task: Notify::new(),
        channels_missed: Notify::new(),
        lookups_noted: Notify::new(),
        synced: watch::Sender::new(false),
        left: watch::Sender::new(false),
        accept_queues: peer_stream::AcceptQueues::default(),
        open_streams: peer_stream::OpenStreams::default(),
        conflicts,
    });
    let handle = Handle { shared: Arc::clone(&shared) };
    handle.set_producer_info(config.producer);
    handle.answer_about_ids();
    task::spawn(
        Driver::new(shared, socket, listener, state, names, AddressWatch::new(source)).run(),
    );
    Ok(handle)
}

/// Binds UDP and TCP to the same port.
fn bind(address: SocketAddr) -> io::Result<(Datagrams, TcpListener, SocketAddr)> {
    let mut tries = 0;
    loop {
        let listener = sockets::listen(address)?;
        let bound = listener.local_addr()?;
        match Datagrams::bind(bound, RECEIVE_BUFFER_BYTES) {
            Ok(socket) => return Ok((socket, listener, bound)),
            Err(error) if address.port() != 0 || tries >= BIND_TRIES_MAX => return Err(error),
            Err(_) => tries += 1,
        }
    }
}

fn now_since(started: Instant) -> ClusterTime {
    let nanos = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    ClusterTime { at: Moment(nanos), wall_ns: i64::try_from(wall.as_nanos()).unwrap_or(i64::MAX) }
}

/// Where gossip listens, and where other nodes reach it.
#[derive(Clone, Copy, Debug)]
struct Addresses {
    bound: SocketAddr,
    advertised: SocketAddr,
    /// Whether the machine has lost the advertised address, and no other has taken its place.
    is_gone: bool,
}

#[derive(Debug)]
struct Shared {
    /// The core. Locked for one call at a time, never across I/O.
    cluster: Mutex<Cluster>,
    view: Arc<LookupView>,
    watches: Arc<Watches>,
    deletions: Mutex<Deletions>,
    transitions: Mutex<Transitions>,
    started: Instant,
    addresses: Mutex<Addresses>,
    /// Whether gossip may move to another port.
    gives_way: bool,
    seeds: Vec<String>,
    /// Wakes the task after a call on a handle.
    wake_task: Notify,
    /// Wakes the task that creates the channels which this node has missed.
    channels_missed: Notify,
    /// Wakes the task that takes the notes about lookups.
    lookups_noted: Notify,
    synced: watch::Sender<bool>,
    left: watch::Sender<bool>,
    accept_queues: peer_stream::AcceptQueues,
    open_streams: peer_stream::OpenStreams,
    conflicts: Conflicts,
}

impl Shared {
    fn handle(&self, input: Input<'_>) {
        let mut cluster = self.cluster.lock();
        cluster.handle(now_since(self.started), input);
        cluster.publish(&self.view);
        if cluster.catalogue().has_missed_channels() {
            self.channels_missed.notify_one();
        }
        self.announce_lookup_notes(&cluster);
    }

    fn announce_lookup_notes(&self, cluster: &Cluster) {
        if cluster.has_lookup_notes() {
            self.lookups_noted.notify_one();
        }
    }

    fn outputs(&self) -> Vec<Output> {
        let mut cluster = self.cluster.lock();
        std::iter::from_fn(|| cluster.poll()).collect()
    }

    fn next_wake(&self) -> tokio::time::Instant {
        /// Seconds until the task wakes if the core has no timer.
        const IDLE: u64 = 60;
        let wake = self.cluster.lock().next_wake();
        let at = wake.map_or_else(
            || Instant::now() + Duration::from_secs(IDLE),
            |at| self.started + Duration::from_nanos(at.as_nanos()),
        );
        at.into()
    }

    /// Records that a member went down. Counts it only if the member did not leave by itself.
    fn went_down(&self, member: &Identity) {
        let left = self.cluster.lock().membership().left().get(&member.node).copied();
        let has_left = left.is_some_and(|epoch| epoch >= member.epoch);
        let kind = if has_left { TransitionKind::Left } else { TransitionKind::Down };
        let mut transitions = self.transitions.lock();
        transitions.add_recent(now_since(self.started).wall_ns, member, kind);
        if !has_left {
            transitions.went_down(member);
            tracing::info!(node = %member.node, address = %member.addr, "member down");
        }
    }

    /// Whether other machines can take part in gossip without a key.
    fn is_open_to_others(&self) -> bool {
        let cluster = self.cluster.lock();
        cluster.is_open()
            && cluster.membership().active().values().any(|member| !member.addr.ip().is_loopback())
    }
}
