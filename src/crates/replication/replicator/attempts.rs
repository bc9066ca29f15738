//! Replicates the earlier deliveries of unfinished messages, so that the next primary continues
//! their attempts and delays.
//!
//! Nodes keep them only in memory, for at most `PRIOR_ATTEMPTS_MAX` messages a channel. Without
//! them, a message has too few attempts or comes before its time.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_protocol::ChannelName;
use grapevine_storage::{Attempt, PRIOR_ATTEMPTS_MAX, PriorAttempts, Ranges};

use super::Replicator;
use super::replica::{Peer, Replica, Role};
use crate::chapter::Chapter;
use crate::frame::{FrameError, Payload, WireAttempt};

/// Most attempts in one frame. Older builds refuse more.
const FRAME_ATTEMPTS_MAX: usize = 1_000;

impl Replica {
    /// Adds the attempts of unfinished messages. Returns the new ones.
    fn join_attempts(
        &mut self,
        channel: &ChannelName,
        mut prior_attempts: PriorAttempts,
    ) -> PriorAttempts {
        let Some(done) = self.state.channels.get(channel) else { return PriorAttempts::new() };
        let known = self.prior_attempts.entry(channel.clone()).or_default();
        prior_attempts.retain(|&seq, attempt| {
            let before = known.get(&seq);
            let has_capacity = before.is_some() || known.len() < PRIOR_ATTEMPTS_MAX;
            let is_new = has_capacity && !done.contains(seq) && attempt.is_after(before);
            if is_new {
                known.insert(seq, *attempt);
            }
            is_new
        });
        prior_attempts
    }

    /// Forgets the attempts of messages that are finished.
    pub(super) fn forget_attempts(&mut self, finished: &BTreeMap<ChannelName, Ranges>) {
        for (channel, done) in finished {
            let Some(known) = self.prior_attempts.get_mut(channel) else { continue };
            for (from, until) in done.iter() {
                for _forgotten in known.extract_if(from..until, |_, _| true) {}
            }
        }
    }
}

impl Replicator {
    /// Takes the attempts of this node's consumers, and sends new ones to the replicas.
    pub(super) fn add_attempts(
        &mut self,
        chapter: &Chapter,
        channel: &ChannelName,
        prior_attempts: PriorAttempts,
    ) {
        let replica =
            self.replicas.get_mut(chapter).filter(|replica| replica.role == Role::Primary);
        let Some(replica) = replica else { return };
        let updates =
            BTreeMap::from([(channel.clone(), replica.join_attempts(channel, prior_attempts))]);
        // Replicas that know no attempts yet get all of them in the next round.
        let informed =
            replica.peers.iter().filter(|(_, peer)| peer.knows_attempts).map(|(&node, _)| node);
        for node in Vec::from_iter(informed) {
            self.send_attempts(node, chapter, &updates);
        }
    }

    /// Sends all attempts to replicas that have got none on their present stream.
    pub(super) fn send_all_attempts(&mut self, chapter: &Chapter) {
        let Some(replica) =
            self.replicas.get_mut(chapter).filter(|replica| !replica.prior_attempts.is_empty())
        else {
            return;
        };
        let holds = |peer: &Peer| peer.has.is_some_and(|end| end.seq > 0);
        let uninformed =
            replica.peers.iter_mut().filter(|(_, peer)| holds(peer) && !peer.knows_attempts);
        let uninformed = uninformed.map(|(&node, peer)| {
            peer.knows_attempts = true;
            node
        });
        let uninformed = Vec::from_iter(uninformed);
        let prior_attempts =
            if uninformed.is_empty() { BTreeMap::new() } else { replica.prior_attempts.clone() };
        for node in uninformed {
            self.send_attempts(node, chapter, &prior_attempts);
        }
    }

    fn send_attempts(
        &mut self,
        to: NodeId,
        chapter: &Chapter,
        all: &BTreeMap<ChannelName, PriorAttempts>,
    ) {
        for (channel, prior_attempts) in
            all.iter().filter(|(_, prior_attempts)| !prior_attempts.is_empty())
        {
            let prior_attempts = prior_attempts
                .iter()
                .map(|(&seq, &Attempt { attempts, due })| WireAttempt { seq, attempts, due });
            for some in Vec::from_iter(prior_attempts).chunks(FRAME_ATTEMPTS_MAX) {
                self.send(
                    to,
                    chapter,
                    Payload::Attempts { channel, prior_attempts: some.to_vec() },
                );
            }
        }
    }

    /// Handles a frame with the attempts of another node.
    pub(super) fn receive_attempts(
        &mut self,
        chapter: &Chapter,
        channel: &str,
        prior_attempts: Vec<WireAttempt>,
    ) -> Result<(), FrameError> {
        let channel = ChannelName::new(channel).map_err(|_| FrameError::Name)?;
        if prior_attempts.len() > FRAME_ATTEMPTS_MAX {
            return Err(FrameError::TooLong);
        }
        if let Some(replica) =
            self.replicas.get_mut(chapter).filter(|replica| replica.role != Role::Primary)
        {
            let prior_attempts = prior_attempts
                .into_iter()
                .map(|WireAttempt { seq, attempts, due }| (seq, Attempt { attempts, due }));
            replica.join_attempts(&channel, prior_attempts.collect());
        }
        Ok(())
    }
}
