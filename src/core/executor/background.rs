//! Regular work that no output asks for: attaching finished chapters for replays, detaching those
//! that their topic does not need, and requesting failbacks.

use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::Role as PartRole;
use grapevine_hooks::mutant;
use grapevine_protocol::TopicName;
use grapevine_replication::{Chapter, HomeRole, Role};

use crate::{Executor, Host, HostedTopic as _};

/// Longest time until the replicator learns what consumers have finished.
pub const UPDATES_PERIOD: Duration = Duration::from_millis(100);

/// Time between two lists of members for the replicator, and between two searches for jobs.
pub const MEMBERS_PERIOD: Duration = Duration::from_secs(1);

/// Work on one chapter. No output for that chapter may be carried out meanwhile.
#[derive(Debug)]
pub struct BackgroundJob(Work);

#[derive(Debug)]
enum Work {
    /// Attach a finished chapter of the last process, whose messages may be retained.
    Restore(Chapter),
    /// Detach a chapter that its topic does not need.
    Close(Chapter),
    /// Detach a chapter and remove its files, because the other nodes have forgotten it.
    Remove(Chapter),
    /// Give a forgotten chapter replicas again, because it is retained or a late channel needs it.
    Replicate(Chapter),
}

impl<H: Host> Executor<'_, H> {
    /// Finds the chapters to attach, and those of `topics` to detach. Ends the wait for chapters
    /// that this node is not going to deliver, and requests those that it must deliver.
    pub fn background_jobs(self, topics: &[Arc<H::Topic>]) -> Vec<BackgroundJob> {
        self.review_awaited_exports();
        self.review_dropped();
        self.review_space();
        self.sweep_homes();
        let mut jobs = Vec::new();
        for topic in self.state().take_expecting() {
            self.review_expected(&topic, &mut jobs);
            self.review_replay_waits(&topic);
        }
        for topic in topics {
            if !mutant!(ReclaimsOnlyOnStart) {
                self.fail_back_unless_busy(topic);
            }
            let is_concerned =
                self.home_role(topic.name()) != HomeRole::NoHome || topic.flags().is_replicated();
            let Some(mut core) = is_concerned.then(|| self.host().try_lock(topic)).flatten() else {
                continue;
            };
            self.review_late_messages(topic, &core);
            core.review_retention(self.host().now());
            self.pass_on_updates(topic, &mut core);
            if core.has_worked_as_home() {
                self.host().replicator().homes_mut().note_used(topic.name());
            }
            self.host().replicator().set_ordered(topic.name(), core.may_be_ordered());
            for name in core.forgotten_to_replicate(self.host().now()) {
                jobs.push(BackgroundJob(Work::Replicate(Chapter::of(topic.name(), name))));
            }
            for (name, role) in core.unneeded_chapters(self.host().now()) {
                let work = if role == PartRole::LocalOnly { Work::Remove } else { Work::Close };
                jobs.push(BackgroundJob(work(Chapter::of(topic.name(), name))));
            }
        }
        // An output of a blocked topic is still being carried out.
        jobs.retain(|job| !self.host().replicator().is_blocked(job.topic()));
        // Jobs run side by side, so a chapter gets one at a time.
        jobs.sort_by(|a, b| a.chapter().cmp(b.chapter()));
        jobs.dedup_by(|a, b| a.chapter() == b.chapter());
        jobs
    }

    fn review_expected(self, topic: &Arc<H::Topic>, jobs: &mut Vec<BackgroundJob>) {
        let Some(core) = self.host().try_lock(topic) else {
            return self.state().note_expecting(topic);
        };
        let resting = if core.is_exiting() { Vec::new() } else { core.inactive_chapters() };
        let has_consumers_waiting =
            !core.is_exiting() && self.fail_back_for_consumers(topic.name(), &core);
        drop(core);
        for &(name, _) in &resting {
            let chapter = Chapter::of(topic.name(), name);
            let replicator = self.host().replicator();
            let is_primary = replicator.state(&chapter).is_some_and(|(_, it)| it == Role::Primary);
            let is_expected = replicator.is_expected(&chapter);
            let is_finished = replicator.is_finished(&chapter);
            drop(replicator);
            // A writer that has lost its term before it could deliver must still get the chapter
            // back. Newer messages would pass it if the wait ended even for a moment.
            let is_wanted =
                || !mutant!(ReclaimsOnlyOnStart) && self.request_failback(&chapter, topic);
            if !is_expected && !is_wanted() {
                self.host().with_topic(topic, |core, _, _| core.drop_inactive(name));
            } else if is_primary && is_finished {
                jobs.push(BackgroundJob(Work::Restore(chapter)));
            }
        }
        if !resting.is_empty() || has_consumers_waiting {
            self.state().note_expecting(topic);
        }
    }

    /// Runs a background job.
    pub fn run_background_job(self, job: BackgroundJob) {
        self.finish_bookkeeping(job.chapter());
        match job.0 {
            Work::Restore(chapter) => self.restore_finished(&chapter),
            Work::Remove(chapter) => self.remove(&chapter),
            Work::Replicate(chapter) => {
                if let Err(error) = self.replicate_forgotten(&chapter) {
                    self.host().report_write(&chapter.topic, Some(&error));
                }
            }
            Work::Close(chapter) => {
                if let Err(error) = self.close(&chapter) {
                    self.host().report_write(&chapter.topic, Some(&error));
                }
            }
        }
    }
}

impl BackgroundJob {
    /// The topic whose files it works on.
    pub const fn topic(&self) -> &TopicName {
        &self.chapter().topic
    }

    const fn chapter(&self) -> &Chapter {
        let (Work::Restore(chapter)
        | Work::Close(chapter)
        | Work::Remove(chapter)
        | Work::Replicate(chapter)) = &self.0;
        chapter
    }
}
