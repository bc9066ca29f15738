//! The subjects of pages, and the requests for their metrics.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use grapevine_admin::SortOrder;
use grapevine_admin::health::{Health, MissingNodes, Queue, Selection, SurveyedNode, channel_rows};
use grapevine_admin::history::{Request, Scope, Span};
use grapevine_admin::pages::{ChannelPage, Content, LookupPage, TopicList, TopicPage, Wanted};
use grapevine_admin::sums::{
    self, ClientRow, Cluster, HostStats, LookupAnswers, MetricSource, Sides, TopicRow,
};
use grapevine_admin::words::segment;
use grapevine_clock::wall_ns;
use grapevine_http::ApiError;
use grapevine_protocol::documents::{Member, StatsTotals};
use grapevine_remote::fan_out::{Timeout, spread};
use grapevine_remote::lookups;
use grapevine_remote::servers::{Unanswered, escaped};
use grapevine_remote::survey::{self, TOPICS_MAX, topics_of_others};
use http::StatusCode;

use super::Admin;
use super::failure::Failure;
use super::history::HistoryOf;
use super::upstreams::{Answers, Host, hosts};

/// Maximum number of channels, counted on each of their nodes, that the list of channels sums up.
const QUEUES_MAX: usize = 30_000;

/// Maximum number of draining nodes that are asked how many messages they have left.
const DRAINING_MAX: usize = 8;

/// Maximum number of members whose lookups of a topic are compared. Each answer may list all nodes.
const LOOKUPS_MAX: usize = 32;

/// Maximum number of nodes that are asked which members they see. Each answer lists all.
const VIEWS_MAX: usize = 100;

/// Leaves out consumers, which would be most of the answer.
const NO_CLIENTS: &str = "&include_clients=false";

/// The subject of a page. Pages with the same subject share the same answers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum Subject {
    /// The first page, with one part of the list of topics.
    Topics(Wanted),
    Topic(String),
    Channel(String, String),
    /// The channels of all topics, searched and sorted.
    Channels {
        search: String,
        sort: SortOrder,
    },
    /// All members and their troubles. Each page shows a part of that.
    Nodes,
    Node(String),
    Cluster,
    Replicas,
    History(HistoryOf),
    Counter,
    Lookup,
}

