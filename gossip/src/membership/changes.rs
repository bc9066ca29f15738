//! Turns foca's notifications into the set of active members, with one identity for each node.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use foca::{Identity as _, Member, State};
use grapevine_protocol::Moment;
use rustc_hash::{FxBuildHasher, FxHashMap};

use super::effects::{FocaEvent, log_refusal};
use super::{Change, Membership};
use crate::NodeId;
use crate::identity::Identity;
use crate::message::{Liveness, MemberState};

/// Up to this many states, a search for each among the members is quicker than a map.
pub(super) const STATES_FEW: usize = 4;

/// Most members to call early because they are alive elsewhere. One is called every two seconds.
const ALIVE_ELSEWHERE_MAX: usize = 16;

/// Up to this many deaths at once are no sign of a partition.
const DEATHS_FEW: usize = 8;

impl Membership {
    /// Records a renewal of the own identity.
    #[cold]
    pub(super) fn after_renewal(&mut self) {
        sometimes!("identity_renewed");
        self.renewals.push_back(self.effects.now);
        self.reconnect_foca();
    }

    /// The time of the last renewal, if it is recent.
    pub(crate) fn renewed_at(&self) -> Option<Moment> {
        self.renewals.back().copied()
    }

    /// Updates the active members after some came or went.
    #[inline(never)]
    pub(super) fn apply_events(&mut self) {
        self.view_hash.set(None);
        let events = std::mem::take(&mut self.effects.events);
        if self.apply_simple_events(&events) {
            return;
        }
        let mut changed: Vec<NodeId> = events.iter().flat_map(FocaEvent::nodes).collect();
        changed.sort_unstable();
        changed.dedup();
        let outdated = self.compare_active(&changed);
        // The node moved or left, so its old identity is marked as down.
        for old in outdated {
            sometimes!("member_moved");
            let down = std::iter::once(Member::down(old));
            log_refusal("moved member", self.foca.apply_many(down, true, &mut self.effects));
        }
    }

    /// Whether `states` come from the other side of a partition. Such states list this node as
    /// dead, or more than a quarter of the members that are alive here.
    ///
    /// The deaths in them only reflect the partition, so they are not worth a check. Each node
    /// would check its whole half when the two meet. A dead member does not answer here either.
    pub(super) fn is_across_partition(&self, states: &[MemberState]) -> bool {
        let me = self.me();
        let dead = states.iter().filter(|state| state.liveness == Liveness::Down);
        let mut alive_here = 0;
        for id in dead.map(|state| &state.identity) {
            if *id == me {
                return true;
            }
            alive_here += usize::from(self.active.get(&id.node) == Some(id));
        }
        alive_here > DEATHS_FEW.max(self.active.len() / 4)
    }

