//! `/health/report`: what this node knows about itself. `grapevine_admin::health` judges it.
//!
//! A report reads the statistics of the last round and takes no topic's lock, so it answers while a
//! disk hangs.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use grapevine_admin::health::{
    Absent, Down, Health, Kind, OwnTrouble, Protection, Queue, ReplicationFactors, Report,
    Selection, SurveyedNode,
};
use grapevine_admin::sums::NodeRow;
use grapevine_admin::words::Clock;
use grapevine_auth::http_auth::Visitor;
use grapevine_broker::Now;
use grapevine_clock::unix_seconds;
use grapevine_clock::wall_ns;
use grapevine_config::{Durability, settings_of};
use grapevine_gossip::agent::TransitionKind;
use grapevine_http::{Query, json};
use grapevine_protocol::documents::MemberState;
use grapevine_protocol::{Moment, TopicName};
use grapevine_replication::{AbsentNode, Shortage};
use http::request::Parts;

use super::homes;
use crate::registry::Registry;
use crate::{Node, Topic};

/// Most topics or channels in a list of the report.
const NAMES_MAX: usize = 1_000;

/// `GET /health/report`. A blocked key is a part of a message, so it needs the role of a peek.
pub(super) async fn show(State(node): State<Arc<Node>>, query: Query, request: Parts) -> Response {
    let mut report = report(&node, &Selection::of(&query));
    if request.extensions.get::<Visitor>().is_some_and(|visitor| !visitor.may_change) {
        report.hide_keys();
    }
    json(&report)
}

/// The health of the cluster, as far as this node knows it without asking others.
pub(super) fn own_health(node: &Node) -> Health {
    let report = report(node, &Selection::Troubled);
    let named = |id: &String| SurveyedNode {
        row: NodeRow { address: id.clone(), ..NodeRow::default() },
        id: id.clone(),
        ..SurveyedNode::default()
    };
    let mut heard = Vec::from_iter(report.down.iter().map(|down| named(&down.node)));
    let own = named(&report.node);
    heard.push(SurveyedNode { answer: Some(Ok(report)), ..own });
    Health::of(&heard, &Clock::default())
}

/// The queues of the `topics`, without the signs of trouble that ordinary work causes.
fn queues_of(node: &Node, topics: &[Arc<Topic>], now: Now) -> Vec<Queue> {
    let registry = &node.registry;
    let reconnecting = node.peer_reports.stops().reconnecting(unix_seconds());
    let held = node.peer_reports.stops().held_by_stops(node.options.stop_wait, unix_seconds());
    let mut queues = Vec::new();
    for topic in topics {
        for mut queue in topic.gauges().queues(topic.name(), now) {
            if queue.dead > 0 && !queue.dead_are_old {
                let source = registry.existing_topic(&queue.topic);
                queue.dead_are_few_rejections = source
                    .is_some_and(|it| !it.gauges().has_alarming_letters(&queue.channel, now.mono));
            }
            homes::excuse_consumers(&mut queue, topic.home_role(), registry.is_draining());
            // A node that stops sends its consumers away, and its messages wait for its return.
            if node.gateway.is_stopping() || held.covers(|| queue.name()) {
                queue.lag = 0;
            } else if !queue.has_consumers() && reconnecting.covers(|| queue.name()) {
                queue.excuse_restart();
            }
            queues.push(queue);
        }
    }
    queues
}

/// Takes no lock that is held across file work.
fn report(node: &Node, selection: &Selection) -> Report {
    let registry = &node.registry;
    let now = node.registry.clock().now();
    let topics = registry.all_topics();
    let mut queues = queues_of(node, &topics, now);
    let consumed = Report::consumed_among(&queues);
    let oldest_due = oldest_due(&queues);
    let down = down(registry, now.wall);
    let found = selection.apply(&mut queues);
    if let Selection::One { topic, channel } = selection {
        // The settings hold also for a queue that is too new to be measured.
        let name = TopicName::new(topic).ok();
        let settings = name.as_ref().map(|it| settings(registry, it, channel)).unwrap_or_default();
        let http_publishers = name.map(|it| node.http_publishers.of_topic(&it)).unwrap_or_default();
        let topic = topic.clone();
        let channel = channel.clone();
        queues.push(Queue { topic, channel, settings, http_publishers, ..Queue::default() });
    }
    let backlog = registry.backlog();
    let mut troubles = crate::troubles::of(node, backlog.unfinished);
    let unreached = node.gateway.reachability().troubles(Instant::now());
    troubles.extend(unreached.into_iter().map(|text| OwnTrouble { kind: Kind::Link, text }));
    Report {
        node: registry.replication().identity().0.to_string(),
        start_time: node.started_at(),
        troubles,
        disk: registry.disk_space().disk(),
        resources: crate::statistics::resources(crate::handles::process_limit() as u64),
        backlog,
        under_replicated: registry.replication().under_replicated_messages(),
        lacks_nodes: registry.replication().why_under_replicated(now.mono)
            == Some(Shortage::TooFewNodes),
        absent: named(registry.replication().absent_nodes(now.mono)),
        rebuilt: rebuilt(registry, now.mono),
        forgotten: named(registry.replication().forgotten_nodes(now.mono)),
        has_failed_over: !down.is_empty() && registry.replication().lock().core.are_all_served(),
        neighbours: node.peer_reports.backlogs().reports(now.mono, &down),
        down,
        members_hash: members_hash(registry),
        oldest_due,
        loading: node.peer_reports.backlogs().loading(now.mono),
        long_jobs: long_jobs(&topics, now.mono),
        stops: node.peer_reports.stops().reports(unix_seconds()),
        replicas: replication_factors(registry, &topics),
        protection: Some(protection(node)),
        gateway: gateway_address(node),
        consumed,
        home_of: homes::at_this_node(&topics),
        homes: homes::troubled(registry),
        older_builds: homes::older_builds(registry),
        found,
        queues,
        now: wall_ns(),
    }
}

