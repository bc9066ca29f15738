//! Datagrams: broadcasts, digests, pulls, change requests and leaving.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;
use rand::seq::SliceRandom;

use super::batch::{Batch, Update, deltas_bytes_max, ops_bytes_max};
use super::keys::Origin;
use super::{Cluster, ClusterEvent, Output};
use crate::NodeId;
use crate::broadcast_queue::{DATAGRAMS_PER_ROUND_MAX, DueBroadcast, FANOUT};
use crate::codec::{decode_datagram, encode};
use crate::envelope::{HEADER_BYTES, OpenError, Sender, TAG_BYTES, claimed_sender};
use crate::identity::{Identity, is_epoch_jump};
use crate::membership::SwimRefusal;
use crate::message::{Ask, DATAGRAM_BYTES_MAX, DELTA_OPS_MAX, Datagram, Head, Message, OwnedDelta};
use crate::node_state::{Applied, Snapshot};

/// Maximum number of writes to send by datagram: about four datagrams. More writes go by stream.
const DATAGRAM_OPS_MAX: usize = 4 * DELTA_OPS_MAX;

/// Bytes of IP, UDP, envelope and authentication tag around a datagram's body, for the budget.
const DATAGRAM_OVERHEAD: usize = 28 + HEADER_BYTES + TAG_BYTES;

/// How far a node state goes. A later epoch is newer than any version of an earlier one.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Version {
    pub(super) epoch: u64,
    pub(super) ver: u64,
}

impl Cluster {
    pub(super) fn handle_datagram(&mut self, now: Moment, from: SocketAddr, bytes: &[u8]) {
        mutant!(ReadsPastDatagramEnd, assert!(bytes.len() > HEADER_BYTES));
        if self.is_stopped {
            return;
        }
        *self.counters.entry("datagrams_in").or_default() += 1;
        if bytes.len() > DATAGRAM_BYTES_MAX {
            return self.count("dropped_too_large");
        }
        // Limit strangers first, because opening an encrypted datagram takes microseconds.
        let is_encrypted = self.envelopes.has_keys();
        if is_encrypted && !self.admits(now, from, claimed_sender(bytes)) {
            return;
        }
        let (sender, body) = match self.envelopes.open_datagram(self.membership.me().addr, bytes) {
            Ok(opened) => opened,
            Err(error) => {
                self.log_other_version(bytes);
                return self.refuse_envelope(now, Origin::Datagram(from), bytes, error);
            }
        };
        if !is_encrypted && !self.admits(now, from, Some(sender)) {
            return;
        }
        if self.is_older_process(sender.node, sender.epoch) {
            return self.count(OpenError::Version.counter());
        }
        let is_member = self.membership.active().contains_key(&sender.node);
        let Ok(Datagram { swim, message }) = decode_datagram(&body) else {
            return self.count("dropped_malformed");
        };
        if !swim.is_empty()
            && let Err(reason) = self.membership.handle_swim(now, from, swim)
        {
            self.refuse_swim(now, sender, reason);
        }
        // This packet may have made the sender a member. Do not answer its message: the answer
        // could be larger than the question.
        if let Some(message) = message
            && (is_member || swim.is_empty())
        {
            self.handle_message_from(now, sender, message);
        }
    }

    /// Whether to accept a datagram from `from`. Senders that are not members have a rate limit.
    fn admits(&mut self, now: Moment, from: SocketAddr, sender: Option<Sender>) -> bool {
        let active = self.membership.active();
        let is_member = sender.is_some_and(|sender| active.contains_key(&sender.node));
        let is_admitted = is_member || self.strangers.admits(from, now);
        if !is_admitted {
            sometimes!("flood_refused");
            self.count("dropped_flood");
        }
        is_admitted
    }

