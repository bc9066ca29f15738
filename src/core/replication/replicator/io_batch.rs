//! Groups outputs into batches whose disk work can run in parallel.
//!
//! Changes to one chapter keep their order, and no frame is sent before an earlier output is done.
//! Work on the files of a chapter may overtake the outputs for other chapters: nothing relies on it
//! coming after them.
//!
//! A batch has the next step of up to 64 chapters. Frames wait for the batch before them, because a
//! stream has one order.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::Moment;

use crate::{Chapter, Leaving, Output, Replicator};

/// Most chapters whose files a node works on at once. Each takes a thread and a file handle.
pub const IO_BATCH_JOBS_MAX: usize = 64;

/// Most outputs among which a batch is sought. A failover of 10,000 topics queues many more, and a
/// search of all for each batch would take quadratic time.
const SEARCHED_OUTPUTS_MAX: usize = 16 * IO_BATCH_JOBS_MAX;

/// Most saves of a batch that other topics pass. Blocking a topic walks the whole queue, so many
/// saves at once are quicker if the caller waits for them.
const SLOW_SAVES_MAX: usize = 8;

impl Output {
    /// Whether this output changes or loads files.
    pub const fn is_file_work(&self) -> bool {
        matches!(
            self,
            Self::Save { .. }
                | Self::SaveProgress { .. }
                | Self::Write { .. }
                | Self::Free { .. }
                | Self::Fetch { .. }
                | Self::Repair { .. }
                | Self::Compare { .. }
                | Self::StartDelivery { .. }
                | Self::Salvage(_)
                | Self::Remove(_)
                | Self::Forget(_)
                | Self::SaveIds(_)
                | Self::CheckDisk
        )
    }

    /// The chapter whose files or consumers this output concerns.
    pub const fn chapter(&self) -> Option<&Chapter> {
        match self {
            Self::Read { chapter, .. }
            | Self::Save { chapter, .. }
            | Self::SaveProgress { chapter, .. }
            | Self::Write { chapter, .. }
            | Self::Free { chapter, .. }
            | Self::StartDelivery { chapter, .. }
            | Self::Updated { chapter, .. }
            | Self::Acknowledge { chapter, .. }
            | Self::Fetch { chapter, .. }
            | Self::Repair { chapter, .. }
            | Self::Skip { chapter, .. }
            | Self::Lost { chapter, .. }
            | Self::Compare { chapter, .. }
            | Self::Verify(chapter)
            | Self::Suspend(chapter)
            | Self::Resume(chapter)
            | Self::ConsumersWait(chapter)
            | Self::Remove(chapter)
            | Self::Forget(chapter)
            | Self::StopDelivery(chapter)
            | Self::End(chapter) => Some(chapter),
            Self::Salvage(job) => Some(job.chapter()),
            Self::Bookkeeping(work) => work.chapter(),
            Self::Send { .. }
            | Self::Close { .. }
            | Self::HangUp(_)
            | Self::SettingChanged(_)
            | Self::HomeChanged { .. }
            | Self::NodeMissing { .. }
            | Self::NodeReturned { .. }
            | Self::ReadIds(_)
            | Self::AddIds { .. }
            | Self::AddRetries { .. }
            | Self::SaveIds(_)
            | Self::ForgetIds(_)
            | Self::Contact { .. }
            | Self::Forgotten
            | Self::LeasesChanged { .. }
            | Self::CheckDisk => None,
        }
    }
}

impl Replicator {
    /// Takes the outputs that may be carried out beside `first`, which [`poll`](Self::poll) has
    /// just returned. All must be done before the next poll, unless their topics are
    /// [blocked](Self::block_topic).
    ///
    /// Each of at most `jobs_max` jobs is for another chapter. A job is one output, or writes in a
    /// row, which one sync can serve.
    pub fn io_batch(&mut self, first: Output, jobs_max: usize) -> Vec<Vec<Output>> {
        let Some(chapter) = first.chapter().cloned() else { return vec![vec![first]] };
        let mut jobs = BTreeMap::from([(chapter, vec![first])]);
        let mut closed = BTreeSet::new();
        // A newer state may pass the outputs that only read.
        let mut saves_only = BTreeSet::new();
        let is_write = |output: &Output| matches!(output, Output::Write { .. });
        let mut passed = Vec::new();
        let ready = self.outputs.ready_mut();
        for output in ready.drain(..ready.len().min(SEARCHED_OUTPUTS_MAX)) {
            let Some(chapter) = output.chapter().filter(|it| !closed.contains(*it)).cloned() else {
                passed.push(output);
                continue;
            };
            let may_join = match jobs.get(&chapter) {
                Some(job) => {
                    is_write(&job[0]) && is_write(&output) && !saves_only.contains(&chapter)
                }
                None if saves_only.contains(&chapter) && !matches!(output, Output::Save { .. }) => {
                    false
                }
                None => {
                    jobs.len() < jobs_max
                        && (output.is_file_work() || matches!(output, Output::StopDelivery(_)))
                }
            };
            if may_join {
                jobs.entry(chapter).or_default().push(output);
            } else {
                let needs_no_state =
                    matches!(output, Output::Read { .. } | Output::Acknowledge { .. });
                if needs_no_state { &mut saves_only } else { &mut closed }.insert(chapter);
                passed.push(output);
            }
        }
        for output in passed.into_iter().rev() {
            ready.push_front(output);
        }
        jobs.into_values().collect()
    }

