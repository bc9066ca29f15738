//! Where a gateway finds nodes: in gossip, or at lookups and in its flags.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_client::{Found, Lookup, watch_lookup};
use grapevine_config::{Options, TlsRequired};
use grapevine_gossip::Producer;
use grapevine_http::LookupSource as _;
use grapevine_net::sockets::host_port;
use grapevine_net::task::Tasks;
use grapevine_net::{Credentials, HttpClient, MemberAddresses, MemberAnswers, MemberSource};
use grapevine_protocol::documents::{
    ChannelsDocument, Member, MembersDocument, NodeProducer, NodesDocument, TopicsDocument,
};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::HomeRole;
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::sync::{mpsc, watch};

use super::lookups::{IfLate, Lookups};
use super::topic_watches::TopicWatches;
use crate::peer_reports::PeerReports;
use crate::registry::Registry;

/// Stands for the gateway's own node in a list of addresses.
pub(crate) const OWN: &str = "this node";

/// Time between two polls of a lookup that does not report changes.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Time between two checks of gossip for changes that it does not report.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the list of all nodes is cached. Making it visits every topic.
const PEERS_CACHE_TIME: Duration = Duration::from_millis(250);

/// The TCP addresses of a topic's nodes; `None` before the first answer.
pub(crate) type Listed = watch::Receiver<Option<Vec<String>>>;

/// Another node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Peer {
    pub(crate) tcp: String,
    /// Empty if it is not known.
    pub(crate) http: String,
    zone: String,
}

impl Peer {
    fn new(host: &str, tcp_port: impl Into<i32>, http_port: impl Into<i32>, zone: &str) -> Self {
        let address = |port| if port == 0 { String::new() } else { host_port(host, port) };
        Self { tcp: address(tcp_port.into()), http: address(http_port.into()), zone: zone.into() }
    }

    pub(crate) fn of(node: &Producer) -> Self {
        Self::new(&node.broadcast_address, node.tcp_port, node.http_port, &node.topology_zone)
    }
}

/// All that gossip or the lookups know of the nodes. With several lookups, a node is there once for
/// each of them.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The nodes that take messages, stock nsqds included.
    pub(crate) nodes: Vec<NodeProducer>,
    /// Only these tell of nodes that drain or are down.
    pub(crate) members: Vec<Member>,
}

#[derive(Clone)]
enum Source {
    Gossip(Arc<Registry>),
    Lookups { lookups: Lookups, named: Vec<String> },
}

/// The nodes of the cluster. Clones share their state.
#[derive(Clone)]
pub(crate) struct Directory {
    source: Source,
    /// Tells which nodes stop; `None` without a node.
    reports: Option<Arc<PeerReports>>,
    options: Arc<Options>,
    watched: TopicWatches<Vec<String>>,
    all: Arc<Mutex<(Option<Instant>, Vec<Peer>)>>,
}

impl Directory {
    pub(super) fn of_node(
        registry: Arc<Registry>,
        reports: Arc<PeerReports>,
        options: Arc<Options>,
    ) -> Self {
        let source = Source::Gossip(registry);
        Self {
            source,
            reports: Some(reports),
            options,
            watched: TopicWatches::default(),
            all: Arc::default(),
        }
    }

    /// `named`: TCP addresses of nodes that count as having every topic.
    pub(crate) fn of_lookups(
        lookups: Vec<Lookup>,
        named: Vec<String>,
        http: HttpClient,
        options: Arc<Options>,
    ) -> Self {
        let source = Source::Lookups { lookups: Lookups::new(lookups, http), named };
        Self {
            source,
            reports: None,
            options,
            watched: TopicWatches::default(),
            all: Arc::default(),
        }
    }

    /// Follows the nodes of a topic, for as long as the receiver is kept.
    pub(crate) fn watch(&self, topic: &TopicName) -> Listed {
        let directory = self.clone();
        self.watched.watch(topic, |topic, report| async move {
            directory.follow(&topic, |nodes| report.send(nodes)).await;
        })
    }

