//! The subjects of pages, and the requests for their figures.

use std::hash::{DefaultHasher, Hash, Hasher};

use grapevine_admin::nsqadmin::{self, Cluster, HostStats, NodeRow};
use grapevine_admin::pages::{Content, TopicList, Wanted};
use grapevine_http::ApiError;
use grapevine_protocol::documents::StatsTotals;
use http::StatusCode;

use super::Admin;
use super::failure::Failure;
use super::upstreams::{Answers, Host, Patience, hosts};
use crate::node::wall_ns;
use crate::tools::servers::{Unanswered, escaped};

/// Maximum number of topics, counted on each of their nodes, whose figures are all read for one
/// page. Nodes of Grapevine are only asked for the topics on the page, and for sums.
const ASKED_MAX: usize = 20_000;

/// Maximum number of draining nodes that are asked how many messages they have left.
const DRAINING_MAX: usize = 8;

/// Leaves out consumers, which would be most of the answer.
const NO_CLIENTS: &str = "&include_clients=false";

/// The subject of a page. Pages with the same subject share the same answers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum Subject {
    /// One page of the list of topics.
    Topics(Wanted),
    Topic(String),
    Channel(String, String),
    Nodes,
    Node(String),
    Cluster,
    Copies,
    Counter,
    Lookup,
}

/// The answers about a subject.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) content: Content,
    /// The servers that did not answer.
    pub(super) missing: Vec<Unanswered>,
    /// A hash of the nodes whose figures were summed up.
    pub(super) answered: u64,
}

impl Found {
    fn new(content: Answers<Content>, nodes: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut hasher = DefaultHasher::new();
        for node in nodes {
            node.as_ref().hash(&mut hasher);
        }
        let Answers { value, missing } = content;
        Self { content: value, missing, answered: hasher.finish() }
    }

    /// An answer without sums.
    fn plain(content: Answers<Content>) -> Self {
        Self::new(content, [""; 0])
    }
}

impl Subject {
    /// Asks all servers that know the subject.
    pub(super) async fn find(&self, admin: &Admin) -> Result<Found, Failure> {
        match self {
            Self::Topics(wanted) => admin.topic_list(wanted).await,
            Self::Topic(name) => {
                let found = or_none(admin.topic(name, Patience::Page).await)?;
                let nodes = found.value.iter().flat_map(|sums| &sums.nodes);
                let nodes: Vec<String> = nodes.map(|node| node.node.clone()).collect();
                let content = found.map(|sums| Content::Topic { name: name.clone(), sums });
                Ok(Found::new(content, nodes))
            }
            Self::Channel(topic, name) => {
                let found = or_none(admin.channel(topic, name, Patience::Page).await)?;
                let nodes = found.value.iter().flat_map(|sums| &sums.nodes);
                let nodes: Vec<String> = nodes.map(|node| node.node.clone()).collect();
                let (topic, name) = (topic.clone(), name.clone());
                let content = found.map(|sums| Content::Channel { topic, name, sums });
                Ok(Found::new(content, nodes))
            }
            Self::Nodes => {
                let lookups = admin.upstreams.lookups().len();
                let nodes = admin.upstreams.nodes(Patience::Page).await?;
                Ok(Found::plain(nodes.map(|rows| Content::Nodes { rows, lookups })))
            }
            Self::Node(address) => admin.node(address).await,
            Self::Cluster => Ok(Found::plain(admin.cluster().await?.map(Content::Cluster))),
            Self::Copies => {
                let nodes = admin.upstreams.nodes(Patience::Page).await?;
                let heard = admin.upstreams.copies(&nodes.value).await.after(nodes.missing);
                let content = heard.map(|found| Content::Copies(nsqadmin::copies(&found)));
                Ok(Found::plain(content))
            }
            Self::Counter => admin.counter().await,
            Self::Lookup => {
                let lookups = admin.upstreams.lookups().to_vec();
                let is_gossip = admin.upstreams.gossip().is_some();
                let found = admin.inactive_topics(Patience::Page).await?;
                let content = |inactive| Content::Lookup { lookups, is_gossip, inactive };
                Ok(Found::plain(found.map(content)))
            }
        }
    }
}

/// Replaces a 404 by `None`, because the page can say that the name does not exist.
fn or_none<T>(found: Result<Answers<Option<T>>, Failure>) -> Result<Answers<Option<T>>, Failure> {
    match found {
        Err(Failure::Refused(error)) if error.status == StatusCode::NOT_FOUND => {
            Ok(Answers { value: None, missing: Vec::new() })
        }
        found => found,
    }
}

/// Number of topics on nodes of NSQ, which always send all their topics.
fn on_other_nodes(nodes: &[NodeRow]) -> usize {
    let others = nodes.iter().filter(|row| !row.is_grapevine());
    others.map(|row| row.topics.len()).sum()
}

fn totals(stats: &[HostStats]) -> StatsTotals {
    let mut totals = StatsTotals::default();
    stats.iter().for_each(|host| totals.add(&host.totals));
    totals
}

