//! The address at which other nodes reach this one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use grapevine_net::sockets;
use grapevine_net::task::Tasks;
use tokio::net::UdpSocket;

use super::Config;

/// The node starts without the seeds whose names are not resolved by then.
const LOOKUP_MAX: Duration = Duration::from_secs(1);

/// Documentation addresses (RFC 5737, RFC 3849). The route to them is the default route.
const OUTSIDE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Where the advertised address comes from, which decides what happens if it goes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Source {
    /// The node has chosen it, and chooses again. Gossip was asked to listen at `wanted`.
    Chosen { wanted: SocketAddr },
    /// No address had a route, so the node has taken any. It chooses again until one has a route.
    Guessed { wanted: SocketAddr },
    /// A flag names an address of this machine.
    Flag,
    /// A flag names an address that is not this machine's, as behind NAT. Nothing can be checked.
    Translated,
}

/// The address at which other nodes reach this one: as configured, as bound, or as chosen.
pub(super) async fn advertised(config: &Config, bound: SocketAddr) -> (SocketAddr, Source) {
    if let Some(mut addr) = config.advertise {
        if addr.port() == 0 {
            addr.set_port(bound.port());
        }
        let addr = sockets::canonical(addr);
        return (addr, if is_gone(addr.ip()) { Source::Translated } else { Source::Flag });
    }
    if !bound.ip().is_unspecified() {
        return (bound, Source::Flag);
    }
    let wanted = config.bind;
    let mut sources = routed_sources(seeds(&config.seeds).await, wanted, bound).await;
    if let Some(ip) = meant_for_others(&sources) {
        return ((ip, bound.port()).into(), Source::Chosen { wanted });
    }

    // The first node of a network without a default route has only its interfaces to go by. But
    // the network may also be down yet, and the only interface may be Docker's bridge.
    let mut interfaces = interfaces();
    interfaces.retain(|ip| can_receive_at(*ip, bound));
    interfaces.sort_by_key(|ip| ip.is_ipv4() != wanted.is_ipv4());
    sources.extend(interfaces);
    let ip = meant_for_others(&sources).unwrap_or_else(|| {
        tracing::warn!(
            "this machine has only a loopback address, so nodes on other machines cannot gossip \
             with it; set -gossip-advertise-address"
        );
        sources.first().copied().unwrap_or(Ipv4Addr::LOCALHOST.into())
    });
    ((ip, bound.port()).into(), Source::Guessed { wanted })
}

/// An address in place of one that has gone or was guessed. It must have a route to a seed, to one
/// of `members` or to the outside: Docker's bridge, for one, has the same address on many machines.
/// It is never loopback, where other nodes would reach themselves.
pub(super) async fn choose_again(
    seed_names: &[String],
    members: Vec<SocketAddr>,
    wanted: SocketAddr,
    bound: SocketAddr,
) -> Option<IpAddr> {
    // This saves a machine without a network from asking for the seeds' names again and again.
    let own = interfaces();
    meant_for_others(&own)?;
    let mut targets = seeds(seed_names).await;
    // A member that has guessed the address of its own bridge would lead this node to the same.
    targets.extend(members.into_iter().filter(|member| !own.contains(&member.ip())));
    meant_for_others(&routed_sources(targets, wanted, bound).await)
}

/// Whether this machine does not have `ip`. Other errors, such as too many open files, say nothing.
pub(super) fn is_gone(ip: IpAddr) -> bool {
    // With `ip_nonlocal_bind` any address can be bound, but only an own one has a route.
    let tried = std::net::UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect((ip, 9)));
    tried.is_err_and(|error| {
        use std::io::ErrorKind::{AddrNotAvailable, NetworkUnreachable};
        matches!(error.kind(), AddrNotAvailable | NetworkUnreachable)
    })
}

/// Without IPv6 on this machine, the socket at `bound` is for IPv4 only.
const fn can_receive_at(ip: IpAddr, bound: SocketAddr) -> bool {
    ip.is_ipv4() || bound.is_ipv6()
}

/// The source addresses of packets to `targets`, and then to the outside. Both prefer the family of
/// `-gossip-address`, which is `wanted`: IPv4 by default, to which every node can send.
async fn routed_sources(
    mut targets: Vec<SocketAddr>,
    wanted: SocketAddr,
    bound: SocketAddr,
) -> Vec<IpAddr> {
    let is_other_family = |target: &SocketAddr| target.is_ipv4() != wanted.is_ipv4();
    targets.sort_by_key(is_other_family);
    let mut outside = OUTSIDE.map(|outside| SocketAddr::new(outside, 9));
    outside.sort_by_key(is_other_family);
    let mut sources = Vec::new();
    for target in targets.into_iter().chain(outside) {
        sources.extend(source(target).await.filter(|ip| can_receive_at(*ip, bound)));
    }
    sources
}

/// The first address that is not loopback.
fn meant_for_others(sources: &[IpAddr]) -> Option<IpAddr> {
    sources.iter().find(|ip| !ip.is_loopback()).copied()
}

/// The addresses of all seeds whose names are resolved in time.
async fn seeds(names: &[String]) -> Vec<SocketAddr> {
    let mut asking = Tasks::default();
    for name in names {
        let name = name.clone();
        asking.spawn(async move { sockets::resolve(&name).await.unwrap_or_default() });
    }
    let mut found = Vec::new();
    let _ = tokio::time::timeout(LOOKUP_MAX, async {
        while let Some(addrs) = asking.join_next().await {
            found.extend(addrs.unwrap_or_default());
        }
    })
    .await; // other names are resolved again later
    found
}

/// The source address of packets to `target`. Connecting a UDP socket sends nothing; the kernel
/// only looks up the route.
async fn source(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(target).await.ok()?;
    let source = socket.local_addr().ok()?.ip();
    (!source.is_unspecified()).then_some(source)
}

/// The addresses of this machine's interfaces, active ones first. Without a default route there are
/// no other candidates.
fn interfaces() -> Vec<IpAddr> {
    let mut found = if_addrs::get_if_addrs().unwrap_or_else(|error| {
        tracing::debug!(%error, "interfaces");
        Vec::new()
    });
    found.retain(|interface| !interface.is_link_local());
    found.sort_by_key(|interface| !interface.is_oper_up());
    found.iter().map(if_addrs::Interface::ip).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_gone_unless_this_machine_has_it() {
        assert!(!is_gone(Ipv4Addr::LOCALHOST.into()));
        assert!(is_gone(Ipv4Addr::new(203, 0, 113, 77).into()));
    }

    #[test]
    fn a_loopback_address_is_not_advertised() {
        let ips = |texts: &[&str]| texts.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<_>>();
        let seeds_are_here = ips(&["127.0.0.1", "192.0.2.7", "::1"]);
        assert_eq!(meant_for_others(&seeds_are_here), Some(seeds_are_here[1]));
        assert_eq!(meant_for_others(&ips(&["::1", "127.0.0.1"])), None);
    }
}
