//! Binds the sockets of a node, and decides what happens if a port is in use.
//!
//! If one of nsqd's own ports is in use, the node does not start, like nsqd. The ports of lookup
//! and gossip are additions: sites that only replace nsqd have not chosen them. An nsqlookupd or a
//! second node may use them there. A default port of these never stops a node.
//!
//! If the ports for clients are on loopback, so are all ports that nobody has named.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use grapevine_config::{Address, GivenFlags, Options};
use grapevine_gossip::agent::{DEFAULT_PORT, ask_for_port};
use grapevine_net::sockets;
use grapevine_net::task::Tasks;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::http::gateway::GatewayBackend;
use crate::http::{self};
use crate::listener::Listener;
use crate::start::StartError;
use crate::start::port::Port;
use crate::tcp::session::SessionOptions;

/// The flag of each lookup port, and its name in the log.
const LOOKUP_HTTP: (&str, &str) = ("lookup-http-address", "lookup HTTP");
const LOOKUP_TCP: (&str, &str) = ("lookup-tcp-address", "lookup TCP");

/// A node takes the lookup ports when they have been free for so long. An nsqlookupd that only
/// restarts would otherwise find them in use, and exit.
const LOOKUP_PORT_FREE_MIN: Duration = Duration::from_secs(15);

/// The sockets for clients and tools.
pub(crate) struct Listeners {
    pub(crate) tcp: Option<Listener>,
    pub(crate) http: Option<Listener>,
    pub(crate) https: Option<Listener>,
    /// `None` once it is served.
    pub(crate) lookup_http: Option<Port>,
    pub(crate) lookup_tcp: Port,
    pub(crate) gateway: GatewayListeners,
    /// Default addresses that could not be bound.
    pub(crate) conflicts: PortConflicts,
}

impl Listeners {
    /// Binds what the options want; HTTPS only with a certificate.
    pub(crate) async fn open(options: &Options, has_tls: bool) -> Result<Self, StartError> {
        let https = if has_tls { &options.https_address } else { &Address::Off };
        let mut conflicts =
            PortConflicts::new("this node takes the lookup ports when they are free");
        let given = &options.basics.given;
        let tcp = bind("tcp-address", &options.tcp_address).await?;
        let http = bind("http-address", &options.http_address).await?;
        conflicts.follow(tcp.iter().chain(&http));
        Ok(Self {
            tcp,
            http,
            https: bind("https-address", &conflicts.placed(given, "https-address", https)).await?,
            lookup_http: Some(
                conflicts.lookup_port(given, LOOKUP_HTTP, &options.lookup_http_address).await?,
            ),
            lookup_tcp: conflicts
                .lookup_port(given, LOOKUP_TCP, &options.lookup_tcp_address)
                .await?,
            gateway: GatewayListeners::open_at_node(options).await?,
            conflicts,
        })
    }
}

/// Binds the `address` of `flag`; `None` if it is off.
async fn bind(flag: &'static str, address: &Address) -> Result<Option<Listener>, StartError> {
    make_way(address).await;
    Listener::bind(address).await.map_err(|error| StartError::Listen { flag, error })
}

/// Asks another process for `address`, if that may have it only as the default of its gossip.
pub(crate) async fn make_way(address: &Address) {
    if address.port() == Some(DEFAULT_PORT)
        && let Ok(own) = sockets::resolve_own(&address.to_string()).await
    {
        ask_for_port(own).await;
    }
}

/// The sockets of a gateway.
pub(crate) struct GatewayListeners {
    tcp: Option<Listener>,
    http: Option<Listener>,
}

impl GatewayListeners {
    pub(crate) async fn open(options: &Options) -> Result<Self, StartError> {
        let tcp = bind("gateway-tcp-address", &options.gateway_tcp_address).await?;
        Ok(Self { tcp, http: bind("gateway-http-address", &options.gateway_http_address).await? })
    }

    /// The same for a node. Another node on this machine may have the ports of `-gateway`, and its
    /// gateway then serves the whole cluster.
    async fn open_at_node(options: &Options) -> Result<Self, StartError> {
        let is_named = |flag: &str| options.basics.given.contains_key(flag);
        let has_usual_ports = !is_named("gateway-tcp-address") && !is_named("gateway-http-address");
        match Self::open(options).await {
            Err(StartError::Listen { error, .. })
                if has_usual_ports && error.kind() == io::ErrorKind::AddrInUse =>
            {
                warn!(
                    "the ports of -gateway are in use, so this node has no gateway; \
                     -gateway-tcp-address and -gateway-http-address name others"
                );
                Ok(Self { tcp: None, http: None })
            }
            opened => opened,
        }
    }

