//! Gives the topic of the test nodes a home, and does an executor's part of that.

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

use super::{Nodes, STEP};
use crate::frame::{Frame, Payload, frames_in};
use crate::{
    Chapter, ChapterState, HOME_MOVE_MAX, HomeChange, HomePolicy, HomeProgress, HomePurpose,
    HomeRole, Input, Leaving, Output, PendingAction, SavedHomes, Term,
};

/// What one node has that concerns homes.
#[derive(Default)]
pub(super) struct HomeState {
    pub(super) has_policy: bool,
    saved: SavedHomes,
    role: HomeRole,
    role_changes: usize,
    action: PendingAction,
    /// Its last report about that action.
    progress: Option<HomeProgress>,
    /// Bytes of messages that it never gets exported.
    stuck_bytes: u64,
    /// Whether its consumers never answer.
    has_in_flight: bool,
    /// The nodes that it has warned of.
    warnings: Vec<NodeId>,
    /// The frames that it has sent, while they do not arrive.
    held: Option<Vec<Output>>,
    /// Whether only its frames about claims arrive.
    drops_other_frames: bool,
    /// Whether it never gets to read records for other nodes.
    withholds_records: bool,
}

impl HomeState {
    /// Returns the output, unless it is a frame that must not arrive yet.
    pub(super) fn hold(&mut self, mut output: Output) -> Option<Output> {
        if let Output::Send { frame, .. } = &mut output
            && self.drops_other_frames
        {
            let is_claim =
                |it: &&[u8]| matches!(Frame::decode(it).unwrap().payload, Payload::Home(_));
            let claims = frames_in(frame).into_iter().filter(is_claim);
            *frame = Frame::bundle(&Vec::from_iter(claims.map(<[u8]>::to_vec)));
        }
        if self.withholds_records && matches!(output, Output::Read { .. }) {
            return None;
        }
        match &mut self.held {
            Some(held) if matches!(output, Output::Send { .. }) => {
                held.push(output);
                None
            }
            Some(_) | None => Some(output),
        }
    }
}

fn topic() -> TopicName {
    TopicName::new("t").unwrap()
}

impl Nodes {
    /// Sets the policy at these nodes at once. If only one has it, that becomes the home.
    pub(crate) fn set_home_policy(&mut self, indexes: &[usize]) {
        for &index in indexes {
            self.nodes[index].homes.has_policy = true;
            self.begin_homes(index);
        }
        self.work();
    }

    /// Adds `once` to the policy of a node, until its next start.
    pub(crate) fn set_once(&mut self, index: usize) {
        let policy = HomePolicy::new(|_| Some(HomePurpose::Deduplication));
        self.nodes[index].core.as_mut().unwrap().set_home_policy(self.now, policy);
    }

    pub(super) fn begin_homes(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let core = node.core.as_mut().unwrap();
        core.restore_homes(node.homes.saved.clone());
        core.set_home_policy(self.now, HomePolicy::new(|_| Some(HomePurpose::Ordering)));
        core.note_topic(self.now, &topic(), false);
    }

    pub(super) fn save_homes(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if let Some(saved) = node.core.as_mut().and_then(|core| core.take_unsaved_homes()) {
            node.homes.saved = saved;
        }
    }

    pub(super) fn carry_out_for_home(&mut self, index: usize, output: Output) {
        let node = &mut self.nodes[index];
        match output {
            Output::HomeChanged { topic, change: HomeChange { number, role, action, .. } } => {
                node.homes.role_changes += usize::from(node.homes.role != role);
                node.homes.role = role;
                node.homes.action = action;
                let progress = HomeProgress {
                    can_export: true,
                    change: number,
                    has_in_flight: node.homes.has_in_flight,
                    unexported_bytes: node.homes.stuck_bytes,
                    highest_id: 0,
                };
                node.homes.progress = Some(progress);
                if action != PendingAction::None {
                    self.tell(index, Input::HomeProgress(&topic, progress));
                }
            }
            Output::ReadIds(topic) => {
                node.core.as_mut().unwrap().ids_read(
                    self.now,
                    &topic,
                    Vec::new(),
                    Vec::new(),
                    &[],
                    1,
                );
            }
            Output::NodeMissing { node: missing, .. } => node.homes.warnings.push(missing),
            _ => {}
        }
    }

    pub(crate) fn role(&self, index: usize) -> HomeRole {
        self.nodes[index].homes.role
    }

    pub(crate) fn role_changes(&self, index: usize) -> usize {
        self.nodes[index].homes.role_changes
    }

    /// Whether a home that moves has set a time at which it takes messages back from consumers.
    pub(crate) fn will_recall(&self, index: usize) -> bool {
        matches!(self.nodes[index].homes.action, PendingAction::Copy { by: Some(_), .. })
    }

    pub(crate) fn warnings(&self, index: usize) -> &[NodeId] {
        &self.nodes[index].homes.warnings
    }

    /// Sets how many bytes a node reports as not exported, from its next role on.
    pub(crate) fn set_stuck_bytes(&mut self, index: usize, bytes: u64) {
        self.nodes[index].homes.stuck_bytes = bytes;
    }

