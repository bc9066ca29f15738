//! The servers behind the pages, and the requests to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_admin::health::{Queue, Report, Selection, SurveyedNode};
use grapevine_admin::sums::{self, HostStats, NodeRow, View};
use grapevine_broker::dead_topic;
use grapevine_http::{ApiError, LookupSource};
use grapevine_protocol::documents::{
    ChannelsDocument, InfoDocument, LetterKey, LettersPage, LookupDocument, Member,
    MembersDocument, NodesDocument, PolicyDocument, Producer, ReplicasDocument, SearchDocument,
    StatsDocument, TopicsDocument,
};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_remote::fan_out::{Replies, Timeout, side_by_side, split};
use grapevine_remote::search::search_all;
use grapevine_remote::servers::{Servers, Unanswered, escaped};
use grapevine_remote::survey;
use parking_lot::RwLock;

use super::failure::Failure;

/// Stands for a lookup's address, if a node uses its own gossip.
pub(super) const GOSSIP: &str = "gossip";

/// Maximum number of connections that stay open for the next request. Unused ones are closed.
const IDLE_MAX: usize = 512;

/// A value made from answers, and the servers that did not answer.
#[derive(Clone, Debug)]
pub(super) struct Answers<T> {
    pub(super) value: T,
    pub(super) missing: Vec<Unanswered>,
}

impl<T> Answers<T> {
    /// Converts the value.
    pub(super) fn map<U>(self, make: impl FnOnce(T) -> U) -> Answers<U> {
        Answers { value: make(self.value), missing: self.missing }
    }

    /// Adds the servers that did not answer an earlier request, each once.
    pub(super) fn after(mut self, earlier: Vec<Unanswered>) -> Self {
        let new = std::mem::take(&mut self.missing);
        self.missing = earlier;
        for error in new {
            if !self.missing.contains(&error) {
                self.missing.push(error);
            }
        }
        self
    }
}

/// A node to ask: the `host:port` of its HTTP, and the name of its host.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Host {
    pub(super) node: String,
    pub(super) hostname: String,
}

/// The servers to ask: lookups or, in their place, a node's gossip or named nodes.
#[derive(Clone)]
pub(super) struct Upstreams {
    pub(super) servers: Servers,
    lookups: Arc<RwLock<Arc<Vec<String>>>>,
    /// The nodes that the command line names.
    pub(super) named_nodes: Arc<[String]>,
    /// A node's own knowledge of the cluster, in place of lookups.
    pub(super) gossip: Option<Arc<dyn LookupSource>>,
    /// Whether the caller may not see messages. The nodes do not know that if they are asked with
    /// nsqadmin's own secret, or if `-admin-user` decides.
    pub(super) hides_keys: bool,
}

impl Upstreams {
    pub(super) fn new(servers: Servers, lookups: Vec<String>, nodes: Vec<String>) -> Self {
        let lookups = Arc::new(RwLock::new(Arc::new(lookups)));
        let named_nodes = Arc::<[String]>::from(nodes);
        let named = {
            let lookups = Arc::clone(&lookups);
            let nodes = Arc::clone(&named_nodes);
            move || [&lookups.read()[..], &nodes[..]].concat()
        };
        let servers = servers.keeping(IDLE_MAX).among_members_of(named);
        Self { servers, lookups, named_nodes, gossip: None, hides_keys: false }
    }

    /// For a node, which needs no lookup.
    pub(super) fn of_node(servers: Servers, gossip: Arc<dyn LookupSource>) -> Self {
        let servers = servers.keeping(IDLE_MAX).among_members_in(Arc::clone(&gossip));
        Self {
            servers,
            lookups: Arc::default(),
            named_nodes: Arc::default(),
            gossip: Some(gossip),
            hides_keys: false,
        }
    }

    /// Whether only nodes are named. Topics that no node has are then unknown.
    pub(super) fn has_only_nodes(&self) -> bool {
        self.gossip.is_none() && self.lookups.read().is_empty()
    }