    /// Serves HTTP until `stop`, and TCP until the gateway stops.
    pub(crate) fn serve(
        self,
        backend: GatewayBackend,
        session: Arc<SessionOptions>,
        stop: &watch::Receiver<bool>,
        tasks: &mut Tasks<()>,
    ) {
        let tcp_port = self.tcp.as_ref().and_then(Listener::port).unwrap_or(0);
        let tls = session.tls.clone();
        if let Some(listener) = self.tcp {
            backend.gateway.serve(listener, session, tasks);
            tasks.spawn(http::gateway::ready::watch_for_cut(backend.clone()));
        }
        if let Some(listener) = self.http {
            info!(address = listener.address(), tls = tls.is_some(), "gateway HTTP: listening");
            let handles = backend.gateway.handles();
            let stop = stop.clone();
            tasks.spawn(http::serve_gateway(listener, backend, tcp_port, handles, tls, stop));
        }
    }
}

/// Places the addresses that nobody has named, and records those that could not be bound, usually
/// because another program uses them.
#[derive(Debug)]
pub(crate) struct PortConflicts {
    /// The address of the client ports, if other machines cannot reach them.
    loopback: Option<IpAddr>,
    reason: Option<io::ErrorKind>,
    lookup: Vec<String>,
    /// For the log: what replaces the lookup listeners.
    instead: &'static str,
    /// The address that gossip could not bind, and the port that gossip uses instead.
    gossip: Option<(SocketAddr, u16)>,
}

impl PortConflicts {
    pub(crate) const fn new(instead: &'static str) -> Self {
        Self { loopback: None, reason: None, lookup: Vec::new(), instead, gossip: None }
    }

    /// Puts further default addresses on loopback, if all these ports for clients are local.
    pub(crate) fn follow<'a>(&mut self, clients: impl Iterator<Item = &'a Listener>) {
        let ips = Vec::from_iter(clients.map(|listener| match listener {
            Listener::Tcp(socket) => socket.local_addr().ok().map(|own| own.ip().to_canonical()),
            Listener::Unix(..) => Some(Ipv4Addr::LOCALHOST.into()),
        }));
        // A client port that could not be bound yet is a default one, on all addresses.
        if self.lookup.is_empty() && ips.iter().all(|ip| ip.is_some_and(|ip| ip.is_loopback())) {
            self.loopback = ips.first().copied().flatten();
        }
    }

    /// The address of the client ports, if other machines cannot reach them.
    pub(crate) const fn loopback(&self) -> Option<IpAddr> {
        self.loopback
    }

    /// Where the listener of `flag` belongs.
    fn placed(&self, given: &GivenFlags, flag: &str, address: &Address) -> Address {
        match self.loopback {
            Some(ip) if !given.contains_key(flag) => address.at(ip),
            Some(_) | None => address.clone(),
        }
    }

    /// Binds `address`. If that fails and `flag` is not in `given`, the program runs without it.
    /// Another port would not help, because clients do not know it.
    pub(crate) async fn bind(
        &mut self,
        given: &GivenFlags,
        flag: &'static str,
        address: &Address,
    ) -> Result<Option<Listener>, StartError> {
        let address = &self.placed(given, flag, address);
        match bind(flag, address).await {
            Err(StartError::Listen { error, .. }) if !given.contains_key(flag) => {
                self.reason.get_or_insert(error.kind());
                self.lookup.push(format!("-{flag}={address}"));
                Ok(None)
            }
            result => result,
        }
    }

    /// As [`bind`](Self::bind), for a port that a node takes later if it is in use.
    async fn lookup_port(
        &mut self,
        given: &GivenFlags,
        (flag, name): (&'static str, &'static str),
        address: &Address,
    ) -> Result<Port, StartError> {
        let listener = self.bind(given, flag, address).await?;
        let port = Port::new(name, self.placed(given, flag, address), listener);
        Ok(port.after_free_for(LOOKUP_PORT_FREE_MIN))
    }

    /// Records that gossip uses `port`, because `address` could not be bound for `reason`.
    pub(crate) fn gossip_moved(&mut self, address: SocketAddr, reason: io::ErrorKind, port: u16) {
        self.reason.get_or_insert(reason);
        self.gossip = Some((address, port));
    }

    /// Logs in one line what is missing, and how nodes still find each other.
    pub(crate) fn report(&self, has_seeds: bool) {
        if let Some(line) = self.line(has_seeds) {
            warn!("{line}");
        }
    }

    fn line(&self, has_seeds: bool) -> Option<String> {
        let gossip = self.gossip.map(|(address, _)| format!("-gossip-address={address}"));
        let all: Vec<String> = self.lookup.iter().cloned().chain(gossip).collect();
        let mut line = format!("{}: {}", self.reason?, all.join(", "));
        if !self.lookup.is_empty() {
            line += &format!("; {}", self.instead);
        }
        if let Some((address, port)) = self.gossip {
            line += &format!("; gossip is on port {port}");
            if !has_seeds {
                let node = reached_here(address);
                line += &format!("; -gossip-seed-address={node} joins the node that is there");
            }
        }
        Some(line)
    }
}

