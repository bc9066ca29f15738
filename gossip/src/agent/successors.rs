//! Finds members that are down for good, because a new node has their address for clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_protocol::documents::MemberState;

use super::Member;
use crate::producer::ProducerRecord;
use crate::{NodeId, Producer};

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
    /// Its addresses for clients. The record of a member that is down goes after some minutes.
    client_addresses: Vec<String>,
    /// The record that they come from.
    record: Option<Arc<ProducerRecord>>,
    /// The first and the last time at which the member was seen to run.
    first: Moment,
    last: Moment,
}

impl Uptime {
    const fn new(node: NodeId, now: Moment) -> Self {
        Self { node, client_addresses: Vec::new(), record: None, first: now, last: now }
    }

    fn update(&mut self, member: &Member, now: Moment) {
        // This runs twice a second for each member, so addresses are made only of a new record.
        let is_new = |record: &&Arc<ProducerRecord>| {
            self.record.as_ref().is_none_or(|known| !Arc::ptr_eq(known, record))
        };
        let nsqd = member.record.as_ref().filter(is_new).filter(|it| it.producer.tcp_port != 0);
        if let Some(record) = nsqd {
            self.client_addresses = client_addresses(&record.producer, member.address);
            self.record = Some(Arc::clone(record));
        }
        if member.state != MemberState::Down && !self.client_addresses.is_empty() {
            self.last = self.last + now.since(self.last).saturating_sub(UNNOTICED_MAX);
        }
    }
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
        let uptimes = members.iter().map(|member| {
            let known = before.remove(&member.address).filter(|it| it.node == member.node);
            let mut uptime = known.unwrap_or_else(|| Uptime::new(member.node, now));
            uptime.update(member, now);
            (member.address, uptime)
        });
        self.0 = uptimes.collect();
        if members.iter().all(|member| member.state != MemberState::Down) {
            return Vec::new();
        }

        let mut oldest_at: BTreeMap<&str, Moment> = BTreeMap::new();
        let running = members.iter().filter(|member| member.state != MemberState::Down);
        for uptime in running.filter_map(|member| self.0.get(&member.address)) {
            for client_address in &uptime.client_addresses {
                let oldest = oldest_at.entry(client_address).or_insert(uptime.first);
                *oldest = uptime.first.min(*oldest);
            }
        }
        let down = members.iter().filter(|member| member.state == MemberState::Down);
        let replaced = down.filter_map(|member| {
            let uptime = self.0.get(&member.address)?;
            let mut starts = uptime.client_addresses.iter().filter_map(|it| oldest_at.get(&**it));
            starts.any(|start| *start > uptime.last).then_some(member.node)
        });
        replaced.collect()
    }
}

/// The addresses by which a successor is recognised. If a node announces only the IP address of its
/// machine, its hostname counts too: a pod that is replaced keeps that, and gets another address.
fn client_addresses(nsqd: &Producer, gossip_address: SocketAddr) -> Vec<String> {
    let mut addresses = vec![nsqd.address()];
    let ip = gossip_address.ip();
    if nsqd.broadcast_address.parse() == Ok(ip) && !ip.is_loopback() && !nsqd.hostname.is_empty() {
        addresses.push(format!("{}:{}", nsqd.hostname, nsqd.tcp_port));
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u16, state: MemberState) -> Member {
        let producer =
            Producer { broadcast_address: "mq".to_owned(), tcp_port: 4150, ..Default::default() };
        let record = ProducerRecord {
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

    /// A member that announces its IP address.
    fn pod(id: u8, hostname: &str, state: MemberState) -> Member {
        let mut member = member(id.into(), state);
        member.address.set_ip([10, 0, 0, id].into());
        let record = std::sync::Arc::make_mut(member.record.as_mut().unwrap());
        let broadcast_address = member.address.ip().to_string();
        let hostname = hostname.to_owned();
        let producer = Producer::clone(&record.producer);
        record.producer = Producer { broadcast_address, hostname, ..producer }.into();
        member
    }

    #[test]
    fn a_pod_with_the_same_name_and_another_ip_address_is_a_successor() {
        let at = |second| Moment::default() + Duration::from_secs(second);
        for (hostname, replaced) in [("nsqd-0", vec![NodeId(1)]), ("nsqd-1", vec![])] {
            let mut uptimes = Uptimes::default();
            uptimes.replaced(&[pod(1, "nsqd-0", MemberState::Alive)], at(0));
            let members =
                [pod(1, "nsqd-0", MemberState::Down), pod(2, hostname, MemberState::Alive)];
            assert_eq!(uptimes.replaced(&members, at(10)), replaced);
        }
    }
}