    /// The lookups. Empty if nodes are named, and within a node.
    pub(super) fn lookups(&self) -> Arc<Vec<String>> {
        Arc::clone(&self.lookups.read())
    }

    pub(super) fn set_lookups(&self, lookups: Vec<String>) {
        *self.lookups.write() = Arc::new(lookups);
    }

    /// Every node that is up, with its topics. Lookups name no topics of one that drains.
    pub(super) async fn nodes(&self, timeout: Timeout) -> Result<Answers<Vec<NodeRow>>, Failure> {
        let (listed, members) = tokio::join!(self.listed(timeout), self.members(timeout));
        Ok(listed?.map(|mut rows| {
            let draining = members.iter().filter(|it| it.draining && !it.is_down());
            for member in draining.filter(|it| it.producer.http_port > 0) {
                if rows.iter().all(|row| row.address != member.name()) {
                    rows.push(NodeRow::of_member(member));
                }
            }
            sums::finish(rows)
        }))
    }

    /// Every node and member, also those that are down.
    pub(super) async fn all_nodes(
        &self,
        timeout: Timeout,
    ) -> Result<Answers<Vec<SurveyedNode>>, Failure> {
        let (listed, members) = tokio::join!(self.listed(timeout), self.members(timeout));
        let Answers { value: mut rows, mut missing } = listed?;
        if self.has_only_nodes() {
            let named = |it: Unanswered| NodeRow { address: it.address, ..NodeRow::default() };
            rows.extend(missing.drain(..).map(named));
        }
        Ok(Answers { value: survey::all_nodes(rows, &members), missing })
    }

    /// The members that the lookups see. NSQ's own lookups have none.
    pub(super) async fn members(&self, timeout: Timeout) -> Vec<Member> {
        if let Some(gossip) = &self.gossip {
            return gossip.members().members;
        }
        let views =
            self.servers.get_all::<MembersDocument>(&self.lookups(), "/members", timeout).await;
        views.into_iter().flat_map(|(_, view)| view.unwrap_or_default().members).collect()
    }

    /// The nodes that take messages.
    async fn listed(&self, timeout: Timeout) -> Result<Answers<Vec<NodeRow>>, Failure> {
        if let Some(gossip) = &self.gossip {
            let document = NodesDocument { producers: gossip.nodes() };
            return Ok(certain(sums::nodes(vec![(GOSSIP.to_owned(), document)])));
        }
        let lookups = self.lookups();
        if !lookups.is_empty() {
            let answers = self.servers.get_all::<NodesDocument>(&lookups, "/nodes", timeout).await;
            return Ok(heard("nsqlookupd", answers)?.map(sums::nodes));
        }
        let rows = side_by_side(&self.named_nodes, timeout, |address| {
            let servers = self.servers.clone();
            async move {
                let info = servers.get::<InfoDocument>(&address, "/info").await?;
                let path = "/stats?format=json&include_clients=false&include_mem=false";
                let stats = servers.get::<StatsDocument>(&address, path).await?;
                let topics = stats.topics.into_iter().flatten().map(|topic| topic.topic_name);
                Ok(NodeRow::new(address, producer(info), topics.collect()))
            }
        });
        let rows = heard("nsqd", rows.await)?;
        Ok(rows.map(|rows| sums::finish(rows.into_iter().map(|(_, row)| row).collect())))
    }

    /// How each server sees the cluster. NSQ's own servers have no such view and are left out.
    pub(super) async fn views(&self, nodes: &[NodeRow]) -> Answers<Vec<(String, View)>> {
        let nodes = nodes.iter().map(|row| row.address.clone());
        let addresses = distinct(nodes.chain(self.lookups().iter().cloned()));
        let answers = side_by_side(&addresses, Timeout::Page, |address| {
            let servers = self.servers.clone();
            async move {
                let (document, age) = servers.get_aged(&address, "/members").await?;
                Ok(View { document, age })
            }
        });
        of_grapevine(answers.await)
    }

