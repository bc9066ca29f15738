//! Makes another node the primary of a chapter, in an orderly way. That happens because the primary
//! stops or drains, or because the chapter's writer wants it back (a failback).
//!
//! The primary first suspends the deliveries, and waits until consumers have answered. Then it
//! begins a term for its successor. All chapters of one topic and writer go together and in order,
//! to one node if that has them all.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::{ChannelName, Moment, TopicName};

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState, Term};
use crate::events::{Leaving, Output};
use crate::frame::{NODES_REVISION, Payload, StatusKind};

/// How long a node that stops waits for consumers, and for replicas that are not complete.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a writer's request counts. The writer repeats it in each round.
const REQUEST_LIFETIME: Duration = Duration::from_secs(3);

/// How long a writer waits before it begins a term although it cannot ask the primary.
const ASKING_WAIT: Duration = Duration::from_secs(2);

/// How far the primary has got with the handover of one chapter.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Handover {
    step: Step,
    failback: Option<FailbackRequest>,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Step {
    #[default]
    Delivering,
    Suspending,
    Suspended,
}

/// The request of a chapter's writer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct FailbackRequest {
    writer: NodeId,
    first_at: Moment,
    last_at: Moment,
}

impl Handover {
    pub(super) fn is_suspended(&self) -> bool {
        self.step != Step::Delivering
    }

    pub(super) fn is_requested_by(&self, node: NodeId) -> bool {
        self.failback.is_some_and(|failback| failback.writer == node)
    }
}

impl Replicator {
    /// The replicas of the chapters that one node has written for a topic, oldest first.
    pub(super) fn written_by(
        &self,
        topic: &TopicName,
        writer: NodeId,
    ) -> impl Iterator<Item = (&Chapter, &Replica)> {
        let first = Chapter { topic: topic.clone(), writer, epoch: 0, number: 0 };
        let last = Chapter { epoch: u64::MAX, number: u32::MAX, ..first.clone() };
        self.replicas.range(first..=last)
    }

    /// The unfinished chapters that this node has written for a topic, and whose primary it is not.
    pub fn own_chapters_for_failback(&self, topic: &TopicName) -> Vec<Chapter> {
        let all = self.written_by(topic, self.me).filter(|_| !self.has_home(topic));
        let all =
            all.filter(|(_, it)| it.role != Role::Primary && !it.is_stale && !it.is_finished());
        all.map(|(chapter, _)| chapter.clone()).collect()
    }

    /// The other unfinished chapters of the same writer that this node
    /// [is going to deliver](Self::is_expected). Later ones count too, because an export puts old
    /// messages into a new chapter.
    pub fn expected_with(&self, chapter: &Chapter) -> Vec<Chapter> {
        let others =
            self.written_by(&chapter.topic, chapter.writer).filter(|(it, _)| *it != chapter);
        let expected =
            others.filter(|(it, replica)| !replica.is_finished() && self.is_expected(it));
        expected.map(|(chapter, _)| chapter.clone()).collect()
    }

    /// Whether a chapter has unfinished messages for a channel.
    pub fn has_messages_for(&self, chapter: &Chapter, channel: &ChannelName) -> bool {
        self.replicas.get(chapter).is_some_and(|replica| {
            match replica.state.channels.get(channel) {
                Some(done) => done.first_missing(0) < replica.end.seq,
                None => replica.state.began_as_backlog,
            }
        })
    }

    /// Tells the primary of a chapter that this node wrote that consumers wait for it here. The
    /// primary hands it back only if it has none itself, so call this in each round.
    pub fn note_waiting_consumers(&mut self, chapter: &Chapter) {
        let Some(replica) = self.replicas.get(chapter) else { return };
        let primary = replica.state.term.primary;
        if self.leaving == Leaving::No && self.has_revision(primary, NODES_REVISION) {
            self.send(primary, chapter, Payload::ConsumersWait);
        }
    }

    pub(super) fn receive_consumers_wait(&mut self, from: NodeId, chapter: Chapter) {
        let is_primary = self.replicas.get(&chapter).is_some_and(|it| it.role == Role::Primary);
        if is_primary && chapter.writer == from {
            self.outputs.push_back(Output::ConsumersWait(chapter));
        }
    }

    /// Whether this node is the primary of a chapter, or may be about to become it.
    pub fn is_expected(&self, chapter: &Chapter) -> bool {
        let Some(replica) = self.replicas.get(chapter) else { return false };
        let is_wanted = replica.failback_since.is_some() && self.needs_failback(chapter);
        let lacks_primary = self.members.is_some() && !self.has_other_primary(replica);
        replica.state.term.primary == self.me
            || (is_wanted || lacks_primary) && !replica.is_stale && !replica.is_finished()
    }

