//! Joins the cluster, as a node or as an nsqlookupd.

mod keys;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use grapevine_config::{Address, GossipOptions, Options};
use grapevine_gossip::{Handle, Producer, agent};
use grapevine_net::{sockets, task};
use grapevine_storage::{DataDisk, SmallFiles};
use tracing::{info, warn};

use self::keys::KeyFile;
use crate::start::StartError;
use crate::start::listeners::{PortConflicts, make_way};

/// Bind address of a node without gossip. No other node learns it.
const NO_GOSSIP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Cluster name of nodes that do not set one.
const DEFAULT_CLUSTER: &str = "default";

/// Checks the key file of `options`, if they name one.
///
/// # Errors
///
/// One line with the flag, the file and the reason.
pub(crate) fn check_key_file(path: &str) -> Result<(), String> {
    if path.is_empty() { Ok(()) } else { KeyFile::open(path).map(drop) }
}

/// Settings with which a program joins its cluster.
pub(crate) struct Membership<'a> {
    pub(crate) options: &'a GossipOptions,
    /// Whether the operator has chosen the port.
    pub(crate) is_port_named: bool,
    /// The files with the node's identity. Without them, the identity changes with each start.
    pub(crate) files: Option<&'a SmallFiles<DataDisk>>,
    /// Whether the data path is a backup, on which no node has run yet.
    pub(crate) is_restored: bool,
    pub(crate) inactive_producer_timeout: Duration,
    pub(crate) tombstone_lifetime: Duration,
    pub(crate) forget_after: Option<Duration>,
}

impl Membership<'_> {
    /// Joins the cluster and gets its state. Other nodes do not find this producer before
    /// [`Handle::set_producer_info`].
    pub(crate) async fn start(&self, conflicts: &mut PortConflicts) -> Result<Handle, StartError> {
        let bind = match &self.options.address {
            Address::Off => None,
            address if self.is_port_named => {
                make_way(address).await;
                Some(own_address(address).await?)
            }
            address => Some(self.default_address(own_address(address).await?, conflicts)),
        };
        let key_file = Some(&self.options.key_file).filter(|it| bind.is_some() && !it.is_empty());
        let key_file = key_file.map(|path| KeyFile::open(path)).transpose();
        let invalid = |why| StartError::Gossip(why).of_file(&self.options.key_file);
        let (key_file, keys) = key_file.map_err(invalid)?.unzip();
        let config = agent::Config {
            bind: bind.unwrap_or(NO_GOSSIP),
            gives_way: bind.is_some() && !self.is_port_named,
            advertise: self.options.advertise_address.0,
            seeds: self.options.seed_addresses.clone(),
            cluster_name: self.options.cluster_name.clone(),
            profile: self.options.profile,
            keys,
            files: self.files.cloned(),
            is_restored: self.is_restored,
            producer: Producer::default(),
            inactive_producer_timeout: self.inactive_producer_timeout,
            tombstone_lifetime: self.tombstone_lifetime,
            forget_after: self.forget_after,
        };
        if bind.is_some() && !config.seeds.is_empty() && config.cluster_name == DEFAULT_CLUSTER {
            warn!(
                "-cluster-name is the default; a wrong seed could join a new node to another \
                 cluster of that name, so give each cluster its own name"
            );
        }
        let gossip = self.join(config, conflicts).await?;
        if let Some(file) = key_file {
            task::spawn(file.watch(gossip.clone()));
        }
        Ok(gossip)
    }

    /// Where gossip listens if no address is named.
    fn default_address(&self, default: SocketAddr, conflicts: &PortConflicts) -> SocketAddr {
        let Some(ip) = conflicts.loopback().and_then(|ip| self.options.loopback_like(ip)) else {
            return default;
        };
        info!("gossip stays on loopback like the client ports; -gossip-address opens it to others");
        SocketAddr::new(ip, default.port())
    }

    /// Joins with the wanted port. If it is taken and is only the default, uses another one.
    async fn join(
        &self,
        mut config: agent::Config,
        conflicts: &mut PortConflicts,
    ) -> Result<Handle, StartError> {
        let failed = |error: agent::StartError| StartError::Gossip(error.to_string());
        let wanted = config.bind;
        let reason = match agent::start(config.clone()).await {
            Err(agent::StartError::Bind { source, .. }) if !self.is_port_named => source.kind(),
            started => return started.map_err(failed),
        };
        config.bind.set_port(0);
        // The advertised port changes too, if it is the same one.
        let is_promised = |address: &&mut SocketAddr| address.port() == wanted.port();
        if let Some(advertised) = config.advertise.as_mut().filter(is_promised) {
            advertised.set_port(0);
        }
        let gossip = agent::start(config).await.map_err(failed)?;
        conflicts.gossip_moved(wanted, reason, gossip.port());
        Ok(gossip)
    }
}

async fn own_address(address: &Address) -> Result<SocketAddr, StartError> {
    let refused = |why: String| StartError::Gossip(format!("listen ({address}) failed - {why}"));
    let Address::Tcp(text) = address else {
        return Err(refused("want host:port".to_owned()));
    };
    sockets::resolve_own(text).await.map_err(|error| refused(error.to_string()))
}

/// Looks up `-broadcast-address`. That may take seconds, so the start does not wait for it.
pub(crate) async fn check(options: Arc<Options>) {
    let address = &options.broadcast_address;
    let Ok(found) = sockets::resolve(&crate::cluster_link::lookupd::host_port(address, 0)).await
    else {
        return warn!(
            address,
            "consumers are sent to a name that does not resolve here; set -broadcast-address"
        );
    };
    let gossip = &options.gossip;
    let is_own = found.iter().any(|address| UdpSocket::bind(address).is_ok());
    if !is_own && !gossip.seed_addresses.is_empty() && gossip.advertise_address.0.is_none() {
        warn!(
            address,
            "clients reach this node through NAT; other hosts need -gossip-advertise-address"
        );
    }
}
