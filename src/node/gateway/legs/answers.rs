//! Passes a client's answers on: to the node that has sent the message, or as the state of a
//! [lease](grapevine_leases) to all nodes.

use bytes::BytesMut;
use grapevine_broker::WorkerState;
use grapevine_gateway::NodeId;
use grapevine_leases::{Answer as LeaseAnswer, Outcome};
use grapevine_protocol::{ClientError, Moment, Verb, frame};

use super::{Leg, Legs, Reach};
use crate::gateway::words::of_lease;
use crate::tcp::session::Answer;

impl Legs {
    /// Passes the client's answers on. Writes an error for each message that it does not have, and
    /// returns whether there was one. Beside a subscription at the own node, RDY and the answers
    /// about other messages stay in `answers`.
    pub(crate) fn answer(&mut self, answers: &mut Vec<Answer>, output: &mut BytesMut) -> bool {
        let now = self.gateway.clock.moment();
        let before = output.len();
        answers.retain(|&answer| {
            let is_shared = self.reach != Reach::Cluster;
            if is_shared && answer.message().is_some_and(|id| !self.in_flight_table.has(id)) {
                return true;
            }
            self.counts.finished += u64::from(matches!(answer, Answer::Finish(_)));
            self.counts.requeued += u64::from(matches!(answer, Answer::Requeue(..)));
            if self.in_flight_table.has_leases() && self.answer_lease(answer, now) {
                return false;
            }
            let (verb, id, node) = match answer {
                Answer::Ready(count) => {
                    self.set_ready(count);
                    return is_shared;
                }
                Answer::Worker(state) => {
                    self.is_dismissed = state == WorkerState::Dismissed;
                    return is_shared;
                }
                Answer::LeaseTaken(_) => return is_shared,
                Answer::Finish(id) => (Verb::Fin, id, self.in_flight_table.answered(id, now)),
                Answer::Requeue(id, _) | Answer::Unseen(id) => {
                    (Verb::Req, id, self.in_flight_table.answered(id, now))
                }
                Answer::Touch(id) => {
                    self.has_touched = true;
                    (Verb::Touch, id, self.in_flight_table.touched(id, now))
                }
            };
            // An unseen message gets no error, so no node is asked about it. A lookup consumer
            // would get none from a lost node either, and one can end a program that uses nsqjs.
            let is_quiet = matches!(answer, Answer::Unseen(_)) || self.reach == Reach::Lookup;
            if node.is_none() && is_quiet {
                return false;
            }
            let asked =
                self.knows_best().filter(|_| node.is_none() && !self.in_flight_table.has(id));
            self.unrefused += usize::from(asked.is_some());
            let leg = node.or(asked).and_then(|node| self.legs.get_mut(&node));
            match leg {
                Some(leg) => {
                    leg.note_message(now);
                    leg.send(answer);
                }
                None => frame::error(output, &ClientError::not_in_flight(verb, id)),
            }
            false
        });
        self.report_leases(now);
        output.len() > before
    }

    /// The leg whose node can tell why an id is not the client's. A stock nsqd might have another
    /// message of that id under way.
    fn knows_best(&self) -> Option<NodeId> {
        let (&id, leg) = self.legs.first_key_value()?;
        (self.legs.len() == 1 && leg.is_to_grapevine()).then_some(id)
    }

    /// Takes an answer if its message has a lease. Returns whether it has.
    fn answer_lease(&mut self, answer: Answer, now: Moment) -> bool {
        let (id, answer) = match answer {
            Answer::Finish(id) => (id, LeaseAnswer::End(Outcome::Finished)),
            Answer::Requeue(id, delay) => (id, LeaseAnswer::End(Outcome::Requeued(delay))),
            Answer::Unseen(id) => (id, LeaseAnswer::End(Outcome::Unseen)),
            Answer::Touch(id) => (id, LeaseAnswer::Touch(None)),
            Answer::Ready(_) | Answer::Worker(_) | Answer::LeaseTaken(_) => return false,
        };
        self.in_flight_table.answer_lease(id, answer, now)
    }

    pub(super) fn report_leases(&mut self, now: Moment) {
        let leases = self.in_flight_table.take_lease_reports();
        if leases.is_empty() {
            return;
        }
        if let Some(registry) = self.gateway.registry() {
            registry.executor().report_leases(&self.topic, &self.channel, &leases);
            return registry.activate_replication();
        }
        // A standalone gateway cannot know which of its nodes is about to stop.
        self.reported_leases.retain(|_, lease| now < lease.held_until());
        for lease in leases {
            for leg in self.legs.values_mut() {
                leg.send_words(of_lease(&lease, now).as_bytes());
            }
            self.reported_leases.insert(lease.id(), lease);
        }
    }

    /// Repeats a standalone gateway's reports on a new leg, because it may have had no other one.
    pub(super) fn repeat_lease_reports(&self, leg: &mut Leg) {
        let now = self.gateway.clock.moment();
        for lease in self.reported_leases.values().filter(|lease| now < lease.held_until()) {
            leg.send_words(of_lease(lease, now).as_bytes());
        }
    }

    /// Tells the nodes why the client's connection has ended.
    pub(crate) fn note_client_lost(&mut self) {
        let state = if self.is_dismissed || self.gateway.is_stopping() {
            WorkerState::Dismissed
        } else if self.in_flight_table.has_one_message() {
            WorkerState::LostWithOne
        } else {
            WorkerState::Lost
        };
        self.report_worker(state);
        let now = self.gateway.clock.moment();
        self.in_flight_table.lose_leases(state.disconnect(), now);
        self.report_leases(now);
    }

    pub(super) fn report_worker(&mut self, state: WorkerState) {
        for leg in self.legs.values_mut() {
            leg.set_worker_state(state);
        }
    }
}
