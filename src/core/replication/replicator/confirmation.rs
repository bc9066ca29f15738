//! Confirms that the replicas have stored what a request has done to the jobs of a topic.
//!
//! The primary sends its state and a `SaveRequest` to each replica in reach, and saves the state
//! itself. A replica answers once its file has that state. A cancellation needs two things more:
//!
//! - If a replica is out of reach or silent, the others must be as many as a publish needs. That
//!   replica asks them before it delivers the chapter.
//! - No other node may have taken a chapter over in which jobs were cancelled, unless this one has
//!   handed it over. That node may have run them while this one stood still.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_gossip::NodeId;
use grapevine_hooks::{decision, mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};
use grapevine_storage::ChapterName;

use super::Replicator;
use super::primaries::has_jobs;
use super::replica::SavePurpose;
use super::stream::Stream;
use crate::chapter::Chapter;
use crate::frame::{Payload, SaveAnswer, StatusKind};

/// What a request waits for.
#[derive(Debug)]
pub struct Confirmation {
    topic: TopicName,
    is_cancellation: bool,
    /// How often this node had been deposed when the request began.
    depositions: u64,
    was_home: bool,
    /// The chapters in which the request has changed jobs.
    changed: BTreeSet<Chapter>,
    /// Requests with this number or a later one count, and it was sent at this time. `None`: none
    /// was sent yet.
    first_request: Option<(u64, Moment)>,
}

impl Confirmation {
    /// Notes that the request has changed jobs in a chapter.
    pub fn note_change(&mut self, name: ChapterName) {
        self.changed.insert(Chapter::of(&self.topic, name));
    }
}

/// How far a [`Confirmation`] has got.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Confirmed {
    /// All replicas that count have stored the changes.
    Stored,
    /// Some have not, or are out of reach.
    NotYet,
    /// Another node has taken jobs over, and may have run them.
    Replaced,
}

/// The last request to one node about one chapter, and its last answer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SaveExchange {
    request: u64,
    answer: Option<SaveAnswer>,
}

/// The exchanges on one stream.
pub(super) type SaveExchanges = BTreeMap<Chapter, SaveExchange>;

/// The side of the request.
impl Replicator {
    /// Begins the confirmation of a request. Call this before the request changes anything.
    pub fn begin_confirmation(&self, topic: &TopicName, is_cancellation: bool) -> Confirmation {
        Confirmation {
            topic: topic.clone(),
            is_cancellation,
            depositions: self.depositions,
            was_home: self.homes.is_home(topic),
            changed: BTreeSet::new(),
            first_request: None,
        }
    }

    /// Asks the replicas that have not been asked yet, and looks at their answers. Call this again
    /// and again, once all changes of the request have reached the replicator.
    pub fn confirm(&mut self, now: Moment, confirmation: &mut Confirmation) -> Confirmed {
        let (first_request, _) = *confirmation.first_request.get_or_insert_with(|| {
            self.last_save_request += 1;
            (self.last_save_request, now)
        });
        let is_deposed = self.depositions != confirmation.depositions;
        if is_deposed && confirmation.is_cancellation && !confirmation.changed.is_empty() {
            sometimes!("cancellation_overtaken");
            mutant!(ReplacedHomeConfirms, return Confirmed::Stored);
            return Confirmed::Replaced;
        }

        let mut confirmed = Confirmed::Stored;
        for chapter in self.chapter_names(&confirmation.topic) {
            // A repeated request finds nothing, but must still confirm what the first one did.
            if self.replicas[&chapter].is_primary() || confirmation.changed.contains(&chapter) {
                self.request_saves(now, &chapter, first_request);
                confirmed = confirmed.max(self.review_saves(now, &chapter, confirmation));
            }
        }
        confirmed
    }

    /// Asks all nodes with a replica that are in reach. A new stream or replica is asked too.
    fn request_saves(&mut self, now: Moment, chapter: &Chapter, first_request: u64) {
        let request = self.last_save_request;
        if self.replicas[chapter].requested_saves().last_own_request() < first_request {
            self.active.insert(chapter);
            if self.replicas[chapter].is_primary() {
                self.send_all_attempts(chapter);
            }
            self.replicas[chapter].requested_saves_mut().note_own_request(request);
            self.receive_save_request(self.me, chapter, request);
        }

        for node in self.replicas[chapter].state().replica_nodes.clone() {
            let Some(stream) = self.streams.get(&node).filter(|it| it.revision > 0) else {
                continue;
            };
            if stream.saves.get(chapter).is_some_and(|it| it.request >= first_request) {
                continue;
            }
            // The answer to this tells of a later term, before the answer to the request arrives.
            self.send_status(now, node, chapter, StatusKind::Ask);
            self.send(node, chapter, Payload::SaveRequest(request));

            let Some(stream) = self.streams.get_mut(&node) else { continue };
            if !stream.saves.contains_key(chapter) {
                stream.saves.retain(|known, _| self.replicas.contains_key(known));
            }
            stream.saves.entry(chapter.clone()).or_default().request = request;
        }
    }