    /// Counts a refused packet of the failure detector.
    #[cold]
    fn refuse_swim(&mut self, now: Moment, sender: Sender, reason: SwimRefusal) {
        self.count("dropped_swim");
        self.count(reason.counter());
        let peer = self.membership.active().get(&sender.node).copied();
        // Renewals did not help: the peer may know a greater epoch for this node or its address.
        // Compare by stream, before this node suspects members that do not answer it.
        if reason == SwimRefusal::NoRenewalLeft
            && let Some(peer) = peer
        {
            self.views_differ(now, peer);
        }
    }

    /// Handles a message from the sender that the envelope names.
    pub(super) fn handle_message_from(&mut self, now: Moment, sender: Sender, message: Message) {
        if !message.is_bounded() {
            return self.count("dropped_too_many");
        }
        let peer = self.membership.active().get(&sender.node).copied();
        // Answer to the address in the list of members, never to an address in a packet.
        match (peer, message) {
            (Some(peer), message) if peer.epoch == sender.epoch => {
                self.handle_message(now, peer, message)
            }
            // A node that leaves also spreads that it is down, and that may arrive first. If all
            // members dropped its message, they would take its stop for a death.
            (None, Message::Leave(_)) if self.membership.is_down(sender.node, sender.epoch) => {
                self.learn_left(now, sender.node, sender.epoch)
            }
            (Some(_) | None, _) => {
                self.count("dropped_not_a_member");
                sometimes!("stranger_refused");
            }
        }
    }

    fn handle_message(&mut self, now: Moment, peer: Identity, message: Message) {
        match message {
            Message::Deltas(deltas) => {
                for owned in deltas {
                    self.take_delta(now, peer.node, &owned, true);
                }
            }
            Message::Heads { heads, bucket_count, asks } => {
                self.compare_heads(now, peer, &heads, usize::from(bucket_count), &asks);
            }
            Message::Pull(asks) => {
                self.offer(now, peer.addr, &asks);
                if buggify!("pull_answered_twice", self.boot.seed, now.0) {
                    self.offer(now, peer.addr, &asks);
                }
            }
            Message::Digest { view, buckets, cluster } => {
                self.share_id(now, peer.node, cluster);
                let values: Vec<u32> = buckets.into_iter().map(u32::from_le_bytes).collect();
                self.compare_digest(now, peer, view, &values);
            }
            Message::Leave(identity) => {
                if identity.node == peer.node {
                    self.learn_left(now, identity.node, identity.epoch);
                }
            }
            Message::AskAnnouncements { members, with_down } => {
                self.answer_with_announcements(now, peer, &members, with_down);
            }
            Message::Announcements(all) => self.membership.take_announcements(now, &all),
            Message::SilentMembers(all) => self.note_missing(now, &all),
            Message::AwaitsSeed => self.id_state.postpone_draw(now),
            Message::AskSeedNames => self.answer_with_seed_names(now, peer),
            Message::SeedNames(names) => self.take_seed_names(peer, names),
            Message::AskNewName => self.answer_with_new_name(now, peer),
            Message::NewName { millis } => {
                self.seeds.note_new_name(now, Duration::from_millis(millis.into()));
            }
            Message::LookupNotes(notes) => self.receive_lookup_notes(notes),
            Message::ChangeRequest(change_request) => {
                let before = self.catalogue.own().ver;
                if self.catalogue.fulfil(&change_request, now) {
                    sometimes!("wish_carried_out");
                } else if change_request.owner != self.boot.node && change_request.is_deletion() {
                    self.catalogue.apply_relayed(change_request, now);
                }
                self.own_changed(before, now);
            }
        }
    }

    /// Applies a delta of another owner's node state. With `passes_on`, also broadcasts it.
    pub(super) fn take_delta(
        &mut self,
        now: Moment,
        peer: NodeId,
        owned: &OwnedDelta,
        passes_on: bool,
    ) {
        let OwnedDelta { owner, delta } = owned;
        if !self.accepts(now, *owner, delta.epoch, delta.to) {
            return;
        }
        let before = self.head_of(*owner);
        if before.epoch == delta.epoch && before.ver >= delta.to {
            return;
        }
        match self.catalogue.apply_delta(*owner, delta) {
            Applied::Stale if delta.epoch < before.epoch => {
                sometimes!("stale_epoch_dropped");
                self.count("stale_epoch_dropped");
            }
            Applied::Stale => {}
            Applied::Gap { .. } => {
                self.count("gap");
                sometimes!("gap");
                self.pull(now, peer, *owner, delta.epoch, delta.to);
            }
            Applied::Invalid => self.count("dropped_invalid_delta"),
            Applied::Changed(_) => self.advanced(now, peer, *owner, before, passes_on),
        }
    }

