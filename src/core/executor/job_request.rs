//! Carries out a retry or a cancellation at one node: it changes the jobs, saves that, and waits
//! until the replicas have stored it too. [`JobRounds`](crate::JobRounds) combines the nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{JobAction, JobChange, MessageState, Role};
use grapevine_protocol::{MessageId, Moment, TopicName};
use grapevine_replication::{Chapter, Confirmation, Confirmed, Output, Primaries};
use grapevine_storage::ChapterName;
use tracing::{info, warn};

use crate::job_rounds::{JobOutcome, OWN_LOGS};
use crate::{Executor, Host, HostedTopic as _};

/// Longest wait for the replicas after a cancellation. No repeat can make up for its confirmation.
const CANCELLATION_WAIT_MAX: Duration = Duration::from_secs(10);

/// The same for a request that the caller can repeat.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A request that is under way.
#[derive(Debug)]
pub struct JobRequest {
    change: JobChange,
    /// `None` if jobs of the topic were between two primaries at the beginning.
    primaries: Option<Primaries>,
    searched: Vec<ChapterName>,
    confirmation: Confirmation,
    /// Set once the changes are saved at this node.
    deadline: Option<Moment>,
}

impl JobRequest {
    /// What it has found and changed so far.
    pub const fn change(&self) -> &JobChange {
        &self.change
    }

    /// Whether this node knows of jobs in any chapter of the topic.
    pub fn has_unfinished_chapters(&self) -> bool {
        self.primaries.as_ref().is_some_and(|it| !it.unfinished().is_empty())
    }

    /// Whether [`Executor::step_job_request`] has more to do.
    pub fn needs_step(&self) -> bool {
        !self.change.is_over() || !self.change.is_dry_run() && self.deadline.is_none()
    }

    fn has_cancelled(&self) -> bool {
        let change = &self.change;
        change.action() == JobAction::Cancel && change.changed() > 0 && !change.is_dry_run()
    }
}

impl<H: Host> Executor<'_, H> {
    /// Begins a request for a channel of `topic`.
    pub fn begin_job_request(self, topic: &H::Topic, change: JobChange) -> JobRequest {
        let replicator = self.host().replicator();
        let primaries = replicator.primaries_of(topic.name());
        let is_cancellation = change.action() == JobAction::Cancel;
        let confirmation = replicator.begin_confirmation(topic.name(), is_cancellation);
        drop(replicator);

        let is_added =
            |name| matches!(topic.stored().lock().chapter(name), Some((_, Role::Primary)));
        let searched = primaries.as_ref().map(|it| it.searchable(is_added)).unwrap_or_default();
        JobRequest { change, primaries, searched, confirmation, deadline: None }
    }

    /// Takes the next step of the search, or saves the channel at its end. This may wait for the
    /// disk.
    ///
    /// # Errors
    ///
    /// A log cannot be read, or the journal cannot be written.
    pub fn step_job_request(
        self,
        topic: &Arc<H::Topic>,
        request: &mut JobRequest,
    ) -> io::Result<()> {
        if !request.change.is_over() {
            // The replicator hears of each step at once, so that no handover leaves one out.
            return self.change(topic, |core, now, wakes| request.change.step(core, now, wakes));
        }

        for &name in request.change.changed_chapters() {
            request.confirmation.note_change(name);
        }
        if request.has_cancelled() {
            log_cancellation(topic.name(), &request.change);
        }

        // The replicas save meanwhile.
        let now = self.host().now();
        self.host().replicator().confirm(now.mono, &mut request.confirmation);
        self.host().wake_driver();
        let owner = self.host().owner(topic);
        if !topic.stored().save(now, &owner) {
            return Err(io::Error::other("cannot write the journal"));
        }
        topic.stored().sync_all(&owner)?;
        // An attempt in the journal has no version, so an older one in this file would win.
        for &name in request.change.changed_chapters() {
            let chapter = Chapter::of(topic.name(), name);
            let is_durable = self.host().is_fsync();
            self.queue_bookkeeping(Output::SaveProgress { chapter: chapter.clone(), is_durable });
            self.finish_bookkeeping(&chapter);
        }

        let wait = if request.has_cancelled() { CANCELLATION_WAIT_MAX } else { WAIT_MAX };
        request.deadline = Some(self.host().now().mono + wait);
        Ok(())
    }

    /// The outcome of a request that needs no more steps. `None`: it waits for the replicas, so
    /// call this again soon. No I/O.
    pub fn end_job_request(self, topic: &H::Topic, request: &mut JobRequest) -> Option<JobOutcome> {
        debug_assert!(!request.needs_step(), "nothing is confirmed before it is saved here");
        let now = self.host().now().mono;
        let mut replicator = self.host().replicator();
        let confirmed = match request.deadline {
            // Another node may have run the jobs while this one stood still.
            Some(_) if !self.state().is_up_to_date(now) => Confirmed::NotYet,
            Some(_) => replicator.confirm(now, &mut request.confirmation),
            None => Confirmed::Stored,
        };
        let is_same = |before| replicator.has_same_primaries(topic.name(), before);
        let has_same_primaries = request.primaries.as_ref().is_some_and(is_same);
        drop(replicator);
        self.host().wake_driver();
        if confirmed == Confirmed::NotYet && request.deadline.is_some_and(|at| now < at) {
            return None;
        }

        let is_confirmed = confirmed == Confirmed::Stored;
        let may_still_run = request.has_cancelled() && !is_confirmed;
        if may_still_run {
            let (topic, channel) = (topic.name(), request.change.channel());
            let is_replaced = confirmed == Confirmed::Replaced;
            warn!(%topic, %channel, is_replaced, "a cancellation is not confirmed by the replicas");
        }
        let change = &request.change;
        let unfinished = request.primaries.iter().flat_map(Primaries::unfinished);
        let done = change.done_chapters().into_iter().map(|name| name.to_string());
        Some(JobOutcome {
            is_complete: is_confirmed && has_same_primaries && !change.has_met_move(),
            may_still_run,
            searched: request.searched.iter().map(ToString::to_string).collect(),
            unfinished: unfinished.map(ToString::to_string).collect(),
            done: done.chain([OWN_LOGS.to_owned()]).collect(),
        })
    }

    /// The outcome at a node that lacks the topic or the channel. `None`: it has no replicas of
    /// their jobs either.
    pub fn job_outcome_without_queue(self, topic: &TopicName) -> Option<JobOutcome> {
        let Some(primaries) = self.host().replicator().primaries_of(topic) else {
            return Some(JobOutcome::default());
        };
        (!primaries.unfinished().is_empty()).then(|| JobOutcome {
            is_complete: true,
            searched: primaries.searchable(|_| false).iter().map(ToString::to_string).collect(),
            unfinished: primaries.unfinished().iter().map(ToString::to_string).collect(),
            ..JobOutcome::default()
        })
    }
}

/// The log of requests leaves out the routes that applications use.
fn log_cancellation(topic: &TopicName, change: &JobChange) {
    let first = change.listed().iter().find(|(state, _)| *state != MessageState::InFlight);
    let first_id = first.map(|(_, it)| MessageId::from_u64(it.id).to_string());
    info!(%topic, channel = %change.channel(), jobs = change.changed(), first_id, "jobs cancelled");
}
