//! Coverage points that runs reach.
//!
//! The cores mark their own points ([`grapevine_hooks::coverage`]). This module adds pairs of a
//! fault and a membership change. `partition*member_down`: a node declared a member down while a
//! partition was active.

use std::collections::BTreeSet;

use grapevine_gossip::cluster::ClusterEvent;
use grapevine_hooks::coverage::POINTS;

use crate::plan::Fault;

/// Membership changes, as another node sees them.
const TRANSITIONS: [&str; 3] = ["member_up", "member_down", "member_left"];

/// Membership changes, each with the faults that were active then.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pairs {
    in_force: u32,
    /// Flags of fault classes, by transition.
    met: [u32; TRANSITIONS.len()],
}

impl Pairs {
    /// Replaces the set of active faults.
    pub(crate) fn set_faults<'a>(&mut self, faults: impl Iterator<Item = &'a Fault>) {
        self.in_force = faults.fold(0, |flags, fault| {
            let place = Fault::NAMES.iter().position(|class| *class == fault.name());
            flags | place.map_or(0, |place| 1 << place)
        });
    }

    /// Notes an event of a node.
    pub(crate) fn note(&mut self, event: &ClusterEvent) {
        let transition = match event {
            ClusterEvent::MemberUp(_) => 0,
            ClusterEvent::MemberDown(_) => 1,
            ClusterEvent::MemberLeft(_) => 2,
            ClusterEvent::Synced | ClusterEvent::Left | ClusterEvent::NodeIdConflict => return,
        };
        self.met[transition] |= self.in_force;
    }

    /// Names of all pairs that occurred.
    pub(crate) fn names(&self) -> impl Iterator<Item = String> + '_ {
        let met = TRANSITIONS.iter().zip(self.met);
        met.flat_map(|(transition, classes)| {
            let faults = Fault::NAMES.iter().enumerate();
            faults
                .filter(move |(place, _)| classes >> place & 1 == 1)
                .map(move |(_, class)| pair(class, transition))
        })
    }
}

fn pair(class: &str, transition: &str) -> String {
    format!("{class}*{transition}")
}

/// All points that a run may reach, in order of name.
pub fn points() -> BTreeSet<String> {
    let pairs = Fault::NAMES.iter().flat_map(|class| TRANSITIONS.map(|what| pair(class, what)));
    POINTS.iter().map(|point| (*point).to_owned()).chain(pairs).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::plan::Partition;
    use grapevine_gossip::NodeId;

    #[test]
    fn a_transition_is_paired_with_the_faults_in_force_at_that_time() {
        let mut pairs = Pairs::default();
        let left = ClusterEvent::MemberLeft(NodeId(1));
        pairs.note(&left);
        assert_eq!(pairs.names().count(), 0);
        let pause = Fault::Pause { node: 0 };
        let slow = Fault::SlowCpu { node: 1, per_input: Duration::ZERO };
        pairs.set_faults([&pause, &slow, &pause].into_iter());
        pairs.note(&left);
        pairs.set_faults([&Fault::Partition(Partition::Chain)].into_iter());
        pairs.note(&ClusterEvent::Synced);
        let names: Vec<String> = pairs.names().collect();
        assert_eq!(names, ["pause*member_left", "slow_cpu*member_left"]);
        assert!(names.iter().all(|name| points().contains(name)));
    }
}