    /// Applies a snapshot of another owner's node state.
    pub(super) fn take_snapshot(
        &mut self,
        now: Moment,
        peer: NodeId,
        owner: NodeId,
        snapshot: &Snapshot,
        passes_on: bool,
    ) {
        if !self.accepts(now, owner, snapshot.epoch, snapshot.ver) {
            return;
        }
        let before = self.head_of(owner);
        match self.catalogue.apply_snapshot(owner, snapshot) {
            Applied::Stale | Applied::Gap { .. } => {}
            Applied::Invalid => self.count("dropped_invalid_snapshot"),
            Applied::Changed(_) => {
                self.count("snapshot_applied");
                sometimes!("snapshot_applied");
                if snapshot.epoch == before.epoch {
                    sometimes!("snapshot_merged");
                }
                self.advanced(now, peer, owner, before, passes_on);
            }
        }
    }

    /// Broadcasts a remote state's writes since `before`, and ends or continues its pull.
    fn advanced(
        &mut self,
        now: Moment,
        peer: NodeId,
        owner: NodeId,
        before: Version,
        passes_on: bool,
    ) {
        let Version { epoch, ver } = self.head_of(owner);
        if passes_on {
            let from = if before.epoch == epoch { before.ver } else { 0 };
            self.broadcast_queue.add(
                owner,
                from,
                Some(peer),
                now + self.boot.timings.broadcast_delay,
            );
        }
        if let Some(pull) = self.pulls.wanted(owner) {
            if peer != owner && self.pulls.was_retried(owner) {
                sometimes!("pull_answered_by_another");
            }
            if (epoch, ver) >= (pull.epoch, pull.ver) {
                self.pulls.remove(owner);
            } else if !pull.by_stream {
                self.pulls.remove(owner);
                self.pull(now, peer, owner, pull.epoch, pull.ver);
            }
        }
    }

    /// Whether to accept a delta or snapshot of `owner`, which must be active in this epoch or an
    /// earlier one. Those of this node's own state are never accepted.
    pub(super) fn accepts(&mut self, now: Moment, owner: NodeId, epoch: u64, ver: u64) -> bool {
        mutant!(AcceptsStateOfNonMembers, return owner != self.boot.node);
        if owner == self.boot.node {
            self.check_duplicate_id(now, epoch, ver);
            return false;
        }
        let known = self.membership.active().get(&owner).map(|id| id.epoch);
        let is_accepted = known.is_some_and(|known| epoch >= known && !is_epoch_jump(epoch, known));
        if !is_accepted {
            self.count("ignored_owner_not_active");
            sometimes!("owner_not_active_ignored");
        }
        is_accepted
    }

    /// Epoch and version of `owner`'s node state here; zeros if there is none.
    pub(super) fn head_of(&self, owner: NodeId) -> Version {
        self.catalogue
            .node_state(owner)
            .map_or_else(Version::default, |state| Version { epoch: state.epoch, ver: state.ver })
    }

