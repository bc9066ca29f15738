//! Ends the legs between a node and the members that it finds to be down or out of reach.

use grapevine_gateway::{MEMBERS_INTERVAL, SeenMember};
use grapevine_gossip::cluster::Cluster;
use grapevine_gossip::identity::Identity;
use grapevine_gossip::message::Liveness;
use grapevine_protocol::documents::MemberState;

use crate::broker::Brokers;
use crate::broker::gateways::{Command, MemberProcess};
use crate::world::{World, nanos};

impl World<'_> {
    /// Lets each node look at its members when that is due, and ends the legs of the lost ones.
    pub(super) fn end_legs_of_lost_members(&mut self, b: &mut Brokers) {
        for index in 0..self.nodes.len() {
            self.look_at_members(b, index);
        }

        let mut lost_gateways = Vec::new();
        let mut lost_nodes = Vec::new();
        let has_lost = |index: usize, process: MemberProcess| {
            self.nodes[index].is_up() && b.hosts[index].member_watch.lost().has_process(&process)
        };
        for (number, leg) in b.gateways.legs() {
            if has_lost(leg.to().node, leg.gateway_process()) {
                lost_gateways.push((number, leg.to().node));
            }
            if has_lost(leg.gateway(), leg.node_process()) {
                lost_nodes.push((number, leg.session()));
            }
        }

        // Each end decides by itself, and the other one hears of it only if the link works.
        for (leg, node) in lost_gateways {
            if b.clients.conns.values().any(|conn| conn.leg == Some(leg)) {
                self.close_at_node(b, leg, node);
            }
        }
        for (leg, key) in lost_nodes {
            let Some(session) = b.gateways.session(key) else { continue };
            if session.legs().contains(&leg) {
                session.lose_leg(leg);
                self.send_command(b, leg, Command::End);
                self.settle_if_running(b, key, Vec::new());
            }
        }
    }

    fn look_at_members(&self, b: &mut Brokers, index: usize) {
        let node = &self.nodes[index];
        let Some(cluster) = node.cluster.as_ref().filter(|_| node.is_up()) else { return };
        if !b.hosts[index].member_watch.is_due(self.now) {
            return;
        }
        let answers = |id| {
            self.index_of_id(id).is_some_and(|other| {
                let is_open = !self.nodes[other].is_powered_off && self.takes_connections(other);
                is_open && self.network.connects(index, other)
            })
        };
        let next_look = self.now + nanos(cluster.watch_period(MEMBERS_INTERVAL));
        let mut watch = std::mem::take(&mut b.hosts[index].member_watch);
        watch.look(|| self.seen_members(b, index, cluster), answers, self.now, next_look);
        b.hosts[index].member_watch = watch;
    }

    fn seen_members(
        &self,
        b: &Brokers,
        index: usize,
        cluster: &Cluster,
    ) -> Vec<SeenMember<MemberProcess>> {
        let seen = |identity: Identity, state| {
            let other = self.index_of_id(identity.node).filter(|other| *other != index);
            SeenMember {
                process: (identity.node, identity.epoch),
                machine: identity.addr.ip(),
                state,
                lacks_stream: other.is_some_and(|other| {
                    self.wants_stream(b, index, other) && !b.streams.is_open(index, other)
                }),
            }
        };
        let membership = cluster.membership();
        let active = membership.states().into_iter().filter_map(|member| match member.liveness {
            Liveness::Alive => Some(seen(member.identity, MemberState::Alive)),
            Liveness::Suspect => Some(seen(member.identity, MemberState::Suspect)),
            Liveness::Down => None,
        });
        let down = membership.down().into_iter().map(|identity| seen(identity, MemberState::Down));
        active.chain(down).collect()
    }
}