    /// Drops states that say nothing new: known members that are alive and refuted no suspicion.
    /// Nearly all states that come by stream are of this kind.
    pub(super) fn possible_updates<'a>(&self, states: &'a [MemberState]) -> Vec<&'a MemberState> {
        let may_be_new = |state: &&MemberState| {
            state.liveness != Liveness::Alive
                || state.incarnation != 0
                || self.active.get(&state.identity.node) != Some(&state.identity)
        };
        states.iter().filter(may_be_new).collect()
    }

    /// Updates `active` and `changes` as [`compare_active`](Self::compare_active) would, without
    /// reading all members. Works only if nodes with a single identity came or went. Otherwise
    /// returns false and changes nothing.
    pub(super) fn apply_simple_events(&mut self, events: &[FocaEvent]) -> bool {
        let came = events.iter().filter(|event| matches!(event, FocaEvent::Up(_))).count();
        let mut went = Vec::with_capacity(events.len() - came);
        let mut came = Vec::with_capacity(came);
        for event in events {
            match *event {
                FocaEvent::Up(id) => came.push(id),
                FocaEvent::Down(id) => went.push(id),
                FocaEvent::Renamed(..) => return false,
            }
        }
        came.sort_unstable_by_key(|id| id.node);
        went.sort_unstable_by_key(|id| id.node);
        let me = self.me().node;
        let is_twice = |pair: &[Identity]| pair[0].node == pair[1].node;
        let is_simple = |id: &Identity| {
            let is_left = self.left.get(&id.node).is_some_and(|&epoch| epoch >= id.epoch);
            id.node != me && !is_left && !self.active.contains_key(&id.node)
        };
        // foca has more members if a node has several identities, or another process has this
        // node's id.
        if self.foca.num_members() + went.len() != self.active.len() + came.len()
            || came.windows(2).chain(went.windows(2)).any(is_twice)
            || !came.iter().all(is_simple)
            || went.iter().any(|id| self.active.get(&id.node) != Some(id))
        {
            return false;
        }
        for id in went {
            self.active.remove(&id.node);
            self.active_hash ^= self.hash_of(&id);
            self.changes.push(Change::Down(id));
        }
        for id in came {
            self.active.insert(id.node, id);
            self.active_hash ^= self.hash_of(&id);
            self.absences.note_up(&id);
            self.changes.push(Change::Up(id));
        }
        debug_assert!(
            self.foca.iter_members().all(|it| self.active.get(&it.id().node) == Some(it.id())),
            "it is what all members say"
        );
        true
    }

    /// Updates `active` and `changes` with foca's members for the nodes in `changed`. Returns
    /// outdated identities: their nodes have a newer one, or have left.
    pub(super) fn compare_active(&mut self, changed: &[NodeId]) -> Vec<Identity> {
        let me = self.me();
        let is_concerned = |id: &Identity| match changed {
            [one] => id.node == *one,
            _ => changed.binary_search(&id.node).is_ok(),
        };
        let mut outdated = Vec::new();
        let mut newest: BTreeMap<NodeId, Identity> = BTreeMap::new();
        let mut others = Vec::new();
        for id in self.foca.iter_members().map(Member::id) {
            if id.node != me.node {
                if is_concerned(id) {
                    others.push(*id);
                }
            } else if id.epoch < me.epoch {
                outdated.push(*id);
            } else {
                self.changes.push(Change::DuplicateId(*id));
            }
        }
        for id in others {
            // The node renewed its identity before it left, and that update comes late.
            if self.left.get(&id.node).is_some_and(|&epoch| epoch >= id.epoch) {
                outdated.push(id);
                continue;
            }
            let newest = newest.entry(id.node).or_insert(id);
            if newest.rank() < id.rank() {
                outdated.push(std::mem::replace(newest, id));
            } else if newest.rank() > id.rank() {
                outdated.push(id);
            }
        }
        for node in changed.iter().filter(|node| !newest.contains_key(node)) {
            let Some(old) = self.active.get(node).copied() else { continue };
            let is_there = |id: &&Identity| id.addr == old.addr;
            let mut stay = self.active.values().filter(is_there).filter(|id| !is_concerned(id));
            let is_replaced = stay.next().is_some() || newest.values().any(|id| is_there(&id));
            self.changes.push(if is_replaced { Change::Replaced(old) } else { Change::Down(old) });
        }
        for node in changed.iter().filter(|node| !newest.contains_key(node)) {
            if let Some(old) = self.active.remove(node) {
                self.active_hash ^= self.hash_of(&old);
            }
        }
        for (node, id) in newest {
            let old = self.active.insert(node, id);
            if old != Some(id) {
                self.active_hash ^= self.hash_of(&id) ^ old.map_or(0, |old| self.hash_of(&old));
                self.absences.note_up(&id);
                self.changes.push(Change::Up(id));
            }
        }
        outdated
    }
}

/// Members by address, including dead ones; at least those that the updates are about.
///
/// foca searches all members for each update. Nearly all updates by stream are known already. In a
/// large cluster these searches would be most of the work.
pub(super) struct KnownMembers<'a>(Members<'a>);