    /// Takes the saves out of a batch that wait for a sync, as for a new channel, and blocks their
    /// topics. The caller does not wait for these jobs, and [unblocks](Self::unblock_topic) each
    /// topic after all of its jobs.
    pub fn take_slow_saves(
        &mut self,
        now: Moment,
        jobs: &mut Vec<Vec<Output>>,
    ) -> Vec<Vec<Output>> {
        let is_slow =
            |job: &Vec<Output>| matches!(job[..], [Output::Save { is_durable: true, .. }]);
        // What the other nodes have answered must reach the topic before it delivers again.
        let is_contact = |output: &Output| matches!(output, Output::Contact { .. });
        if self.contact.is_asking() || self.outputs.ready().iter().any(is_contact) {
            return Vec::new();
        }

        // With `fsync` each write waits for the device too. A node that leaves has no publishers,
        // and its last frames must not pass those of its chapters.
        let may_pass = !self.config.is_fsync
            && self.leaving == Leaving::No
            && jobs.iter().filter(|job| is_slow(job)).count() <= SLOW_SAVES_MAX
            && self.outputs.blocked_topics() < IO_BATCH_JOBS_MAX;
        let slow = Vec::from_iter(jobs.extract_if(.., |job| may_pass && is_slow(job)));
        for topic in slow.iter().flatten().filter_map(Output::topic) {
            self.block_topic(now, topic);
        }
        slow
    }
}

#[cfg(test)]
mod tests {
    use grapevine_gossip::NodeId;
    use grapevine_protocol::TopicName;

    use super::*;
    use crate::Config;

    #[test]
    fn a_batch_has_the_next_work_of_each_chapter_and_leaves_the_rest_in_order() {
        let topic = TopicName::new("t").unwrap();
        let chapter =
            |number| Chapter { topic: topic.clone(), writer: NodeId(1), epoch: 1, number };
        let save = |number| Output::Save {
            chapter: chapter(number),
            state: vec![],
            version: 1,
            is_durable: true,
        };
        let send = || Output::Send { to: NodeId(2), frame: vec![] };
        let end = || Output::End(chapter(3));
        let mut core = Replicator::new(NodeId(1), 1, Config::default());
        core.outputs.ready_mut().extend([
            send(),
            save(1),
            save(2),
            end(),
            save(3),
            save(4),
            save(5),
        ]);
        assert_eq!(core.io_batch(save(1), 3), [[save(1)], [save(2)], [save(4)]]);
        assert_eq!(*core.outputs.ready(), [send(), save(1), end(), save(3), save(5)]);
    }

    #[test]
    fn the_end_of_the_asking_passes_no_output_that_waits_behind_a_slow_save() {
        let topic = TopicName::new("t").unwrap();
        let chapter = Chapter { topic, writer: NodeId(1), epoch: 1, number: 1 };
        let save =
            Output::Save { chapter: chapter.clone(), state: vec![], version: 1, is_durable: true };
        let stop = || Output::StopDelivery(chapter.clone());
        let contact = Output::Contact { asked_stalls: Some(1), is_in_touch: false };
        let mut core = Replicator::new(NodeId(1), 1, Config::default());
        core.outputs.ready_mut().extend([stop(), contact]);

        let mut jobs = core.io_batch(save, IO_BATCH_JOBS_MAX);
        core.take_slow_saves(Moment(0), &mut jobs);
        assert_eq!(core.poll(), Some(stop()));
    }
}
