//! Decides what a publisher waits for between the append and its `OK`.
//!
//! ```text
//! Durability::step
//!   for each log that may have the originals of repeats
//!     AwaitReplicas, AskAgainAt    until they have their replicas, or are finished
//!     SyncOriginals                with `fsync`
//!   Sync                           with `fsync`
//!   AwaitReplicas                  if the batch is in a chapter
//!   Acknowledge or Refuse
//! ```
//! A step may be taken at any time, also before the wait of the last one is over.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{BatchEnd, Topic};
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;
use grapevine_replication::ReplicaTarget;
use grapevine_storage::{Batch, ChapterName, Disk, LogId, Position};

use crate::{Originals, Waiters};

/// Longest wait for the number of replicas. The replicator reports it earlier, unless the node
/// stops.
const REPLICAS_WAIT_MAX: Duration = Duration::from_secs(10);

/// How much longer a repeat waits for a repair to give its original enough replicas.
const ORIGINALS_WAIT_MAX: Duration = Duration::from_secs(5);

/// Time between two checks during that wait.
const ORIGINALS_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// What a node knows about the topic of a publish. A publish without replicas and repeats asks only
/// [`is_fsync`](Self::is_fsync).
pub trait DurabilityHost {
    /// What the publishers of one chapter wait on.
    type Waiters: Waiters;

    /// The present time.
    fn moment(&self) -> Moment;

    /// Whether the durability is `fsync`.
    fn is_fsync(&self) -> bool;

    /// The topic's replication factor and its minimum.
    fn replica_target(&self) -> ReplicaTarget;

    /// Whether a log is synced up to this place.
    fn is_synced(&self, place: BatchEnd) -> bool;

    /// See [`ExecutorState::waiters`](crate::ExecutorState::waiters).
    fn waiters(&self, chapter: ChapterName) -> Option<Arc<Self::Waiters>>;

    /// See [`Executor::originals`](crate::Executor::originals). Asked only about chapters.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    fn originals(&self, place: BatchEnd, ids: &[u128]) -> io::Result<Originals>;
}

/// What a node does next for a publisher.
#[derive(Debug)]
pub enum DurabilityStep<W> {
    /// Sync the log of the batch up to `end`, together with its other publishers. Then call
    /// [`Durability::synced`]. If the sync fails, its error is the answer.
    Sync {
        /// The log.
        log_id: LogId,
        /// The end of the batch.
        end: Position,
    },
    /// The same for a log with the originals of repeats.
    SyncOriginals(BatchEnd),
    /// Take the next step when `waiters` know the replicas of the records below `end`.
    AwaitReplicas {
        /// Those of the chapter.
        waiters: Arc<W>,
        /// The seq after the last record.
        end: u64,
        /// The latest time for the next step.
        until: Moment,
    },
    /// Take the next step at this moment.
    AskAgainAt(Moment),
    /// Let other work run, and take the next step.
    Yield,
    /// Answer with `OK`. `None`: the publish has stored nothing in a chapter.
    Acknowledge(Option<Replicated>),
    /// Answer with an error. The messages may still be delivered.
    Refuse(NotDurable),
}

/// The replicas of a batch when its publisher is answered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Replicated {
    /// Number of nodes that have it.
    pub replicas: usize,
    /// What that means for its topic.
    pub outcome: PublishOutcome,
}

/// Why a publish that is stored gets no `OK`.
#[derive(Debug)]
pub enum NotDurable {
    /// The batch has fewer replicas than the minimum.
    TooFewReplicas(Replicated),
    /// The original of a repeat has.
    OriginalLacksReplicas,
    /// The log with the originals cannot be read.
    Unreadable(io::Error),
}

/// How well a publish was replicated when it was answered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PublishOutcome {
    /// It has as many replicas as the replication factor.
    Replicated,
    /// It has fewer, but at least `-min-replicas`.
    Degraded,
    /// It has fewer than `-min-replicas`.
    Refused,
}

impl Replicated {
    /// Judges a number of replicas.
    pub fn of(replicas: usize, target: ReplicaTarget) -> Self {
        let outcome = if replicas >= usize::from(target.factor) {
            PublishOutcome::Replicated
        } else if replicas >= usize::from(target.min) {
            PublishOutcome::Degraded
        } else {
            PublishOutcome::Refused
        };
        Self { replicas, outcome }
    }
}