/// The answers about a subject.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) content: Content,
    /// The servers that did not answer.
    pub(super) missing: Vec<Unanswered>,
    /// A hash of the nodes whose metrics were summed up.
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
    /// The path of its metrics in the API.
    pub(super) fn json(&self) -> Option<String> {
        Some(match self {
            Self::Topics(_) => "/api/topics".to_owned(),
            Self::Topic(name) => format!("/api/topics/{}", segment(name)),
            Self::Channel(topic, name) => {
                format!("/api/topics/{}/{}", segment(topic), segment(name))
            }
            Self::Channels { search, sort } => {
                format!("/api/channels?q={}&sort={}", escaped(search), escaped(sort.as_str()))
            }
            Self::Nodes => "/api/health".to_owned(),
            Self::Node(address) => format!("/api/nodes/{}", escaped(address)),
            Self::Cluster => "/api/cluster".to_owned(),
            Self::History(of) => format!("/api/history?{}", of.query()),
            Self::Counter => "/api/counter".to_owned(),
            Self::Lookup => "/api/topics?inactive=true".to_owned(),
            Self::Replicas => return None,
        })
    }

    /// The subject of its charts, if its page has any besides other content.
    pub(super) fn history(&self, span: Span) -> Option<Self> {
        let (scope, node) = match self {
            Self::Topics(_) => (Scope::All, None),
            Self::Topic(name) => (Scope::Topic(name.clone()), None),
            Self::Channel(topic, name) => {
                (Scope::Channel { topic: topic.clone(), channel: name.clone() }, None)
            }
            Self::Node(address) => (Scope::All, Some(address.clone())),
            _ => return None,
        };
        Some(Self::History(HistoryOf::new(Request { scope, span }, node)))
    }

    /// Asks all servers that know the subject.
    pub(super) async fn find(&self, admin: &Admin) -> Result<Found, Failure> {
        match self {
            Self::Topics(wanted) => admin.topic_list(wanted).await,
            Self::Topic(name) => admin.topic_page(name).await,
            Self::Channel(topic, name) => admin.channel_page(topic, name).await,
            Self::Channels { search, sort } => admin.channel_list(search, sort).await,
            Self::Nodes => admin.all_nodes().await,
            Self::Node(address) => admin.node(address).await,
            Self::Cluster => Ok(Found::plain(admin.cluster().await?.map(Content::Cluster))),
            Self::Replicas => {
                let nodes = admin.upstreams.nodes(Timeout::Page).await?;
                let (answers, foreign) =
                    tokio::join!(admin.upstreams.replicas(&nodes.value), admin.foreign_addresses());
                let answers = answers.without(&foreign, |(node, _)| node).after(nodes.missing);
                let content = answers.map(|found| Content::Replicas(sums::replicas(&found)));
                Ok(Found::plain(content))
            }
            Self::History(of) => {
                // The timeline itself names the nodes that it lacks.
                Ok(Found::plain(Answers { value: admin.history(of).await?, missing: Vec::new() }))
            }
            Self::Counter => admin.counter().await,
            Self::Lookup => {
                let lookups = admin.upstreams.lookups().to_vec();
                let is_gossip = admin.upstreams.gossip.is_some();
                let (found, sides) =
                    tokio::join!(admin.inactive_topics(Timeout::Page), admin.sides());
                let page = |inactive| LookupPage { lookups, is_gossip, inactive, sides };
                Ok(Found::plain(found?.map(page).map(Content::Lookup)))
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

fn totals(stats: &[HostStats]) -> StatsTotals {
    let mut totals = StatsTotals::default();
    for host in stats.iter() {
        totals.add(&host.totals);
    }
    totals
}

impl Admin {
    async fn topic_list(&self, wanted: &Wanted) -> Result<Found, Failure> {
        let upstreams = &self.upstreams;
        let (names, nodes) =
            tokio::join!(upstreams.topics(Timeout::Page), upstreams.nodes(Timeout::Page));
        let names = names?;
        let nodes = nodes?;
        let mut list = TopicList {
            all: names.value.len(),
            nodes: nodes.value.len(),
            is_sortable: nodes.value.iter().map(|row| row.topics.len()).sum::<usize>()
                <= TOPICS_MAX,
            ..TopicList::default()
        };
        let mut found: Vec<String> = names.value;
        found.retain(|name| wanted.has(name));
        list.found = found.len();
        let is_sorted = matches!(wanted.sort, SortOrder::Column(_)) && list.is_sortable;
        if !is_sorted {
            found = wanted.part(&found).to_vec();
        }
        let mut answers = Answers { value: Vec::new(), missing: Vec::new() };
        let mut stats = None;
        if !nodes.value.is_empty() && topics_of_others(&nodes.value) <= TOPICS_MAX {
            let which = match is_sorted {
                true => NO_CLIENTS.to_owned(),
                false => format!("{NO_CLIENTS}&topics={}", escaped(&found.join(","))),
            };
            answers = self.stats(&hosts(&nodes.value), &which, Timeout::Page).await?;
            list.totals = Some(totals(&answers.value));
            stats = Some(answers.value.as_slice());
        }
        list.rows = sums::topic_rows(&found, &nodes.value, stats);
        if is_sorted {
            let number = |row: &TopicRow| match wanted.sort.as_str() {
                "nodes" => i64::try_from(row.nodes).ok(),
                column => row.metrics?.column(column),
            };
            list.rows.sort_by_cached_key(|row| std::cmp::Reverse(number(row)));
            list.rows = wanted.part(&list.rows).to_vec();
        }
        let answered: Vec<String> = answers.value.iter().map(|host| host.node.clone()).collect();
        let content = Answers { value: Content::Topics(list), missing: answers.missing };
        Ok(Found::new(content.after(nodes.missing).after(names.missing), answered))
    }

    async fn topic_page(&self, name: &str) -> Result<Found, Failure> {
        let (found, queue, publishers, lookups) = tokio::join!(
            self.topic(name, Timeout::Page),
            self.queue(name, ""),
            self.publishers(name),
            self.lookup_answers(name)
        );
        let found = or_none(found)?;
        let known = self.known_channels(name, found.value.is_none()).await;
        let nodes = found.value.iter().flat_map(|sums| &sums.nodes);
        let nodes = Vec::from_iter(nodes.map(|node| node.node.clone()));
        let name = name.to_owned();
        let page =
            |sums| Content::Topic(TopicPage { name, sums, known, queue, publishers, lookups });
        Ok(Found::new(found.map(page), nodes))
    }

    /// The members whose lookups are compared.
    async fn compared_members(&self) -> Vec<Member> {
        let mut members = self.upstreams.members(Timeout::Page).await;
        if members.len() > LOOKUPS_MAX {
            // A member that is down here may run beyond a partition, and have another answer.
            let (down, up): (Vec<_>, Vec<_>) = members.into_iter().partition(|it| it.is_down());
            members = spread(down, LOOKUPS_MAX / 2);
            members.extend(spread(up, LOOKUPS_MAX - members.len()));
        }
        members
    }

    async fn sides(&self) -> Sides {
        lookups::sides(&self.upstreams.servers, &self.compared_members().await, Timeout::Page).await
    }

    async fn lookup_answers(&self, topic: &str) -> LookupAnswers {
        let members = self.compared_members().await;
        let servers = &self.upstreams.servers;
        lookups::compare(servers, &members, topic, LookupAnswers::default(), Timeout::Page).await
    }

    async fn channel_page(&self, topic: &str, name: &str) -> Result<Found, Failure> {
        let (found, queue, publishers) = tokio::join!(
            self.channel(topic, name, Timeout::Page),
            self.queue(topic, name),
            self.publishers(topic)
        );
        let found = or_none(found)?;
        let known = self.known_channels(topic, found.value.is_none()).await;
        let is_known = known.is_some_and(|names| names.iter().any(|it| it == name));
        let nodes = found.value.iter().flat_map(|sums| &sums.nodes);
        let nodes = Vec::from_iter(nodes.map(|node| node.node.clone()));
        let topic = topic.to_owned();
        let name = name.to_owned();
        let page =
            |sums| Content::Channel(ChannelPage { topic, name, sums, is_known, queue, publishers });
        Ok(Found::new(found.map(page), nodes))
    }

    /// The publishers of a topic at the nodes that answer. Those of a topic with a home may be
    /// connected to any node.
    async fn publishers(&self, topic: &str) -> Vec<ClientRow> {
        let Ok(nodes) = self.upstreams.nodes(Timeout::Page).await else { return Vec::new() };
        // No channel can have this name, so the answers have no consumers.
        let which = format!("&topic={}&channel=%21", escaped(topic));
        let stats = self.stats(&hosts(&nodes.value), &which, Timeout::Brief).await;
        stats.map(|stats| sums::publishers(&stats.value, wall_ns())).unwrap_or_default()
    }

    /// The channels of a topic whose name lookups know, if that `is_needed`.
    pub(super) async fn known_channels(&self, topic: &str, is_needed: bool) -> Option<Vec<String>> {
        if !is_needed || self.upstreams.has_only_nodes() {
            return None;
        }
        self.upstreams.hosts_of(topic, Timeout::Page).await.ok()?;
        Some(self.upstreams.channels(topic).await.ok()?.value)
    }

    /// The rates and settings of a channel, or with an empty name of its topic.
    pub(super) async fn queue(&self, topic: &str, channel: &str) -> Option<Queue> {
        let hosts = self.upstreams.hosts_of_letters(topic, channel).await.ok()?;
        let hosts = hosts.without(&self.foreign_addresses().await, |host| host).value;
        let selection = Selection::One { topic: topic.to_owned(), channel: channel.to_owned() };
        let queues = self.upstreams.queues(&hosts, &selection).await;
        channel_rows(queues.iter(), &SortOrder::Default).pop().map(|row| row.queue)
    }

    async fn channel_list(&self, search: &str, sort: &SortOrder) -> Result<Found, Failure> {
        let mut nodes =
            self.upstreams.nodes(Timeout::Page).await?.map(|rows| survey::all_nodes(rows, &[]));
        let count = QUEUES_MAX / nodes.value.len().max(1);
        let selection = Selection::List { search: search.to_owned(), sort: sort.clone(), count };
        let surveying = self.upstreams.survey(&mut nodes.value, &selection);
        let ((), foreign) = tokio::join!(surveying, self.foreign_addresses());
        let mut nodes = nodes.without(&foreign, |one| &one.row.address);
        let silent = nodes.value.iter().filter_map(|one| {
            let reason = one.answer.as_ref()?.as_ref().err()?.reason.clone();
            Some(Unanswered { address: one.row.address.clone(), reason, status: None })
        });
        nodes.missing.extend(silent);
        Ok(Found::plain(nodes.map(|nodes| {
            let reports = nodes.iter().filter_map(SurveyedNode::report);
            let is_truncated = reports.clone().any(|report| report.found > report.queues.len());
            Content::Channels {
                rows: channel_rows(reports.flat_map(|it| &it.queues), sort),
                is_truncated,
            }
        })))
    }

    async fn all_nodes(&self) -> Result<Found, Failure> {
        let mut all = self.upstreams.all_nodes(Timeout::Page).await?;
        self.upstreams.survey(&mut all.value, &Selection::Troubled).await;
        let mut health = Health::of(&all.value, &survey::clock());
        if self.upstreams.has_only_nodes() {
            // Such an admin shows and changes only the nodes that it was given.
            health.missing = MissingNodes::default();
        }
        let health = Arc::new(health);
        let lookups = self.upstreams.lookups().len();
        Ok(Found::plain(all.map(|_| Content::Nodes { health, lookups })))
    }

    async fn node(&self, address: &str) -> Result<Found, Failure> {
        let nodes = self.upstreams.all_nodes(Timeout::Page).await?;
        let found = nodes.value.into_iter().find(|it| it.row.address == address);
        let SurveyedNode { row, is_down, .. } =
            found.ok_or(ApiError::not_found("NODE_NOT_FOUND"))?;
        if row.producer.http_port == 0 {
            let value = Content::Node { row, own: None };
            return Ok(Found::plain(Answers { value, missing: nodes.missing }));
        }
        let host = Host { node: address.to_owned(), hostname: row.producer.hostname.clone() };
        let mut missing = nodes.missing;
        let own = match self.stats(&[host], NO_CLIENTS, Timeout::Brief).await {
            Ok(stats) if stats.value.is_empty() => {
                missing.extend(stats.missing);
                None
            }
            Ok(stats) => {
                let topics = stats.value.iter().flat_map(|host| sums::node(host, wall_ns()));
                Some((topics.collect(), totals(&stats.value)))
            }
            // A node that gossip regards as down answers if it is only cut off.
            Err(Failure::Upstream { .. }) if is_down => None,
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
        let nodes = self.upstreams.nodes(Timeout::Page).await?;
        let asked = spread(nodes.value, VIEWS_MAX);
        let answers = self.upstreams.views(&asked);
        let (answers, foreign) = tokio::join!(answers, self.foreign_addresses());
        let answers = answers.without(&foreign, |(node, _)| node).after(nodes.missing);
        let views: Vec<_> = answers.value.into_iter().map(|(_, view)| view).collect();
        let mut cluster = sums::cluster(&views, wall_ns());
        let behind = sums::behind(&cluster.members);
        let draining = cluster.members.iter_mut();
        let draining = draining.filter(|member| member.is_draining && member.is_node);
        let mut draining: Vec<_> = draining.take(DRAINING_MAX).collect();
        let names: Vec<String> = draining.iter().map(|member| member.name.clone()).collect();
        let (left, known) =
            tokio::join!(self.upstreams.left(&names), self.upstreams.known(&behind));
        for (member, left) in draining.iter_mut().zip(left) {
            member.left = left;
        }
        cluster.disagreements = sums::disagreements(behind, &known);
        Ok(Answers { value: cluster, missing: answers.missing })
    }

    async fn counter(&self) -> Result<Found, Failure> {
        let nodes = self.upstreams.nodes(Timeout::Page).await?;
        let count = nodes.value.len();
        if topics_of_others(&nodes.value) > TOPICS_MAX {
            let content = nodes.map(|_| Content::Counter { totals: None, nodes: count });
            return Ok(Found::plain(content));
        }
        let which = format!("{NO_CLIENTS}&topics=");
        let stats = self.stats(&hosts(&nodes.value), &which, Timeout::Page).await?;
        let answered: Vec<String> = stats.value.iter().map(|host| host.node.clone()).collect();
        let totals = Some(totals(&stats.value));
        let content = stats.map(|_| Content::Counter { totals, nodes: count });
        Ok(Found::new(content.after(nodes.missing), answered))
    }
}
