//! Finds the nodes that have wrong information about others.
//!
//! A node's view lists all members, so all views together grow with the square of the cluster. In a
//! large cluster only some nodes are asked. Their reports tell which ones have different views.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_admin::health::SurveyedNode;
use grapevine_protocol::documents::MembersDocument;
use grapevine_remote::fan_out::{Timeout, spread};
use grapevine_remote::servers::Servers;

use super::cluster::{Disagreement, disagreements};
use crate::any_node::Progress;

/// Most nodes that are asked for their views at first.
const VIEWS_MAX: usize = 32;

/// Time for a change to reach every node.
const PROPAGATION_TIME: Duration = Duration::from_secs(1);

/// The members that each node sees, with its name.
pub(super) type Views = Vec<(String, MembersDocument)>;

/// The ids of nodes, by their names.
type Ids<'a> = BTreeMap<&'a str, &'a str>;

/// The members that have answered. An nsqd that only registers may have a cluster of its own.
fn running(nodes: &[SurveyedNode]) -> impl Iterator<Item = &SurveyedNode> {
    let members = nodes.iter().filter(|it| !it.id.is_empty() && it.row.producer.http_port > 0);
    members.filter(|it| it.report().is_some())
}

/// The nodes to ask: one for each different view, and then others up to the limit.
fn chosen(nodes: &[SurveyedNode]) -> Vec<&SurveyedNode> {
    let mut hashes = BTreeSet::new();
    let (different, others): (Vec<_>, Vec<_>) =
        running(nodes).partition(|it| hashes.insert(it.report().map(|it| it.members_hash)));
    let mut chosen = spread(different, VIEWS_MAX);
    chosen.extend(spread(others, VIEWS_MAX - chosen.len()));
    chosen
}

/// The views of `nodes`, which have been asked for their reports.
pub(super) async fn ask(servers: &Servers, nodes: &[SurveyedNode]) -> Views {
    views_of(servers, &chosen(nodes).iter().map(|it| (&*it.row.address, &*it.id)).collect()).await
}

async fn views_of(servers: &Servers, ids: &Ids<'_>) -> Views {
    let names = Vec::from_iter(ids.keys().map(|name| (*name).to_owned()));
    let replies = servers.get_all::<MembersDocument>(&names, "/members", Timeout::Full).await;
    let views = replies.into_iter().filter_map(|(name, view)| Some((name, view.ok()?)));
    views.filter(|(name, view)| view.node == ids[name.as_str()]).collect()
}

/// Finds nodes with wrong information. If there are any, asks again after a moment. `first` is the
/// view of the server that the command was given.
pub(super) async fn persistent_disagreements(
    servers: &Servers,
    nodes: &[SurveyedNode],
    mut before: Views,
    first: (String, MembersDocument),
    progress: &mut Progress,
) -> Vec<Disagreement> {
    let all = Ids::from_iter(running(nodes).map(|it| (&*it.row.address, &*it.id)));
    let known = |name: &String| all.get_key_value(name.as_str()).map(|(name, id)| (*name, *id));
    let mut again = Ids::from_iter(before.iter().filter_map(|(name, _)| known(name)));
    if before.iter().all(|(_, view)| view.node != first.1.node) {
        before.push(first);
    }
    let found = disagreements(&before, &before, &all);
    if found.is_empty() {
        return found;
    }
    progress.say("The nodes disagree, so they are asked again");
    tokio::time::sleep(PROPAGATION_TIME).await;

    // The nodes that are not seen may have stopped meanwhile, so they must answer again too.
    let unseen = Ids::from_iter(found.iter().filter_map(|it| known(&it.about)));
    again.extend(spread(Vec::from_iter(unseen), VIEWS_MAX));
    let now = views_of(servers, &again).await;
    let answered = Ids::from_iter(now.iter().map(|(name, view)| (&**name, &*view.node)));
    disagreements(&before, &now, &answered)
}

#[cfg(test)]
mod tests {
    use grapevine_admin::health::Report;

    use super::*;

    #[test]
    fn of_a_thousand_nodes_few_are_asked_and_among_them_the_one_with_another_view() {
        let node = |number: u64| {
            let report = Report { members_hash: (number == 777).into(), ..Report::default() };
            let mut node = SurveyedNode { id: number.to_string(), ..SurveyedNode::default() };
            node.row.producer.http_port = 4151;
            SurveyedNode { answer: Some(Ok(report)), ..node }
        };
        let nodes = Vec::from_iter((0..1_000).map(node));
        assert_eq!(chosen(&nodes).len(), VIEWS_MAX);
        assert!(chosen(&nodes).iter().any(|it| it.id == "777"));
        assert_eq!(chosen(&nodes[..VIEWS_MAX]).len(), VIEWS_MAX, "a small cluster is asked whole");
    }
}