    /// The replicas that each node has. NSQ's own nsqds have none and are left out.
    pub(super) async fn replicas(
        &self,
        nodes: &[NodeRow],
    ) -> Answers<Vec<(String, ReplicasDocument)>> {
        let addresses: Vec<String> = nodes.iter().map(|row| row.address.clone()).collect();
        of_grapevine(self.servers.get_all(&addresses, "/replicas", Timeout::Page).await)
    }

    /// The topics of all nodes, as each of these members knows them.
    pub(super) async fn known(
        &self,
        members: &[(String, String)],
    ) -> BTreeMap<String, NodesDocument> {
        let asked = distinct(members.iter().flat_map(|(a, b)| [a, b]).cloned());
        BTreeMap::from_iter(split(self.servers.get_all(&asked, "/nodes", Timeout::Brief).await).0)
    }

    /// Messages that each of these draining nodes still has.
    pub(super) async fn left(&self, nodes: &[String]) -> Vec<Option<u64>> {
        #[derive(serde::Deserialize)]
        struct Drain {
            unfinished: u64,
        }
        let answers = self.servers.get_all::<Drain>(nodes, "/drain", Timeout::Brief).await;
        answers.into_iter().map(|(_, drain)| drain.ok().map(|drain| drain.unfinished)).collect()
    }

    /// Names of all topics, in order.
    pub(super) async fn topics(&self, timeout: Timeout) -> Result<Answers<Vec<String>>, Failure> {
        if let Some(gossip) = &self.gossip {
            return Ok(certain(gossip.topics()));
        }
        let lookups = self.lookups();
        if lookups.is_empty() {
            return Ok(self.nodes(timeout).await?.map(|nodes| {
                distinct(nodes.iter().flat_map(NodeRow::live_topics).map(ToOwned::to_owned))
            }));
        }
        let answers = self.servers.get_all::<TopicsDocument>(&lookups, "/topics", timeout).await;
        let found = heard("nsqlookupd", answers)?;
        Ok(found.map(|found| distinct(found.into_iter().flat_map(|(_, it)| it.topics))))
    }

    /// Channels of a topic that lookups remember.
    pub(super) async fn channels(&self, topic: &str) -> Result<Answers<Vec<String>>, Failure> {
        if let Some(gossip) = &self.gossip {
            return Ok(certain(gossip.channels(topic)));
        }
        let path = format!("/channels?topic={}", escaped(topic));
        let lookups = self.lookups();
        let answers =
            self.servers.get_all::<ChannelsDocument>(&lookups, &path, Timeout::Full).await;
        let found = heard("nsqlookupd", answers)?;
        Ok(found.map(|found| distinct(found.into_iter().flat_map(|(_, it)| it.channels))))
    }

    /// The nodes of a topic. If nodes are named, all of them.
    ///
    /// # Errors
    ///
    /// `TOPIC_NOT_FOUND` if no lookup knows it.
    pub(super) async fn hosts_of(
        &self,
        topic: &str,
        timeout: Timeout,
    ) -> Result<Answers<Vec<Host>>, Failure> {
        if let Some(gossip) = &self.gossip {
            let found = gossip.lookup(topic).ok_or(ApiError::not_found("TOPIC_NOT_FOUND"))?;
            return Ok(certain(producers_of([found])));
        }
        let lookups = self.lookups();
        if lookups.is_empty() {
            let answers =
                self.servers.get_all::<InfoDocument>(&self.named_nodes, "/info", timeout).await;
            return Ok(heard("nsqd", answers)?.map(|answers| {
                let hosts = answers.into_iter();
                hosts.map(|(node, info)| Host { node, hostname: info.hostname }).collect()
            }));
        }
        let path = format!("/lookup?topic={}", escaped(topic));
        let mut answers = self.servers.get_all::<LookupDocument>(&lookups, &path, timeout).await;
        // A lookup that does not know the topic has answered that there is no node.
        let is_unknown = |answer: &_| is_said(answer, "TOPIC_NOT_FOUND");
        if answers.iter().all(|(_, answer)| is_unknown(answer)) {
            return Err(ApiError::not_found("TOPIC_NOT_FOUND").into());
        }
        answers.retain(|(_, answer)| !is_unknown(answer));
        Ok(heard("nsqlookupd", answers)?
            .map(|answers| producers_of(answers.into_iter().map(|(_, found)| found))))
    }