fn oldest_due(queues: &[Queue]) -> std::collections::BTreeMap<String, u64> {
    let mut late = Vec::from_iter(queues.iter().filter(|queue| queue.waiting > 0));
    late.sort_by_key(|queue| std::cmp::Reverse(queue.oldest_due));
    late.into_iter().take(NAMES_MAX).map(|queue| (queue.name(), queue.oldest_due)).collect()
}

fn protection(node: &Node) -> Protection {
    let replication = node.registry.replication();
    Protection {
        safety: node.options.safety.to_string(),
        min_replicas: node.options.min_replicas,
        cluster_size: if replication.is_active() { replication.cluster_size() as u64 } else { 1 },
        is_written: node.options.durability != Durability::Memory,
        is_synced: node.options.durability == Durability::Fsync,
    }
}

/// The lookup address of this node's gateway; empty if it has none.
fn gateway_address(node: &Node) -> String {
    let options = &node.options;
    let host = match options.gateway_broadcast_address.as_str() {
        "" => &options.broadcast_address,
        host => host,
    };
    let port = options.gateway_http_address.port().filter(|port| *port > 0);
    let address = |port| {
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    };
    port.map(address).unwrap_or_default()
}

fn rebuilt(registry: &Registry, now: Moment) -> Vec<String> {
    let absent = registry.replication().absent_nodes(now).into_iter();
    let rebuilt = absent.filter(|it| registry.replication().is_rebuilt(it.node));
    rebuilt.take(NAMES_MAX).map(|it| it.node.to_string()).collect()
}

fn named(nodes: Vec<AbsentNode>) -> Vec<Absent> {
    let nodes = nodes.into_iter().take(NAMES_MAX);
    nodes
        .map(|it| Absent { node: it.node.to_string(), name: it.address.unwrap_or_default() })
        .collect()
}

fn long_jobs(topics: &[Arc<Topic>], now: Moment) -> Vec<String> {
    let names = topics.iter().flat_map(|topic| {
        let channels = topic.gauges().with_long_jobs(now).into_iter();
        channels.map(move |channel| format!("{}/{channel}", topic.name()))
    });
    names.take(NAMES_MAX).collect()
}

fn replication_factors(registry: &Registry, topics: &[Arc<Topic>]) -> ReplicationFactors {
    // The empty name matches only the rules and policies for all topics.
    let usual = registry.default_replication_factor();
    let durable = topics.iter().map(|topic| topic.name()).filter(|name| !name.is_ephemeral());
    let factors = durable.map(|name| (name, registry.replication_factor(name)));
    let mut others = factors.filter(|(_, factor)| *factor != usual);
    let listed = others.by_ref().take(NAMES_MAX).map(|(name, factor)| (name.to_string(), factor));
    let topics = listed.collect();
    ReplicationFactors { usual: others.next().is_none().then_some(usual), topics }
}

fn down(registry: &Registry, now: i64) -> Vec<Down> {
    let gossip = registry.cluster().handle();
    let moves = gossip.recent_transitions();
    let down = gossip.members().into_iter().filter(|member| member.state == MemberState::Down).map(
        |member| {
            let went = moves
                .iter()
                .find(|it| it.node == member.node)
                .filter(|it| it.kind == TransitionKind::Down);
            let seconds = went.and_then(|it| u64::try_from((now - it.at) / 1_000_000_000).ok());
            Down { node: member.node.to_string(), seconds }
        },
    );
    down.collect()
}

/// Builds may hash differently, which only makes `grapevine status` ask a node of each.
fn members_hash(registry: &Registry) -> u64 {
    let mut members = registry.cluster().handle().members();
    members.retain(|member| member.state != MemberState::Down);
    members.sort_by_key(|member| member.node);
    let mut hasher = DefaultHasher::new();
    for member in members {
        (member.node.0, member.epoch, member.version).hash(&mut hasher);
    }
    // Many readers of JSON keep only 53 bits of a number.
    hasher.finish() >> 11
}

/// The settings that apply to a topic or to its channel, each with its origin.
fn settings(registry: &Registry, topic: &TopicName, channel: &str) -> Vec<String> {
    let policies = registry.policies();
    let mut names = vec!["replicas"];
    let mut settings = Vec::new();
    for (number, policy) in policies.matching(topic, Some(channel).filter(|it| !it.is_empty())) {
        for (name, value) in settings_of(policy) {
            if !names.contains(&name) {
                names.push(name);
                settings.push(format!("{name} = {value} (policy {number})"));
            }
        }
    }
    settings.push(match registry.replication_factor_with_source(topic) {
        (1, _) => "no replicas on other nodes".to_owned(),
        (factor, source) => format!("each message on {factor} nodes (set by {})", source.name()),
    });
    settings
}
