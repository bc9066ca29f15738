//! The flags with which a program joins its cluster.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use super::address::is_host_port;
use super::validate::{malformed, validate_network_only};
use super::{Address, Given};

/// The flags that every member of a cluster has.
#[derive(clap::Args, Clone, Debug)]
pub struct GossipOptions {
    /// host:port for gossip between nodes, UDP and TCP; empty: this node stays alone
    #[arg(long = "gossip-address", value_name = "string", default_value = "0.0.0.0:4162")]
    pub address: Address,
    /// gossip host:port of any other node; one that answers is enough, and those that do not are
    /// tried again for ever (may be given multiple times)
    #[arg(long = "gossip-seed-address")]
    pub seed_addresses: Vec<String>,
    /// IP address, or ip:port, at which other nodes reach this node's gossip: behind NAT, in
    /// containers; empty: the address gossip is bound to, or if that is every one, the one this
    /// machine speaks to its seeds from
    #[arg(long = "gossip-advertise-address", value_name = "string", default_value = "")]
    pub advertise_address: Advertised,
    /// name of the cluster; nodes with another one are ignored, so that a wrong seed merges nothing
    #[arg(long, value_name = "string", default_value = "default")]
    pub cluster_name: String,
    /// path to a TOML file of keys that seal gossip, read again when it changes; only nodes with a
    /// common key are members (grapevine key new makes one)
    #[arg(long = "gossip-key-file", value_name = "string", default_value = "")]
    pub key_file: String,
}

impl GossipOptions {
    /// Checks that the addresses are `host:port`.
    pub(super) fn validate(&self) -> Result<(), String> {
        validate_network_only(&[("gossip-address", &self.address)])?;
        let is_good = |seed: &&String| is_host_port(seed) && !seed.starts_with(':');
        match self.seed_addresses.iter().find(|seed| !is_good(seed)) {
            Some(seed) => Err(malformed("gossip-seed-address", seed)),
            None => Ok(()),
        }
    }

    /// Warnings for the log about flags that were given and have no effect.
    pub(super) fn without_effect(&self, given: &Given) -> Vec<&'static str> {
        let is_given = |flags: &[&str]| flags.iter().any(|flag| given.contains_key(*flag));
        let phrases = [
            (!self.key_file.is_empty(), "gossip is off, so -gossip-key-file has no effect"),
            (!self.seed_addresses.is_empty(), "gossip is off, so seed addresses have no effect"),
            (
                is_given(&["cluster-name", "gossip-advertise-address"]),
                "gossip is off, so -cluster-name and -gossip-advertise-address have no effect",
            ),
        ];
        let held = phrases.into_iter().filter(|(holds, _)| self.address.is_off() && *holds);
        held.map(|(_, phrase)| phrase).collect()
    }
}

/// `-gossip-advertise-address`: the address at which other nodes reach this one, if set.
///
/// Port 0 is the port gossip listens on.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Advertised(pub Option<SocketAddr>);

impl FromStr for Advertised {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.is_empty() {
            return Ok(Self(None));
        }
        let alone = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 0));
        let address = text.parse::<SocketAddr>().or(alone);
        address
            .map(|address| Self(Some(address)))
            .map_err(|_| "must be an IP address, or an IP address and a port".to_owned())
    }
}
