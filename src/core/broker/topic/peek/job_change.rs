//! Retries or cancels the jobs that a [`Search`] finds, in the same short steps.
//!
//! Consumers go on meanwhile, so a job may have left the place where the search saw it. The last
//! step looks for all such jobs in one pass over the pending messages, without I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use grapevine_protocol::ChannelName;
use grapevine_storage::{ChapterName, Disk, LogId};

use super::matches::{Match, Place};
use super::{JobFilter, MessageState, Search, Seen, due_and_consumer, state_of};
use crate::chapter::Role;
use crate::clock::Now;
use crate::topic::Topic;
use crate::{Channel, Wakes};

/// Most jobs that a result lists, and so most ids that a request can name.
pub const LISTED_JOBS_MAX: usize = 1_000;

/// What happens to the selected jobs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum JobAction {
    /// Those that wait after a failure become due.
    Retry,
    /// Those that are not running count as finished.
    Cancel,
}

impl JobAction {
    /// The name of its command and its route.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Cancel => "cancel",
        }
    }
}

/// A retry or a cancellation that is under way in one channel of this node.
pub struct JobChange {
    channel: ChannelName,
    action: JobAction,
    is_dry_run: bool,
    cancels_by_id: bool,
    search: Search,
    /// The records that were found. A search may meet one twice.
    found: BTreeSet<(LogId, u64)>,
    /// The jobs for the last step, by id and timestamp, with the attempts that they had.
    postponed: BTreeMap<(u64, i64), u16>,
    changed: u64,
    running: u64,
    held_back: u64,
    listed: Vec<(MessageState, Seen)>,
    has_met_move: bool,
    is_ambiguous: bool,
    left_out: Option<Box<LeftOut>>,
    /// The chapters that this node has delivered in every step so far. `None`: before the first.
    done: Option<BTreeSet<ChapterName>>,
    changed_chapters: BTreeSet<ChapterName>,
}

/// Says whether the jobs of a chapter stay as they are. `None` stands for the node's own logs.
type LeftOut = dyn Fn(Option<ChapterName>) -> bool + Send + Sync;

/// The logs in which a step may change jobs, each with the name of its chapter.
type OpenLogs = BTreeMap<LogId, Option<ChapterName>>;

impl fmt::Debug for JobChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobChange").field("action", &self.action).finish_non_exhaustive()
    }
}

impl JobChange {
    /// Prepares a change. With `is_dry_run` it only counts.
    pub fn new(
        channel: ChannelName,
        action: JobAction,
        filter: JobFilter,
        is_dry_run: bool,
    ) -> Self {
        let cancels_by_id = action == JobAction::Cancel && !is_dry_run && filter.has_ids();
        let mut search = Search::for_jobs(channel.clone(), filter);
        if action == JobAction::Cancel {
            search = search.with_backlog(|id, _| id);
        }
        Self {
            channel,
            action,
            is_dry_run,
            cancels_by_id,
            search,
            found: BTreeSet::new(),
            postponed: BTreeMap::new(),
            changed: 0,
            running: 0,
            held_back: 0,
            listed: Vec::new(),
            has_met_move: false,
            is_ambiguous: false,
            left_out: None,
            done: None,
            changed_chapters: BTreeSet::new(),
        }
    }

    /// Leaves out the chapters that an earlier round has changed. `None` stands for the messages
    /// without replicas.
    #[must_use]
    pub fn without(
        self,
        is_left_out: impl Fn(Option<ChapterName>) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { left_out: Some(Box::new(is_left_out)), ..self }
    }

    /// Whether it only counts.
    pub const fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    /// The channel of the jobs.
    pub const fn channel(&self) -> &ChannelName {
        &self.channel
    }

    /// What happens to them.
    pub const fn action(&self) -> JobAction {
        self.action
    }

    /// Whether no step is left.
    pub fn is_over(&self) -> bool {
        self.search.is_over() && self.postponed.is_empty()
    }

    /// The search, which knows the progress.
    pub const fn search(&self) -> &Search {
        &self.search
    }

    /// The number of jobs that were retried or cancelled.
    pub const fn changed(&self) -> u64 {
        self.changed
    }

    /// The number of jobs that were not cancelled, because workers have them.
    pub const fn running(&self) -> u64 {
        self.running
    }

    /// The number of jobs that were not cancelled, because their paused topic holds them back.
    pub const fn held_back(&self) -> u64 {
        self.held_back
    }

    /// The first changed or running jobs, each with the state that it had.
    pub fn listed(&self) -> &[(MessageState, Seen)] {
        &self.listed
    }

    /// Whether jobs may have moved to a log or a node where it has not changed them.
    pub const fn has_met_move(&self) -> bool {
        self.has_met_move
    }

