//! Decides which packets of the failure detector are accepted.
//!
//! No sender has proved its identity, so the effect of an unknown sender is limited. Its packet
//! must come from the address that it claims, and cannot make this node call others. The reply has
//! no more bytes than the packet. A member's packet may come from another address, as behind NAT or
//! from hosts with several networks. The reply goes to the address in membership.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Buf;
use foca::{Codec, Header, Member, Message, State};

use super::{MEMBERS_MAX, Membership, RENEWALS_PER_MINUTE_MAX};
use crate::codec::SwimCodec;
use crate::identity::{Identity, is_epoch_jump};

/// Why a packet of the failure detector is dropped.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SwimRefusal {
    /// It is too long, or cannot be decoded.
    Malformed,
    /// It is one of foca's announcements, whose answer would be far larger.
    Announce,
    /// It says that this node is down, and the node has no renewal of its identity left.
    NoRenewalLeft,
    /// It belongs to an indirect probe, and comes from an unknown sender.
    StrangerRequest,
    /// It comes from an unknown sender, and not from the address that it claims.
    SpoofedSource,
    /// The sender's epoch is too far above the known one.
    EpochJump,
    /// It names a new member, and this node knows [`MEMBERS_MAX`] already.
    MembersFull,
}

impl SwimRefusal {
    /// The counter of packets that were dropped for this reason.
    pub const fn counter(self) -> &'static str {
        match self {
            Self::Malformed => "dropped_swim_malformed",
            Self::Announce => "dropped_announce",
            Self::NoRenewalLeft => "dropped_turn_undead",
            Self::StrangerRequest => "dropped_stranger_request",
            Self::SpoofedSource => "dropped_spoofed_source",
            Self::EpochJump => "dropped_epoch_jump",
            Self::MembersFull => "dropped_members_full",
        }
    }
}

impl Membership {
    /// Returns why foca must not see this packet, or `None` if the packet is accepted.
    pub(super) fn refusal(
        &self,
        from: SocketAddr,
        header: &Header<Identity>,
        is_stranger: bool,
        updates: &[u8],
    ) -> Option<SwimRefusal> {
        let src = &header.src;
        match header.message {
            Message::Announce => return Some(SwimRefusal::Announce),
            Message::TurnUndead if self.is_renewed_enough() => {
                sometimes!("renewal_refused");
                return Some(SwimRefusal::NoRenewalLeft);
            }
            Message::PingReq { .. }
            | Message::IndirectPing { .. }
            | Message::IndirectAck { .. }
            | Message::ForwardedAck { .. }
                if is_stranger =>
            {
                return Some(SwimRefusal::StrangerRequest);
            }
            _ => {}
        }
        if is_stranger && from != src.addr {
            return Some(SwimRefusal::SpoofedSource);
        }
        if self.is_epoch_jump(src) {
            return Some(SwimRefusal::EpochJump);
        }
        // Broadcasts can force a renewal too. Decodes them only while no renewal is left.
        if self.is_renewed_enough()
            && decode_members(updates).any(|member| self.may_not_renew_for(&member))
        {
            return Some(SwimRefusal::NoRenewalLeft);
        }
        let is_full = self.known_count() >= MEMBERS_MAX;
        (is_full && self.brings_new_members(src, updates)).then_some(SwimRefusal::MembersFull)
    }

    /// Whether no known member has the node id and address of `identity`.
    pub(super) fn is_stranger(&self, identity: &Identity) -> bool {
        let is_same = |known: &Identity| known.addr == identity.addr;
        !self.active.get(&identity.node).is_some_and(is_same)
            && !self
                .foca
                .iter_membership_state()
                .any(|member| member.id().node == identity.node && is_same(member.id()))
    }

    /// Whether the epoch is too far above the known epochs of the node to be accepted.
    pub(super) fn is_epoch_jump(&self, identity: &Identity) -> bool {
        // This check costs nothing, and every honest epoch passes it.
        is_epoch_jump(identity.epoch, 0)
            && self
                .foca
                .iter_membership_state()
                .filter(|member| member.id().node == identity.node)
                .map(|member| member.id().epoch)
                .chain(self.left.get(&identity.node).copied())
                .max()
                .is_some_and(|known| is_epoch_jump(identity.epoch, known))
    }

    /// Whether the own identity has no renewals left for a while.
    fn is_renewed_enough(&self) -> bool {
        self.renewals.len() >= RENEWALS_PER_MINUTE_MAX
    }

    /// Whether only a renewal could refute this update, and no renewal is left. Such an update says
    /// that this node is down, or suspected in the last possible incarnation.
    pub(super) fn may_not_renew_for(&self, member: &Member<Identity>) -> bool {
        let is_final = match member.state() {
            State::Down => true,
            State::Suspect => member.incarnation() == u16::MAX,
            State::Alive => false,
        };
        let is_refused = is_final && *member.id() == self.me() && self.is_renewed_enough();
        if is_refused {
            sometimes!("renewal_refused");
        }
        is_refused
    }

    /// Whether the sender or a member in `updates` is not known here.
    fn brings_new_members(&self, sender: &Identity, updates: &[u8]) -> bool {
        let known: BTreeSet<SocketAddr> =
            self.foca.iter_membership_state().map(|member| member.id().addr).collect();
        if !known.contains(&sender.addr) {
            return true;
        }
        decode_members(updates).any(|member| !known.contains(&member.id().addr))
    }
}

/// Decodes the members in a packet, up to the first that cannot be read.
pub(super) fn decode_members(mut updates: &[u8]) -> impl Iterator<Item = Member<Identity>> + '_ {
    let count = if updates.remaining() >= 2 { updates.get_u16() } else { 0 };
    (0..count).map_while(move |_| SwimCodec.decode_member(&mut updates).ok())
}
