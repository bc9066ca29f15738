//! Finds members that are down for good, because a new node has their address for clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_protocol::documents::MemberState;

use super::Member;
use crate::NodeId;

/// A member may have been dead for this long when it is found to be down.
const UNNOTICED_MAX: Duration = Duration::from_secs(15);

/// When each member was seen to run, by its gossip address.
///
/// Nodes behind a load balancer share an address for clients too. They differ from successors in
/// that they ran at the same time.
#[derive(Debug, Default)]
pub(super) struct Uptimes(BTreeMap<SocketAddr, Uptime>);

#[derive(Debug)]
struct Uptime {
    node: NodeId,
    /// The address for clients. The record of a member that is down goes after some minutes.
    client_address: Option<String>,
    /// The first and the last time at which the member was seen to run.
    first: Moment,
    last: Moment,
}

impl Uptimes {
    /// Notes a datagram from a member.
    pub(super) fn note_datagram(&mut self, from: SocketAddr, now: Moment) {
        if let Some(uptime) = self.0.get_mut(&from) {
            uptime.last = now;
        }
    }

    /// Takes the present members. Returns those that are down and have a successor.
    pub(super) fn replaced(&mut self, members: &[Member], now: Moment) -> Vec<NodeId> {
        let mut before = std::mem::take(&mut self.0);
        let mut oldest_at: BTreeMap<String, Moment> = BTreeMap::new();
        for Member { node, address, state, record, .. } in members {
            let known = before.remove(address).filter(|uptime| uptime.node == *node);
            let mut uptime = known.unwrap_or(Uptime {
                node: *node,
                client_address: None,
                first: now,
                last: now,
            });
            let nsqd = record.as_ref().filter(|record| record.producer.tcp_port != 0);
            uptime.client_address =
                nsqd.map(|record| record.producer.address()).or(uptime.client_address);
            if let Some(client_address) =
                uptime.client_address.clone().filter(|_| *state != MemberState::Down)
            {
                uptime.last = uptime.last + now.since(uptime.last).saturating_sub(UNNOTICED_MAX);
                let oldest = oldest_at.entry(client_address).or_insert(uptime.first);
                *oldest = uptime.first.min(*oldest);
            }
            self.0.insert(*address, uptime);
        }
        let down = members.iter().filter(|member| member.state == MemberState::Down);
        let replaced = down.filter_map(|member| {
            let uptime = self.0.get(&member.address)?;
            (*oldest_at.get(uptime.client_address.as_ref()?)? > uptime.last).then_some(member.node)
        });
        replaced.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u16, state: MemberState) -> Member {
        let producer = crate::Producer {
            broadcast_address: "mq".to_owned(),
            tcp_port: 4150,
            ..Default::default()
        };
        let record = crate::producer::ProducerRecord {
            producer: producer.into(),
            active: true,
            draining: false,
            last_update_ns: 0,
            keys: Default::default(),
            wire: 0,
        };
        let address = SocketAddr::from(([127, 0, 0, 1], id));
        Member {
            node: NodeId(id.into()),
            address,
            state,
            epoch: 1,
            version: 1,
            record: Some(record.into()),
        }
    }

    #[test]
    fn a_node_with_the_same_address_is_a_successor_unless_both_ran_together() {
        let at = |second| Moment::default() + Duration::from_secs(second);
        for (last_heard, replaced) in [(9, vec![NodeId(1)]), (11, vec![])] {
            let mut uptimes = Uptimes::default();
            uptimes.replaced(&[member(1, MemberState::Alive)], at(0));
            uptimes
                .replaced(&[member(1, MemberState::Alive), member(2, MemberState::Alive)], at(10));
            uptimes.note_datagram(member(1, MemberState::Alive).address, at(last_heard));
            assert_eq!(
                uptimes.replaced(
                    &[member(1, MemberState::Down), member(2, MemberState::Alive)],
                    at(12)
                ),
                replaced
            );
        }
    }
}
