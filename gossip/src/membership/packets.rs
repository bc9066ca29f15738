//! Packets of the failure detector.

use std::net::SocketAddr;

use foca::{Codec as _, Header, Member, Message};
use grapevine_protocol::Moment;

use super::Membership;
use super::effects::{SWIM_BYTES_MAX, log_refusal};
use super::guard::{SwimRefusal, decode_members};
use crate::codec::SwimCodec;
use crate::identity::Identity;
use crate::message::split_swim;

/// At this many queued broadcasts about members, new ones from packets are applied but not passed
/// on. Such a queue takes a second, and comparing views is faster.
const PASSED_ON_MAX: usize = 96;

impl Membership {
    /// Handles a packet of the failure detector that came from `from`.
    ///
    /// # Errors
    ///
    /// [`SwimRefusal`] if the packet is dropped.
    pub fn handle_swim(
        &mut self,
        now: Moment,
        from: SocketAddr,
        packet: &[u8],
    ) -> Result<(), SwimRefusal> {
        self.effects.advance(now);
        if self.has_left {
            return Ok(());
        }
        if packet.len() > SWIM_BYTES_MAX {
            return Err(SwimRefusal::Malformed);
        }
        let (mut header, members) = split_swim(packet).ok_or(SwimRefusal::Malformed)?;
        let is_stranger = self.is_stranger(&header.src);
        if header.message == Message::TurnUndead {
            self.paths.forget(header.src.node); // a member that says this has got a datagram
        }
        if let Some(reason) = self.refusal(from, &header, is_stranger, members) {
            return Err(reason);
        }
        let sent_before = self.effects.sends.len();
        self.effects.has_received = false;
        let is_full = !is_stranger && self.foca.updates_backlog() >= PASSED_ON_MAX;
        let (reports, updates): (Vec<_>, Vec<_>) = decode_members(members)
            .partition(|member| self.is_death_report(header.src.node, member));
        let is_readdressed = self.readdress(&mut header);
        let result = if is_full {
            self.foca.handle_data(&encode(&header, &[]), &mut self.effects)
        } else if is_readdressed || !reports.is_empty() {
            self.foca.handle_data(&encode(&header, &updates), &mut self.effects)
        } else {
            self.foca.handle_data(packet, &mut self.effects)
        };
        if is_stranger {
            let sends = &mut self.effects.sends;
            self.effects.limited_replies +=
                limit_replies(sends, sent_before, header.src.addr, packet.len());
        }
        self.after_foca();
        // Like foca, ignores a sender that is down.
        let is_member = self.active.get(&header.src.node) == Some(&header.src);
        if self.effects.has_received && is_member && result.is_ok() {
            if is_full {
                self.apply_silently(&updates);
            }
            self.handle_sign_of_life(&header);
            self.update_checks(header.src.node, &updates, &reports);
        }
        match result {
            Ok(()) => Ok(()),
            Err(foca::Error::DataFromOurselves | foca::Error::IndirectForOurselves) => Ok(()),
            Err(_) => Err(SwimRefusal::Malformed),
        }
    }

    /// Redirects a ping for an earlier identity of this process to the present one. Otherwise foca
    /// would drop the ping, and a node that has missed the renewal would find this one dead.
    fn readdress(&self, header: &mut Header<Identity>) -> bool {
        let me = self.me();
        let is_ping = matches!(header.message, Message::Ping(_) | Message::IndirectPing { .. });
        let is_earlier = header.dst.renew < me.renew;
        let is_mine = Identity { renew: me.renew, ..header.dst } == me;
        if is_ping && is_earlier && is_mine {
            header.dst = me;
        }
        is_ping && is_earlier && is_mine
    }

    /// Applies `members` without passing them on.
    fn apply_silently(&mut self, members: &[Member<Identity>]) {
        let applied = self.foca.apply_many(members.iter().cloned(), false, &mut self.effects);
        log_refusal("membership updates", applied);
        self.after_foca();
    }
}

/// Encodes a packet as foca does.
pub(super) fn encode(header: &Header<Identity>, members: &[Member<Identity>]) -> Vec<u8> {
    const FITS: &str = "a vector has room, and the codec's buffer fits each header and member";
    let mut packet = Vec::new();
    SwimCodec.encode_header(header, &mut packet).expect(FITS);
    if !members.is_empty() {
        let count = u16::try_from(members.len()).expect("these come from one packet");
        packet.extend(count.to_be_bytes());
        for member in members {
            SwimCodec.encode_member(member, &mut packet).expect(FITS);
        }
    }
    packet
}

/// Packets to send, each with its destination, in order.
pub type Packets = Vec<(SocketAddr, Vec<u8>)>;

impl Membership {
    /// Takes the packets to send, in order.
    pub fn take_sends(&mut self) -> Packets {
        self.effects.ping = None;
        std::mem::take(&mut self.effects.sends)
    }

    /// Sends a packet that foca has not asked for.
    pub(super) fn send_packet(
        &mut self,
        dst: Identity,
        message: Message<Identity>,
        members: &[Member<Identity>],
    ) {
        let src = self.me();
        let src_incarnation = self.effects.incarnation;
        let packet = encode(&Header { src, src_incarnation, dst, message }, members);
        self.effects.sends.push((dst.addr, packet));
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

/// Limits packets to a stranger at `to` to `bytes_max` bytes each, from the index `first` on.
/// Cuts off the members in a packet, and drops packets that are still too long. Returns the number
/// of packets that were too long.
pub(super) fn limit_replies(
    packets: &mut Packets,
    first: usize,
    to: SocketAddr,
    bytes_max: usize,
) -> u64 {
    let mut at = 0;
    let mut limited_replies = 0;
    packets.retain_mut(|(addr, packet)| {
        at += 1;
        if at <= first || *addr != to || packet.len() <= bytes_max {
            return true;
        }
        sometimes!("reply_curbed");
        limited_replies += 1;
        let members_bytes = split_swim(packet).map_or(0, |(_, members)| members.len());
        packet.truncate(packet.len() - members_bytes);
        packet.len() <= bytes_max
    });
    limited_replies
}
