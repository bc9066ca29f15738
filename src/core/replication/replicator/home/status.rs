//! Sends and handles the frames about claims.
//!
//! ```text
//!  a node without a claim    Asks     ->  all nodes, which send Replies
//!  a node with a new claim   Tells    ->  all nodes, which pass it on to those that would miss it
//!  the home                  Gathers  ->  each node, which replies with Works, and then Answers
//!  the home                  Confirms ->  a node whose answer it has saved; that node may leave
//! ```

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};

use super::topic::Phase;
use super::{about, is_greater};
use crate::Replicator;
use crate::chapter::Term;
use crate::frame::{FrameError, HomeStatus, HomeStep, Payload, REPLICA_NODES_MAX};

impl Replicator {
    /// Sends the claim of a topic to a node.
    pub(super) fn tell(&mut self, now: Moment, topic: &TopicName, to: NodeId, step: HomeStep) {
        let Some(home) = self.homes.get(topic).filter(|_| self.is_connected(to)) else { return };
        let has_members =
            matches!(step, HomeStep::Replies | HomeStep::Works { .. } | HomeStep::Answers { .. });
        let members = if has_members {
            self.living_nodes()
        } else if let Some(leader) = home.leader() {
            let is_request = matches!(step, HomeStep::Gathers { .. });
            let named =
                leader.wait().nodes().filter(|node| !is_request || !self.is_connected(*node));
            named.take(REPLICA_NODES_MAX).collect()
        } else {
            Vec::new()
        };

        let status = home.status(step, members, self.homes.highest_id());
        self.send(to, &about(topic), Payload::Home(status));
        if matches!(step, HomeStep::Asks | HomeStep::Gathers { .. })
            && let Some(stream) = self.streams.get_mut(&to)
        {
            stream.asked_since.get_or_insert(now);
        }
    }

    pub(super) fn tell_all(&mut self, now: Moment, topic: &TopicName, step: HomeStep) {
        for node in self.nodes_in_reach() {
            self.tell(now, topic, node, step);
        }
    }

    /// Handles the status of another node.
    pub(in crate::replicator) fn receive_home_status(
        &mut self,
        now: Moment,
        from: NodeId,
        topic: &TopicName,
        status: HomeStatus,
    ) -> Result<(), FrameError> {
        if status.members.len().max(status.missing.len()) > REPLICA_NODES_MAX {
            return Err(FrameError::TooLong);
        }
        self.homes.note_id(status.highest_id);
        let claim = status.claim.map(Term::from);

        // A node that only hears a question does not ask in turn, or all nodes would make a claim.
        let is_concerned = claim.is_some() || self.homes.knows(topic);
        let home = if is_concerned { self.homes.insert_remote(topic, now) } else { None };
        let Some(home) = home else {
            self.reply_without_home(from, topic, status);
            return Ok(());
        };

        // A claim that only this node's file has may be outdated, so it is not followed yet.
        let is_confirmed = matches!(home.phase(), Phase::Asking(_)) && home.claim() == claim;
        if let Some(claim) = claim.filter(|it| is_confirmed || is_greater(topic, *it, home.claim()))
        {
            self.follow_claim(now, topic, from, claim);
        }

        let Some(home) = self.homes.get_mut(topic) else { return Ok(()) };
        let is_same_claim = home.claim() == claim;
        let is_follower = matches!(home.phase(), Phase::Following(_));
        let is_from_home = is_same_claim && claim.is_some_and(|claim| claim.primary == from);
        match status.step {
            HomeStep::Asks if home.leader().is_some() => self.await_returning(now, topic, from),
            HomeStep::Asks => self.tell(now, topic, from, HomeStep::Replies),
            HomeStep::Replies => home.note_reply(now, self.me, from, &status.members),
            HomeStep::Works { .. } | HomeStep::Answers { .. }
                if is_same_claim || mutant!(CountsOldAnswer) =>
            {
                self.note_work(now, topic, from, &status);
            }
            HomeStep::Tells | HomeStep::Gathers { .. } | HomeStep::Confirms if is_from_home => {
                self.note_request(now, topic, &status);
            }
            // The sender may not reach the home.
            HomeStep::Tells | HomeStep::Gathers { .. } if !is_same_claim && is_follower => {
                self.tell(now, topic, from, HomeStep::Tells);
            }
            _ => {}
        }
        Ok(())
    }

    /// Adopts a claim that has come from another node. The last home may not reach that node, and
    /// the followers of the last home may not either.
    fn follow_claim(&mut self, now: Moment, topic: &TopicName, from: NodeId, claim: Term) {
        let was_home = self.homes.is_home(topic);
        let last = self.homes.claim(topic).map(|it| it.primary);
        self.adopt(now, topic, claim);
        if claim.primary == self.me {
            return;
        }
        if was_home {
            return self.tell_all(now, topic, HomeStep::Tells);
        }
        if let Some(last) = last.filter(|last| ![from, claim.primary].contains(last)) {
            self.tell(now, topic, last, HomeStep::Tells);
        }
    }

    /// This node has nothing of the topic, or its policies give it no home, so nobody must wait for
    /// it. If that changes, it asks, and the home then gathers again.
    fn reply_without_home(&mut self, to: NodeId, topic: &TopicName, status: HomeStatus) {
        let step = match status.step {
            HomeStep::Asks => HomeStep::Replies,
            HomeStep::Gathers { request } => HomeStep::Answers { request },
            _ => return,
        };
        let reply = HomeStatus { step, highest_id: 0, members: self.living_nodes(), ..status };
        self.send(to, &about(topic), Payload::Home(reply));
    }
}