    /// The topics that have consumers at this gateway.
    pub(crate) fn watched_topics(&self) -> Vec<TopicName> {
        self.watched.topics()
    }

    /// Calls `report` with the topic's nodes whenever they may have changed. Never returns.
    async fn follow(&self, topic: &TopicName, report: impl Fn(Vec<String>)) {
        match &self.source {
            Source::Gossip(registry) => self.follow_gossip(registry, topic, report).await,
            Source::Lookups { lookups, named } => {
                let lookups = lookups.all();
                let options = Arc::new(lookup_options());
                let (found, mut answers) = mpsc::channel(1);
                let losses = watch::Sender::new(());
                let mut asking = Tasks::default();
                for (index, lookup) in lookups.iter().cloned().enumerate() {
                    let topic = topic.clone();
                    let options = options.clone();
                    let found = found.clone();
                    let losses = losses.subscribe();
                    asking.spawn(watch_lookup(index, lookup, topic, options, found, losses));
                }
                if !named.is_empty() {
                    report(named.clone());
                }
                let mut known = vec![Vec::new(); lookups.len()];
                // `found` stays, so this loop does not end.
                while let Some(Found { lookup, nodes }) = answers.recv().await {
                    known[lookup] = nodes;
                    let all = BTreeSet::from_iter(known.iter().flatten().chain(named).cloned());
                    report(all.into_iter().collect());
                }
            }
        }
    }

