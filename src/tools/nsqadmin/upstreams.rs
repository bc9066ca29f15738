//! Asks several servers at the same time, with a deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_admin::nsqadmin::{self, HostStats, NodeRow, View};
use grapevine_http::ApiError;
use grapevine_net::task::Tasks;
use grapevine_protocol::documents::{
    ChannelsDocument, InfoDocument, LettersDocument, LookupDocument, MessagesDocument,
    NodesDocument, PolicyDocument, Producer, ReplicasDocument, SeekDocument, StatsDocument,
    TopicsDocument,
};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use super::failure::Failure;
use crate::node::lookup::api::LookupSource;
use crate::tools::servers::{Servers, Unanswered, escaped};

/// Stands for a lookup's address, if a node uses its own gossip.
pub(super) const GOSSIP: &str = "gossip";

/// Maximum number of servers that are asked at the same time.
const ASKED_MAX: usize = 128;

/// Maximum number of connections that are kept for the next request. Unused ones are closed.
const KEPT_MAX: usize = 512;

/// Minimum time that a page waits for the slower half of the servers.
const PATIENCE_MIN: Duration = Duration::from_millis(800);

/// Maximum time that a page waits for a detail.
const BRIEF: Duration = Duration::from_secs(1);

/// How long to wait for the last answers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Patience {
    /// As long as the flags say: for programs, and for changes.
    Full,
    /// Four times as long as the faster half of the servers took, because a person waits.
    Page,
    /// Never longer than [`BRIEF`], because the page is useful without the answer.
    Brief,
}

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

/// A node's own knowledge of the cluster.
#[derive(Clone)]
pub(super) struct Gossip(pub(super) Arc<dyn LookupSource>);

impl std::fmt::Debug for Gossip {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Gossip")
    }
}

/// The servers to ask: lookups or, in their place, a node's gossip or named nodes.
#[derive(Clone, Debug)]
pub(super) struct Upstreams {
    pub(super) servers: Servers,
    lookups: Arc<RwLock<Arc<Vec<String>>>>,
    nodes: Arc<[String]>,
    pub(super) gossip: Option<Gossip>,
}

impl Upstreams {
    pub(super) fn new(servers: Servers, lookups: Vec<String>, nodes: Vec<String>) -> Self {
        let servers = servers.keeping(KEPT_MAX);
        let lookups = Arc::new(RwLock::new(Arc::new(lookups)));
        Self { servers, lookups, nodes: nodes.into(), gossip: None }
    }

    /// For a node, which needs no lookup.
    pub(super) fn of_node(servers: Servers, gossip: Gossip) -> Self {
        Self { gossip: Some(gossip), ..Self::new(servers, Vec::new(), Vec::new()) }
    }

    /// The gossip of this process, in place of lookups.
    pub(super) fn gossip(&self) -> Option<&dyn LookupSource> {
        self.gossip.as_ref().map(|gossip| &*gossip.0)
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

    /// The nodes that the command line names.
    pub(super) fn named_nodes(&self) -> &[String] {
        &self.nodes
    }

    /// The document that each of `addresses` has at `path`.
    async fn documents<T: DeserializeOwned + Send + 'static>(
        &self,
        addresses: &[String],
        path: &str,
        patience: Patience,
    ) -> Vec<(String, Result<T, Unanswered>)> {
        side_by_side(addresses, patience, |address| {
            let (servers, path) = (self.servers.clone(), path.to_owned());
            async move { servers.get(&address, &path).await }
        })
        .await
    }