enum Members<'a> {
    /// Only the members that the updates are about.
    Few(Vec<&'a Member<Identity>>),
    Many(FxHashMap<SocketAddr, &'a Member<Identity>>),
}

impl<'a> KnownMembers<'a> {
    pub(super) fn new(
        members: impl ExactSizeIterator<Item = &'a Member<Identity>>,
        states: &[&MemberState],
    ) -> Self {
        if states.len() > STATES_FEW {
            let mut map = FxHashMap::with_capacity_and_hasher(members.len(), FxBuildHasher);
            map.extend(members.map(|member| (member.id().addr, member)));
            return Self(Members::Many(map));
        }
        let is_named = |addr: &SocketAddr| states.iter().any(|state| state.identity.addr == *addr);
        Self(Members::Few(members.filter(|member| is_named(&member.id().addr)).collect()))
    }

    fn get(&self, addr: &SocketAddr) -> Option<&'a Member<Identity>> {
        match &self.0 {
            Members::Few(few) => few.iter().copied().find(|member| member.id().addr == *addr),
            Members::Many(many) => many.get(addr).copied(),
        }
    }

    pub(super) fn has(&self, addr: &SocketAddr) -> bool {
        self.get(addr).is_some()
    }

    /// Some members that are down here, and alive in `states`.
    pub(super) fn down_but_alive_in(&self, states: &[&MemberState]) -> Vec<Identity> {
        let alive = states.iter().filter(|state| state.liveness == Liveness::Alive);
        let is_down = |id: &Identity| {
            self.get(&id.addr).is_some_and(|it| it.id() == id && it.state() == State::Down)
        };
        alive.map(|state| state.identity).filter(is_down).take(ALIVE_ELSEWHERE_MAX).collect()
    }

    /// Whether foca would apply `update`. The order of preference is that of SWIM, section 4.2,
    /// and for identities that of `foca::Member::change_state` (foca 2.0.0).
    pub(super) fn would_apply(&self, update: &Member<Identity>) -> bool {
        let Some(known) = self.get(&update.id().addr) else { return true };
        if known.id() != update.id() {
            return !known.id().win_addr_conflict(update.id());
        }
        let is_later = update.incarnation() > known.incarnation();
        match (known.state(), update.state()) {
            (State::Down, _) => false,
            (_, State::Down) => true,
            (State::Alive, State::Suspect) => update.incarnation() >= known.incarnation(),
            (State::Alive | State::Suspect, State::Alive) | (State::Suspect, State::Suspect) => {
                is_later
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::Moment;
    use rand::SeedableRng;
    use rand_xoshiro::Xoshiro256PlusPlus;

    use super::*;
    use crate::config::Timings;

    const NOW: Moment = Moment(1_000_000_000);

    fn identity(node: u64) -> Identity {
        let addr = SocketAddr::from(([10, 0, 0, node as u8], 4162));
        Identity { addr, node: NodeId(node), epoch: 1, renew: 0 }
    }

    fn state(node: u64, liveness: Liveness) -> MemberState {
        MemberState { identity: identity(node), incarnation: 0, liveness }
    }

    /// Node 0, which knows nodes 1 to 40.
    fn knows_forty() -> Membership {
        let rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let mut members = Membership::new(identity(0), &Timings::default(), 1, rng);
        let alive: Vec<_> = (1..=40).map(|node| state(node, Liveness::Alive)).collect();
        members.apply(NOW, &alive, false);
        members
    }

    /// Returns the number of members that are being checked afterwards. None may be dead.
    fn hears_of_deaths(members: &mut Membership, nodes: std::ops::Range<u64>) -> usize {
        let dead: Vec<_> = nodes.map(|node| state(node, Liveness::Down)).collect();
        members.apply(NOW, &dead, true);
        assert_eq!(members.active().len(), 40);
        members.checks.len()
    }

    #[test]
    fn deaths_are_checked_unless_they_are_those_of_a_partition() {
        let mut members = knows_forty();
        assert_eq!(hears_of_deaths(&mut members, 1..6), 5, "five may have died");
        assert_eq!(hears_of_deaths(&mut members, 10..30), 5, "twenty are beyond a partition");
    }

    #[test]
    fn a_suspect_that_has_answered_is_alive_although_it_has_refuted_nothing() {
        let mut members = knows_forty();
        members.apply(NOW, &[state(1, Liveness::Suspect)], false);
        assert!(members.states().contains(&state(1, Liveness::Suspect)));
        members.answered_by_stream(NOW, identity(1));
        assert!(members.states().contains(&state(1, Liveness::Alive)));
    }

    #[test]
    fn a_list_with_this_node_as_dead_causes_a_renewal_and_no_checks_of_others() {
        let mut members = knows_forty();
        assert_eq!(hears_of_deaths(&mut members, 0..3), 0);
        assert_eq!(members.me(), Identity { renew: 1, ..identity(0) });
        assert_eq!(hears_of_deaths(&mut members, 0..3), 2, "that is an earlier identity by now");
    }

    #[test]
    fn updates_are_applied_in_swims_order_of_preference() {
        let known = [
            Member::new(identity(1), 1, State::Alive),
            Member::new(identity(2), 1, State::Suspect),
            Member::new(identity(3), 1, State::Down),
        ];
        let states = [State::Alive, State::Suspect, State::Down];
        for (member, preferred) in known.iter().zip([
            [[false, false, true], [false, true, true], [true; 3]],
            [[false, false, true], [false, false, true], [true; 3]],
            [[false; 3]; 3],
        ]) {
            let listed = MemberState::from(member);
            for (incarnation, preferred) in (0..).zip(preferred) {
                let found = states.map(|state| {
                    let update = Member::new(*member.id(), incarnation, state);
                    KnownMembers::new(known.iter(), &[&listed]).would_apply(&update)
                });
                assert_eq!(found, preferred, "{member:?} and incarnation {incarnation}");
            }
        }
        let renewed = Identity { renew: 1, ..identity(3) };
        let listed = MemberState { identity: renewed, ..state(3, Liveness::Alive) };
        assert!(KnownMembers::new(known.iter(), &[&listed]).would_apply(&Member::alive(renewed)));
    }

    #[test]
    fn a_member_under_an_old_suspicion_survives_one_lost_probe() {
        let mut pair = [0, 1].map(|node| {
            let rng = Xoshiro256PlusPlus::seed_from_u64(node);
            Membership::new(identity(node), &Timings::default(), 1, rng)
        });
        pair[0].apply(NOW, &[state(1, Liveness::Suspect)], false);
        pair[1].apply(NOW, &[state(0, Liveness::Alive)], false);
        let mut is_lost = true;
        for step in 0..1_000 {
            let now = NOW + std::time::Duration::from_millis(10 * step);
            for (from, to) in [(0, 1), (1, 0)] {
                pair[from].handle_due(now);
                if from == 0 && is_lost && pair[0].take_ping().is_some() {
                    is_lost = false;
                }
                for (_, packet) in pair[from].take_sends() {
                    pair[to].handle_swim(now, identity(from as u64).addr, &packet).unwrap();
                }
            }
            assert_eq!(pair[0].active().len(), 1, "after {step} steps");
        }
        assert!(!is_lost);
    }

    #[test]
    fn no_state_that_may_be_an_update_is_left_out() {
        let members = knows_forty();
        let alive = state(3, Liveness::Alive);
        let renewed = Identity { renew: 1, ..alive.identity };
        let states = [
            alive.clone(),
            MemberState { incarnation: 1, ..alive.clone() },
            state(3, Liveness::Suspect),
            state(3, Liveness::Down),
            MemberState { identity: renewed, ..alive },
            state(100, Liveness::Alive),
            state(0, Liveness::Alive),
        ];
        assert!(members.possible_updates(&states).into_iter().eq(&states[1..]));
    }
}
