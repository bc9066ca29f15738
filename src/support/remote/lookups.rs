//! Asks every member for the same lookup, to compare the answers.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_admin::sums::{LookupAnswers, Sides};
use grapevine_protocol::documents::{LookupDocument, Member, MembersDocument};

use crate::fan_out::{Timeout, side_by_side, split};
use crate::servers::{Servers, Unanswered, escaped};
use crate::survey::in_time;

/// The header of `/lookup` with the number of expected members that the node does not reach.
pub const UNREACHABLE_HEADER: &str = "x-nsq-unreachable-members";

/// Most nodes that are asked for `/nodes`. Each answer has all topics of all nodes.
const TOPIC_LISTS_MAX: usize = 8;

/// The request for the nodes and channels of `topic`.
pub fn lookup_path(topic: &str) -> String {
    format!("/lookup?topic={}", escaped(topic))
}

/// The answer of one server, which is empty if it does not know the topic.
pub async fn look_up(
    servers: &Servers,
    address: &str,
    topic: &str,
) -> Result<LookupDocument, Unanswered> {
    match servers.get(address, &lookup_path(topic)).await {
        Err(error) if error.reason == "TOPIC_NOT_FOUND" => Ok(LookupDocument::default()),
        answer => answer,
    }
}

/// Adds the answers of all `members` to those that are known, and the reasons if they differ. A
/// member that is down may only be cut off from its peers, so it is asked too.
pub async fn compare(
    servers: &Servers,
    members: &[Member],
    topic: &str,
    mut answers: LookupAnswers,
    timeout: Timeout,
) -> LookupAnswers {
    let is_up = states_by_name(members);
    let names = Vec::from_iter(is_up.keys().filter(|it| !answers.has_answer_of(it)).cloned());
    let replies = side_by_side(&names, timeout, |node| {
        let servers = servers.clone();
        let topic = topic.to_owned();
        let is_up = is_up[&node];
        async move { in_time(&node, is_up, timeout, look_up(&servers, &node, &topic)).await }
    });
    for (node, reply) in replies.await {
        match reply {
            Ok(found) => answers.add(node, found),
            // The others have the topics of a member that they reach, so its silence hides nothing.
            Err(error) => answers.add_silent(node.clone(), error.is_reached() || is_up[&node]),
        }
    }
    if answers.verdict().is_some() {
        add_reasons(servers, members, topic, &mut answers, timeout).await;
    }
    answers
}

/// Whether each member with an HTTP port is up. A new one may have the address of a dead one.
fn states_by_name(members: &[Member]) -> BTreeMap<String, bool> {
    let mut is_up = BTreeMap::<String, bool>::new();
    for member in members.iter().filter(|it| it.producer.http_port > 0) {
        *is_up.entry(member.name()).or_default() |= !member.is_down();
    }
    is_up
}

/// Asks all `members` whom they reach. If they differ in that, it asks each side for its topics.
pub async fn sides(servers: &Servers, members: &[Member], timeout: Timeout) -> Sides {
    let is_up = states_by_name(members);
    let names = Vec::from_iter(is_up.keys().cloned());
    let views = side_by_side(&names, timeout, |node| {
        let servers = servers.clone();
        let is_up = is_up[&node];
        async move { in_time(&node, is_up, timeout, servers.get(&node, "/members")).await }
    });
    let ids = BTreeSet::from_iter(members.iter().map(|member| &member.node));
    let mut sides = Sides::default();
    for (node, view) in views.await {
        match view {
            Ok::<MembersDocument, _>(view) => {
                // A node of another cluster may have taken the address of a dead member.
                if view.members.iter().any(|member| ids.contains(&member.node)) {
                    sides.add_view(node, &view);
                }
            }
            Err(error) if error.is_reached() || is_up[&node] => {}
            Err(_) => sides.add_unreachable(node),
        }
    }
    if sides.all().len() > 1 {
        let firsts = sides.all().iter().take(TOPIC_LISTS_MAX).map(|it| it.nodes()[0].clone());
        let lists = servers.get_all(&Vec::from_iter(firsts), "/nodes", timeout).await;
        for (node, listed) in split(lists).0 {
            sides.add_topics(&node, &listed);
        }
    }
    sides
}

async fn add_reasons(
    servers: &Servers,
    members: &[Member],
    topic: &str,
    answers: &mut LookupAnswers,
    timeout: Timeout,
) {
    let groups = answers.groups();
    let all = groups.concat();
    let firsts = groups.iter().take(TOPIC_LISTS_MAX).map(|group| group[0].clone());
    let firsts = Vec::from_iter(firsts);
    let (views, lists) = tokio::join!(
        servers.get_all::<MembersDocument>(&all, "/members", timeout),
        servers.get_all(&firsts, "/nodes", timeout)
    );
    let ids = BTreeSet::from_iter(members.iter().map(|member| &member.node));
    for (node, view) in split(views).0 {
        if view.members.iter().any(|member| ids.contains(&member.node)) {
            answers.add_view(node, &view);
        } else {
            // A node of another cluster has taken the address of a dead member.
            answers.add_silent(node, true);
        }
    }
    for (group, (_, listed)) in groups.iter().zip(lists) {
        if let Ok(listed) = listed {
            answers.add_tombstones(group, topic, &listed);
        }
    }
}
