//! The steps of a clean stop, which share one deadline.
//!
//! 1. With `-drain-on-stop`, the node waits for consumers, and until the nodes that stay have all
//!    its messages. It uses all that time for them, unless it has never had a cluster.
//! 2. It moves its homes, while the clients of its gateway answer the messages that they have. The
//!    deadline moves too, for as long as that makes progress.
//! 3. It refuses publishes with replicas, ends its deliveries, and hands its chapters over. Running
//!    jobs get leases.
//! 4. It waits for the workers that are connected to it, up to `-stop-wait`. A kill now costs only
//!    duplicates. If no other node can keep leases, this wait comes before the handover.
//! 5. It ends the leases of those that have not answered, so that their jobs come again at once.

use std::time::Duration;

use grapevine_broker::EndReason;
use grapevine_protocol::Moment;
use grapevine_replication::{HOME_MOVE_MAX, Input, Leaving, RemoteReplica, Replicator, Role};
use tracing::{info, warn};

use crate::drain::{DRAIN_PERIOD, Drain};
use crate::{Executor, Host};

/// The shortest time for which a stop waits for the answers of the gateway's clients.
const ANSWER_TIME_MIN: Duration = Duration::from_secs(2);

/// Longest time that a stop takes for its handover. That needs the answers of consumers, and a few
/// syncs of small files if other nodes have all replicas.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);

/// The shortest time in which consumers may answer their leases, or gateways take them over.
const LEASE_WAIT_MIN: Duration = Duration::from_millis(500);

/// Longest time for sending the last states of leases.
const REPORT_TIME_MAX: Duration = Duration::from_millis(250);

/// Most time by which homes that are still moving delay the end. Kubernetes allows 30 s by default.
const OVERTIME_MAX: Duration = Duration::from_secs(20);

/// Time between two looks at homes and chapters that move.
const POLL_PERIOD: Duration = Duration::from_millis(10);

/// Time between two looks at running jobs. Each visits all topics.
const JOBS_POLL_PERIOD: Duration = Duration::from_millis(50);

/// New jobs begin only in the first of so many parts of `-stop-wait`, and have the rest to end.
const PARTS_OF_STOP_WAIT: u32 = 3;

/// What a node that stops must do before the next [step](Stop::step).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum StopStep {
    /// Nothing, until this time.
    WaitUntil(Moment),
    /// Stop the gateway. Only workers whose older jobs still run get new ones, until
    /// [`end_of_new_jobs`](Stop::end_of_new_jobs).
    EndDeliveries,
    /// Stop accepting connections.
    ClosePorts,
    /// Wait until the gateway has no consumers. It closes the last ones at
    /// [`end_of_workers`](Stop::end_of_workers).
    AwaitWorkers,
    /// Close the clients, leave the cluster and write all files. This is the last step.
    Exit,
}

/// A stop that is under way. A supervisor kills a node that takes longer than it was told, before
/// the node has synced its files. So each wait has a limit.
#[derive(Clone, Copy, Debug)]
pub struct Stop {
    began: Moment,
    drain_on_stop: Duration,
    stop_wait: Duration,
    /// When the gateway has begun to stop. `stop_wait` begins then.
    gateway_stopped_at: Moment,
    is_hurried: bool,
    /// The time by which moving homes and running jobs have delayed the end.
    overtime: Duration,
    /// The drain and the time of its next check, until it is over. It may outlast the first phase.
    drain: Option<(Drain, Moment)>,
    /// The messages that no remaining node has, as far as they should have moved.
    messages_left: u64,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Delivering,
    MovingHomes { until: Moment, progress: u64 },
    HasMovedHomes,
    ClosingPorts,
    HandingOver { until: Moment },
    AwaitingWorkers,
    AwaitingLeases { until: Moment },
    Reporting { until: Moment },
}