    /// The metrics of the topics on `hosts`. `which` has further parameters of `/stats`.
    pub(super) async fn stats(
        &self,
        hosts: &[Host],
        which: &str,
        timeout: Timeout,
    ) -> Result<Answers<Vec<HostStats>>, Failure> {
        let path = format!("/stats?format=json&include_mem=false{which}");
        let nodes: Vec<String> = hosts.iter().map(|host| host.node.clone()).collect();
        let answers = self.servers.get_all::<StatsDocument>(&nodes, &path, timeout).await;
        let names = BTreeMap::from_iter(hosts.iter().map(|host| (&*host.node, &host.hostname)));
        let name = |node: &str| names.get(node).copied().cloned().unwrap_or_default();
        Ok(heard("nsqd", answers)?.map(|answers| {
            let stats = answers.into_iter();
            let stats = stats.map(|(node, stats)| HostStats::new(node.clone(), name(&node), stats));
            stats.collect()
        }))
    }

    /// Messages that a topic or a channel has on each of `nodes`. `path` asks a node for them.
    /// `is_search`: it names a text or an id, so a node with a long backlog needs its time.
    pub(super) async fn messages(
        &self,
        nodes: &[String],
        path: &str,
        is_search: bool,
    ) -> Result<Answers<Vec<(String, SearchDocument)>>, Failure> {
        let timeout = if is_search { Timeout::Full } else { Timeout::Page };
        let mut answers = search_all(&self.servers, nodes, path, timeout, &Arc::default()).await;
        // A node may have the topic without this channel.
        if answers.iter().any(|(_, answer)| answer.is_ok()) {
            answers.retain(|(_, answer)| !is_said(answer, "CHANNEL_NOT_FOUND"));
        }
        heard("nsqd", answers)
    }

    /// The queues that `nodes` report. Stock nsqds have no reports.
    pub(super) async fn queues(&self, nodes: &[String], selection: &Selection) -> Vec<Queue> {
        let path = format!("/health/report{}", selection.query());
        let reports = self.servers.get_all::<Report>(nodes, &path, Timeout::Page).await;
        let mut reports = Vec::from_iter(reports.into_iter().filter_map(|(_, it)| it.ok()));
        if self.hides_keys {
            reports.iter_mut().for_each(Report::hide_keys);
        }
        reports.into_iter().flat_map(|report| report.queues).collect()
    }

    /// Gives each of `nodes` its report, or the reason for the lack of one.
    pub(super) async fn survey(&self, nodes: &mut [SurveyedNode], selection: &Selection) {
        survey::ask(&self.servers, nodes, selection, Timeout::Page).await;
        if self.hides_keys {
            let reports = nodes.iter_mut().filter_map(|it| it.answer.as_mut()?.as_mut().ok());
            reports.for_each(Report::hide_keys);
        }
    }

    /// The nodes that may have dead letters of a channel.
    pub(super) async fn hosts_of_letters(
        &self,
        topic: &str,
        channel: &str,
    ) -> Result<Answers<Vec<String>>, Failure> {
        let mut hosts = self.hosts_of(topic, Timeout::Page).await?;
        // Letters of a node that is gone are served by one that may lack their first topic.
        if let (Ok(topic), Ok(channel)) = (TopicName::new(topic), ChannelName::new(channel))
            && let Ok(more) = self.hosts_of(&dead_topic(&topic, &channel), Timeout::Page).await
        {
            hosts.value.extend(more.value);
        }
        Ok(hosts.map(|hosts| distinct(hosts.into_iter().map(|it| it.node))))
    }