    /// Every node, with its topics.
    pub(super) async fn nodes(&self, patience: Patience) -> Result<Answers<Vec<NodeRow>>, Failure> {
        if let Some(gossip) = self.gossip() {
            let document = NodesDocument { producers: gossip.nodes() };
            return Ok(certain(nsqadmin::nodes(vec![(GOSSIP.to_owned(), document)])));
        }
        let lookups = self.lookups();
        if !lookups.is_empty() {
            let answers = self.documents::<NodesDocument>(&lookups, "/nodes", patience).await;
            return Ok(heard("nsqlookupd", answers)?.map(nsqadmin::nodes));
        }
        let rows = side_by_side(&self.nodes, patience, |address| {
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
        Ok(rows.map(|rows| nsqadmin::finish(rows.into_iter().map(|(_, row)| row).collect())))
    }

    /// How each server sees the cluster. NSQ's own servers have no such view and are left out.
    pub(super) async fn views(&self, nodes: &[NodeRow]) -> Answers<Vec<(String, View)>> {
        let mut addresses: Vec<String> = nodes.iter().map(|row| row.address.clone()).collect();
        addresses.extend(self.lookups().iter().cloned());
        addresses.sort_unstable();
        addresses.dedup();
        let answers = side_by_side(&addresses, Patience::Page, |address| {
            let servers = self.servers.clone();
            async move {
                let (document, age) = servers.get_aged(&address, "/members").await?;
                Ok(View { document, age })
            }
        });
        of_grapevine(answers.await)
    }

    /// The copies that each node has. NSQ's own nsqds have none and are left out.
    pub(super) async fn copies(
        &self,
        nodes: &[NodeRow],
    ) -> Answers<Vec<(String, ReplicasDocument)>> {
        let addresses: Vec<String> = nodes.iter().map(|row| row.address.clone()).collect();
        of_grapevine(self.documents(&addresses, "/replicas", Patience::Page).await)
    }

    /// The topics of all nodes, as each of these members knows them.
    pub(super) async fn known(
        &self,
        members: &[(String, String)],
    ) -> BTreeMap<String, NodesDocument> {
        let mut asked: Vec<String> = members.iter().flat_map(|(a, b)| [a, b]).cloned().collect();
        asked.sort_unstable();
        asked.dedup();
        let answers = self.documents(&asked, "/nodes", Patience::Brief).await.into_iter();
        answers.filter_map(|(member, nodes)| Some((member, nodes.ok()?))).collect()
    }

    /// Messages that each of these draining nodes still has.
    pub(super) async fn left(&self, nodes: &[String]) -> Vec<Option<u64>> {
        #[derive(serde::Deserialize)]
        struct Drain {
            unfinished: u64,
        }
        let answers = self.documents::<Drain>(nodes, "/drain", Patience::Brief).await;
        answers.into_iter().map(|(_, drain)| drain.ok().map(|drain| drain.unfinished)).collect()
    }

    /// Names of all topics, in order.
    pub(super) async fn topics(&self, patience: Patience) -> Result<Answers<Vec<String>>, Failure> {
        if let Some(gossip) = self.gossip() {
            return Ok(certain(gossip.topics()));
        }
        let lookups = self.lookups();
        let mut names: Answers<Vec<String>> = if lookups.is_empty() {
            self.nodes(patience).await?.map(|nodes| {
                let topics = nodes.iter().flat_map(NodeRow::live_topics);
                topics.map(ToOwned::to_owned).collect()
            })
        } else {
            let answers = self.documents::<TopicsDocument>(&lookups, "/topics", patience).await;
            heard("nsqlookupd", answers)?
                .map(|answers| answers.into_iter().flat_map(|(_, found)| found.topics).collect())
        };
        names.value.sort_unstable();
        names.value.dedup();
        Ok(names)
    }

    /// Channels of a topic that lookups remember.
    pub(super) async fn channels(&self, topic: &str) -> Result<Answers<Vec<String>>, Failure> {
        if let Some(gossip) = self.gossip() {
            return Ok(certain(gossip.channels(topic)));
        }
        let path = format!("/channels?topic={}", escaped(topic));
        let lookups = self.lookups();
        let answers = self.documents::<ChannelsDocument>(&lookups, &path, Patience::Full).await;
        let mut names = heard("nsqlookupd", answers)?.map(|answers| {
            answers.into_iter().flat_map(|(_, found)| found.channels).collect::<Vec<_>>()
        });
        names.value.sort_unstable();
        names.value.dedup();
        Ok(names)
    }

    /// The nodes of a topic. If nodes are named, all of them.
    ///
    /// # Errors
    ///
    /// `TOPIC_NOT_FOUND` if no lookup knows it.
    pub(super) async fn hosts_of(
        &self,
        topic: &str,
        patience: Patience,
    ) -> Result<Answers<Vec<Host>>, Failure> {
        if let Some(gossip) = self.gossip() {
            let found = gossip.lookup(topic).ok_or(ApiError::not_found("TOPIC_NOT_FOUND"))?;
            return Ok(certain(producers_of([found])));
        }
        let lookups = self.lookups();
        if lookups.is_empty() {
            let answers = self.documents::<InfoDocument>(&self.nodes, "/info", patience).await;
            return Ok(heard("nsqd", answers)?.map(|answers| {
                let hosts = answers.into_iter();
                hosts.map(|(node, info)| Host { node, hostname: info.hostname }).collect()
            }));
        }
        let path = format!("/lookup?topic={}", escaped(topic));
        let mut answers = self.documents::<LookupDocument>(&lookups, &path, patience).await;
        // A lookup that does not know the topic has answered that there is no node.
        let is_unknown = |answer: &Result<LookupDocument, Unanswered>| {
            answer.as_ref().is_err_and(|error| error.reason == "TOPIC_NOT_FOUND")
        };
        if answers.iter().all(|(_, answer)| is_unknown(answer)) {
            return Err(ApiError::not_found("TOPIC_NOT_FOUND").into());
        }
        answers.retain(|(_, answer)| !is_unknown(answer));
        Ok(heard("nsqlookupd", answers)?
            .map(|answers| producers_of(answers.into_iter().map(|(_, found)| found))))
    }

    /// The figures of the topics on `hosts`. `which` has further parameters of `/stats`.
    pub(super) async fn stats(
        &self,
        hosts: &[Host],
        which: &str,
        patience: Patience,
    ) -> Result<Answers<Vec<HostStats>>, Failure> {
        let path = format!("/stats?format=json&include_mem=false{which}");
        let nodes: Vec<String> = hosts.iter().map(|host| host.node.clone()).collect();
        let answers = self.documents::<StatsDocument>(&nodes, &path, patience).await;
        let name = |node: &str| {
            let host = hosts.iter().find(|host| host.node == node);
            host.map(|host| host.hostname.clone()).unwrap_or_default()
        };
        Ok(heard("nsqd", answers)?.map(|answers| {
            let stats = answers.into_iter();
            let stats = stats.map(|(node, stats)| HostStats::new(node.clone(), name(&node), stats));
            stats.collect()
        }))
    }

    /// Messages that a channel has on each of `nodes`.
    pub(super) async fn messages(
        &self,
        nodes: &[String],
        topic: &str,
        channel: &str,
    ) -> Result<Answers<Vec<(String, MessagesDocument)>>, Failure> {
        let (topic, channel) = (escaped(topic), escaped(channel));
        let path = format!("/channel/peek?topic={topic}&channel={channel}");
        heard("nsqd", self.documents(nodes, &path, Patience::Page).await)
    }

    /// Dead letters that a channel has on each of `nodes`. Most nodes have none.
    pub(super) async fn letters(
        &self,
        nodes: &[String],
        topic: &str,
        channel: &str,
    ) -> Answers<Vec<(String, LettersDocument)>> {
        let path = format!("/dead?topic={}&channel={}", escaped(topic), escaped(channel));
        let mut answers = self.documents(nodes, &path, Patience::Page).await;
        answers.retain(|(_, answer)| {
            !answer.as_ref().is_err_and(|error: &Unanswered| error.reason == "NO_DEAD_LETTERS")
        });
        heard("nsqd", answers).unwrap_or_else(|failure| match failure {
            Failure::Upstream { errors, .. } => Answers { value: Vec::new(), missing: errors },
            Failure::Refused(_) | Failure::NoJson(_) => certain(Vec::new()),
        })
    }

    /// The policies that each of `nodes` has.
    pub(super) async fn policies(
        &self,
        nodes: &[String],
    ) -> Result<Answers<Vec<(String, PolicyDocument)>>, Failure> {
        heard("nsqd", self.documents(nodes, "/config/policy?format=json", Patience::Page).await)
    }

    /// Sends a POST for `path` to each of `addresses`.
    pub(super) async fn post(
        &self,
        addresses: &[String],
        path: &str,
    ) -> Vec<(String, Result<SeekDocument, Unanswered>)> {
        side_by_side(addresses, Patience::Full, |address| {
            let (servers, path) = (self.servers.clone(), path.to_owned());
            async move { servers.post(&address, &path).await }
        })
        .await
    }
}

/// A value that needs no other server.
const fn certain<T>(value: T) -> Answers<T> {
    Answers { value, missing: Vec::new() }
}

/// The nodes that lookups name, each once.
fn producers_of(answers: impl IntoIterator<Item = LookupDocument>) -> Vec<Host> {
    let mut hosts: Vec<Host> = Vec::new();
    for producer in answers.into_iter().flat_map(|found| found.producers) {
        let host = Host { node: producer.http_address(), hostname: producer.hostname };
        if !hosts.contains(&host) {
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
fn heard<T>(
    kind: &'static str,
    answers: Vec<(String, Result<T, Unanswered>)>,
) -> Result<Answers<Vec<(String, T)>>, Failure> {
    let (mut value, mut missing) = (Vec::new(), Vec::new());
    for (address, answer) in answers {
        match answer {
            Ok(answer) => value.push((address, answer)),
            Err(error) => missing.push(error),
        }
    }
    match value.is_empty() && !missing.is_empty() {
        true => Err(Failure::Upstream { kind, errors: missing }),
        false => Ok(Answers { value, missing }),
    }
}

/// Separates the answers from the errors. Servers of NSQ do not have the path and are left out.
fn of_grapevine<T>(answers: Vec<(String, Result<T, Unanswered>)>) -> Answers<Vec<(String, T)>> {
    let mut heard = Answers { value: Vec::new(), missing: Vec::new() };
    for (address, answer) in answers {
        match answer {
            Ok(answer) => heard.value.push((address, answer)),
            Err(error) if error.status == Some(404) => {}
            Err(error) => heard.missing.push(error),
        }
    }
    heard
}

/// Asks all `addresses`. The answers are in the same order.
async fn side_by_side<T, F>(
    addresses: &[String],
    patience: Patience,
    ask: impl Fn(String) -> F,
) -> Vec<(String, Result<T, Unanswered>)>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Unanswered>> + Send + 'static,
{
    let started = Instant::now();
    let mut asking = Tasks::default();
    let mut answers: Vec<Option<Result<T, Unanswered>>> = addresses.iter().map(|_| None).collect();
    let mut waiting = addresses.iter().enumerate();
    let mut count = 0;
    let mut end = (patience == Patience::Brief).then(|| started + BRIEF);
    loop {
        while asking.len() < ASKED_MAX
            && let Some((index, address)) = waiting.next()
        {
            let answer = ask(address.clone());
            asking.spawn(async move { (index, answer.await) });
        }
        let next = match end {
            Some(end) => timeout_at(end, asking.join_next()).await,
            None => Ok(asking.join_next().await),
        };
        let Ok(Some(answer)) = next else { break };
        let (index, answer) = answer.expect("asking does not panic");
        answers[index] = Some(answer);
        count += 1;
        let is_half = count * 2 >= addresses.len();
        if patience == Patience::Page && end.is_none() && is_half {
            end = Some(started + PATIENCE_MIN.max(started.elapsed() * 4));
        }
    }
    // Rounded, so that an open page does not change with each update.
    let waited = started.elapsed().as_secs_f64();
    let late = |address: &String| Unanswered {
        address: address.clone(),
        reason: format!("no answer within {waited:.1} s"),
        status: None,
    };
    let answers = addresses.iter().zip(answers);
    answers
        .map(|(address, answer)| (address.clone(), answer.unwrap_or_else(|| Err(late(address)))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of `count` servers answer; the first `slow` of them take `time`.
    async fn ask(count: usize, slow: usize, time: Duration, patience: Patience) -> usize {
        let addresses: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        let answers = side_by_side(&addresses, patience, |address| async move {
            if address.parse::<usize>().unwrap() < slow {
                tokio::time::sleep(time).await;
            }
            Ok(address)
        });
        let answers = answers.await;
        for (address, answer) in &answers {
            let named = answer.as_ref().unwrap_or_else(|error| &error.address);
            assert_eq!(named, address, "answers are in the order of the questions");
        }
        answers.iter().filter(|(_, answer)| answer.is_ok()).count()
    }

    #[tokio::test]
    async fn a_page_does_not_wait_for_nodes_that_hang() {
        assert_eq!(ask(100, 10, Duration::from_secs(600), Patience::Page).await, 90);
    }

    #[tokio::test]
    async fn programs_get_every_answer_and_so_does_a_page_if_nobody_is_faster() {
        let time = PATIENCE_MIN + Duration::from_millis(100);
        assert_eq!(ask(300, 10, time, Patience::Full).await, 300);
        assert_eq!(ask(1, 1, time, Patience::Page).await, 1);
    }
}
