//! Replicates the earlier deliveries of unfinished messages, so that the next primary continues
//! their attempts and delays.
//!
//! Each node stores them in the chapter's file `progress`, in the background and at a clean stop.
//! Without them, a job has too few attempts and comes before its time.
//!
//! The primary gives each change a version, so any node merges attempts from any node at any time.
//! Replicas learn of an attempt a moment late. If the primary fails just then, the job is retried
//! early, and counts that attempt again.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{Attempt, ChannelAttempts, PriorAttempts, ProgressWrite};

use super::Replicator;
use crate::chapter::Chapter;
use crate::events::Output;
use crate::frame::{FrameError, Payload, REVISION_MIN, WireAttempt};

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
        let stamped = replica.stamp_attempts(channel, prior_attempts);
        let updates = replica.join_attempts(channel, stamped);
        // Replicas that know no attempts yet get all of them in the next round.
        for node in replica.nodes_with_attempts() {
            self.send_attempts(node, chapter, channel, &updates);
        }
    }

    /// Sends all attempts to replicas that have got none on their present stream.
    pub(super) fn send_all_attempts(&mut self, chapter: &Chapter) {
        let replica = &mut self.replicas[chapter];
        let nodes = replica.take_nodes_without_attempts();
        if !nodes.is_empty() {
            self.send_table(chapter, &nodes);
        }
    }

    /// Sends all attempts behind the first records that `to` gets. It may take over before its
    /// answer has come back, or when this node is gone too.
    pub(super) fn send_attempts_to_new_replica(&mut self, to: NodeId, chapter: &Chapter) {
        if self.replicas[chapter].begins_attempts_at(to) {
            self.send_table(chapter, &[to]);
        }
    }

    /// Sends all attempts to a node that takes a chapter over, before it gets the answer that it
    /// waits for. It may be a home that has had no replica, or may have been away.
    pub(super) fn offer_attempts(&mut self, to: NodeId, chapter: &Chapter) {
        mutant!(FailoverGetsNoAttemptsFromReplicas, return);
        let term = self.replicas[chapter].term();
        if term.primary == to && term.number > 0 {
            self.send_attempts_to_new_replica(to, chapter);
        }
    }

    fn send_table(&mut self, chapter: &Chapter, nodes: &[NodeId]) {
        for (channel, all) in self.replicas[chapter].prior_attempts().clone() {
            for &node in nodes {
                self.send_attempts(node, chapter, &channel, &all);
            }
        }
    }

    fn send_attempts(&mut self, to: NodeId, chapter: &Chapter, channel: &str, all: &PriorAttempts) {
        let has_versions = self.streams.get(&to).is_some_and(|it| it.revision > REVISION_MIN);
        let all = all.iter().map(|(&seq, &Attempt { term, change, attempts, due })| {
            (WireAttempt { seq, attempts, due }, term, change)
        });
        for some in Vec::from_iter(all).chunks(FRAME_ATTEMPTS_MAX) {
            let payload = if has_versions {
                Payload::Attempts { channel, prior_attempts: some.to_vec() }
            } else {
                Payload::BareAttempts {
                    channel,
                    prior_attempts: some.iter().map(|it| it.0).collect(),
                }
            };
            self.send(to, chapter, payload);
        }
    }

    /// Handles a frame with the attempts of another node. `unversioned`: that node, if it has
    /// revision 12. Only its place as the primary then says that they are new.
    pub(super) fn receive_attempts(
        &mut self,
        chapter: &Chapter,
        channel: &str,
        all: Vec<(WireAttempt, u32, u32)>,
        unversioned: Option<NodeId>,
    ) -> Result<(), FrameError> {
        let (channel, mut all) = decode(channel, all)?;
        let Some(replica) = self.replicas.get_mut(chapter) else { return Ok(()) };
        // A third node may report a handover before the primary's last frames have arrived.
        let is_primary = |it| replica.term().primary == it || replica.handed_over_by() == Some(it);
        if unversioned.is_some_and(is_primary) {
            all = replica.stamp_attempts(&channel, all);
        }
        replica.join_attempts(&channel, all);
        Ok(())
    }
}

/// The file of the attempts.
impl Replicator {
    /// Takes the attempts that the last process has saved. Call this right after
    /// [`Input::Found`](crate::Input::Found).
    pub fn restore_attempts(&mut self, chapter: &Chapter, found: ChannelAttempts) {
        if let Some(replica) = self.replicas.get_mut(chapter) {
            replica.restore_attempts(found);
        }
    }

    /// Has the attempts of a replica saved, if they have changed.
    pub(super) fn save_attempts(&mut self, now: Moment, chapter: &Chapter) {
        // An append costs little, but a sync would compete with those that publishers wait for.
        let is_durable = self.config.is_fsync;
        let period = if is_durable { self.config.sync_timeout } else { Duration::ZERO };
        let replica = self.replicas.get_mut(chapter);
        if replica.is_some_and(|it| it.progress_file_mut().request_write(now, period)) {
            self.push_bookkeeping(Output::SaveProgress { chapter: chapter.clone(), is_durable });
        }
    }

    /// What to write for an [`Output::SaveProgress`]. Answer a write with
    /// [`end_progress_write`](Self::end_progress_write), before the next one of its chapter begins.
    pub fn begin_progress_write(&mut self, chapter: &Chapter) -> Option<ProgressWrite> {
        self.replicas.get_mut(chapter)?.begin_progress_write(chapter.name())
    }

    /// Notes the end of that write. `length` is that of the file, or `None` after an error.
    pub fn end_progress_write(&mut self, chapter: &Chapter, length: Option<u64>, is_synced: bool) {
        // The replica may have been removed meanwhile, and a new one has no file yet.
        let replica = self.replicas.get_mut(chapter).filter(|it| it.state_file().is_on_disk());
        let Some(replica) = replica else { return };
        replica.progress_file_mut().end_write(length, is_synced);
        // The next round repeats a failed write, or drops the replicas that have waited for it.
        self.active.insert(chapter);
    }

    /// The chapters whose attempts a power failure could take.
    pub fn chapters_with_unsynced_progress(&self) -> Vec<Chapter> {
        let unsynced = self.replicas.iter().filter(|(_, it)| it.progress_file().needs_sync());
        unsynced.map(|(chapter, _)| chapter.clone()).collect()
    }
}

fn decode(
    channel: &str,
    all: Vec<(WireAttempt, u32, u32)>,
) -> Result<(ChannelName, PriorAttempts), FrameError> {
    if all.len() > FRAME_ATTEMPTS_MAX {
        return Err(FrameError::TooLong);
    }
    let all = all.into_iter().map(|(WireAttempt { seq, attempts, due }, term, change)| {
        (seq, Attempt { term, change, attempts, due })
    });
    Ok((ChannelName::new(channel).map_err(|_| FrameError::Name)?, all.collect()))
}