impl Stop {
    /// A stop that begins `now`. `is_drained`: a drain is complete, so that the node may be on its
    /// way to be removed, and must not become needed again.
    pub fn begin(now: Moment, drain_on_stop: Duration, is_drained: bool) -> Self {
        let drains = !drain_on_stop.is_zero() && !is_drained;
        let drain = drains.then(|| (Drain::until(now + drain_on_stop), now + DRAIN_PERIOD));
        Self {
            began: now,
            drain_on_stop,
            stop_wait: Duration::ZERO,
            gateway_stopped_at: now,
            is_hurried: false,
            overtime: Duration::ZERO,
            drain,
            messages_left: 0,
            phase: Phase::Delivering,
        }
    }

    /// Lets the node's own workers finish their jobs for this long.
    #[must_use]
    pub const fn with_stop_wait(self, stop_wait: Duration) -> Self {
        Self { stop_wait, ..self }
    }

    /// Says whether the node has seeds, or has ever had a member. Its drain then waits for others.
    #[must_use]
    pub const fn in_cluster(mut self, is_in_cluster: bool) -> Self {
        if is_in_cluster && let Some((drain, _)) = &mut self.drain {
            drain.await_nodes();
        }
        self
    }

    /// After the last step, the number of messages that `-drain-on-stop` has left on this disk.
    pub const fn messages_left_by_drain(&self) -> u64 {
        if self.drain_on_stop.is_zero() { 0 } else { self.messages_left }
    }

    /// Whether the caller must begin a drain before the first step.
    pub const fn drains(&self) -> bool {
        self.drain.is_some()
    }

    /// When the gateway hands out no more messages, so that its clients have time to answer.
    fn end_of_deliveries(&self) -> Moment {
        self.began + (self.drain_on_stop - ANSWER_TIME_MIN.min(self.drain_on_stop / 4))
    }

    /// Until when the clients of the gateway may answer even without `-stop-wait`.
    fn end_of_answers(&self) -> Moment {
        self.began + self.drain_on_stop.max(ANSWER_TIME_MIN)
    }

    /// When the last new job may begin.
    pub fn end_of_new_jobs(&self) -> Moment {
        self.gateway_stopped_at + self.stop_wait / PARTS_OF_STOP_WAIT
    }

    /// When the gateway closes the connections that still have jobs.
    pub fn end_of_workers(&self) -> Moment {
        if self.is_hurried {
            return self.began;
        }
        self.end_of_answers().max(self.gateway_stopped_at + self.stop_wait)
    }

    /// Until when the ports stay open for the gateway's consumers. Without leases, a handover would
    /// take their jobs away.
    pub fn end_of_ports(&self, replicator: &Replicator) -> Moment {
        if replicator.can_lease() { self.end_of_answers() } else { self.end_of_workers() }
    }

    /// Whether the node has given up the jobs that its consumers still have.
    pub const fn has_ended_leases(&self) -> bool {
        matches!(self.phase, Phase::Reporting { .. })
    }

    /// Whether the last step was [`StopStep::ClosePorts`].
    pub const fn is_closing_ports(&self) -> bool {
        matches!(self.phase, Phase::ClosingPorts)
    }

    /// Whether the last step was [`StopStep::AwaitWorkers`].
    pub const fn awaits_workers(&self) -> bool {
        matches!(self.phase, Phase::AwaitingWorkers)
    }

    /// Moves the end by the time that workers have taken so far.
    fn note_wait_for_workers(&mut self, now: Moment) {
        let waited = now.min(self.end_of_workers()).since(self.end_of_answers());
        self.overtime = self.overtime.max(waited);
    }

    /// Until when homes may move. They begin with the answers, and need a moment after them.
    fn end_of_homes(&self) -> Moment {
        self.end_of_answers() + self.overtime + HAND_OVER_MAX / 2
    }

    /// The end of all waits. The handover and the closing of clients share the time after the
    /// answers.
    pub fn end(&self) -> Moment {
        self.end_of_answers() + self.overtime + HAND_OVER_MAX
    }

