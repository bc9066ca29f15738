//! Tells the core which members are alive, and opens streams to them.

use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::agent;
use grapevine_net::task;
use grapevine_protocol::documents::MemberState;
use grapevine_replication::{Input, Member};

use super::streams;
use crate::registry::Registry;
use crate::replicas::Ends;

/// Time between two calls of `poll` during a drain. A node must see that its partner leaves too,
/// before it relies on it.
pub(super) const DRAIN_PERIOD: Duration = Duration::from_millis(200);

/// Lets gossip check the nodes that may have crashed a moment ago. Returns whether there are any.
pub(super) fn check_lost(registry: &Registry) -> bool {
    let nodes = registry.replication().lock().core.nodes_to_check(registry.clock().moment());
    for &node in &nodes {
        registry.cluster().handle().check_member(node);
    }
    !nodes.is_empty()
}

/// Tells the core which members are alive, and opens missing streams.
pub(crate) fn poll(registry: &Arc<Registry>) {
    let replication = registry.replication();
    let (me, _) = replication.identity();
    // The first member may come, or the last one may go, while the list is being fetched.
    let saw_cluster = registry.cluster().handle().sees_its_cluster();
    let all = registry.cluster().handle().members();
    let has_found_cluster = saw_cluster && registry.cluster().handle().sees_its_cluster();
    let zone = |member: &agent::Member| {
        let record = member.record.as_ref();
        record.map(|record| record.producer.topology_zone.clone()).unwrap_or_default()
    };
    let own_zone = all.iter().find(|member| member.node == me).map(zone);
    let own_zone = own_zone.unwrap_or_default();
    let others = all.iter().filter(|member| member.node != me);
    let others =
        others.filter(|member| member.stores_messages() && member.state != MemberState::Down);
    let mut others: Vec<&agent::Member> = others.collect();
    let own_address = registry.cluster().handle().local_address();
    for member in &others {
        let present = Ends::of(own_address, member);
        let mut state = replication.lock();
        if state.streams.close_if_outdated(member.node, &present) {
            state.core.handle(registry.clock().moment(), Input::StreamLost(member.node));
        }
    }
    let members = others.iter().map(|member| Member {
        node: member.node,
        epoch: replication.lock().streams.start_epoch(member),
        accepts_replicas: !member.is_draining(),
        is_suspect: member.state == MemberState::Suspect,
        is_same_zone: !own_zone.is_empty() && zone(member) == own_zone,
    });
    let members = members.collect();
    replication.submit(registry.clock().moment(), Input::Members(members));
    if !replication.lock().core.has_few_partners() {
        replication.need_lease();
    }
    let announced = registry.cluster().handle().absences(|it| Vec::from_iter(it.announced()));
    replication.lock().core.note_forget_after(announced);
    for node in registry.cluster().handle().crashed_members() {
        replication.submit(registry.clock().moment(), Input::Crashed(node));
    }
    if has_found_cluster {
        replication.lock().core.note_cluster_found();
    }
    others.retain(|member| replication.lock().core.wants_stream(member.node));
    replication.lock().streams.note_missing(&others);
    replication.lock().streams.plan_routine_check(me);
    let to_open = replication.lock().streams.begin_openings(me, &others);
    for member in to_open {
        task::spawn(streams::open(Arc::clone(registry), member.node, member.address));
    }
    for member in others {
        let mut state = replication.lock();
        if state.core.homes().has_policy() && state.streams.begin_check(member.node) {
            task::spawn(streams::check_connection(
                Arc::clone(registry),
                member.node,
                member.address,
            ));
        }
    }
}
