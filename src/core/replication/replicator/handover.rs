//! Makes another node the primary of a chapter, in an orderly way. That happens because the primary
//! stops or drains, or because the chapter's writer wants it back (a failback).
//!
//! The primary first suspends the deliveries, and waits until consumers have answered. Then it
//! begins a term for its successor. All chapters of one topic and writer go together and in order,
//! to one node if that has them all.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{decision, mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};
use grapevine_storage::Reader;

use super::Replicator;
use super::capacities::As;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState, Term};
use crate::events::{Leaving, Output};
use crate::frame::{Payload, StatusKind};

/// How long a node that stops waits for consumers, and for replicas that are not complete.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a writer's request counts. The writer repeats it in each round.
const REQUEST_LIFETIME: Duration = Duration::from_secs(3);

/// How long a writer waits before it begins a term although it cannot ask the primary.
const ASKING_WAIT: Duration = Duration::from_secs(2);

/// How far the primary has got with the handover of one chapter.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Handover {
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
    /// Whether none is under way or requested.
    pub(super) fn is_idle(&self) -> bool {
        *self == Self::default()
    }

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
        if self.homes.has_home(topic) {
            return Vec::new();
        }
        let all = self.written_by(topic, self.me).filter(|(_, it)| it.may_fail_back());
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

    /// Whether a chapter has unfinished messages for a channel or a replay.
    pub fn has_messages_for(&self, chapter: &Chapter, reader: &Reader) -> bool {
        self.replicas.get(chapter).is_some_and(|replica| {
            match replica.state().channels.get(reader) {
                Some(done) => done.first_missing(0) < replica.end().seq,
                None => replica.state().began_as_backlog,
            }
        })
    }

    /// Tells the primary of a chapter that this node wrote that consumers wait for it here. The
    /// primary hands it back only if it has none itself, so call this in each round.
    pub fn note_waiting_consumers(&mut self, chapter: &Chapter) {
        // The caller may still wait for a chapter that is finished and forgotten.
        let Some(replica) = self.replicas.get(chapter) else { return };
        let primary = replica.term().primary;
        if self.leaving == Leaving::No && self.is_connected(primary) {
            self.send(primary, chapter, Payload::ConsumersWait);
        }
    }

    pub(super) fn receive_consumers_wait(&mut self, from: NodeId, chapter: Chapter) {
        if self.replicas[&chapter].is_primary() && chapter.writer == from {
            self.outputs.push_back(Output::ConsumersWait(chapter));
        }
    }

    /// Whether this node is the primary of a chapter, or may be about to become it.
    pub fn is_expected(&self, chapter: &Chapter) -> bool {
        let Some(replica) = self.replicas.get(chapter) else { return false };
        let is_wanted = replica.wants_failback() && self.needs_failback(chapter);
        let lacks_primary = self.liveness.has_list() && !self.has_other_primary(replica);
        replica.term().primary == self.me || (is_wanted || lacks_primary) && replica.is_needed()
    }

    /// Whether later messages here would overtake those of a chapter that this node wrote and
    /// another node delivers. A node that leaves gets no new messages, but it may still deliver
    /// some.
    pub fn needs_failback(&self, chapter: &Chapter) -> bool {
        let mut later =
            self.written_by(&chapter.topic, chapter.writer).skip_while(|(it, _)| *it <= chapter);
        let is_delivered_here = |it: &Replica| {
            it.role() != Role::Secondary && !it.is_finished() && !it.is_only_retained()
        };
        let may_be_overtaken = !self.replicas.get(chapter).is_some_and(Replica::is_only_retained)
            && (self.awaits_export(chapter) || later.any(|(_, it)| is_delivered_here(it)));
        !self.homes.has_home(&chapter.topic) && (self.leaving == Leaving::No || may_be_overtaken)
    }

    pub(super) fn begin_failback(&mut self, now: Moment, chapter: &Chapter) {
        if !self.homes.has_home(&chapter.topic) && self.replicas[chapter].begin_failback(now) {
            self.next_round = now;
        }
    }

    /// Asks the primary to hand back a chapter that this node wrote. Returns `true` if there is no
    /// primary to ask, so that this node must begin a term.
    pub(super) fn request_failback(&mut self, now: Moment, chapter: &Chapter) -> bool {
        let is_leaving = self.leaving == Leaving::Stops || !self.needs_failback(chapter);
        let replica = &mut self.replicas[chapter];
        // A node that drains keeps its replica for the end of the drain.
        let Some(since) = replica.review_failback().filter(|_| !is_leaving) else { return false };
        replica.ask_soon(now); // the primary may be another node by now
        let primary = replica.term().primary;
        if !self.has_other_primary(&self.replicas[chapter]) {
            return true;
        }
        if !self.is_connected(primary) {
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
        // The writer may not know of a new term yet.
        let Some(handover) = self.replicas[chapter].handover_mut() else { return };
        if chapter.writer != writer {
            return;
        }
        if handover.failback.is_none() {
            self.next_round = self.next_round.min(now + super::UPDATE_PERIOD);
        }
        let first_at = handover.failback.map_or(now, |failback| failback.first_at);
        handover.failback = Some(FailbackRequest { writer, first_at, last_at: now });
    }

    /// Forgets the requests of a writer, because this node has got another of its chapters. A
    /// writer that has not left asks again, for all of them.
    pub(super) fn forget_failback_requests(&mut self, chapter: &Chapter) {
        let all = self
            .written_by(&chapter.topic, chapter.writer)
            .filter(|(_, it)| it.handover().failback.is_some());
        for chapter in Vec::from_iter(all.map(|(chapter, _)| chapter.clone())) {
            self.forget_failback_request(&chapter);
        }
    }

    fn forget_failback_request(&mut self, chapter: &Chapter) {
        if let Some(handover) = self.replicas[chapter].handover_mut() {
            handover.failback = None;
        }
    }

    pub(super) fn suspended(&mut self, now: Moment, chapter: &Chapter) {
        // The handover may be off by now.
        if let Some(handover) = self.replicas[chapter].handover_mut()
            && handover.step == Step::Suspending
        {
            handover.step = Step::Suspended;
            self.hand_over(now, chapter);
        }
    }

    /// Takes the next step of the handover of `chapter` and the others of its writer, if any.
    pub(super) fn hand_over(&mut self, now: Moment, chapter: &Chapter) {
        if self.homes.has_home(&chapter.topic) {
            // The topic may have got its home in the middle of a handover.
            self.set_suspended(chapter, false);
            self.forget_failback_request(chapter);
            return;
        }
        let handover = self.replicas[chapter].handover_mut().expect("only a primary hands over");
        if self.leaving == Leaving::No && handover.is_idle() {
            return;
        }
        let has_stream = self.streams.contains_key(&chapter.writer);
        handover
            .failback
            .take_if(|failback| !has_stream || now.since(failback.last_at) >= REQUEST_LIFETIME);
        let is_new_request =
            |failback: FailbackRequest| now.since(failback.first_at) < super::UPDATE_PERIOD;
        if self.leaving == Leaving::No && handover.failback.is_some_and(is_new_request) {
            return;
        }
        let delivered =
            self.written_by(&chapter.topic, chapter.writer).filter(|(_, it)| it.is_primary());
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
        let has_suspended =
            |chapter: &Chapter| self.replicas[chapter].handover().step == Step::Suspended;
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
        let primaries = Vec::from_iter(unfinished.map(|(_, replica)| replica.term().primary));
        let candidates = || moving().flat_map(|(_, nodes)| nodes).filter(has_all);
        let common =
            candidates().find(|node| primaries.contains(node)).or_else(|| candidates().next());
        for (chapter, nodes) in moving() {
            if let Some(&node) = nodes.first().map(|first| common.unwrap_or(first)) {
                let why = match self.leaving {
                    Leaving::No => "its writer wants it back",
                    Leaving::Drains => "this node drains",
                    Leaving::Stops if is_done => "this node stops",
                    Leaving::Stops => "this node stops, and cannot wait any longer",
                };
                self.hand_over_to(now, chapter, node, why);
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
                let failback = replica.handover().failback?;
                // Its disk may refuse the records that it lacks.
                let is_overdue = now.since(failback.first_at) >= self.repair_timeout();
                if is_overdue || replica.is_complete_at(failback.writer) {
                    vec![failback.writer]
                } else {
                    Vec::new()
                }
            }
            Leaving::Stops => {
                replica.in_sync().iter().copied().filter(|it| replica.is_complete_at(*it)).collect()
            }
            // Nodes that are short of space take no retained messages, so fewer may have to do. The
            // fastest must not get the chapter, or those of one writer would end up apart.
            Leaving::Drains if replica.is_only_retained() => {
                let in_sync = replica.in_sync().iter().copied();
                let are_complete = in_sync.clone().all(|it| replica.is_complete_at(it));
                in_sync.filter(|_| are_complete).collect()
            }
            // Earlier chapters that are on their way back must go together with this one.
            Leaving::Drains
                if self.is_fully_replicated(chapter, replica)
                    && !self.awaits_earlier_failback(chapter)
                    && !self.awaits_export(chapter) =>
            {
                replica.in_sync().to_vec()
            }
            Leaving::Drains => Vec::new(),
        };
        nodes.retain(|node| !replica.is_open() && self.streams.contains_key(node));
        if self.leaving != Leaving::No && replica.is_only_retained() {
            nodes.retain(|node| self.fits(chapter, *node, As::Primary));
        }
        // Retained messages may take long to copy. They follow, and hold up no unfinished ones.
        (!nodes.is_empty() || !replica.is_only_retained()).then_some(nodes)
    }

    fn awaits_earlier_failback(&self, chapter: &Chapter) -> bool {
        let mut earlier =
            self.written_by(&chapter.topic, chapter.writer).take_while(|(it, _)| *it < chapter);
        earlier.any(|(_, it)| it.wants_failback() && !it.is_finished() && !it.is_only_retained())
    }

    fn set_suspended(&mut self, chapter: &Chapter, is_suspended: bool) {
        let handover = self.replicas[chapter].handover_mut().expect("only a primary hands over");
        if handover.is_suspended() == is_suspended {
            return;
        }
        handover.step = if is_suspended { Step::Suspending } else { Step::Delivering };
        let step = if is_suspended { "waits for its consumers before" } else { "has called off" };
        decision!(self.me, "chapter {chapter}: {step} a handover");
        let output = if is_suspended { Output::Suspend } else { Output::Resume };
        self.outputs.push_back(output(chapter.clone()));
    }

    /// Whether this node has got a chapter from a running primary, and not by a failover.
    pub fn was_handed_over(&self, chapter: &Chapter) -> bool {
        self.replicas.get(chapter).is_some_and(Replica::was_handed_over)
    }

    /// Makes `node` the primary of a chapter.
    pub(super) fn hand_over_to(&mut self, now: Moment, chapter: &Chapter, node: NodeId, why: &str) {
        let Some(stream) = self.streams.get(&node) else { return };
        let number = self.replicas[chapter].term().number + 1;
        let term = Term { number, primary: node, epoch: stream.epoch };
        sometimes!("chapter_handed_over");
        decision!(self.me, "chapter {chapter}: hands it to {node} in term {number}, because {why}");
        self.send_all_attempts(chapter);
        self.apply_updates(now, chapter, &ChapterState { term, ..ChapterState::default() }, None);
        self.become_secondary(now, chapter);
        self.send_status(now, node, chapter, StatusKind::Update);
        // If both nodes stop now, the new primary must go on: only its journal has the attempts.
        self.save(chapter, false);
    }
}