    /// Skips the waits for drains, homes and workers, for a caller that closes its ports now.
    pub fn hurry(&mut self, now: Moment) {
        self.note_wait_for_workers(now);
        self.drain = None;
        self.stop_wait = Duration::ZERO;
        self.is_hurried = true;
        if matches!(
            self.phase,
            Phase::Delivering | Phase::MovingHomes { .. } | Phase::HasMovedHomes
        ) {
            self.phase = Phase::ClosingPorts;
        }
    }

    /// Does what is due, and says what the caller must do next.
    pub fn step<H: Host>(&mut self, executor: Executor<'_, H>) -> StopStep {
        let now = executor.host().now().mono;
        self.check_drain(executor, now);
        match self.phase {
            Phase::Delivering => {
                if let Some((_, check_at)) = self.drain
                    && now < self.end_of_deliveries()
                {
                    return StopStep::WaitUntil(check_at.min(self.end_of_deliveries()));
                }
                self.gateway_stopped_at = now;
                executor.leave_homes();
                let until = self.end_of_homes().min(now + HOME_MOVE_MAX);
                let progress = executor.progress_in_leaving_homes();
                self.phase = Phase::MovingHomes { until, progress };
                StopStep::EndDeliveries
            }
            Phase::MovingHomes { until, progress } => {
                if !executor.has_left_homes() {
                    let until = self.extend_move(executor, until, progress);
                    if now < until {
                        return StopStep::WaitUntil(now + POLL_PERIOD);
                    }
                    warn!(
                        "topics with in_order or once could not be handed over in time; \
                         keep this disk"
                    );
                }
                self.phase = Phase::HasMovedHomes;
                self.step(executor)
            }
            Phase::HasMovedHomes => {
                if let Some((_, check_at)) = self.drain {
                    return StopStep::WaitUntil(check_at);
                }
                if self.awaits_jobs_alone(executor, now) {
                    return StopStep::WaitUntil(now + JOBS_POLL_PERIOD);
                }
                self.phase = Phase::ClosingPorts;
                StopStep::ClosePorts
            }
            Phase::ClosingPorts => {
                self.note_wait_for_workers(now);
                executor.begin_handover();
                self.phase = Phase::HandingOver { until: self.end().min(now + HAND_OVER_MAX) };
                self.step(executor)
            }
            Phase::HandingOver { until } => {
                if now < until && !executor.is_handed_over() {
                    return StopStep::WaitUntil(now + POLL_PERIOD);
                }
                let has_drained = !self.drain_on_stop.is_zero();
                self.messages_left =
                    executor.host().replicator().messages_to_hand_over(has_drained);
                self.phase = Phase::AwaitingWorkers;
                StopStep::AwaitWorkers
            }
            Phase::AwaitingWorkers | Phase::AwaitingLeases { .. } | Phase::Reporting { .. } => {
                self.step_after_handover(executor, now)
            }
        }
    }

    /// Whether the node must wait for running jobs with open ports, because no other node could
    /// keep their leases.
    fn awaits_jobs_alone<H: Host>(&self, executor: Executor<'_, H>, now: Moment) -> bool {
        if now >= self.gateway_stopped_at + self.stop_wait
            || executor.host().replicator().can_lease()
        {
            return false;
        }
        let oldest = executor.oldest_running_job();
        let has_older_job = oldest.is_some_and(|began| began <= self.gateway_stopped_at);
        if has_older_job && now < self.end_of_new_jobs() {
            return true;
        }
        // With a backlog, some job would always be running.
        executor.end_deliveries();
        executor.oldest_running_job().is_some()
    }