impl Admin {
    async fn topic_list(&self, wanted: &Wanted) -> Result<Found, Failure> {
        let upstreams = &self.upstreams;
        let (names, nodes) =
            tokio::join!(upstreams.topics(Patience::Page), upstreams.nodes(Patience::Page));
        let (names, nodes) = (names?, nodes?);
        let mut list = TopicList {
            all: names.value.len(),
            nodes: nodes.value.len(),
            is_sortable: nodes.value.iter().map(|row| row.topics.len()).sum::<usize>() <= ASKED_MAX,
            ..TopicList::default()
        };
        let mut found: Vec<String> = names.value;
        found.retain(|name| wanted.has(name));
        list.found = found.len();
        let is_sorted = wanted.is_deepest_first && list.is_sortable;
        if !is_sorted {
            found = wanted.part(&found).to_vec();
        }
        let mut heard = Answers { value: Vec::new(), missing: Vec::new() };
        let mut stats = None;
        if !nodes.value.is_empty() && on_other_nodes(&nodes.value) <= ASKED_MAX {
            let which = match is_sorted {
                true => NO_CLIENTS.to_owned(),
                false => format!("{NO_CLIENTS}&topics={}", escaped(&found.join(","))),
            };
            heard = upstreams.stats(&hosts(&nodes.value), &which, Patience::Page).await?;
            list.totals = Some(totals(&heard.value));
            stats = Some(heard.value.as_slice());
        }
        list.rows = nsqadmin::topic_rows(&found, &nodes.value, stats);
        if is_sorted {
            list.rows.sort_by_key(|row| std::cmp::Reverse(row.figures.map(|found| found.waiting)));
            list.rows = wanted.part(&list.rows).to_vec();
        }
        let answered: Vec<String> = heard.value.iter().map(|host| host.node.clone()).collect();
        let content = Answers { value: Content::Topics(list), missing: heard.missing };
        Ok(Found::new(content.after(nodes.missing).after(names.missing), answered))
    }

    async fn node(&self, address: &str) -> Result<Found, Failure> {
        let mut nodes = self.upstreams.nodes(Patience::Page).await?;
        let place = nodes.value.iter().position(|row| row.address == address);
        let row = nodes.value.swap_remove(place.ok_or(ApiError::not_found("NODE_NOT_FOUND"))?);
        let host = Host { node: address.to_owned(), hostname: row.producer.hostname.clone() };
        let mut missing = nodes.missing;
        let own = match self.upstreams.stats(&[host], NO_CLIENTS, Patience::Brief).await {
            Ok(stats) => {
                let topics = stats.value.iter().flat_map(|host| nsqadmin::node(host, wall_ns()));
                Some((topics.collect(), totals(&stats.value)))
            }
            Err(Failure::Upstream { errors, .. }) => {
                missing.extend(errors);
                None
            }
            Err(other) => return Err(other),
        };
        Ok(Found::plain(Answers { value: Content::Node { row, own }, missing }))
    }

    /// The cluster, as the page and the API show it.
    pub(super) async fn cluster(&self) -> Result<Answers<Cluster>, Failure> {
        let nodes = self.upstreams.nodes(Patience::Page).await?;
        let heard = self.upstreams.views(&nodes.value).await.after(nodes.missing);
        let views: Vec<_> = heard.value.into_iter().map(|(_, view)| view).collect();
        let mut cluster = nsqadmin::cluster(&views, wall_ns());
        let behind = nsqadmin::behind(&cluster.members);
        let draining = cluster.members.iter_mut();
        let draining = draining.filter(|member| member.is_draining && member.is_node);
        let mut draining: Vec<_> = draining.take(DRAINING_MAX).collect();
        let names: Vec<String> = draining.iter().map(|member| member.name.clone()).collect();
        let (left, known) =
            tokio::join!(self.upstreams.left(&names), self.upstreams.known(&behind));
        for (member, left) in draining.iter_mut().zip(left) {
            member.left = left;
        }
        cluster.disagreements = nsqadmin::disagreements(behind, &known);
        Ok(Answers { value: cluster, missing: heard.missing })
    }

    async fn counter(&self) -> Result<Found, Failure> {
        let nodes = self.upstreams.nodes(Patience::Page).await?;
        let count = nodes.value.len();
        if on_other_nodes(&nodes.value) > ASKED_MAX {
            let content = nodes.map(|_| Content::Counter { totals: None, nodes: count });
            return Ok(Found::plain(content));
        }
        let which = format!("{NO_CLIENTS}&topics=");
        let stats = self.upstreams.stats(&hosts(&nodes.value), &which, Patience::Page).await?;
        let answered: Vec<String> = stats.value.iter().map(|host| host.node.clone()).collect();
        let totals = Some(totals(&stats.value));
        let content = stats.map(|_| Content::Counter { totals, nodes: count });
        Ok(Found::new(content.after(nodes.missing), answered))
    }
}
