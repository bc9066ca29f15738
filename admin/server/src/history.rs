//! Asks the nodes for their history.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use grapevine_admin::health::{NodeHealth, NodeState};
use grapevine_admin::history::{Cause, NodeAnswer, NodeHistory, Request, Scope, Timeline};
use grapevine_admin::pages::Content;
use grapevine_http::ApiError;
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::servers::escaped;
use grapevine_remote::survey;

use super::Admin;
use super::failure::Failure;
use super::polls::Poll;
use super::subject::Subject;

/// A history that a page or a program wants.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct HistoryOf {
    request: Request,
    /// The address of one node; `None` for the sum of all.
    node: Option<String>,
}

impl HistoryOf {
    pub(super) const fn new(request: Request, node: Option<String>) -> Self {
        Self { request, node }
    }

    /// The query of `/api/history` for it.
    pub(super) fn query(&self) -> String {
        match &self.node {
            None => self.request.query(),
            Some(node) => format!("{}&node={}", self.request.query(), escaped(node)),
        }
    }
}

impl Admin {
    /// Sums the history of the nodes. It takes them from the poll that each page needs anyway,
    /// which also tells who would not answer.
    pub(super) async fn history(&self, of: &HistoryOf) -> Result<Content, Failure> {
        let poll = self.poll_of_nodes().await;
        poll.found.as_ref().as_ref().map_err(Failure::clone)?;
        let health = poll.health().unwrap_or_default();
        let nodes = match &of.node {
            Some(node) => vec![health.node(node).ok_or(ApiError::not_found("NODE_NOT_FOUND"))?],
            None => Vec::from_iter(&health.nodes),
        };
        let nodes = Vec::from_iter(nodes.into_iter().filter(|it| it.state != NodeState::Lookup));
        let asked = nodes.iter().filter(|node| why_not_asked(node).is_none());
        let asked = Vec::from_iter(asked.map(|node| node.row.address.clone()));
        let path = format!("/history?{}", of.request.query());
        let servers = &self.upstreams.servers;
        let replies = servers.get_all::<NodeHistory>(&asked, &path, Timeout::Page).await;

        let mut replies = replies.into_iter().map(|(_, reply)| reply);
        let mut answers = Vec::new();
        for node in &nodes {
            let history = match why_not_asked(node) {
                Some(cause) => Err(cause),
                None => match replies.next() {
                    Some(Ok(history)) => Ok(history),
                    Some(Err(error)) if error.status == Some(404) => Err(Cause::Unsupported),
                    _ => Err(Cause::NoAnswer),
                },
            };
            if history.is_ok() || may_have(node, &of.request.scope) {
                answers.push(NodeAnswer { node: node.row.address.clone(), history });
            }
        }
        let mut timeline = Timeline::of(of.request.clone(), answers, survey::clock().seconds());
        if of.node.is_none() {
            timeline.add_departed(&BTreeSet::from_iter(nodes.iter().map(|it| &*it.row.address)));
        }
        Ok(Content::History(Arc::new(timeline)))
    }

    /// Boxed, because this poll is made inside another one.
    pub(super) fn poll_of_nodes(&self) -> Pin<Box<dyn Future<Output = Poll> + Send + '_>> {
        Box::pin(self.polls.at(&Subject::Nodes, self))
    }
}

fn why_not_asked(node: &NodeHealth) -> Option<Cause> {
    match node.state {
        NodeState::Ok | NodeState::Unwell | NodeState::Draining | NodeState::CutOff => {
            // Lookups have no version of a node that is cut off.
            let is_stock = !node.row.is_grapevine() && node.state != NodeState::CutOff;
            is_stock.then_some(Cause::Unsupported)
        }
        _ => Some(Cause::NoAnswer),
    }
}

/// Whether the node may have queues of `scope`. Lookups list topics only for nodes that serve.
fn may_have(node: &NodeHealth, scope: &Scope) -> bool {
    let Some(topic) = scope.topic() else { return true };
    let is_listed = !node.is_draining
        && matches!(node.state, NodeState::Ok | NodeState::Unwell | NodeState::NoAnswer)
        && !node.row.producer.version.is_empty();
    !is_listed || node.row.topics.iter().any(|it| it.topic == topic)
}
