//! The times that crashes, partitions and outages have touched. All times are ns of the run.

use std::ops::Range;
use std::time::Duration;

use super::WorkerLedger;
use crate::world::nanos;

/// A fault may take the answers of this time before it, which were not stored or replicated yet.
const UNSAVED_TIME: Duration = Duration::from_secs(3);

/// The time in which an answer reaches the replicas.
const REPLICATION_TIME: Duration = Duration::from_millis(300);

/// The time for which a compaction leaves two copies of a job. A node that stops keeps both.
const COMPACTION_TIME: Duration = Duration::from_secs(1);

/// The time after the end of a fault in which the nodes find each other, and agree on primaries.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(12);

/// The times in which the rules excuse what happens to a job.
#[derive(Debug, Default)]
pub(super) struct Faults {
    times: Vec<Range<u64>>,
    outage_since: Option<u64>,
    /// When some nodes had stopped before an outage, and the others still worked.
    stops_in_turn: Vec<Range<u64>>,
    /// Those of `times` that belong to partitions.
    partitions: Vec<Range<u64>>,
    /// When processes were killed.
    crashes: Vec<u64>,
    /// When machines were lost with their disks.
    lost_machines: Vec<u64>,
    /// When the operator had a node deliver the replicas that it had held back.
    old_replicas: Vec<u64>,
    /// When the process of a node was frozen.
    standstills: Vec<(usize, Range<u64>)>,
}

impl Faults {
    /// Notes a fault that begins `now`. `None`: it has no end.
    pub(super) fn add(&mut self, now: u64, lasts: Option<Duration>) {
        let end = lasts.map_or(u64::MAX, |lasts| now + nanos(lasts + RECOVERY_TIME));
        self.times.push(now.saturating_sub(nanos(UNSAVED_TIME))..end);
    }

    /// Notes that a fault which begins `now` is a partition.
    pub(super) fn add_partition(&mut self, now: u64, lasts: Duration) {
        self.partitions.push(now..now + nanos(lasts + RECOVERY_TIME));
    }

    /// Whether some node may later deliver without knowing what has happened at this time.
    pub(super) fn is_partitioned(&self, at: u64) -> bool {
        self.partitions.iter().chain(&self.stops_in_turn).any(|partition| partition.contains(&at))
    }

    /// Whether the network is split at this time.
    pub(super) fn is_split(&self, at: u64) -> bool {
        self.partitions.iter().any(|partition| partition.contains(&at))
    }

    pub(super) fn add_crash(&mut self, now: u64) {
        self.crashes.push(now);
    }

    /// Whether a process was killed before it had surely stored an answer of this time.
    pub(super) fn is_just_before_crash(&self, at: u64) -> bool {
        self.crashes.iter().any(|crash| (at..at + nanos(UNSAVED_TIME)).contains(crash))
    }

    /// Notes that a machine is lost with its disk.
    pub(super) fn add_lost_machine(&mut self, now: u64) {
        self.add(now, Some(Duration::ZERO));
        self.lost_machines.push(now);
    }

    /// Whether a machine was lost before what it stored at this time could reach a replica.
    pub(super) fn is_just_before_lost_machine(&self, at: u64) -> bool {
        self.lost_machines.iter().any(|lost| (at..at + nanos(REPLICATION_TIME)).contains(lost))
    }

    pub(super) fn add_old_replicas(&mut self, now: u64) {
        self.old_replicas.push(now);
    }

    /// Whether the operator has brought old replicas back after this time. Like a backup, they do
    /// not know what has happened to their jobs.
    pub(super) fn has_old_replicas_after(&self, at: u64) -> bool {
        self.old_replicas.iter().any(|delivered| at <= *delivered)
    }

    /// Whether all nodes have stopped, and some have not started again.
    pub(super) const fn is_in_outage(&self) -> bool {
        self.outage_since.is_some()
    }

    /// Notes that a fault which begins `now` freezes a node.
    pub(super) fn add_standstill(&mut self, node: usize, now: u64, lasts: Duration) {
        self.standstills.push((node, now..now + nanos(lasts)));
    }

    pub(super) fn has_stood_still(&self, node: usize, at: u64) -> bool {
        self.standstills.iter().any(|(frozen, time)| *frozen == node && time.contains(&at))
    }

    /// Whether a node was frozen at `at`, and at `then` may not have heard of its failover yet.
    pub(super) fn is_waking_up(&self, at: u64, then: u64) -> bool {
        let is_soon_after = |end: u64| (end..end + nanos(REPLICATION_TIME)).contains(&then);
        self.standstills.iter().any(|(_, time)| time.contains(&at) && is_soon_after(time.end))
    }

    pub(super) fn begin_stops_in_turn(&mut self, now: u64) {
        self.stops_in_turn.push(now.saturating_sub(nanos(COMPACTION_TIME))..u64::MAX);
    }

    /// Notes that all nodes begin to stop. Only the last of them learns of the last answers, and it
    /// may start after the others have taken its jobs over.
    pub(super) const fn begin_outage(&mut self, now: u64) {
        self.outage_since = Some(now.saturating_sub(REPLICATION_TIME.as_nanos() as u64));
    }

    /// Notes that all nodes run again.
    pub(super) fn end_outage(&mut self, now: u64) {
        self.times.extend(self.outage_since.take().map(|since| since..now + nanos(RECOVERY_TIME)));
        if let Some(last) = self.stops_in_turn.last_mut() {
            last.end = last.end.min(now);
        }
    }

    /// Whether the nodes may have lost or contradicted what a worker said at this time.
    pub(super) fn touch(&self, at: u64) -> bool {
        self.touch_any(at, at)
    }

    /// The same for any time from `from` to `to`.
    pub(super) fn touch_any(&self, from: u64, to: u64) -> bool {
        let mut times = self.times.iter().chain(&self.stops_in_turn);
        self.outage_since.is_some_and(|since| since <= to)
            || times.any(|fault| fault.start <= to && from < fault.end)
    }
}

impl WorkerLedger {
    /// Notes a crash or a partition, which `lasts` so long. It may repeat the jobs of that time,
    /// and take back their last attempts.
    pub(crate) fn note_fault(&mut self, now: u64, lasts: Option<Duration>) {
        self.faults.add(now, lasts);
    }

    pub(crate) const fn is_in_outage(&self) -> bool {
        self.faults.is_in_outage()
    }

    pub(crate) fn note_crash(&mut self, now: u64) {
        self.faults.add_crash(now);
    }

    pub(crate) fn note_lost_machine(&mut self, now: u64) {
        self.faults.add_lost_machine(now);
    }

    /// Notes that the operator has a node deliver the replicas that it has held back.
    pub(crate) fn note_old_replicas(&mut self, now: u64) {
        self.faults.add_old_replicas(now);
    }

    /// Notes that all nodes begin to stop, or with `false` that they run again.
    pub(crate) fn note_outage(&mut self, now: u64, begins: bool) {
        if begins { self.faults.begin_outage(now) } else { self.faults.end_outage(now) }
    }

    /// Notes that the nodes begin to stop one after another, which ends in an outage.
    pub(crate) fn note_stops_in_turn(&mut self, now: u64) {
        self.faults.begin_stops_in_turn(now);
    }

    pub(crate) fn note_partition(&mut self, now: u64, lasts: Duration) {
        self.faults.add_partition(now, lasts);
    }

    pub(crate) fn note_standstill(&mut self, node: usize, now: u64, lasts: Duration) {
        self.faults.add_standstill(node, now, lasts);
        self.note_frozen_jobs(node);
    }
}