/// The address at which this machine's programs reach a listener on `address`.
fn reached_here(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use grapevine_config::{Invocation, ServerOptions as _};

    /// Options as read from flags, of which only those in `given` count as given.
    fn options(values: &[(&str, &str)], given: &[&str]) -> Options {
        let flags = [("tcp-address", "127.0.0.1:0"), ("http-address", "127.0.0.1:0")];
        let flags = flags.iter().chain(values).map(|(flag, value)| format!("-{flag}={value}"));
        let Ok(Invocation::Run(mut options, _)) = Options::parse_like_go(flags) else {
            panic!("bad flags {values:?}");
        };
        options.basics.given = given.iter().map(|&flag| (flag.to_owned(), Vec::new())).collect();
        *options
    }

    #[tokio::test]
    async fn a_taken_lookup_port_stops_a_node_only_if_it_was_named() {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = other.local_addr().unwrap().to_string();
        let values = [("lookup-http-address", &*taken), ("lookup-tcp-address", &*taken)];
        let listeners = Listeners::open(&options(&values, &[]), false).await.unwrap();
        assert!(listeners.lookup_http.unwrap().listener().is_none());
        assert!(listeners.lookup_tcp.listener().is_none());
        assert_eq!(
            listeners.conflicts.line(false).unwrap(),
            format!(
                "address in use: -lookup-http-address={taken}, -lookup-tcp-address={taken}; \
                 this node takes the lookup ports when they are free"
            )
        );
        for flag in ["lookup-http-address", "lookup-tcp-address"] {
            let error = Listeners::open(&options(&values, &[flag]), false).await.err().unwrap();
            assert!(error.to_string().starts_with(&format!("{flag}: listen ({taken})")), "{error}");
        }
    }

    #[tokio::test]
    async fn ports_that_nobody_has_named_follow_the_client_ports_to_loopback() {
        let flags = ["https-address", "lookup-http-address", "lookup-tcp-address"];
        let mut values = flags.map(|flag| (flag, "0.0.0.0:0")).to_vec();
        let on_loopback = async |values: &[(&str, &str)], given: &[&str]| {
            let open = Listeners::open(&options(values, given), true).await.unwrap();
            let lookup_http = open.lookup_http.unwrap();
            let others = [open.https.as_ref(), lookup_http.listener(), open.lookup_tcp.listener()];
            others.map(|listener| listener.unwrap().address().starts_with("127.0.0.1:"))
        };
        assert_eq!(on_loopback(&values, &[]).await, [true, true, true]);
        assert_eq!(on_loopback(&values, &["lookup-http-address"]).await, [true, false, true]);
        values.push(("http-address", "0.0.0.0:0"));
        assert_eq!(on_loopback(&values, &[]).await, [false, false, false]);
    }

    #[tokio::test]
    async fn a_taken_port_of_nsqd_stops_a_node() {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = other.local_addr().unwrap().to_string();
        let options = options(&[("http-address", &taken)], &[]);
        let error = Listeners::open(&options, false).await.err().unwrap();
        assert!(error.to_string().starts_with("http-address: listen"), "{error}");
    }

    #[test]
    fn the_line_says_where_gossip_is_and_how_to_join_the_other_node() {
        let mut conflicts = PortConflicts::new("");
        assert_eq!(conflicts.line(false), None);
        conflicts.gossip_moved(([0, 0, 0, 0], 4162).into(), io::ErrorKind::AddrInUse, 40123);
        let moved = "address in use: -gossip-address=0.0.0.0:4162; gossip is on port 40123";
        assert_eq!(conflicts.line(true).unwrap(), moved);
        let joins = "; -gossip-seed-address=127.0.0.1:4162 joins the node that is there";
        assert_eq!(conflicts.line(false).unwrap(), format!("{moved}{joins}"));
    }
}
