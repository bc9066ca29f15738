//! Decides which members are lost, so that the legs between them and this node must end.
//!
//! The heartbeats of a leg are too rare to tell that. Its messages would wait for their timeouts,
//! and a gateway could deliver them out of order when the link returns.
//!
//! If only the link to a member is cut, the messages that were sent into it return after about
//! 13 s, which costs an attempt. Without replicas, no stream notices the cut. They then return only
//! by their timeout, and the gateway may deliver them once more when the link is back.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use grapevine_protocol::documents::MemberState;

/// Time between two looks at the members, in a small cluster.
pub const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

/// A member whose machine does not answer a connection in this time is out of reach.
pub const CONNECT_MAX: Duration = Duration::from_secs(2);

/// What a node knows of one member. `P` names its process.
#[derive(Clone, Copy, Debug)]
pub struct SeenMember<P> {
    /// Its process.
    pub process: P,
    /// The address of its machine.
    pub machine: IpAddr,
    /// What gossip says of it.
    pub state: MemberState,
    /// Whether this node wants a replication stream to it, and has none.
    pub lacks_stream: bool,
}

impl<P> SeenMember<P> {
    /// Whether the caller must try to connect to it, because gossip may reach it only through other
    /// nodes. A refusal counts as an answer: it comes from the machine of a process that has ended.
    pub fn needs_call(&self) -> bool {
        // A replication stream notices a dead link. But a node whose disk hangs has no stream
        // either, although its gateway works, so only a failed connection counts.
        self.state == MemberState::Alive && self.lacks_stream
    }
}

/// The members that are down or out of reach.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LostMembers<P> {
    processes: BTreeSet<P>,
    /// The machines whose last member has gone down since the look before.
    machines: BTreeSet<IpAddr>,
}

impl<P> Default for LostMembers<P> {
    fn default() -> Self {
        Self { processes: BTreeSet::new(), machines: BTreeSet::new() }
    }
}

impl<P: Copy + Ord> LostMembers<P> {
    /// The result of the next look. `unanswered` has the members whose calls have failed.
    #[must_use]
    pub fn after_look(&self, members: &[SeenMember<P>], unanswered: &[P]) -> Self {
        let (down, others): (Vec<&SeenMember<P>>, Vec<_>) =
            members.iter().partition(|member| member.state == MemberState::Down);
        let processes = down.iter().map(|member| member.process).chain(unanswered.iter().copied());

        let just_down = down.iter().filter(|member| !self.processes.contains(&member.process));
        let mut machines = BTreeSet::from_iter(just_down.map(|member| member.machine));
        for member in others {
            machines.remove(&member.machine);
        }
        // All programs of this machine may connect from such an address.
        machines.retain(|machine| !machine.is_loopback());
        Self { processes: processes.collect(), machines }
    }

    /// Whether the legs to this process and from it must end.
    pub fn has_process(&self, process: &P) -> bool {
        self.processes.contains(process)
    }

    /// Whether the legs from a standalone gateway on this machine must end. It is no member, so
    /// only the end of a node beside it tells that it is gone.
    pub fn has_machine(&self, machine: IpAddr) -> bool {
        self.machines.contains(&machine)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(process: u8, host: u8, state: MemberState) -> SeenMember<u8> {
        SeenMember { process, machine: IpAddr::from([10, 0, 0, host]), state, lacks_stream: true }
    }

    #[test]
    fn a_machine_is_lost_once_and_only_with_its_last_member() {
        let members = [
            member(1, 1, MemberState::Down),
            member(2, 1, MemberState::Suspect),
            member(3, 2, MemberState::Down),
        ];
        let lost = LostMembers::default().after_look(&members, &[]);
        assert_eq!(lost.machines, [members[2].machine].into());
        assert!(!lost.after_look(&members, &[]).has_machine(members[2].machine));
    }

    #[test]
    fn a_member_without_a_stream_is_lost_only_while_its_calls_fail() {
        let members = [member(1, 1, MemberState::Alive)];
        assert!(members[0].needs_call());
        let lost = LostMembers::default().after_look(&members, &[1]);
        assert!(lost.has_process(&1) && !lost.has_machine(members[0].machine));
        assert!(!lost.after_look(&members, &[]).has_process(&1));
    }
}
