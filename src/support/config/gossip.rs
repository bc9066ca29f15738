//! The flags with which a program joins its cluster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use grapevine_gossip::config::Profile;

use super::address::{is_host, is_host_port, is_ipv6};
use super::validate::validate_network_only;
use super::{Address, GivenFlags};

/// The port of a seed that is given without one.
const DEFAULT_PORT: u16 = 4162;

/// What other programs call their seeds.
const WORDS_FOR_SEEDS: [&str; 5] = ["seed", "seeds", "join", "peer", "peers"];

/// The flags that every member of a cluster has.
#[derive(clap::Args, Clone, Debug)]
pub struct GossipOptions {
    /// host:port for gossip between nodes, UDP and TCP; empty: this node stays alone
    #[arg(long = "gossip-address", value_name = "string", default_value = "0.0.0.0:4162")]
    pub address: Address,
    /// host or gossip host:port of any other node, with 4162 as the default port; one that answers
    /// is enough, and the others are retried indefinitely (may be given multiple times)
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
    /// Checks that the addresses are `host:port`, and gives each seed a port.
    pub(super) fn validate(&mut self) -> Result<(), String> {
        validate_network_only(&[("gossip-address", &self.address)])?;
        for seed in &mut self.seed_addresses {
            *seed = with_port(seed.trim())?;
        }
        Ok(())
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

/// A seed as `host:port`.
fn with_port(seed: &str) -> Result<String, String> {
    if is_host_port(seed) && !seed.starts_with(':') {
        return Ok(seed.to_owned());
    }
    // This is a valid IPv6 address too, but its last group is hardly meant as one.
    let lacks_brackets = seed.ends_with(&format!(":{DEFAULT_PORT}"));
    let bare = seed.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(seed);
    if is_ipv6(bare) && !lacks_brackets {
        return Ok(format!("[{bare}]:{DEFAULT_PORT}"));
    }
    if is_host(seed) && !lacks_brackets {
        return Ok(format!("{seed}:{DEFAULT_PORT}"));
    }
    Err(format!(
        "--gossip-seed-address {seed:?} is not host:port or a host; name one node, as in n1, \
         10.0.0.1:{DEFAULT_PORT} or [fd00::1]:{DEFAULT_PORT}"
    ))
}

/// The flag of `command` that an unknown flag or key such as `join` or `seed_nodes` stands for.
pub(super) fn flag_for_seeds(command: &clap::Command, unknown: &str) -> Option<&'static str> {
    if !unknown.split(['-', '_']).any(|word| WORDS_FOR_SEEDS.contains(&word)) {
        return None;
    }
    let exists = |flag: &&str| command.get_arguments().any(|arg| arg.get_long() == Some(*flag));
    // A program without gossip, such as a gateway, finds its cluster through a lookup.
    ["gossip-seed-address", "lookupd-http-address"].into_iter().find(exists)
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
    use clap::CommandFactory as _;

    use super::with_port;
    use crate::go_flags::Words;
    use crate::{Invocation, Options, ServerOptions as _};

    #[test]
    fn gossip_stays_on_loopback_unless_a_seed_or_its_advertised_address_is_elsewhere() {
        for (flags, want) in [
            ("", Some("127.0.0.7")),
            (
                "-gossip-seed-address=localhost:1 -gossip-seed-address=127.0.0.2:1",
                Some("127.0.0.7"),
            ),
            ("-gossip-seed-address=localhost", Some("127.0.0.7")),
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

    #[test]
    fn a_seed_without_a_port_gets_the_default_one() {
        for (seed, want) in [
            ("n1", "n1:4162"),
            ("n1.example.org.", "n1.example.org.:4162"),
            ("10.0.0.1", "10.0.0.1:4162"),
            ("::1", "[::1]:4162"),
            ("[fd00::1]", "[fd00::1]:4162"),
            ("fe80::1%eth0", "[fe80::1%eth0]:4162"),
            ("n1:7", "n1:7"),
        ] {
            assert_eq!(with_port(seed).as_deref(), Ok(want));
        }
        for seed in ["", "4162", "n1:", "n1:70000", "n1,n2", "http://n1", "[n1]", "fd00::1:4162"] {
            assert!(with_port(seed).is_err(), "{seed}");
        }
    }

    #[test]
    fn the_words_of_other_programs_lead_to_the_flag_for_seeds() {
        let command = Options::command();
        for flag in ["-seed", "-join=n1", "--peer", "-retry-join"] {
            let said = Words::split(&command, [flag.to_owned()]).unwrap_err().with_hint(&command);
            assert!(said.contains("did you mean -gossip-seed-address?"), "{said}");
        }
    }
}
