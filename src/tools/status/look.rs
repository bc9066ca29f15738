//! Asks every node of a cluster, starting from any node.

use std::time::Duration;

use grapevine_protocol::documents::{
    MembersDocument, NodesDocument, StatsDocument, TroublesDocument,
};

use super::cluster::{ClusterDocument, Disagreement, NodeAnswers, disagreements, document};
use crate::tools::any_node::{AnyNode, Progress, in_one_line};
use crate::tools::servers::Servers;

/// Time for a change to reach every node.
const NEWS_TIME: Duration = Duration::from_secs(1);

const STATS: &str = "/stats?format=json&include_clients=false&include_mem=false";

/// Looks at the cluster of a node.
///
/// # Errors
///
/// No address answers, or no server knows other nodes. The text is one line.
pub(super) async fn look(
    any: &AnyNode,
    progress: &mut Progress,
) -> Result<ClusterDocument, String> {
    let servers = any.servers();
    let nodes = any.ask::<NodesDocument>(&servers, "/nodes").await;
    let (asked, nodes) = nodes.map_err(|refused| in_one_line(&refused))?;
    // An nsqlookupd of NSQ does not have this path.
    let view: MembersDocument = servers.get(&asked, "/members").await.unwrap_or_default();
    let mut search = Search { servers, asked, heard: Vec::new() };
    search.add(&view);
    for node in nodes.producers {
        let heard = NodeAnswers { producer: node.producer, ..NodeAnswers::default() };
        if search.heard.iter().all(|known| known.name() != heard.name()) {
            search.heard.push(heard);
        }
    }
    // Other nodes may know members that the first one does not.
    let mut from = 0;
    while from < search.heard.len() {
        let views = search.ask(from, progress).await;
        from = search.heard.len();
        views.iter().for_each(|view| search.add(view));
    }
    let disagreements = search.disagreements(view, progress).await;
    Ok(document(search.asked, &search.heard, disagreements))
}

struct Search {
    servers: Servers,
    /// The address that was asked first.
    asked: String,
    heard: Vec<NodeAnswers>,
}

impl Search {
    /// Adds the members that a node sees, unless they are known.
    fn add(&mut self, view: &MembersDocument) {
        for member in &view.members {
            let is_known = |heard: &NodeAnswers| {
                heard.member.as_ref().is_some_and(|known| known.node == member.node)
            };
            if !self.heard.iter().any(is_known) {
                let (producer, member) = (member.producer.clone(), Some(member.clone()));
                self.heard.push(NodeAnswers { member, producer, ..NodeAnswers::default() });
            }
        }
    }

    /// The address for requests to a node. The first node is asked at the address that was given,
    /// which may differ from the one that it announces.
    fn address(&self, heard: &NodeAnswers) -> String {
        let asked_port = self.asked.rsplit_once(':').map(|(_, port)| port);
        let is_first = self.heard.first().is_some_and(|first| std::ptr::eq(first, heard));
        let is_member = heard.member.is_some();
        match is_first && is_member && asked_port == Some(&heard.producer.http_port.to_string()) {
            true => self.asked.clone(),
            false => heard.producer.http_address(),
        }
    }

    /// Asks all nodes from this index on, and stores their answers. Returns the views of members
    /// only: an nsqd that only registers here may have a cluster of its own.
    async fn ask(&mut self, from: usize, progress: &mut Progress) -> Vec<MembersDocument> {
        let asked: Vec<usize> = (from..self.heard.len())
            .filter(|&index| self.heard[index].producer.http_port > 0)
            .collect();
        let addresses: Vec<String> =
            asked.iter().map(|&index| self.address(&self.heard[index])).collect();
        let count = addresses.len();
        let stats = self.servers.get_all::<StatsDocument>(&addresses, STATS, |done| {
            progress.say(&format!("{done} of {count} nodes have answered"));
        });
        let views = self.servers.get_all::<MembersDocument>(&addresses, "/members", |_| {});
        let troubles =
            self.servers.get_all::<TroublesDocument>(&addresses, "/health/troubles", |_| {});
        let (stats, views, troubles) = tokio::join!(stats, views, troubles);
        for (((index, stats), view), said) in asked.iter().zip(stats).zip(views).zip(troubles) {
            let heard = &mut self.heard[*index];
            heard.stats = Some(stats);
            heard.view = view.ok();
            heard.troubles = said.unwrap_or_default().troubles;
        }
        let members = asked.iter().map(|&index| &self.heard[index]);
        members
            .filter(|heard| heard.member.is_some())
            .filter_map(|heard| heard.view.clone())
            .collect()
    }

    /// Finds nodes with wrong information. If there are any, looks again after a moment.
    async fn disagreements(
        &self,
        first: MembersDocument,
        progress: &mut Progress,
    ) -> Vec<Disagreement> {
        let members =
            self.heard.iter().filter(|heard| heard.member.is_some() && heard.view.is_some());
        let (names, addresses): (Vec<String>, Vec<String>) =
            members.clone().map(|heard| (heard.name(), self.address(heard))).unzip();
        let mut before: Vec<(String, MembersDocument)> =
            members.filter_map(|heard| Some((heard.name(), heard.view.clone()?))).collect();
        if before.iter().all(|(_, view)| view.node != first.node) {
            before.push((self.asked.clone(), first));
        }
        if disagreements(&before, &before).is_empty() {
            return Vec::new();
        }
        progress.say("nodes disagree; looking again");
        tokio::time::sleep(NEWS_TIME).await;
        let now = self.servers.get_all::<MembersDocument>(&addresses, "/members", |_| {}).await;
        let now: Vec<_> = names
            .into_iter()
            .zip(now)
            .filter_map(|(name, view)| Some((name, view.ok()?)))
            .collect();
        disagreements(&before, &now)
    }
}