    fn review_saves(&self, now: Moment, chapter: &Chapter, of: &Confirmation) -> Confirmed {
        let (first_request, sent_at) = of.first_request.expect("the replicas were asked");
        let replica = &self.replicas[chapter];
        if replica.requested_saves().last_own_answer() < first_request {
            return Confirmed::NotYet;
        }

        let is_long = |since| now.since(since) >= self.config.replication_timeout;
        let is_silent = |stream: &Stream| is_long(sent_at) && is_long(stream.received_at);
        let mut answers = BTreeMap::new();
        let mut lacks_a_replica = false;
        for &node in replica.state().replica_nodes.iter().filter(|node| **node != self.me) {
            if let Some(answer) = self.answer_of(node, chapter, first_request) {
                answers.insert(node, answer);
            } else if self.streams.get(&node).is_none_or(is_silent) {
                lacks_a_replica |= self.expects(node) && !self.is_rebuilt(node);
            } else {
                return Confirmed::NotYet;
            }
        }

        // A request that finds nothing may be the repeat of one that was not confirmed. But a
        // finished chapter gets no new replicas, so an absent one would hold up every request.
        let is_changed = of.changed.contains(chapter);
        let may_be_repeated = of.changed.is_empty() && has_jobs(replica);
        if !of.is_cancellation || !is_changed && !may_be_repeated {
            return Confirmed::Stored;
        }
        let stored = 1 + answers.values().filter(|answer| answer.has_replica).count();
        let least = self.factor_of(chapter, replica).min(self.config.min_replicas.into());
        if lacks_a_replica && stored < least && !mutant!(ReplacedHomeConfirms) {
            return Confirmed::NotYet;
        }
        if !is_changed {
            return Confirmed::Stored;
        }

        let primary = replica.term().primary;
        match answers.get(&primary) {
            // The new home may have a later term. Only the handover to it will show that.
            _ if primary == self.me && of.was_home && !self.homes.is_home(&of.topic) => {
                Confirmed::NotYet
            }
            _ if primary == self.me => Confirmed::Stored,
            Some(answer) if answer.has_taken_over => Confirmed::Replaced,
            Some(_) => Confirmed::Stored,
            None => Confirmed::NotYet,
        }
    }

    fn answer_of(&self, node: NodeId, chapter: &Chapter, first_request: u64) -> Option<SaveAnswer> {
        let stream = self.streams.get(&node)?;
        let exchange = stream.saves.get(chapter).filter(|it| it.request >= first_request)?;
        exchange.answer.filter(|answer| answer.request >= first_request)
    }

    pub(super) fn receive_save_answer(
        &mut self,
        from: NodeId,
        chapter: &Chapter,
        answer: SaveAnswer,
    ) {
        if let Some(exchange) = self.stream_of_frame(from).saves.get_mut(chapter) {
            exchange.answer = Some(answer);
        }
    }
}

/// The side of a replica.
impl Replicator {
    pub(super) fn receive_save_request(&mut self, from: NodeId, chapter: &Chapter, request: u64) {
        match self.replicas.get_mut(chapter) {
            Some(replica) => {
                replica.requested_saves_mut().add(from, request);
                self.serve_save_requests(chapter);
            }
            None => self.answer_save_requests(chapter, BTreeMap::from([(from, request)])),
        }
    }

    /// Answers the requests that the file satisfies, or begins a save for them.
    fn serve_save_requests(&mut self, chapter: &Chapter) {
        let replica = &mut self.replicas[chapter];
        let version = replica.version();
        let satisfied = replica.requested_saves_mut().take_satisfied(version);
        if replica.requested_saves().needs_save() {
            // In the background, so that no publish waits for it.
            self.save_in_background(chapter, SavePurpose::Change, self.config.is_fsync);
            self.replicas[chapter].requested_saves_mut().begin(self.last_save, version);
        }
        self.answer_save_requests(chapter, satisfied);
    }

    /// Handles the end of a save, which requests may have waited for.
    pub(super) fn end_requested_save(&mut self, chapter: &Chapter, save: u64, is_saved: bool) {
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        let answered = replica.requested_saves_mut().end(save, is_saved);
        self.answer_save_requests(chapter, answered);
        // After a refusal, the next save that the disk takes leads to another try.
        if is_saved {
            self.serve_save_requests(chapter);
        }
    }

    pub(super) fn answer_save_requests(
        &mut self,
        chapter: &Chapter,
        requests: BTreeMap<NodeId, u64>,
    ) {
        for (node, request) in requests {
            if node == self.me {
                if let Some(replica) = self.replicas.get_mut(chapter) {
                    replica.requested_saves_mut().note_own_answer(request);
                }
                continue;
            }

            let replica = self.replicas.get(chapter);
            let has_taken_over = replica
                .is_some_and(|it| it.term().primary == self.me && it.handed_over_by().is_none());
            if has_taken_over {
                decision!(self.me, "chapter {chapter}: tells {node} that it has taken over");
            }
            let answer = SaveAnswer { request, has_replica: replica.is_some(), has_taken_over };
            self.send(node, chapter, Payload::SaveAnswer(answer));
        }
    }
}