    /// Sends the writes that `wanted` asks for. If there are too many for datagrams, sends
    /// only the head; the receiver then asks by stream.
    pub(super) fn offer(&mut self, now: Moment, to: SocketAddr, wanted: &[Ask]) {
        let mut batch = Batch::default();
        let bytes_max = self.delta_bytes_max(now);
        for &Ask { owner, epoch, have } in wanted {
            let serves = owner == self.boot.node || self.membership.active().contains_key(&owner);
            let Some(node_state) = self.catalogue.node_state(owner).filter(|_| serves) else {
                continue;
            };
            let have = if node_state.epoch == epoch { have } else { 0 };
            if node_state.epoch < epoch || node_state.ver <= have {
                continue;
            }
            let is_small = node_state.ops_since(have, DATAGRAM_OPS_MAX + 1) <= DATAGRAM_OPS_MAX;
            let delta = node_state.delta_since(have, DELTA_OPS_MAX, bytes_max).filter(|_| is_small);
            let is_added =
                delta.is_some_and(|delta| batch.add(Update::Delta(OwnedDelta { owner, delta })));
            if !is_added {
                let epoch = node_state.epoch;
                let ver = node_state.ver;
                batch.add(Update::Head(Head { owner, epoch, ver, by_stream: true }));
            }
        }
        for message in batch.messages() {
            self.send(to, message);
        }
    }

    /// Counts a member that is down as one that has left. Other nodes learn that when they compare
    /// their members. Returns `false` if `node` is not down.
    pub fn forget(&mut self, now: Moment, node: NodeId) -> bool {
        let down = self.membership.down().into_iter().filter(|id| id.node == node);
        let down = down.chain(self.membership.absences().last_process(node));
        let Some(epoch) = down.map(|id| id.epoch).max() else { return false };
        self.learn_left(now, node, epoch);
        self.after_input(now);
        true
    }

    /// Records that `node` left in `epoch`, and deletes its node state.
    pub(super) fn learn_left(&mut self, now: Moment, node: NodeId, epoch: u64) {
        // A false, very high epoch would keep the node out permanently.
        let known = self.membership.active().get(&node).map_or(0, |id| id.epoch);
        if is_epoch_jump(epoch, known) {
            sometimes!("epoch_jump_refused");
            return self.count("dropped_epoch_jump");
        }
        if self.membership.mark_left(now, node, epoch) {
            // A later process may be down by now. Its state stays, like that of any dead member.
            let is_later = self.catalogue.node_state(node).is_some_and(|it| it.epoch > epoch);
            if !is_later && self.membership.active().get(&node).is_none_or(|id| id.epoch <= epoch) {
                self.catalogue.forget(node);
            }
            self.event(ClusterEvent::MemberLeft(node));
        }
    }

    /// Maximum bytes of writes in one datagram.
    fn delta_bytes_max(&self, now: Moment) -> usize {
        let is_small = buggify!("small_deltas", self.boot.seed, now.0);
        ops_bytes_max() / if is_small { 10 } else { 1 }
    }

    /// Sends one round of broadcasts to a few members.
    pub(super) fn broadcast_round(&mut self, now: Moment) {
        let receivers = self.some_members(FANOUT);
        if receivers.is_empty() || self.membership.has_left() {
            return self.broadcast_queue.clear();
        }
        let members = self.membership.active().len() + 1;
        let members = self.broadcast_cluster_size(now, members);
        let parts = self.parts(now, self.broadcast_queue.round(members));
        for (at, receiver) in receivers.iter().enumerate() {
            // The last round may have fewer receivers. Skip the owner and the sender of a
            // broadcast.
            let is_for = |broadcast: &DueBroadcast| {
                broadcast.receivers > at && !broadcast.is_known_to(receiver.node)
            };
            let mut batch = Batch::default();
            for (_, part) in parts.iter().filter(|(broadcast, _)| is_for(broadcast)) {
                part.clone().map(|part| batch.add(part));
            }
            if buggify!("rumour_not_told", self.boot.seed, now.0, receiver.node.0) {
                continue;
            }
            let messages = batch.messages().into_iter().map(Some);
            let bodies: Vec<Vec<u8>> =
                messages.map(|message| encode(&Datagram { swim: &[], message })).collect();
            let bytes = bodies.iter().map(|body| body.len() + DATAGRAM_OVERHEAD).sum();
            if self.broadcast_queue.spend(bytes, now) {
                for body in &bodies {
                    self.send_body(receiver.addr, body);
                }
            } else {
                sometimes!("budget_exhausted");
            }
        }
        let sent: Vec<DueBroadcast> = parts.iter().map(|&(broadcast, _)| broadcast).collect();
        self.broadcast_queue.sent(&sent, members, now, self.boot.timings.broadcast_period);
    }