    /// Sees to it that no lease depends on this process.
    fn step_after_handover<H: Host>(&mut self, executor: Executor<'_, H>, now: Moment) -> StopStep {
        self.note_wait_for_workers(now);
        if self.awaits_workers() {
            executor.end_deliveries();
            executor.lease_all();
            self.phase = Phase::AwaitingLeases { until: now + LEASE_WAIT_MIN };
        }
        if let Phase::AwaitingLeases { until } = self.phase {
            if now < until.max(self.gateway_stopped_at + self.stop_wait)
                && executor.has_consumers_with_leases()
            {
                return StopStep::WaitUntil(now + POLL_PERIOD);
            }
            executor.end_leases();
            executor.host().wake_driver();
            self.phase = Phase::Reporting { until: now + REPORT_TIME_MAX };
        }
        match self.phase {
            Phase::Reporting { until }
                if now < until && executor.host().replicator().has_work() =>
            {
                StopStep::WaitUntil(now + POLL_PERIOD)
            }
            _ => {
                self.count_messages_left(executor);
                StopStep::Exit
            }
        }
    }

    /// Adds the messages outside chapters, which workers could finish until now.
    fn count_messages_left<H: Host>(&mut self, executor: Executor<'_, H>) {
        if !self.drain_on_stop.is_zero() {
            self.messages_left += executor.unexported();
        }
        let messages = self.messages_left;
        if messages > 0 {
            // The node may be cut off from a fleet whose autoscaler deletes its disk next.
            warn!(
                messages,
                "messages could not be handed over to a remaining node; keep this disk"
            );
        }
    }

    /// Gives the homes more time than `until` if they have moved on since `last`. Returns the new
    /// end.
    fn extend_move<H: Host>(
        &mut self,
        executor: Executor<'_, H>,
        until: Moment,
        last: u64,
    ) -> Moment {
        let now = executor.host().now().mono;
        let progress = if now < until { last } else { executor.progress_in_leaving_homes() };
        if progress == last {
            return until;
        }
        let wanted = now + HOME_MOVE_MAX;
        self.overtime = OVERTIME_MAX.min(self.overtime + wanted.since(self.end_of_homes()));
        let until = wanted.min(self.end_of_homes());
        self.phase = Phase::MovingHomes { until, progress };
        until
    }

    /// Checks the drain if that is due, and reports what is left at its end.
    fn check_drain<H: Host>(&mut self, executor: Executor<'_, H>, now: Moment) {
        let end = self.began + self.drain_on_stop;
        let Some((drain, check_at)) = self.drain.as_mut().filter(|(_, at)| now >= end.min(*at))
        else {
            return;
        };
        if !drain.check(executor) {
            *check_at = end.min(now + DRAIN_PERIOD);
            return;
        }
        self.drain = None;
        let left: u64 = executor.unfinished().iter().map(|left| left.messages).sum();
        info!(left, "drained before shutdown");
    }
}

impl<H: Host> Executor<'_, H> {
    /// Begins to hand all chapters over, because the node stops. Topics with replicas refuse
    /// publishes from now on: a new message would overtake those that were handed over.
    fn begin_handover(self) {
        self.state().begin_stop();
        for topic in self.places().topics() {
            // The next primary must not deliver again what was finished a moment ago.
            self.change(&topic, |core, _, _| core.end_chapters(EndReason::Exit));
        }
        // The node follows no more requests, so it would deliver in spite of a pause.
        self.end_deliveries();
        // The ports are closed, so other nodes must take the answers to receipts.
        self.lease_all();
        self.close_settings();
        self.submit(Input::Leaving(Leaving::Stops));
    }

    /// Whether the handover is complete: this node is the primary of no unfinished chapter that
    /// another node has in full, and all frames are sent. Frames wait behind saves.
    fn is_handed_over(self) -> bool {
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
        !can_hand_over && replicator.has_no_outputs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_of_the_gateway_get_two_seconds_for_their_answers_or_the_time_of_the_drain() {
        for (drain_on_stop, seconds) in [(0, 2), (1, 2), (60, 60)] {
            let stop = Stop::begin(Moment(7), Duration::from_secs(drain_on_stop), false);
            assert_eq!(stop.end_of_answers().since(stop.began), Duration::from_secs(seconds));
            assert!(stop.end_of_deliveries() < stop.end_of_answers());
            assert!(stop.end_of_answers() < stop.end_of_homes());
            assert!(stop.end_of_homes() < stop.end());
        }
    }
}
