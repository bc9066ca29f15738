//! `/replicas`: shows this node's replicas, and fails over the chapters of a node that never
//! returns.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_gossip::NodeId;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_protocol::TopicName;
use grapevine_protocol::documents::{
    ChapterDocument, HolderDocument, MemberState, ReplicasDocument,
};
use grapevine_replication::{REPLICAS_MAX, Report, Role};
use serde::Serialize;

use super::topics::topic_name;
use crate::Node;
use crate::cluster_settings::share::{self, SHARE_WAIT};

const NODE_IS_ALIVE: ApiError = ApiError::bad_request("NODE_IS_ALIVE");

/// `GET /replicas[?topic=T]`.
pub(super) async fn show(State(node): State<Arc<Node>>, query: Query) -> Response {
    let replication = node.registry.replication();
    let topic = query.first("topic").unwrap_or_default();
    let reports = replication.report().into_iter();
    let wanted = reports.filter(|report| topic.is_empty() || *report.chapter.topic == *topic);
    json(&ReplicasDocument {
        node: replication.identity().0.to_string(),
        copies_missing: replication.under_replicated_messages(),
        chapters: wanted
            .map(|it| document(replication.executor_state().is_deleted(&it.chapter), it))
            .collect(),
    })
}

/// `POST /replicas/serve?node=ID`: becomes the primary of the chapters of a node that never
/// returns, without waiting for `-takeover-after`.
pub(super) async fn serve(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let id = absent_node(&node, &query)?;
    let registry = &node.registry;
    let chapters = registry.executor().fail_over_from(id);
    Ok(json(&serde_json::json!({ "chapters": chapters })))
}

/// `POST /replicas/forget?node=ID`: the node never comes back. This node becomes the primary of its
/// chapters, and does not remember finished ones for it.
pub(super) async fn forget(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let id = absent_node(&node, &query)?;
    let registry = &node.registry;
    if id == registry.replication().identity().0 {
        return Err(NODE_IS_ALIVE);
    }
    registry.cluster().handle().forget(id);
    node.peer_reports.stops().forget(id);
    let chapters = registry.executor().forget_node(id);
    Ok(json(&serde_json::json!({ "chapters": chapters })))
}

/// `POST /members/forget?node=ID`: all nodes stop listing and expecting a member that is down.
pub(super) async fn forget_member(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let id = absent_node(&node, &query)?;
    match node.registry.cluster().handle().forget(id) {
        true => {
            node.registry.executor().forget_node(id);
            Ok(grapevine_http::empty())
        }
        false if id == node.registry.replication().identity().0 => Err(NODE_IS_ALIVE),
        false => Err(ApiError::not_found("NODE_NOT_FOUND")),
    }
}

/// The replication factor of a topic.
#[derive(Debug, Serialize)]
struct FactorDocument {
    topic: String,
    replicas: u8,
    min_replicas: u8,
    /// Source of the number. `request` (`POST /topic/replicas`), `policy`, or `flag`.
    by: &'static str,
}

/// `GET /topic/replicas?topic=T`.
pub(super) async fn of_topic(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let topic = topic_name(&query)?;
    Ok(factor_setting(&node, &topic))
}

/// `POST /topic/replicas?topic=T&n=2`: sets the number at every node. `n=0`: as policies and flags
/// say.
pub(super) async fn set_factor(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let topic = topic_name(&query)?;
    let number = query.require("n", "MISSING_ARG_N")?.parse::<u8>().ok();
    let number = number.filter(|&number| number <= REPLICAS_MAX);
    let number = number.ok_or(ApiError::bad_request("INVALID_ARG_N"))?;
    if number > 0 && number < node.options.safety.replicas_min() {
        return Err(ApiError::bad_request("REPLICAS_CONTRADICT_SAFETY"));
    }
    if topic.is_ephemeral() {
        return Err(ApiError::bad_request("TOPIC_IS_EPHEMERAL"));
    }
    node.registry.wait_for_settings().await;
    let name = topic.clone();
    let set = node.registry.with_settings(move |executor| executor.set_factor(&name, number)).await;
    super::cluster::answer_of(set, "TOO_MANY_TOPICS")?;
    share::with_all(&node.registry, SHARE_WAIT).await;
    Ok(factor_setting(&node, &topic))
}

fn factor_setting(node: &Node, topic: &TopicName) -> Response {
    let replication = node.registry.replication();
    let (replicas, source) = node.registry.replication_factor_with_source(topic);
    json(&FactorDocument {
        topic: topic.to_string(),
        replicas,
        min_replicas: replication.replica_target(replicas).min,
        by: source.name(),
    })
}

/// The parameter `node`: a node that is not alive, or this node itself.
fn absent_node(node: &Node, query: &Query) -> Result<NodeId, ApiError> {
    let id = node_id(query)?;
    let members = node.registry.cluster().handle().members();
    let is_alive =
        members.iter().any(|member| member.node == id && member.state != MemberState::Down);
    if is_alive && id != node.registry.replication().identity().0 {
        return Err(NODE_IS_ALIVE);
    }
    Ok(id)
}

/// The id in the parameter `node`.
pub(super) fn node_id(query: &Query) -> Result<NodeId, ApiError> {
    let id = u64::from_str_radix(query.require("node", "MISSING_ARG_NODE")?, 16);
    id.map(NodeId).map_err(|_| ApiError::bad_request("INVALID_ARG_NODE"))
}

fn document(deleted: bool, report: Report) -> ChapterDocument {
    let holders = report.replica_nodes.iter().map(|(node, holding)| HolderDocument {
        node: node.to_string(),
        in_reach: holding.is_in_reach,
        messages: holding.records,
    });
    ChapterDocument {
        topic: report.chapter.topic.to_string(),
        writer: report.chapter.writer.to_string(),
        epoch: report.chapter.epoch,
        number: report.chapter.number,
        role: match report.role {
            Role::Secondary => "holder".to_owned(),
            Role::Candidate => "asking".to_owned(),
            Role::Primary => "serving".to_owned(),
        },
        server: report.term.primary.to_string(),
        replicas: report.factor as u64,
        old: report.is_stale,
        deleted,
        messages: report.records,
        finished: report.finished,
        copies_missing: report.under_replicated,
        holders: holders.collect(),
    }
}
