//! Asks every node of a cluster, starting from any node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use grapevine_admin::health::{Health, Selection, SurveyedNode};
use grapevine_admin::sums;
use grapevine_protocol::documents::NodesDocument;
use grapevine_remote::fan_out::{Timeout, side_by_side, split};
use grapevine_remote::gateway::refuse_gateway;
use grapevine_remote::servers::Servers;
use grapevine_remote::survey::{self, STATS};

use super::cluster::{ClusterDocument, StatsByNode, add_ages, document};
use super::views::{self, Views};
use crate::any_node::{AnyNode, Progress, check_admitted, in_one_line, reaching};
use crate::view::MembersAnswer;

/// Time between two updates of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Polls the cluster of a node.
///
/// # Errors
///
/// No address answers, no server knows other nodes, or no node lets this command in. The text is
/// one line.
pub(super) async fn poll(
    any: &AnyNode,
    progress: &mut Progress,
) -> Result<ClusterDocument, String> {
    let servers = any.servers();
    let nodes = any.ask::<NodesDocument>(&servers, "/nodes").await;
    let (asked, nodes) = nodes.map_err(|refused| in_one_line(&refused))?;
    // An nsqlookupd of NSQ does not have this path.
    let first: MembersAnswer = servers.get(&asked, "/members").await.unwrap_or_default();
    let first = first.adopt_names();
    if first.members.is_empty() {
        refuse_gateway(&servers, &asked).await.map_err(|error| error.to_string())?;
    }
    let servers = reaching(servers, &asked, &first);
    let mut new = survey::all_nodes(sums::nodes(vec![(asked.clone(), nodes)]), &first.members);
    let mut surveyed = Vec::<SurveyedNode>::new();
    let mut stats_by_node = StatsByNode::new();
    let mut views = Views::new();
    while !new.is_empty() {
        views.extend(ask(&servers, &mut new, &mut stats_by_node, progress).await);
        surveyed.append(&mut new);
        // Other nodes may know members that the first one does not.
        let known = BTreeSet::from_iter(surveyed.iter().map(|it| &it.id));
        let members = views.iter().flat_map(|(_, view)| &view.members);
        let unknown = Vec::from_iter(members.filter(|it| !known.contains(&it.node)).cloned());
        new = survey::all_nodes(Vec::new(), &unknown);
    }
    check_admitted(&surveyed).map_err(|denied| in_one_line(&denied))?;
    let health = Health::of(&surveyed, &survey::clock());
    let disagreements = views::persistent_disagreements(
        &servers,
        &surveyed,
        views,
        (asked.clone(), first),
        progress,
    )
    .await;
    let mut cluster = document(asked, health, stats_by_node, disagreements);
    add_ages(&mut cluster.channels, &surveyed);
    Ok(cluster)
}

/// Asks `nodes` for their reports and statistics, and returns the members that they see.
async fn ask(
    servers: &Servers,
    nodes: &mut [SurveyedNode],
    stats_by_node: &mut StatsByNode,
    progress: &mut Progress,
) -> Views {
    let served = nodes.iter().filter(|it| it.row.producer.http_port > 0);
    let names = Vec::from_iter(served.map(|it| it.row.address.clone()));
    let reports = async {
        survey::ask(servers, nodes, &Selection::Troubled, Timeout::Full).await;
        views::ask(servers, nodes).await
    };
    let (stats, views) = tokio::join!(stats_of(servers, &names, progress), reports);
    stats_by_node.extend(stats);
    views
}

/// Asks `nodes` for their statistics, and shows how many have answered or failed.
async fn stats_of(servers: &Servers, nodes: &[String], progress: &mut Progress) -> StatsByNode {
    let done = Arc::new(AtomicUsize::new(0));
    let mut asking = std::pin::pin!(side_by_side(nodes, Timeout::Full, |address| {
        let servers = servers.clone();
        let done = Arc::clone(&done);
        async move {
            let stats = servers.get(&address, STATS).await;
            done.fetch_add(1, Relaxed);
            stats
        }
    }));
    loop {
        if let Ok(replies) = tokio::time::timeout(PROGRESS_INTERVAL, &mut asking).await {
            return StatsByNode::from_iter(split(replies).0);
        }
        progress.say(&format!("{} of {} nodes have answered", done.load(Relaxed), nodes.len()));
    }
}
