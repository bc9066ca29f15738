//! Packets of the failure detector.

use std::net::SocketAddr;

use foca::{Codec as _, Header, Member, Message, State};
use grapevine_protocol::Moment;

use super::Membership;
use super::effects::{SWIM_BYTES_MAX, log_refusal};
use super::guard::told;
use crate::codec::SwimCodec;
use crate::identity::Identity;
use crate::message::split_swim;

/// At this many queued rumours about members, new ones from packets are applied but not passed on.
/// Such a queue takes a second, and comparing views is faster.
const PASSED_ON_MAX: usize = 96;

impl Membership {
    /// Handles a packet of the failure detector that came from `from`.
    ///
    /// # Errors
    ///
    /// The reason for a refusal, as the name of a counter.
    pub fn handle_swim(
        &mut self,
        now: Moment,
        from: SocketAddr,
        packet: &[u8],
    ) -> Result<(), &'static str> {
        self.effects.advance(now);
        if self.has_left {
            return Ok(());
        }
        if packet.len() > SWIM_BYTES_MAX {
            return Err("dropped_swim_malformed");
        }
        let (header, members) = split_swim(packet).ok_or("dropped_swim_malformed")?;
        let is_stranger = self.is_stranger(&header.src);
        if let Some(reason) = self.refusal(from, &header, is_stranger, members) {
            return Err(reason);
        }
        let sent_before = self.effects.sends.len();
        self.effects.has_received = false;
        let is_full = !is_stranger && self.foca.updates_backlog() >= PASSED_ON_MAX;
        let result = if is_full {
            let without_members = &packet[..packet.len() - members.len()];
            self.foca.handle_data(without_members, &mut self.effects)
        } else {
            self.foca.handle_data(packet, &mut self.effects)
        };
        if is_stranger {
            let curbs = (header.src.addr, packet.len());
            self.effects.curbed += curb(&mut self.effects.sends, sent_before, curbs);
        }
        self.after_foca();
        if is_full && result.is_ok() {
            self.believe(&header.src, told(members).collect());
        }
        match result {
            Ok(()) => Ok(()),
            Err(foca::Error::DataFromOurselves | foca::Error::IndirectForOurselves) => Ok(()),
            Err(_) => Err("dropped_swim_malformed"),
        }
    }

    /// Applies what `teller` says of `members`, without passing it on. Like foca, ignores a teller
    /// that is down.
    fn believe(&mut self, teller: &Identity, members: Vec<Member<Identity>>) {
        if !self.effects.has_received || self.active.get(&teller.node) != Some(teller) {
            return;
        }
        let applied = self.foca.apply_many(members.into_iter(), false, &mut self.effects);
        log_refusal("news of members", applied);
        self.after_foca();
    }
}

/// Packets to send, each with its destination, in order.
pub type Packets = Vec<(SocketAddr, Vec<u8>)>;

impl Membership {
    /// Takes the packets to send, in order.
    pub fn take_sends(&mut self) -> Packets {
        self.effects.ping = None;
        std::mem::take(&mut self.effects.sends)
    }

    /// Sends a member the suspicion against it, if no rumour does.
    pub(super) fn tell_old_suspicion(&mut self, to: &Identity) {
        let mut members = self.foca.iter_members().filter(|_| self.foca.updates_backlog() == 0);
        let Some(member) = members.find(|it| it.id() == to && it.state() == State::Suspect) else {
            return;
        };
        let (src, src_incarnation) = (self.me(), self.effects.incarnation);
        let header = Header { src, src_incarnation, dst: *to, message: Message::Gossip };
        let mut packet = Vec::new();
        let encoded = SwimCodec.encode_header(&header, &mut packet).and_then(|()| {
            packet.extend(1_u16.to_be_bytes()); // the number of members
            SwimCodec.encode_member(member, &mut packet)
        });
        self.effects.sends.extend(encoded.ok().map(|()| (to.addr, packet)));
    }

    /// The active member that one of these packets probes, if there is one.
    pub(crate) fn probed(&self) -> Option<Identity> {
        let (_, to) = self.effects.ping?;
        (self.active.get(&to.node) == Some(&to)).then_some(to)
    }

    /// Takes the packet with that probe.
    pub(crate) fn take_ping(&mut self) -> Option<Vec<u8>> {
        let (at, _) = self.effects.ping.take()?;
        let sends = &mut self.effects.sends;
        (at < sends.len()).then(|| sends.remove(at).1)
    }
}

/// Limits packets to a stranger at `to` to `bytes_max` bytes each, except the first `kept` packets.
/// Cuts off the members in a packet, and drops packets that are still too long. Returns the number
/// of packets that were too long.
pub(super) fn curb(
    packets: &mut Packets,
    kept: usize,
    (to, bytes_max): (SocketAddr, usize),
) -> u64 {
    let (mut at, mut curbed) = (0, 0);
    packets.retain_mut(|(addr, packet)| {
        at += 1;
        if at <= kept || *addr != to || packet.len() <= bytes_max {
            return true;
        }
        sometimes!("reply_curbed");
        curbed += 1;
        let members_bytes = split_swim(packet).map_or(0, |(_, members)| members.len());
        packet.truncate(packet.len() - members_bytes);
        packet.len() <= bytes_max
    });
    curbed
}