    /// Dead letters that a channel has on each of `nodes`. Most nodes have none.
    pub(super) async fn letters(
        &self,
        nodes: &[String],
        query: &str,
        before: Option<LetterKey>,
    ) -> Answers<Vec<(String, LettersPage)>> {
        // The oldest letters come at once, so this finds the nodes that answer and have any.
        let path = format!("/dead?{query}");
        let mut answers = self.servers.get_all(nodes, &path, Timeout::Page).await;
        answers.retain(|(_, answer)| !is_said(answer, "NO_DEAD_LETTERS"));
        let (mut value, missing) = split::<LettersPage>(answers);

        // For the newest, a node reads all. If that takes too long, the page has its oldest.
        let has_more = |page: &LettersPage| page.count > page.letters.len() as u64;
        let long = Vec::from_iter(value.iter_mut().filter(|(_, page)| has_more(page)));
        let nodes = Vec::from_iter(long.iter().map(|(node, _)| node.clone()));
        let before = before.map(|key| format!("&before={key}")).unwrap_or_default();
        let path = format!("{path}&order=newest{before}");
        let newest = self.servers.get_all(&nodes, &path, Timeout::Full).await;
        for ((_, page), (_, answer)) in long.into_iter().zip(newest) {
            if let Ok(newest) = answer {
                *page = newest;
            }
        }
        Answers { value, missing }
    }

    /// The policies that each node has, the newest first.
    pub(super) async fn policies(&self) -> Result<Answers<Vec<(String, PolicyDocument)>>, Failure> {
        let nodes = self.nodes(Timeout::Page).await?;
        let names = Vec::from_iter(nodes.value.into_iter().map(|row| row.address));
        let path = "/config/policy?format=json";
        let answers = self.servers.get_all::<PolicyDocument>(&names, path, Timeout::Page).await;
        let mut found = heard("nsqd", answers)?.after(nodes.missing);
        found.value.sort_by_key(|(_, document)| std::cmp::Reverse(document.version));
        Ok(found)
    }
}

/// Whether a server has refused a request with this code.
fn is_said<T>(answer: &Result<T, Unanswered>, code: &str) -> bool {
    answer.as_ref().is_err_and(|error| error.reason == code)
}

/// The names in order, each once.
fn distinct(names: impl Iterator<Item = String>) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(names))
}

/// A value that needs no other server.
const fn certain<T>(value: T) -> Answers<T> {
    Answers { value, missing: Vec::new() }
}

/// The nodes that lookups name, each once.
fn producers_of(answers: impl IntoIterator<Item = LookupDocument>) -> Vec<Host> {
    let mut hosts = Vec::new();
    let mut known = BTreeSet::new();
    for producer in answers.into_iter().flat_map(|found| found.producers) {
        let host = Host { node: producer.http_address(), hostname: producer.hostname };
        if known.insert(host.node.clone()) {
            hosts.push(host);
        }
    }
    hosts
}

/// The hosts of these nodes.
pub(super) fn hosts(nodes: &[NodeRow]) -> Vec<Host> {
    let host =
        |row: &NodeRow| Host { node: row.address.clone(), hostname: row.producer.hostname.clone() };
    nodes.iter().map(host).collect()
}

fn producer(info: InfoDocument) -> Producer {
    Producer {
        remote_address: String::new(),
        hostname: info.hostname,
        broadcast_address: info.broadcast_address,
        tcp_port: info.tcp_port,
        http_port: info.http_port,
        version: info.version,
        topology_zone: info.topology_zone,
        topology_region: info.topology_region,
    }
}

/// Separates the answers from the errors.
///
/// # Errors
///
/// There are errors only.
fn heard<T>(kind: &'static str, answers: Replies<T>) -> Result<Answers<Vec<(String, T)>>, Failure> {
    let (value, missing) = split(answers);
    match value.is_empty() && !missing.is_empty() {
        true => Err(Failure::Upstream { kind, errors: missing }),
        false => Ok(Answers { value, missing }),
    }
}

/// Separates the answers from the errors. Servers of NSQ do not have the path and are left out.
fn of_grapevine<T>(answers: Replies<T>) -> Answers<Vec<(String, T)>> {
    let (value, mut missing) = split(answers);
    missing.retain(|error| error.status != Some(404));
    Answers { value, missing }
}
