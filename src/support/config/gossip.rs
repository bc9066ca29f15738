//! The flags with which a program joins its cluster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use grapevine_gossip::config::Profile;

use super::address::is_host_port;
use super::validate::{malformed, validate_network_only};
use super::{Address, GivenFlags};

/// The flags that every member of a cluster has.
#[derive(clap::Args, Clone, Debug)]
pub struct GossipOptions {
    /// host:port for gossip between nodes, UDP and TCP; empty: this node stays alone
    #[arg(long = "gossip-address", value_name = "string", default_value = "0.0.0.0:4162")]
    pub address: Address,
    /// gossip host:port of any other node; one that answers is enough, and the others are retried
    /// indefinitely (may be given multiple times)
    #[arg(long = "gossip-seed-address")]
    pub seed_addresses: Vec<String>,
    /// IP address or ip:port at which other nodes reach this node's gossip, as behind NAT; empty:
    /// the bound address, or with 0.0.0.0 the one that routes to the seeds
    #[arg(long = "gossip-advertise-address", value_name = "string", default_value = "")]
    pub advertise_address: Advertised,
    /// gossip timings: lan, or wan for round trips above 200 ms or links that fail for seconds;
    /// profiles may be mixed
    #[arg(
        long = "gossip-profile",
        value_name = "string",
        default_value = "lan",
        value_parser = profile
    )]
    pub profile: Profile,
    /// name of the cluster; nodes with another name are ignored
    #[arg(long, value_name = "string", default_value = "default")]
    pub cluster_name: String,
    /// path to a TOML file of keys that encrypt gossip, reloaded when it changes; members need a
    /// common key (see grapevine key new)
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

    /// The address for gossip beside client ports on the `loopback` address. `None` if a seed or
    /// the advertised address shows that other machines take part.
    pub fn loopback_like(&self, loopback: IpAddr) -> Option<IpAddr> {
        let mut others = Vec::from_iter(self.advertise_address.0.map(|address| address.ip()));
        for seed in &self.seed_addresses {
            others.push(Address::from(seed.as_str()).loopback()?);
        }
        if !others.iter().all(IpAddr::is_loopback) {
            return None;
        }
        // A socket of one family reaches no seed of the other.
        Some(match others.first() {
            Some(IpAddr::V4(_)) if loopback.is_ipv6() => Ipv4Addr::LOCALHOST.into(),
            Some(IpAddr::V6(_)) if loopback.is_ipv4() => Ipv6Addr::LOCALHOST.into(),
            Some(_) | None => loopback,
        })
    }

    /// Warnings for the log about flags that were given and have no effect.
    pub(super) fn without_effect(&self, given: &GivenFlags) -> Vec<&'static str> {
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

fn profile(text: &str) -> Result<Profile, &'static str> {
    match text {
        "lan" => Ok(Profile::Lan),
        "wan" => Ok(Profile::Wan),
        _ => Err("must be lan or wan"),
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

#[cfg(test)]
mod tests {
    use crate::{Invocation, Options, ServerOptions as _};

    #[test]
    fn gossip_stays_on_loopback_unless_a_seed_or_its_advertised_address_is_elsewhere() {
        for (flags, want) in [
            ("", Some("127.0.0.7")),
            (
                "-gossip-seed-address=localhost:1 -gossip-seed-address=127.0.0.2:1",
                Some("127.0.0.7"),
            ),
            ("-gossip-seed-address=[::1]:1", Some("::1")),
            ("-gossip-seed-address=127.0.0.1:1 -gossip-seed-address=n1:1", None),
            ("-gossip-seed-address=192.0.2.1:1", None),
            ("-gossip-advertise-address=192.0.2.1", None),
        ] {
            let parsed = Options::parse_like_go(flags.split_whitespace().map(str::to_owned));
            let Ok(Invocation::Run(options, _)) = parsed else { panic!("{flags}") };
            let ip = options.gossip.loopback_like([127, 0, 0, 7].into());
            assert_eq!(ip.map(|ip| ip.to_string()).as_deref(), want, "{flags}");
        }
    }
}