    /// Whether later messages here would overtake those of a chapter that this node wrote and
    /// another node delivers. A node that leaves gets no new messages, but it may still deliver
    /// some.
    pub fn needs_failback(&self, chapter: &Chapter) -> bool {
        let mut later =
            self.written_by(&chapter.topic, chapter.writer).skip_while(|(it, _)| *it <= chapter);
        !self.has_home(&chapter.topic)
            && (self.leaving == Leaving::No
                || self.awaits_export(chapter)
                || later.any(|(_, it)| it.role != Role::Secondary && !it.is_finished()))
    }

    pub(super) fn begin_failback(&mut self, now: Moment, chapter: &Chapter) {
        let has_home = self.has_home(&chapter.topic);
        let replica = self.replicas.get_mut(chapter).filter(|_| !has_home);
        if let Some(replica) =
            replica.filter(|it| it.role != Role::Primary && !it.is_stale && !it.is_finished())
            && replica.failback_since.is_none()
        {
            replica.failback_since = Some(now);
            self.next_round = now;
        }
    }

    /// Asks the primary to hand back a chapter that this node wrote. Returns `true` if there is no
    /// primary to ask, so that this node must begin a term.
    pub(super) fn request_failback(&mut self, now: Moment, chapter: &Chapter) -> bool {
        let is_leaving = self.leaving == Leaving::Stops || !self.needs_failback(chapter);
        let Some(replica) = self.replicas.get_mut(chapter) else { return false };
        if replica.is_finished() {
            replica.failback_since = None;
        }
        // A node that drains keeps its replica for the end of the drain.
        let Some(since) = replica.failback_since.filter(|_| !is_leaving) else { return false };
        replica.ask_soon(now); // the primary may be another node by now
        let primary = replica.state.term.primary;
        if self.replicas.get(chapter).is_none_or(|replica| !self.has_other_primary(replica)) {
            return true;
        }
        if !self.knows_revision(primary) {
            return now.since(since) >= ASKING_WAIT;
        }
        self.send(primary, chapter, Payload::FailbackRequest);
        false
    }

    /// Notes the request of a writer. The next round acts on it, when the requests for the writer's
    /// other chapters have arrived too.
    pub(super) fn receive_failback_request(
        &mut self,
        now: Moment,
        writer: NodeId,
        chapter: &Chapter,
    ) {
        let replica = self.replicas.get_mut(chapter).filter(|_| chapter.writer == writer);
        let Some(replica) = replica.filter(|replica| replica.role == Role::Primary) else { return };
        if replica.handover.failback.is_none() {
            self.next_round = self.next_round.min(now + super::UPDATE_PERIOD);
        }
        let first_at = replica.handover.failback.map_or(now, |failback| failback.first_at);
        replica.handover.failback = Some(FailbackRequest { writer, first_at, last_at: now });
    }

    /// Forgets the requests of a writer, because this node has got another of its chapters. A
    /// writer that has not left asks again, for all of them.
    pub(super) fn forget_failback_requests(&mut self, chapter: &Chapter) {
        let all = self
            .written_by(&chapter.topic, chapter.writer)
            .filter(|(_, it)| it.handover.failback.is_some());
        for chapter in Vec::from_iter(all.map(|(chapter, _)| chapter.clone())) {
            self.replicas.entry(chapter).and_modify(|replica| replica.handover.failback = None);
        }
    }

    pub(super) fn suspended(&mut self, now: Moment, chapter: &Chapter) {
        let replica = self.replicas.get_mut(chapter);
        if let Some(replica) = replica.filter(|replica| replica.handover.step == Step::Suspending) {
            replica.handover.step = Step::Suspended;
            self.hand_over(now, chapter);
        }
    }