    /// Whether it has cancelled nothing, because one of its ids belongs to two jobs.
    pub const fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }

    /// The chapters in which it has changed any job.
    pub const fn changed_chapters(&self) -> &BTreeSet<ChapterName> {
        &self.changed_chapters
    }

    /// The chapters in which it has changed all selected jobs, once it is over.
    pub fn done_chapters(&self) -> Vec<ChapterName> {
        self.done.iter().flatten().copied().collect()
    }

    /// Takes the next step. The topic may change between two steps.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn step<D: Disk>(
        &mut self,
        topic: &mut Topic<D>,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<()> {
        let is_last = self.search.is_over();
        self.has_met_move |= topic.is_exporting() && topic.unexported() > 0;
        let open = self.open_logs(topic);
        self.search.step(topic, now)?;
        let matches = self.search.take_matches();
        let Some(channel) = topic.channels.get_mut(&*self.channel) else {
            self.postponed.clear();
            return Ok(());
        };
        self.is_ambiguous |= self.cancels_by_id && has_equal_ids(&matches);
        if self.is_ambiguous {
            return Ok(());
        }

        let changed_before = self.changed;
        for found in matches {
            self.visit(channel, &open, found, now);
        }
        if is_last {
            self.visit_postponed(channel, &open, now);
        }
        if self.changed > changed_before && !self.is_dry_run {
            channel.wake_for_free_keys(wakes);
            topic.next_due = topic.next_due.min(channel.next_due());
            // A compaction has written copies, which a failover would deliver.
            topic.abort_compaction();
            topic.expire(now, wakes);
        }
        Ok(())
    }

    /// The logs whose jobs may be changed now.
    fn open_logs<D: Disk>(&mut self, topic: &Topic<D>) -> OpenLogs {
        let mut open = OpenLogs::new();
        for (log_id, log) in topic.logs.iter() {
            // The next primary may be running these jobs already. A later round finds them there.
            let is_moving = log.chapter.as_ref().is_some_and(|it| it.is_suspended);
            self.has_met_move |= is_moving && log.role() == Some(Role::Primary);
            let is_here = !is_moving && log.role() != Some(Role::Demoted);
            if is_here || self.is_dry_run || self.channel.is_ephemeral() {
                open.insert(log_id, log.chapter.as_ref().map(|it| it.name));
            }
        }

        let names = BTreeSet::from_iter(open.values().flatten().copied());
        self.done.get_or_insert_with(|| names.clone()).retain(|name| names.contains(name));
        if let Some(is_left_out) = &self.left_out {
            open.retain(|_, name| !is_left_out(*name));
        }
        open
    }

    fn visit(&mut self, channel: &mut Channel, open: &OpenLogs, found: Match, now: Now) {
        let Match { state, seen, location, place } = found;
        let seq = location.position.seq;
        if let Place::Unread { .. } = place
            && channel.cursors().get(location.log_id).is_none_or(|cursor| seq >= cursor.end.seq)
        {
            self.held_back += u64::from(self.search.is_in_backlog());
            return;
        }
        if !self.applies_to(state, seen.attempts) || !self.found.insert((location.log_id, seq)) {
            return;
        }

        let is_done = match (self.action, place) {
            _ if self.is_dry_run => true,
            // A worker may answer it before the last step.
            _ if state == MessageState::InFlight || !open.contains_key(&location.log_id) => false,
            (JobAction::Retry, Place::Pending(slot)) => channel.retry_now(slot, now),
            (JobAction::Retry, Place::Unread { .. }) => {
                unreachable!("a job that has run is pending")
            }
            (JobAction::Cancel, Place::Pending(slot)) => channel.cancel(slot),
            (JobAction::Cancel, Place::Unread { next, is_deferred }) => {
                channel.cancel_unread(location, next, is_deferred)
            }
        };
        if is_done {
            self.count(state, seen, open.get(&location.log_id).copied().flatten());
        } else {
            self.postponed.insert((seen.id, seen.timestamp), seen.attempts);
        }
    }

    fn applies_to(&self, state: MessageState, attempts: u16) -> bool {
        self.action == JobAction::Cancel || state == MessageState::Deferred && attempts > 0
    }

    fn visit_postponed(&mut self, channel: &mut Channel, open: &OpenLogs, now: Now) {
        let postponed = std::mem::take(&mut self.postponed);
        let mut found = Vec::new();
        for (slot, pending) in channel.pending().iter() {
            let Some(&attempts) = postponed.get(&(pending.id, pending.timestamp)) else { continue };
            // A job that has run since the request needs no second retry.
            if self.action == JobAction::Cancel || pending.attempts() == attempts {
                let (due, consumer) = due_and_consumer(channel.pending(), slot, now);
                let seen = Seen::of(pending.id, pending.timestamp);
                let seen = Seen { attempts: pending.attempts(), due, consumer, ..seen };
                found.push((slot, state_of(slot, pending), seen, open.get(&pending.log_id)));
            }
        }

        for (slot, state, seen, chapter) in found {
            let is_counted = match self.action {
                JobAction::Retry => chapter.is_some() && channel.retry_now(slot, now),
                JobAction::Cancel if state == MessageState::InFlight => true,
                JobAction::Cancel => chapter.is_some() && channel.cancel(slot),
            };
            if is_counted {
                self.count(state, seen, chapter.copied().flatten());
            }
        }
    }

    fn count(&mut self, state: MessageState, seen: Seen, chapter: Option<ChapterName>) {
        if state == MessageState::InFlight {
            self.running += 1;
        } else {
            self.changed += 1;
            self.changed_chapters.extend(chapter);
        }
        if self.listed.len() < LISTED_JOBS_MAX {
            self.listed.push((state, seen));
        }
    }
}

