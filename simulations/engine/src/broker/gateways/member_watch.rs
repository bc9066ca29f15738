//! A node's regular look at its members, and the calls that it waits for.

use grapevine_gateway::{CONNECT_MAX, LostMembers, SeenMember};
use grapevine_gossip::NodeId;

use crate::world::nanos;

/// A node with an epoch.
pub(crate) type MemberProcess = (NodeId, u64);

/// The task of `src/node/gateway/down_members.rs`. Times are in ns of the run.
#[derive(Debug, Default)]
pub(crate) struct MemberWatch {
    lost: LostMembers<MemberProcess>,
    /// When the next look begins, or when the calls of the present one time out.
    due: u64,
    /// The members of the present look, while it waits for calls.
    waiting: Option<Vec<SeenMember<MemberProcess>>>,
}

impl MemberWatch {
    pub(crate) const fn lost(&self) -> &LostMembers<MemberProcess> {
        &self.lost
    }

    pub(crate) const fn is_due(&self, now: u64) -> bool {
        self.due <= now
    }

    /// Goes on with a look. A call is answered at once, or not at all. The look after it begins at
    /// `next_look`.
    pub(crate) fn look(
        &mut self,
        members: impl FnOnce() -> Vec<SeenMember<MemberProcess>>,
        answers: impl Fn(NodeId) -> bool,
        now: u64,
        next_look: u64,
    ) {
        let has_waited = self.waiting.is_some();
        let members = self.waiting.take().unwrap_or_else(members);
        let called = members.iter().filter(|member| member.needs_call());
        let unanswered = Vec::from_iter(called.map(|it| it.process).filter(|it| !answers(it.0)));
        if has_waited || unanswered.is_empty() {
            self.lost = self.lost.after_look(&members, &unanswered);
            self.due = next_look;
        } else {
            self.waiting = Some(members);
            self.due = now + nanos(CONNECT_MAX);
        }
    }
}
