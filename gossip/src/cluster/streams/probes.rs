//! Short streams that only ask who answers at an address: a silent member's, or a seed's.
//!
//! To the other end such a stream is a pull that asks for nothing. It names no other member,
//! because the address may have gone to another cluster, which would then merge with this one.

use std::net::SocketAddr;

use grapevine_protocol::Moment;

use super::{Conn, Role};
use crate::NodeId;
use crate::cluster::Cluster;
use crate::identity::Identity;
use crate::message::{Liveness, MemberState};

/// Which call to a silent member a stream is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::cluster) enum ProbeAttempt {
    /// The call after a ping that got no answer.
    First,
    /// A second call, after the first connection was refused.
    Confirmation,
}

impl Cluster {
    /// Checks a member at once, because another connection to it has ended. If its process is gone,
    /// that is known after a ping and two refused connections.
    pub fn check_member(&mut self, now: Moment, node: NodeId) {
        self.membership.check_member(now, node);
        self.after_input(now);
    }

    /// The members that are down because their port has refused connections.
    pub fn crashed_members(&self) -> Vec<NodeId> {
        if self.crashed.is_empty() {
            return Vec::new();
        }
        let down = self.membership.down().into_iter();
        down.filter(|identity| self.crashed.contains(identity)).map(|it| it.node).collect()
    }

    /// Calls a member that did not answer a ping. A hello means that it is alive, and a refused
    /// connection that its process is gone.
    pub(in crate::cluster) fn probe_by_stream(
        &mut self,
        now: Moment,
        identity: Identity,
        attempt: ProbeAttempt,
    ) {
        let is_current = self.membership.active().get(&identity.node) == Some(&identity);
        let is_open = self.streams.conns.values().any(
            |conn| matches!(conn.role, Role::Probe { identity: probed, .. } if probed == identity),
        );
        let conn = Conn::new(Role::Probe { identity, attempt }, identity.addr, now);
        if is_open || is_current && self.open(conn) {
            self.membership.note_call(&identity);
        } else {
            self.membership.forget_refused_connection(&identity);
        }
    }

    /// Asks which node answers at the address of a seed.
    pub(in crate::cluster) fn ask_seed(&mut self, now: Moment, addr: SocketAddr) {
        if !self.open(Conn::new(Role::SeedProbe, addr, now)) {
            self.try_next_seed(now);
        }
    }

    /// Takes the hello that answers a probe of `probed`. Returns whether it is that member's.
    pub(super) fn take_probe_hello(
        &mut self,
        now: Moment,
        probed: Identity,
        identity: Identity,
    ) -> bool {
        if (Identity { renew: probed.renew, ..identity }) != probed {
            return false;
        }
        if identity.renew > probed.renew {
            let renewed = MemberState { identity, incarnation: 0, liveness: Liveness::Alive };
            self.membership.apply(now, &[renewed], true);
        }
        self.membership.answered_by_stream(now, identity);
        true
    }

    /// Handles a probe of `identity` that has ended, or could not be opened.
    pub(super) fn probe_closed(
        &mut self,
        now: Moment,
        identity: Identity,
        attempt: ProbeAttempt,
        is_refused: bool,
    ) {
        // One refused connection proves no death. It needs another node's report, or a second
        // refusal with no sign of life in between.
        let is_reported = self.membership.is_reported_dead(&identity);
        if is_refused && attempt == ProbeAttempt::First && !is_reported {
            return self.confirm_later(now, identity);
        }
        let is_unheard = is_reported || self.membership.has_refused_connection(&identity);
        self.membership.forget_refused_connection(&identity);
        if !is_refused || self.membership.active().get(&identity.node) != Some(&identity) {
            return;
        }
        if !is_unheard {
            return self.count("refusals_outvoted");
        }
        self.count("members_refused");
        sometimes!("refusal_confirmed");
        self.membership.declare_down(now, identity);
        self.crashed.insert(identity);
        let down = self.membership.down();
        self.crashed.retain(|crashed| down.contains(crashed));
        if !is_reported {
            self.membership.sample();
        }
    }
}