    async fn follow_gossip(
        &self,
        registry: &Registry,
        topic: &TopicName,
        report: impl Fn(Vec<String>),
    ) {
        loop {
            let watch = registry.cluster().handle().watch(topic);
            let mut roles = registry.existing_topic(topic).map(|topic| topic.watch_home());
            let role = roles.as_mut().map(|roles| trusted(registry, *roles.borrow_and_update()));
            let found = registry.cluster().view().producers(topic);
            // The own node announces a topic before it has made all of its channels.
            let is_coming = role.is_none() && found.iter().any(|it| self.is_own(it));
            let others = self.others(found);
            let others = delivering(registry, role.unwrap_or_default(), others);
            let mut nodes = Vec::from_iter(others.into_iter().map(|peer| peer.tcp));
            nodes.sort_unstable();
            let delivers_here = role.is_some_and(|role| role == HomeRole::NoHome || role.is_home());
            nodes.extend(delivers_here.then(|| OWN.to_owned()));
            report(nodes);
            let nodes_changed = async { watch?.changed().await.then_some(()) };
            let role_changed = async { roles?.changed().await.ok() };
            let pause = if is_coming { CHECK_INTERVAL / 200 } else { CHECK_INTERVAL };
            tokio::select! {
                Some(()) = nodes_changed => {}
                Some(()) = role_changed => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// The other nodes that may deliver messages of a topic, sorted by address.
    pub(crate) fn peers_of(&self, topic: &str) -> Vec<Peer> {
        let Source::Gossip(registry) = &self.source else { return Vec::new() };
        let found = registry.cluster().view().producers(topic);
        delivering(registry, self.home_role(topic), self.others(found))
    }

    /// What the own node does for a topic. Without a node, or without the topic, no home is known.
    pub(crate) fn home_role(&self, topic: &str) -> HomeRole {
        let Source::Gossip(registry) = &self.source else { return HomeRole::NoHome };
        registry
            .existing_topic(topic)
            .map(|topic| trusted(registry, topic.home_role()))
            .unwrap_or_default()
    }

    /// The other nodes that take messages, the nearest first.
    pub(crate) async fn peers(&self) -> Vec<Peer> {
        let (listed_at, all) = self.all.lock().clone();
        if listed_at.is_some_and(|at| at.elapsed() < PEERS_CACHE_TIME) {
            return self.nearest_first(all);
        }
        let mut fresh = match &self.source {
            Source::Gossip(registry) => {
                self.others(registry.cluster().view().nodes().into_iter().map(|it| it.producer))
            }
            Source::Lookups { lookups, named } => {
                let if_late = if all.is_empty() { IfLate::Wait } else { IfLate::GoOn };
                let answers = lookups.ask::<NodesDocument>("/nodes", if_late).await;
                if answers.is_empty() && !all.is_empty() {
                    return self.nearest_first(all); // the nodes may outlive their lookups
                }
                let nodes = answers.into_iter().flat_map(|it| it.producers).map(|it| it.producer);
                let nodes = nodes.map(|it| {
                    Peer::new(&it.broadcast_address, it.tcp_port, it.http_port, &it.topology_zone)
                });
                let named = named.iter().cloned();
                let named = named.map(|tcp| Peer { tcp, http: String::new(), zone: String::new() });
                nodes.chain(named).collect()
            }
        };
        fresh.sort_by(|a, b| a.tcp.cmp(&b.tcp));
        fresh.dedup_by(|a, b| a.tcp == b.tcp);
        *self.all.lock() = (Some(Instant::now()), fresh.clone());
        self.nearest_first(fresh)
    }

    fn is_own(&self, node: &Producer) -> bool {
        let own = (&*self.options.broadcast_address, self.options.advertised_tcp_port());
        (&*node.broadcast_address, node.tcp_port) == own
    }

    fn others(&self, nodes: impl IntoIterator<Item = Arc<Producer>>) -> Vec<Peer> {
        let others = nodes.into_iter().filter(|it| !self.is_own(it));
        let mut peers = Vec::from_iter(others.map(|node| Peer::of(&node)));
        // A node that waits for its workers is still a member, but its ports are closed.
        let closing = self.reports.as_ref().map(|it| it.stops().closing()).unwrap_or_default();
        peers.retain(|peer| !closing.contains(&peer.http));
        peers
    }

    /// Nodes in the own zone first. The order is random otherwise, so that the load is spread.
    fn nearest_first(&self, mut peers: Vec<Peer>) -> Vec<Peer> {
        peers.shuffle(&mut rand::rng());
        peers.sort_by_key(|peer| peer.zone != self.options.topology_zone);
        peers
    }

    /// All nodes and members; `None` if no lookup answers. `credentials` are for the lookups.
    pub(crate) async fn listing(
        &self,
        credentials: Option<Credentials>,
        if_late: IfLate,
    ) -> Option<Listing> {
        let lookups = match &self.source {
            Source::Gossip(registry) => {
                let cluster = registry.cluster();
                return Some(Listing {
                    nodes: cluster.nodes(),
                    members: cluster.members().members,
                });
            }
            Source::Lookups { lookups, .. } => self.for_caller(lookups, credentials),
        };
        let (nodes, members) = tokio::join!(
            lookups.ask::<NodesDocument>("/nodes", if_late),
            lookups.ask::<MembersDocument>("/members", if_late)
        );
        (!nodes.is_empty()).then(|| Listing {
            nodes: nodes.into_iter().flat_map(|it| it.producers).collect(),
            members: members.into_iter().flat_map(|it| it.members).collect(),
        })
    }

    fn for_caller(&self, lookups: &Lookups, credentials: Option<Credentials>) -> Lookups {
        let requires_tls = self.options.tls_required == TlsRequired::Yes;
        credentials.map_or_else(|| lookups.clone(), |it| lookups.on_behalf(it, requires_tls))
    }

    /// Whether the nodes come from the flags alone, which have no HTTP addresses.
    pub(crate) fn lacks_lookup(&self) -> bool {
        matches!(&self.source, Source::Lookups { lookups, .. } if lookups.all().is_empty())
    }

    /// The TCP addresses of the nodes that the flags name.
    pub(crate) fn named(&self) -> &[String] {
        match &self.source {
            Source::Gossip(_) => &[],
            Source::Lookups { named, .. } => named,
        }
    }

    /// All topics, sorted.
    pub(crate) async fn topics(&self) -> Vec<String> {
        let answers: Vec<TopicsDocument> = match &self.source {
            Source::Gossip(registry) => return registry.cluster().view().topics(),
            Source::Lookups { lookups, .. } => lookups.ask("/topics", IfLate::Wait).await,
        };
        BTreeSet::from_iter(answers.into_iter().flat_map(|it| it.topics)).into_iter().collect()
    }

    /// The channels of a topic, sorted.
    pub(crate) async fn channels(&self, topic: &str, if_late: IfLate) -> Vec<String> {
        let answers: Vec<ChannelsDocument> = match &self.source {
            Source::Gossip(registry) => return registry.cluster().view().channels(topic),
            Source::Lookups { lookups, .. } => {
                lookups.ask(&format!("/channels?topic={}", escaped(topic)), if_late).await
            }
        };
        BTreeSet::from_iter(answers.into_iter().flat_map(|it| it.channels)).into_iter().collect()
    }

    /// Names a durable channel at the lookups, so that the first node of its topic makes it.
    /// Without that, the node keeps its messages until a leg makes the channel.
    pub(super) async fn register(&self, topic: &TopicName, channel: &ChannelName) {
        let Source::Lookups { lookups, .. } = &self.source else { return };
        if !topic.is_ephemeral() && !channel.is_ephemeral() {
            let query = format!("topic={}&channel={}", escaped(topic), escaped(channel));
            lookups.tell(&format!("/channel/create?{query}")).await;
        }
    }
}

impl MemberSource for Directory {
    fn is_named(&self, address: &str) -> bool {
        self.named().iter().any(|named| named == address)
    }

    fn ask<'a>(&'a self, credentials: Option<&'a Credentials>) -> MemberAnswers<'a> {
        Box::pin(async move {
            let lookups = match &self.source {
                Source::Gossip(registry) => {
                    return vec![MemberAddresses::new(registry.cluster().member_addresses())];
                }
                Source::Lookups { lookups, .. } => lookups,
            };
            let answers = lookups.members().await;
            if !answers.is_empty() || credentials.is_none() {
                return answers;
            }
            // The lookups may need a secret, which the gateway lacks.
            self.for_caller(lookups, credentials.cloned()).members().await
        })
    }
}

/// The role to go by. A node that has stepped down hears of no new home, so its gateway asks all
/// nodes of the topic. Only the home among them delivers.
fn trusted(registry: &Registry, role: HomeRole) -> HomeRole {
    if registry.has_stepped_down() { HomeRole::NoHome } else { role }
}

/// The other nodes that may deliver a topic's messages: its home, or else all that `have_topic`.
fn delivering(registry: &Registry, role: HomeRole, have_topic: Vec<Peer>) -> Vec<Peer> {
    match role {
        HomeRole::NoHome => have_topic,
        HomeRole::Follows(home) => {
            let members = registry.cluster().handle().members().into_iter();
            let records = members.filter(|member| member.node == home).filter_map(|it| it.record);
            // A home that restarts is a member a moment before it announces its port.
            let listening = records.filter(|record| record.producer.tcp_port != 0);
            listening.map(|record| Peer::of(&record.producer)).collect()
        }
        HomeRole::Unknown | HomeRole::Gathers | HomeRole::StoresOnly | HomeRole::Serves => {
            Vec::new()
        }
    }
}

/// A name as a value in a query.
pub(crate) fn escaped(name: &str) -> impl std::fmt::Display {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC)
}

/// How the lookups are asked.
pub(crate) fn lookup_options() -> grapevine_client::Options {
    let lookupd_poll_interval = POLL_INTERVAL;
    let lookupd_poll_timeout = POLL_INTERVAL;
    grapevine_client::Options { lookupd_poll_interval, lookupd_poll_timeout, ..Default::default() }
}
