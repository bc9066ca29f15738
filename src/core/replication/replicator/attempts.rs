//! Replicates the earlier deliveries of unfinished messages, so that the next primary continues
//! their attempts and delays.
//!
//! Nodes keep them only in memory. Without them, a message has too few attempts or comes before its
//! time.

use grapevine_gossip::NodeId;
use grapevine_protocol::ChannelName;
use grapevine_storage::{Attempt, PriorAttempts};

use super::Replicator;
use crate::chapter::Chapter;
use crate::frame::{FrameError, Payload, WireAttempt};

/// Most attempts in one frame. A longer one ends its stream.
const FRAME_ATTEMPTS_MAX: usize = 1_000;

impl Replicator {
    /// Takes the attempts of this node's consumers, and sends new ones to the replicas.
    pub(super) fn add_attempts(
        &mut self,
        chapter: &Chapter,
        channel: &ChannelName,
        prior_attempts: PriorAttempts,
    ) {
        let replica = &mut self.replicas[chapter];
        if !replica.is_primary() {
            return;
        }
        let updates = for_wire(&replica.join_attempts(channel, prior_attempts));
        // Replicas that know no attempts yet get all of them in the next round.
        for node in replica.nodes_with_attempts() {
            self.send_attempts(node, chapter, channel, &updates);
        }
    }

    /// Sends all attempts to replicas that have got none on their present stream.
    pub(super) fn send_all_attempts(&mut self, chapter: &Chapter) {
        let replica = &mut self.replicas[chapter];
        let nodes = replica.take_nodes_without_attempts();
        if nodes.is_empty() {
            return;
        }
        for channel in Vec::from_iter(replica.prior_attempts().keys().cloned()) {
            let all = for_wire(&self.replicas[chapter].prior_attempts()[&channel]);
            for &node in &nodes {
                self.send_attempts(node, chapter, &channel, &all);
            }
        }
    }

    fn send_attempts(&mut self, to: NodeId, chapter: &Chapter, channel: &str, all: &[WireAttempt]) {
        for some in all.chunks(FRAME_ATTEMPTS_MAX) {
            self.send(to, chapter, Payload::Attempts { channel, prior_attempts: some.to_vec() });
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
            self.replicas.get_mut(chapter).filter(|replica| !replica.is_primary())
        {
            let prior_attempts = prior_attempts
                .into_iter()
                .map(|WireAttempt { seq, attempts, due }| (seq, Attempt { attempts, due }));
            replica.join_attempts(&channel, prior_attempts.collect());
        }
        Ok(())
    }
}

fn for_wire(prior_attempts: &PriorAttempts) -> Vec<WireAttempt> {
    let all = prior_attempts.iter();
    all.map(|(&seq, &Attempt { attempts, due })| WireAttempt { seq, attempts, due }).collect()
}
