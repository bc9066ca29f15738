//! Ends the legs of nodes that gossip finds to be down, or whose link to this node is cut. Their
//! heartbeats are too rare to tell, and the messages that they hold would wait for their timeouts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::Signal as _;
use grapevine_gossip::NodeId;
use grapevine_gossip::agent::Member;
use grapevine_net::sockets;
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::documents::MemberState;
use tokio::sync::watch;
use tracing::info;

use crate::registry::Registry;

/// Time between two looks for members that are down.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

/// A member whose machine does not answer a connection in this time is out of reach.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Nodes, each with an epoch.
pub(super) type Processes = BTreeSet<(NodeId, u64)>;

/// Keeps the list of such members, by which tunnels end. Closes the legs at the TCP port.
pub(super) async fn watch(registry: Arc<Registry>, down: watch::Sender<Processes>) {
    loop {
        let members = registry.cluster().handle().members();
        let all_down = members.iter().filter(|it| it.state == MemberState::Down);
        let mut now = Processes::from_iter(all_down.map(|it| (it.node, it.epoch)));
        now.extend(out_of_reach(&registry, &members).await);
        if *down.borrow() != now {
            let before = down.send_replace(now.clone());
            close_legs_from(&registry, &(&now - &before), &lost_machines(&members, &before));
        }
        task::pause(registry.cluster().handle().watch_period(MEMBERS_INTERVAL)).await;
    }
}

/// The members that gossip reaches only through other nodes.
async fn out_of_reach(registry: &Registry, members: &[Member]) -> Processes {
    let mut calls = Tasks::default();
    for &Member { node, epoch, address, state, .. } in members {
        // A replication stream notices a dead link. But a node whose disk hangs has no stream
        // either, although its gateway works, so only a failed connection counts.
        if state == MemberState::Alive && registry.replication().lock().streams.is_missing(address)
        {
            calls.spawn(async move {
                let call = tokio::time::timeout(CONNECT_MAX, sockets::connect_to(address)).await;
                // A refusal is an answer, and comes from a process that has ended.
                let is_answered = match call {
                    Ok(Ok(_)) => true,
                    Ok(Err(error)) => error.kind() == std::io::ErrorKind::ConnectionRefused,
                    Err(_) => false,
                };
                (!is_answered).then_some((node, epoch))
            });
        }
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// The machines whose last member has just gone down.
fn lost_machines(members: &[Member], down_before: &Processes) -> BTreeSet<IpAddr> {
    let new = members.iter().filter(|it| !down_before.contains(&(it.node, it.epoch)));
    let mut lost = BTreeSet::from_iter(new.map(|member| member.address.ip()));
    for member in members.iter().filter(|it| it.state != MemberState::Down) {
        lost.remove(&member.address.ip());
    }
    // All programs of this machine may connect from such an address.
    lost.retain(|machine| !machine.is_loopback());
    lost
}

fn close_legs_from(registry: &Registry, processes: &Processes, machines: &BTreeSet<IpAddr>) {
    for client in registry.all_clients() {
        let Ok(remote) = client.remote_address.parse::<SocketAddr>() else { continue };
        let is_leg = !client.settings().origin.is_empty() && client.subscription().is_some();
        let is_lost = match client.gateway_process() {
            Some(process) => processes.contains(&process),
            // A standalone gateway is no member.
            None => machines.contains(&remote.ip()),
        };
        if is_leg && is_lost {
            info!(
                client = %remote,
                "closing a consumer, because its gateway's node is down or out of reach"
            );
            client.wake.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_lost_once_and_only_with_its_last_member() {
        let member = |node, host, state| {
            let address = SocketAddr::from(([10, 0, 0, host], 4162));
            Member { node: NodeId(node), address, state, epoch: 1, version: 1, record: None }
        };
        let members = [
            member(1, 1, MemberState::Down),
            member(2, 1, MemberState::Suspect),
            member(3, 2, MemberState::Down),
            member(4, 3, MemberState::Down),
        ];
        let lost = lost_machines(&members, &[(NodeId(4), 1)].into());
        assert_eq!(lost, [IpAddr::from([10, 0, 0, 2])].into());
    }
}
