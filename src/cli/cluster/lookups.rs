//! What the nodes of a temporary cluster answer to lookups, and whether they agree.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_net::task::Tasks;
use grapevine_protocol::documents::{LookupDocument, NodesDocument, Producer};
use grapevine_remote::servers::{Servers, escaped};

use super::cuts::Cuts;
use super::local_node::{LocalNode, State};
use super::ports::Service;

/// Timeout of a request. A healthy node on this machine answers within milliseconds.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Most topics that are looked up after a fault. `lookup TOPIC` shows any other.
const TOPICS_MAX: usize = 4;

/// Indexes of nodes.
pub(super) type NodeSet = BTreeSet<usize>;

/// The nodes in the answer of each node. A node that has not answered is missing.
pub(super) type Answers = BTreeMap<usize, NodeSet>;

/// The answers of all running nodes at one time.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    members: Answers,
    topics: BTreeMap<String, Answers>,
}

impl Lookups {
    /// Asks for `topic`, or else for the first topics by name.
    pub(super) async fn ask(servers: &Servers, nodes: &[LocalNode], topic: Option<&str>) -> Self {
        let index_of = |producer: &Producer| {
            let mut ports = nodes.iter().map(|node| node.address(Service::Tcp).port());
            ports.position(|port| i32::from(port) == producer.tcp_port)
        };

        let mut lookups = Self::default();
        let mut topics = BTreeSet::new();
        for (node, answer) in ask_all::<NodesDocument>(servers, nodes, "/nodes").await {
            let members = answer.producers.iter().filter_map(|it| index_of(&it.producer));
            lookups.members.insert(node, members.collect());
            topics.extend(answer.producers.into_iter().flat_map(|it| it.topics));
        }
        if let Some(topic) = topic {
            topics = BTreeSet::from([topic.to_owned()]);
        }

        for topic in topics.into_iter().take(TOPICS_MAX) {
            let path = format!("/lookup?topic={}", escaped(&topic));
            let answers = lookups.topics.entry(topic).or_default();
            for (node, answer) in ask_all::<LookupDocument>(servers, nodes, &path).await {
                answers.insert(node, answer.producers.iter().filter_map(index_of).collect());
            }
        }
        lookups
    }

    /// The answers to `/nodes`.
    pub(super) const fn members(&self) -> &Answers {
        &self.members
    }

    /// The answers to `/lookup`, by topic.
    pub(super) const fn topics(&self) -> &BTreeMap<String, Answers> {
        &self.topics
    }

    /// Whether each running node lists the nodes that it reaches, with the topics that they have.
    pub(super) fn agree(&self, running: &NodeSet, cuts: &Cuts) -> bool {
        running.iter().all(|&node| {
            let Some(members) = self.members.get(&node) else { return false };
            // Gossip probes a node through one other node. One that is further away, as in a
            // chain, may or may not be listed.
            let near = reached(node, 2, running, cuts);
            let connected = reached(node, running.len(), running, cuts);
            if !members.is_superset(&near) || !members.is_subset(&connected) {
                return false;
            }
            self.topics.values().all(|answers| {
                let has_topic = |it: &usize| answers.get(it).is_some_and(|own| own.contains(it));
                answers.get(&node) == Some(&members.iter().copied().filter(has_topic).collect())
            })
        })
    }
}

/// The running nodes that are at most `hops` working links away from `from`.
fn reached(from: usize, hops: usize, running: &NodeSet, cuts: &Cuts) -> NodeSet {
    let mut reached = NodeSet::from([from]);
    for _ in 0..hops {
        let is_next = |node: &usize| reached.iter().any(|known| cuts.connects(*known, *node));
        reached = running.iter().copied().filter(is_next).collect();
    }
    reached
}

async fn ask_all<T>(servers: &Servers, nodes: &[LocalNode], path: &str) -> Vec<(usize, T)>
where
    T: serde::de::DeserializeOwned + Default + Send + 'static,
{
    let mut asking = Tasks::default();
    for (index, node) in nodes.iter().enumerate().filter(|(_, it)| it.state() == State::Running) {
        let servers = servers.clone();
        // This port answers lookups without TLS, also if the nodes require TLS.
        let address = node.address(Service::LookupHttp).to_string();
        let path = path.to_owned();
        asking.spawn(async move {
            match servers.get(&address, &path).await {
                Ok(answer) => Some((index, answer)),
                // The node knows no producer of the topic.
                Err(error) if error.status == Some(404) => Some((index, T::default())),
                Err(_) => None,
            }
        });
    }
    asking.join_all().await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use grapevine_simulations::plan::Partition;

    use super::*;

    /// `"01 01 2"`: the answers of three nodes.
    fn answers(text: &str) -> Answers {
        let nodes = |word: &str| word.bytes().map(|digit| usize::from(digit - b'0')).collect();
        text.split(' ').map(nodes).enumerate().collect()
    }

    fn agree(partition: &Partition, members: &str, producers: &str) -> bool {
        let mut cuts = Cuts::default();
        cuts.add(partition, 3);
        let topics = BTreeMap::from([("t".to_owned(), answers(producers))]);
        Lookups { members: answers(members), topics }.agree(&[0, 1, 2].into(), &cuts)
    }

    #[test]
    fn each_side_must_list_exactly_its_own_nodes_and_producers() {
        let split = Partition::Split(vec![vec![2]]);
        assert!(agree(&split, "01 01 2", "1 1 2"));
        assert!(!agree(&split, "012 012 012", "12 12 12"), "nobody has noticed the cut");
        assert!(!agree(&split, "01 01 2", "0 01 2"), "a producer is missing");
        assert!(!agree(&split, "01 01", "1 1"), "a node does not answer");
    }

    #[test]
    fn nodes_with_a_common_neighbour_must_list_each_other() {
        let link = Partition::Links(vec![(0, 2)]);
        assert!(agree(&link, "012 012 012", "2 2 2"));
        assert!(!agree(&link, "01 012 12", "1 1 1"));
    }
}