    /// Returns the writes or the head to send for each broadcast that fits into this round. The
    /// other broadcasts wait for the next round. `None`: the node state has no newer writes.
    fn parts(
        &self,
        now: Moment,
        broadcasts: Vec<DueBroadcast>,
    ) -> Vec<(DueBroadcast, Option<Update>)> {
        let bytes_max = self.delta_bytes_max(now);
        let mut room = DATAGRAMS_PER_ROUND_MAX * deltas_bytes_max();
        let mut parts = Vec::new();
        for broadcast in broadcasts {
            let part = self.part(broadcast, bytes_max);
            let Some(left) = room.checked_sub(part.as_ref().map_or(0, Update::size)) else { break };
            room = left;
            parts.push((broadcast, part));
        }
        parts
    }

    /// Returns the writes if they fit into a datagram, otherwise the head.
    fn part(&self, broadcast: DueBroadcast, bytes_max: usize) -> Option<Update> {
        let DueBroadcast { owner, from, .. } = broadcast;
        let node_state = self.catalogue.node_state(owner)?;
        if node_state.ver <= from {
            return None;
        }
        let delta = node_state.delta_since(from, DELTA_OPS_MAX, bytes_max);
        let part = delta.filter(|delta| delta.to == node_state.ver);
        let part = part.map(|delta| Update::Delta(OwnedDelta { owner, delta }));
        Some(part.filter(|part| part.size() <= deltas_bytes_max()).unwrap_or_else(|| {
            sometimes!("rumour_by_head");
            let by_stream = node_state.ops_since(from, DATAGRAM_OPS_MAX + 1) > DATAGRAM_OPS_MAX;
            let epoch = node_state.epoch;
            let ver = node_state.ver;
            Update::Head(Head { owner, epoch, ver, by_stream })
        }))
    }

    /// Up to `count` different active members, at random.
    pub(super) fn some_members(&mut self, count: usize) -> Vec<Identity> {
        mutant!(
            SeedsRngPerProcess,
            self.rng =
                rand::SeedableRng::seed_from_u64(grapevine_hooks::mutant::seed_of_the_process())
        );
        let mut members: Vec<Identity> = self.membership.active().values().copied().collect();
        members.partial_shuffle(&mut self.rng, count).0.to_vec()
    }

    /// Sends a message.
    pub(super) fn send(&mut self, to: SocketAddr, message: Message) {
        self.send_body(to, &encode(&Datagram { swim: &[], message: Some(message) }));
    }

    /// Sends a packet of the failure detector.
    pub(super) fn send_swim(&mut self, to: SocketAddr, packet: &[u8]) {
        self.send_body(to, &encode(&Datagram { swim: packet, message: None }));
    }

    /// Sends a probe and a message, in one datagram if they fit.
    pub(super) fn send_ping_with(&mut self, to: SocketAddr, ping: &[u8], message: Message) {
        let both = Datagram { swim: ping, message: Some(message) };
        let body = encode(&both);
        let tag_bytes = if self.envelopes.has_keys() { TAG_BYTES } else { 0 };
        if HEADER_BYTES + body.len() + tag_bytes <= DATAGRAM_BYTES_MAX {
            return self.send_body(to, &body);
        }
        self.send_swim(to, ping);
        self.send_body(to, &encode(&Datagram { swim: &[], ..both }));
    }

    /// Sends the encoding of a [`Datagram`].
    pub(super) fn send_body(&mut self, to: SocketAddr, body: &[u8]) {
        if !self.is_stopped {
            let bytes = self.envelopes.wrap_datagram(self.membership.me().process(), to, body);
            self.outputs.push_back(Output::Datagram { to, bytes });
        }
    }
}