    /// Lets a node report that it has exported some of these bytes after all.
    pub(crate) fn export_bytes(&mut self, index: usize, bytes: u64) {
        self.nodes[index].homes.stuck_bytes -= bytes;
        let progress = self.nodes[index].homes.progress.as_mut().unwrap();
        progress.unexported_bytes -= bytes;
        let progress = *progress;
        self.tell(index, Input::HomeProgress(&topic(), progress));
    }

    /// Lets the consumers of a node hold their messages, from its next role on.
    pub(crate) fn hold_messages(&mut self, index: usize) {
        self.nodes[index].homes.has_in_flight = true;
    }

    pub(crate) fn fill_disk(&mut self, index: usize) {
        self.nodes[index].core.as_mut().unwrap().set_disk_full(self.now, true);
        self.work();
    }

    pub(crate) fn set_capacity(&mut self, index: usize, capacity: crate::Capacity) {
        self.nodes[index].core.as_mut().unwrap().set_capacity(self.now, capacity);
        self.work();
    }

    /// Tells a home that it has stored a message.
    pub(crate) fn use_home(&mut self, index: usize) {
        self.nodes[index].core.as_mut().unwrap().homes_mut().note_used(&topic());
    }

    /// The first step of a stop. Gossip says nothing of it.
    pub(crate) fn leave_homes(&mut self, index: usize) {
        self.nodes[index].core.as_mut().unwrap().leave_homes(self.now);
        self.work();
    }

    /// Stops a node as a signal would.
    pub(crate) fn stop(&mut self, index: usize) {
        self.begin_stop(index);
        self.kill(index);
    }

    /// The same up to the moment before its process ends.
    pub(crate) fn begin_stop(&mut self, index: usize) {
        self.leave_homes(index);
        let deadline = self.now + HOME_MOVE_MAX;
        while !self.core(index).has_left_homes() && self.now < deadline {
            self.run(STEP);
        }
        self.tell(index, Input::Leaving(Leaving::Stops));
        self.work();
    }

    /// Tells a node that it has stood still.
    pub(crate) fn stall(&mut self, index: usize) {
        self.tell(index, Input::Stalled(1));
        self.work();
    }

    /// Returns the frames that a node sends during `work`. They do not arrive.
    pub(crate) fn hold_frames(
        &mut self,
        index: usize,
        work: impl FnOnce(&mut Self),
    ) -> Vec<Output> {
        self.nodes[index].homes.held = Some(Vec::new());
        work(self);
        self.nodes[index].homes.held.take().unwrap_or_default()
    }

    /// Lets such frames arrive.
    pub(crate) fn release_frames(&mut self, index: usize, frames: Vec<Output>) {
        for frame in frames {
            self.carry_out(index, frame);
        }
        self.work();
    }

    /// From now on, only the frames of a node about claims arrive.
    pub(crate) fn drop_frames_about_chapters(&mut self, index: usize) {
        self.work();
        self.nodes[index].homes.drops_other_frames = true;
    }

    /// From now on, a node says which records it has, but sends none.
    pub(crate) fn withhold_records(&mut self, index: usize) {
        self.nodes[index].homes.withholds_records = true;
    }

    /// Ends the stream between two nodes. Gossip says nothing of it.
    pub(crate) fn cut(&mut self, index: usize, other: usize) {
        self.tell(other, Input::StreamLost(NodeId(index as u64)));
        self.tell(index, Input::StreamLost(NodeId(other as u64)));
    }

    /// Lets two nodes find each other again.
    pub(crate) fn reconnect(&mut self, index: usize, other: usize) {
        self.tell_members();
        for (from, to) in [(index, other), (other, index)] {
            let epoch = self.nodes[to].epoch;
            self.tell(from, Input::StreamOpened { node: NodeId(to as u64), epoch });
        }
    }

    /// Lets a node lose another one, which still runs and is a member for all others.
    pub(crate) fn lose_sight_of(&mut self, index: usize, lost: usize) {
        self.cut(index, lost);
        self.miss_member(index, lost);
    }

    /// Takes a node off the list of members of another one. Their stream stays as it is.
    pub(crate) fn miss_member(&mut self, index: usize, lost: usize) {
        let lost_id = NodeId(lost as u64);
        let members = self.core(index).liveness.members().copied();
        let members = members.filter(|member| member.node != lost_id).collect();
        self.tell(index, Input::Members(members));
        self.work();
    }

    /// Tells a node that `primary` has begun a term for a chapter, and has no records of it yet.
    pub(crate) fn tell_of_term(&mut self, index: usize, chapter: &Chapter, primary: usize) {
        let epoch = self.nodes[primary].epoch;
        let term = Term { number: 1, primary: NodeId(primary as u64), epoch };
        let updates = ChapterState { term, ..ChapterState::default() };
        self.nodes[index].core.as_mut().unwrap().apply_updates(self.now, chapter, &updates, None);
    }

    /// The nodes that could get a new replica from this one.
    pub(crate) fn available_nodes(&self, index: usize) -> Vec<NodeId> {
        self.core(index).available_nodes(self.now)
    }
}