/// The way of one stored batch to its answer.
#[derive(Debug)]
pub struct Durability<W> {
    log_id: LogId,
    end: Position,
    /// `None`: the batch has no replicas.
    waiters: Option<Arc<W>>,
    /// `None`: the batch had no repeats, or their originals are durable.
    repeats: Option<Box<Repeats>>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Appended,
    /// The batch needs no further sync.
    Synced,
    AwaitsReplicas {
        until: Moment,
    },
}

/// The wait for the first messages with the ids of some repeats.
#[derive(Clone, Debug)]
struct Repeats {
    ids: Vec<u128>,
    /// The logs that may have them, and are not known to be durable. The last one is next.
    places: Vec<BatchEnd>,
    phase: OriginalsPhase,
}

/// How far the originals in one log are.
#[derive(Clone, Copy, Debug)]
enum OriginalsPhase {
    Unchecked,
    /// They may be on their way to the replicas right now.
    AwaitReplicas {
        until: Moment,
    },
    /// Their own publishers have an answer, which may have been an error.
    AwaitRepair {
        until: Moment,
    },
    /// Only a sync up to this place may be missing.
    Replicated(BatchEnd),
}

impl<W> Clone for Durability<W> {
    fn clone(&self) -> Self {
        Self { waiters: self.waiters.clone(), repeats: self.repeats.clone(), ..*self }
    }
}

impl<W: Waiters> Durability<W> {
    /// Begins with a batch that `topic` has just stored at `place`, under the same lock. `waiters`:
    /// those of its chapter, if it is in one.
    pub fn new<D: Disk>(
        topic: &Topic<D>,
        batch: &Batch,
        place: BatchEnd,
        waiters: Option<Arc<W>>,
    ) -> Self {
        let stored = Self::without_repeats(place, waiters);
        if batch.repeats().is_empty() {
            return stored;
        }
        stored.with_repeats(batch.repeated_ids(), topic.firsts_of_repeats(), batch.is_empty())
    }

    /// The same for messages that have passed no check for repeats.
    pub fn without_repeats(place: BatchEnd, waiters: Option<Arc<W>>) -> Self {
        // The compacted log is synced when it is written.
        let phase = if place.log_id == LogId::COMPACTED { Phase::Synced } else { Phase::Appended };
        Self { log_id: place.log_id, end: place.end, waiters, repeats: None, phase }
    }

    fn with_repeats(mut self, ids: &[u128], mut places: Vec<BatchEnd>, are_all: bool) -> Self {
        if are_all {
            // Nothing was stored.
            self.waiters = None;
            self.phase = Phase::Synced;
        }
        places.reverse();
        let repeats = Repeats { ids: ids.to_vec(), places, phase: OriginalsPhase::Unchecked };
        Self { repeats: Some(Box::new(repeats)), ..self }
    }

    /// What the publishers of the batch's chapter wait on. `None`: it has no replicas.
    pub fn waiters(&self) -> Option<&W> {
        self.waiters.as_deref()
    }

    /// Whether the first step may be anything but a plain `OK`. If not, no step is needed.
    pub fn must_wait(&self, host: &impl DurabilityHost) -> bool {
        let is_in_chapter = |it: &Repeats| it.places.iter().any(|place| place.name.is_some());
        host.is_fsync()
            || self.waiters.is_some()
            || self.repeats.as_deref().is_some_and(is_in_chapter)
    }

    /// The sync that a step is going to ask for, so that the caller can begin it early.
    pub fn coming_sync(&self, host: &impl DurabilityHost) -> Option<(LogId, Position)> {
        let is_coming = matches!(self.phase, Phase::Appended) && host.is_fsync();
        is_coming.then_some((self.log_id, self.end))
    }

    /// Whether the batch still waits for the originals of repeats.
    pub const fn awaits_originals(&self) -> bool {
        self.repeats.is_some()
    }