/// Whether two of these messages have the same id, and are no copies of each other.
fn has_equal_ids(matches: &[Match]) -> bool {
    let stamps = BTreeSet::from_iter(matches.iter().map(|it| (it.seen.id, it.seen.timestamp)));
    BTreeSet::from_iter(stamps.iter().map(|(id, _)| id)).len() < stamps.len()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_storage::MemoryDisk;

    use super::*;
    use crate::edge_tests::{
        BY, MINUTE, NOW, consumer, drain, later, publish, recover, topic_with_channel,
    };
    use crate::{IdSource, PullLimits};

    fn change(action: JobAction, is_dry_run: bool) -> JobChange {
        let filter = JobFilter::new(BTreeSet::new(), Some(Box::new(|body| body[0] == b'a')));
        JobChange::new(ChannelName::new("c").unwrap(), action, filter, is_dry_run)
    }

    fn complete(mut change: JobChange, topic: &mut Topic<MemoryDisk>) -> [u64; 2] {
        while !change.is_over() {
            change.step(topic, NOW, &mut Wakes::default()).unwrap();
        }
        [change.changed(), change.running()]
    }

    fn take(topic: &mut Topic<MemoryDisk>, count: u64) -> Vec<u64> {
        let mut ids = Vec::new();
        let limits = PullLimits { messages_max: count, bytes_max: 1 << 20 };
        topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut |it| ids.push(it.id)).unwrap();
        ids
    }

    /// The customers `a` and `b` have jobs in each state.
    fn in_each_state(disk: &MemoryDisk) -> Topic<MemoryDisk> {
        let mut topic = topic_with_channel(disk);
        let ids = IdSource::new(1, 0);
        consumer(&mut topic, "c", BY, 100);
        let bodies = ["a failed", "b failed", "a ready", "b ready", "a runs", "b new", "a new"];
        publish(&mut topic, &ids, &bodies, 0);
        publish(&mut topic, &ids, &["a later", "b later"], later(NOW, MINUTE).wall);
        let delays = [MINUTE, MINUTE, Duration::ZERO, Duration::ZERO];
        for (id, delay) in take(&mut topic, 5).into_iter().zip(delays) {
            topic.requeue("c", BY, id, delay, NOW, &mut Wakes::default()).unwrap();
        }
        topic
    }

    fn due_at(topic: &mut Topic<MemoryDisk>, now: Now) -> Vec<String> {
        topic.expire(now, &mut Wakes::default());
        let mut bodies = drain(topic, "c", now);
        bodies.sort();
        bodies
    }

    #[test]
    fn a_cancellation_spares_only_running_jobs_and_outlasts_a_restart() {
        let disk = MemoryDisk::default();
        let mut topic = in_each_state(&disk);
        for is_dry_run in [true, false] {
            assert_eq!(complete(change(JobAction::Cancel, is_dry_run), &mut topic), [4, 1]);
        }
        assert_eq!(topic.dead_letters().unwrap(), []);
        let mut topic = recover(&disk, None, &topic.checkpoint(NOW, true));
        consumer(&mut topic, "c", BY, 100);
        let left = due_at(&mut topic, later(NOW, 2 * MINUTE));
        assert_eq!(left, ["a runs", "b failed", "b later", "b new", "b ready"]);
    }

    #[test]
    fn a_job_that_fails_during_the_search_is_cancelled() {
        let mut topic = in_each_state(&MemoryDisk::default());
        let mut change = change(JobAction::Cancel, false);
        change.step(&mut topic, NOW, &mut Wakes::default()).unwrap();
        for id in take(&mut topic, 4) {
            topic.requeue("c", BY, id, MINUTE, NOW, &mut Wakes::default()).unwrap();
        }
        assert_eq!(complete(change, &mut topic), [4, 1]);
    }

    #[test]
    fn a_retry_ends_only_the_waits_after_failures() {
        let mut topic = in_each_state(&MemoryDisk::default());
        assert_eq!(due_at(&mut topic, NOW).len(), 4);
        let ids = BTreeSet::new();
        let all = JobFilter::new(ids, None);
        let name = ChannelName::new("c").unwrap();
        assert_eq!(complete(JobChange::new(name, JobAction::Retry, all, true), &mut topic), [2, 0]);
        assert_eq!(complete(change(JobAction::Retry, false), &mut topic), [1, 0]);
        assert_eq!(due_at(&mut topic, NOW), ["a failed"]);
    }
}
