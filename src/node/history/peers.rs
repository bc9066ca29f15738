//! Finds the nodes that have come or gone since the last sample.
//!
//! Gossip's own list of transitions is short, includes lookups, and has no names: a member joins
//! before it announces its ports. So it only gives the exact times.

use std::collections::BTreeMap;

use grapevine_admin::history::{Event, EventKind};
use grapevine_gossip::NodeId;
use grapevine_gossip::agent::{Member, Transition, TransitionKind};
use grapevine_net::sockets::host_port;
use grapevine_protocol::documents::MemberState;

/// Members that a node finds within so many seconds of its first sample were there before it.
const JOIN_SECONDS_MAX: i64 = 30;

#[derive(Debug)]
struct Peer {
    name: String,
    epoch: u64,
}

/// The other nodes that were up at the last sample.
#[derive(Debug, Default)]
pub(super) struct Peers {
    up: BTreeMap<NodeId, Peer>,
    /// The times of the first and of the last sample, in Unix seconds.
    first: Option<i64>,
    last: i64,
}

impl Peers {
    /// The changes since the last call. The first of `members` is this node.
    pub(super) fn changes(
        &mut self,
        members: &[Member],
        transitions: &[Transition],
        now: i64,
    ) -> Vec<Event> {
        let has_joined = now - *self.first.get_or_insert(now) >= JOIN_SECONDS_MAX;
        let since = std::mem::replace(&mut self.last, now);
        let noticed = |node: NodeId, kind: TransitionKind| {
            let found = transitions.iter().find(|it| it.node == node && it.kind == kind);
            found.map(|it| it.at / 1_000_000_000).filter(|at| (since..=now).contains(at))
        };
        let up = BTreeMap::from_iter(members.iter().skip(1).filter_map(|it| {
            let producer = &it.record.as_ref()?.producer;
            let name = host_port(&producer.broadcast_address, producer.http_port.into());
            let is_up = it.state != MemberState::Down && producer.http_port != 0;
            is_up.then_some((it.node, Peer { name, epoch: it.epoch }))
        }));
        let before = std::mem::replace(&mut self.up, up);
        let mut events = Vec::new();
        for (&node, peer) in &before {
            let is_back = self.up.contains_key(&node);
            let (at, kind) =
                match (noticed(node, TransitionKind::Left), noticed(node, TransitionKind::Down)) {
                    (Some(at), _) => (at, EventKind::Left),
                    (None, Some(at)) => (at, EventKind::Down),
                    (None, None) if is_back => continue,
                    (None, None) if members.iter().any(|it| it.node == node) => {
                        (now, EventKind::Down)
                    }
                    (None, None) => (now, EventKind::Left),
                };
            events.push(Event { at, kind, name: peer.name.clone() });
        }
        for (&node, peer) in &self.up {
            let has_come = match before.get(&node) {
                Some(known) => {
                    known.epoch != peer.epoch || events.iter().any(|it| it.name == peer.name)
                }
                None => has_joined,
            };
            if has_come {
                let at = noticed(node, TransitionKind::Up).unwrap_or(now);
                events.push(Event { at, kind: EventKind::Up, name: peer.name.clone() });
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use grapevine_gossip::Producer;
    use grapevine_gossip::producer::ProducerRecord;

    use super::*;

    /// A member with this HTTP port as its id. Port 0 is that of a lookup.
    fn member(http_port: u16, state: MemberState) -> Member {
        let producer = Producer { broadcast_address: "n".into(), http_port, ..Producer::default() };
        let record = ProducerRecord {
            producer: Arc::new(producer),
            active: true,
            draining: false,
            last_update_ns: 0,
            keys: Default::default(),
            wire: 0,
        };
        Member {
            node: NodeId(http_port.into()),
            address: ([127, 0, 0, 1], 1).into(),
            state,
            epoch: 1,
            version: 1,
            record: Some(Arc::new(record)),
        }
    }

    fn alive(ports: &[u16]) -> Vec<Member> {
        ports.iter().map(|port| member(*port, MemberState::Alive)).collect()
    }

    fn transition(member: &Member, kind: TransitionKind, seconds: i64) -> Transition {
        Transition { at: seconds * 1_000_000_000, node: member.node, address: member.address, kind }
    }

    fn words(events: Vec<Event>) -> Vec<String> {
        events.iter().map(|event| format!("{} {}", event.at, event.words())).collect()
    }

    #[test]
    fn the_cluster_that_a_node_joins_and_a_lookup_are_no_events() {
        let mut peers = Peers::default();
        assert_eq!(peers.changes(&alive(&[1, 2]), &[], 100), []);
        assert_eq!(peers.changes(&alive(&[1, 2, 3]), &[], 110), []);
        assert_eq!(words(peers.changes(&alive(&[1, 2, 3, 4, 0]), &[], 200)), ["200 n:4 joined"]);
    }

    #[test]
    fn a_failure_a_stop_and_a_restart_between_two_samples_have_their_times() {
        let mut peers = Peers::default();
        peers.changes(&alive(&[1, 2, 3, 4]), &[], 100);
        let mut members = alive(&[1, 4]);
        members.push(member(2, MemberState::Down));
        let transitions = [
            transition(&members[1], TransitionKind::Up, 107),
            transition(&members[1], TransitionKind::Left, 105),
            transition(&members[2], TransitionKind::Down, 103),
        ];
        let expected =
            ["103 n:2 became unreachable", "110 n:3 stopped", "105 n:4 stopped", "107 n:4 joined"];
        assert_eq!(words(peers.changes(&members, &transitions, 110)), expected);
        assert_eq!(peers.changes(&members, &transitions, 120), []);
    }
}