    /// Takes the next step of the handover of `chapter` and the others of its writer, if any.
    pub(super) fn hand_over(&mut self, now: Moment, chapter: &Chapter) {
        // An older build delivers nothing of an ordered topic until it has its chapters back.
        let is_for_older_build =
            self.leaving == Leaving::No && self.is_older_member(chapter.writer);
        if self.has_home(&chapter.topic) && !is_for_older_build {
            // The topic may have got its home in the middle of a handover.
            self.set_suspended(chapter, false);
            self.replicas.entry(chapter.clone()).and_modify(|it| it.handover.failback = None);
            return;
        }
        let Some(replica) = self.replicas.get_mut(chapter).filter(|it| it.role == Role::Primary)
        else {
            return;
        };
        if self.leaving == Leaving::No && replica.handover == Handover::default() {
            return;
        }
        let has_stream = self.streams.contains_key(&chapter.writer);
        replica
            .handover
            .failback
            .take_if(|failback| !has_stream || now.since(failback.last_at) >= REQUEST_LIFETIME);
        let is_new_request =
            |failback: FailbackRequest| now.since(failback.first_at) < super::UPDATE_PERIOD;
        if self.leaving == Leaving::No && replica.handover.failback.is_some_and(is_new_request) {
            return;
        }
        let delivered = self
            .written_by(&chapter.topic, chapter.writer)
            .filter(|(_, it)| it.role == Role::Primary);
        let all = Vec::from_iter(
            delivered.map(|(it, replica)| (it.clone(), self.successors(now, it, replica))),
        );
        let moving = || all.iter().filter_map(|(chapter, nodes)| Some((chapter, nodes.as_ref()?)));
        let is_ready = match self.leaving {
            Leaving::Stops => moving().any(|(_, nodes)| !nodes.is_empty()),
            Leaving::No | Leaving::Drains => moving().all(|(_, nodes)| !nodes.is_empty()),
        };
        for (chapter, nodes) in &all {
            self.set_suspended(chapter, is_ready && nodes.is_some());
        }
        let has_suspended = |chapter| {
            self.replicas.get(chapter).is_some_and(|it| it.handover.step == Step::Suspended)
        };
        let is_done = moving().all(|(chapter, nodes)| {
            !nodes.is_empty() && (has_suspended(chapter) || mutant!(HandsOverWithInFlight))
        });
        let deadline = (self.leaving == Leaving::Stops).then(|| self.leaving_since + STOP_TIMEOUT);
        if !is_done && deadline.is_none_or(|deadline| now < deadline) {
            self.next_round = deadline.map_or(self.next_round, |it| it.min(self.next_round));
            return;
        }
        if !is_done {
            sometimes!("handover_cut_short");
        }
        let has_all =
            |node: &&NodeId| moving().all(|(_, nodes)| nodes.is_empty() || nodes.contains(node));
        // The node that has earlier chapters of the writer can keep the order.
        let unfinished =
            self.written_by(&chapter.topic, chapter.writer).filter(|(_, it)| !it.is_finished());
        let primaries = Vec::from_iter(unfinished.map(|(_, replica)| replica.state.term.primary));
        let candidates = || moving().flat_map(|(_, nodes)| nodes).filter(has_all);
        let common =
            candidates().find(|node| primaries.contains(node)).or_else(|| candidates().next());
        for (chapter, nodes) in moving() {
            if let Some(&node) = nodes.first().map(|first| common.unwrap_or(first)) {
                self.hand_over_to(now, chapter, node);
            }
        }
    }

    /// The nodes that can become the primary of a chapter now. `None`: this node stays the primary.
    fn successors(&self, now: Moment, chapter: &Chapter, replica: &Replica) -> Option<Vec<NodeId>> {
        if replica.is_finished() {
            return None;
        }
        let mut nodes = match self.leaving {
            Leaving::No => {
                let failback = replica.handover.failback?;
                // Its disk may refuse the records that it lacks.
                let is_overdue = now.since(failback.first_at) >= self.repair_timeout();
                Vec::from_iter(
                    (replica.is_complete_at(failback.writer) || is_overdue)
                        .then_some(failback.writer),
                )
            }
            Leaving::Stops => {
                replica.in_sync.iter().copied().filter(|it| replica.is_complete_at(*it)).collect()
            }
            // Earlier chapters that are on their way back must go together with this one.
            Leaving::Drains
                if self.is_fully_replicated(chapter, replica)
                    && !self.awaits_earlier_failback(chapter)
                    && !self.awaits_export(chapter) =>
            {
                replica.in_sync.clone()
            }
            Leaving::Drains => Vec::new(),
        };
        nodes.retain(|node| !replica.is_open && self.streams.contains_key(node));
        Some(nodes)
    }

    fn awaits_earlier_failback(&self, chapter: &Chapter) -> bool {
        let mut earlier =
            self.written_by(&chapter.topic, chapter.writer).take_while(|(it, _)| *it < chapter);
        earlier.any(|(_, replica)| replica.failback_since.is_some() && !replica.is_finished())
    }

    fn set_suspended(&mut self, chapter: &Chapter, is_suspended: bool) {
        let replica = self.replicas.get_mut(chapter);
        let Some(replica) =
            replica.filter(|replica| replica.handover.is_suspended() != is_suspended)
        else {
            return;
        };
        replica.handover.step = if is_suspended { Step::Suspending } else { Step::Delivering };
        let output = if is_suspended { Output::Suspend } else { Output::Resume };
        self.outputs.push_back(output(chapter.clone()));
    }

    /// Whether this node has got a chapter from a running primary, and not by a failover.
    pub fn was_handed_over(&self, chapter: &Chapter) -> bool {
        self.replicas.get(chapter).is_some_and(|replica| replica.was_handed_over)
    }

    /// Makes `node` the primary of a chapter.
    pub(super) fn hand_over_to(&mut self, now: Moment, chapter: &Chapter, node: NodeId) {
        let Some((replica, stream)) = self.replicas.get(chapter).zip(self.streams.get(&node))
        else {
            return;
        };
        let term =
            Term { number: replica.state.term.number + 1, primary: node, epoch: stream.epoch };
        sometimes!("chapter_handed_over");
        self.send_all_attempts(chapter);
        self.apply_updates(now, chapter, &ChapterState { term, ..ChapterState::default() }, None);
        self.change_role(now, chapter, Role::Secondary);
        self.send_status(now, node, chapter, StatusKind::Update);
        // If both nodes stop now, the new primary must go on: only its journal has the attempts.
        self.save(chapter, false);
    }
}
