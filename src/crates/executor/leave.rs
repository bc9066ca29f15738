//! Begins the handover of this node's chapters when it stops or drains, and tells when that is
//! complete.

use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_replication::{Input, Leaving, RemoteReplica, Role};

use crate::{Executor, Host, HostedTopic as _};

/// Longest time that a stop takes for its handover. That needs the answers of consumers, and a few
/// syncs of small files if other nodes have all replicas.
pub const HAND_OVER_MAX: Duration = Duration::from_secs(2);

impl<H: Host> Executor<'_, H> {
    /// Begins or ends a drain. End it before publishers are let in again: their messages must wait
    /// for those that were handed over.
    pub fn set_draining(self, is_draining: bool) {
        let topics = self.host().topics();
        if is_draining {
            for topic in &topics {
                match self.host().try_lock(topic) {
                    Some(core) => self.note_unexported(topic, &core),
                    // A disk that hangs must not hold the drain up. A later round looks again.
                    None => self.host().replicator().set_awaits_export(topic.name(), true),
                }
            }
            return self.submit(Input::Leaving(Leaving::Drains));
        }
        self.submit(Input::Leaving(Leaving::No));
        for topic in &topics {
            if !mutant!(ReclaimsOnlyOnStart) {
                self.fail_back(topic);
            }
            self.host().replicator().set_awaits_export(topic.name(), false);
            if topic.stored().lock().is_exporting() {
                self.end_exports(topic);
            }
        }
    }

    /// Begins to hand all chapters over, because the node stops. Topics with replicas refuse
    /// publishes from now on: a new message would overtake those that were handed over.
    pub fn begin_stop(self) {
        self.state().begin_stop();
        for topic in self.places().topics() {
            // The next primary must not deliver again what was finished a moment ago.
            self.end_chapters(&topic);
        }
        self.save_settings();
        self.submit(Input::Leaving(Leaving::Stops));
    }

    /// Whether the handover is complete: this node is the primary of no unfinished chapter that
    /// another node has in full, and all frames are sent. Frames wait behind saves.
    pub fn is_handed_over(self) -> bool {
        let replicator = self.host().replicator();
        let mut reports = replicator.report();
        // The chapters of a home have moved with it, or stay with it.
        reports.retain(|report| !self.home_role(&report.chapter.topic).is_home());
        let can_hand_over = reports.iter().any(|report| {
            let has_all = |remote: &RemoteReplica| {
                remote.is_in_reach && remote.records.is_some_and(|has| has >= report.records)
            };
            let is_open = report.finished < report.records;
            report.role == Role::Primary && is_open && report.replica_nodes.values().any(has_all)
        });
        !can_hand_over && !replicator.has_work()
    }
}