    /// Decides what to do now.
    pub fn step(&mut self, host: &impl DurabilityHost<Waiters = W>) -> DurabilityStep<W> {
        if let Some(repeats) = &mut self.repeats {
            if let Some(step) = repeats.step(host) {
                return step;
            }
            self.repeats = None;
        }
        if matches!(self.phase, Phase::Appended) && host.is_fsync() && !mutant!(AcksBeforeSync) {
            return DurabilityStep::Sync { log_id: self.log_id, end: self.end };
        }
        let Some(waiters) = &self.waiters else { return DurabilityStep::Acknowledge(None) };
        let end = self.end.seq;
        if let Some(replicas) = waiters.acknowledged(end) {
            return answer(replicas, host.replica_target());
        }
        let now = host.moment();
        let until = match self.phase {
            Phase::AwaitsReplicas { until } => until,
            Phase::Appended | Phase::Synced => now + REPLICAS_WAIT_MAX,
        };
        if now >= until {
            // Only this node is known to have the batch.
            return answer(1, host.replica_target());
        }
        self.phase = Phase::AwaitsReplicas { until };
        DurabilityStep::AwaitReplicas { waiters: Arc::clone(waiters), end, until }
    }

    /// Notes that the sync which the last step asked for has succeeded.
    pub fn synced(&mut self) {
        match &mut self.repeats {
            Some(repeats) => repeats.finish_log(),
            None => self.phase = Phase::Synced,
        }
    }
}

fn answer<W>(replicas: usize, target: ReplicaTarget) -> DurabilityStep<W> {
    let replicated = Replicated::of(replicas, target);
    match replicated.outcome {
        PublishOutcome::Replicated | PublishOutcome::Degraded => {
            DurabilityStep::Acknowledge(Some(replicated))
        }
        PublishOutcome::Refused => DurabilityStep::Refuse(NotDurable::TooFewReplicas(replicated)),
    }
}

impl Repeats {
    /// `None`: all originals are as durable as an `OK` promises.
    fn step<H: DurabilityHost>(&mut self, host: &H) -> Option<DurabilityStep<H::Waiters>> {
        while let Some(&place) = self.places.last() {
            match self.phase {
                OriginalsPhase::Unchecked if place.name.is_none() => {
                    self.phase = OriginalsPhase::Replicated(place);
                }
                OriginalsPhase::Unchecked => {
                    let until = host.moment() + REPLICAS_WAIT_MAX;
                    self.phase = OriginalsPhase::AwaitReplicas { until };
                }
                OriginalsPhase::AwaitReplicas { until } => {
                    let now = host.moment();
                    let end = place.end.seq;
                    if let Some(waiters) = place.name.and_then(|name| host.waiters(name))
                        && waiters.acknowledged(end).is_none()
                        && now < until
                    {
                        return Some(DurabilityStep::AwaitReplicas { waiters, end, until });
                    }
                    self.phase = OriginalsPhase::AwaitRepair { until: now + ORIGINALS_WAIT_MAX };
                }
                OriginalsPhase::AwaitRepair { until } => match host.originals(place, &self.ids) {
                    Ok(Originals::Durable(at)) => self.phase = OriginalsPhase::Replicated(at),
                    Ok(Originals::Searching) => return Some(DurabilityStep::Yield),
                    Ok(Originals::AwaitingDurability) => {
                        return Some(ask_again_or_refuse(host.moment(), until));
                    }
                    Err(error) => {
                        return Some(DurabilityStep::Refuse(NotDurable::Unreadable(error)));
                    }
                },
                OriginalsPhase::Replicated(at) if host.is_fsync() && !host.is_synced(at) => {
                    return Some(DurabilityStep::SyncOriginals(at));
                }
                OriginalsPhase::Replicated(_) => self.finish_log(),
            }
        }
        None
    }

    fn finish_log(&mut self) {
        self.places.pop();
        self.phase = OriginalsPhase::Unchecked;
    }
}

fn ask_again_or_refuse<W>(now: Moment, until: Moment) -> DurabilityStep<W> {
    if now < until {
        DurabilityStep::AskAgainAt(until.min(now + ORIGINALS_CHECK_INTERVAL))
    } else {
        DurabilityStep::Refuse(NotDurable::OriginalLacksReplicas)
    }
}

#[cfg(test)]
mod tests;
