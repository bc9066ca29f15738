//! The task that drives the core. It wakes the core on time, sends its frames, and has the executor
//! carry out its other outputs in order. If it hangs, the [supervisor](super::supervisor) replaces
//! it.

use std::sync::Arc;
use std::time::Duration;

use grapevine_executor::{ALIVE_PERIOD, MEMBERS_PERIOD, UPDATES_PERIOD};
use grapevine_gossip::NodeId;
use grapevine_net::task;
use grapevine_protocol::TopicName;
use grapevine_replication::{IO_BATCH_JOBS_MAX, Input, Output};

use tokio::time::Instant;
use tracing::{error, info, warn};

use super::jobs::{self, run_in_parallel};
use super::{members, writes};
use crate::registry::Registry;
use crate::replicas::{Locked, Replication};

/// Passes in events and carries out outputs, until the driver with this `number` is replaced.
pub(super) async fn run(registry: Arc<Registry>, number: u64) {
    let cluster = registry.cluster().clone();
    let now = Instant::now();
    let grace = registry.init_grace();
    let poll_members_at = now;
    let send_updates_at = now;
    let mut driver = Driver {
        registry,
        number,
        poll_members_at,
        polled_at: now,
        send_updates_at,
        check_idle_topics_at: now,
        is_in_cluster: false,
    };
    // The core starts no failover before the cluster has answered, or `grace` is over.
    let mut joined = Box::pin(async move { cluster.first_sync(grace).await });
    let mut timer = std::pin::pin!(tokio::time::sleep_until(now));
    let mut has_fired = true;
    while driver.carry_out_all().await {
        // Setting a timer takes the lock of all timers, so a timer that is too early is left as it
        // is.
        let wake_at = driver.wake_at();
        if has_fired || wake_at < timer.deadline() {
            timer.as_mut().reset(wake_at);
            has_fired = false;
        }
        tokio::select! {
            () = &mut joined, if !driver.is_in_cluster => {
                driver.is_in_cluster = true;
                driver.poll_members_at = Instant::now();
            }
            () = driver.registry.replication().has_work() => {}

            () = &mut timer => {
                has_fired = true;
                driver.wake().await;
            }
        }
    }
    // This driver may have taken a notification that was meant for the next one.
    driver.replication().wake_driver();
}

/// Whether nothing needs the regular checks of each [`UPDATES_PERIOD`]. Whatever ends that wakes
/// the driver, or can wait for its next list of members.
pub(super) fn is_resting(registry: &Registry) -> bool {
    let replication = registry.replication();
    if registry.default_replication_factor() > 1
        || registry.is_draining()
        || replication.has_topics_with_updates()
    {
        return false;
    }
    let core = &replication.lock().core;
    !core.homes().has_policy() && core.nodes_to_check(registry.clock().moment()).is_empty()
}

struct Driver {
    registry: Arc<Registry>,
    number: u64,
    /// When to read the list of members, and when to report finished messages.
    poll_members_at: Instant,
    polled_at: Instant,
    send_updates_at: Instant,
    /// When a search for background jobs includes idle topics again. Time alone ends the retention
    /// of a chapter.
    check_idle_topics_at: Instant,
    is_in_cluster: bool,
}

/// What the driver does next, outside the core's lock.
enum Step {
    /// Let the tasks run that it has woken.
    Yield,
    /// Answer publishers, which waits for nothing.
    Answer(Output),
    /// Carry out an output on its own thread, because that seldom waits.
    InPlace(Output),
    /// Carry out jobs that wait for the device. The topics of `slow_saves` are blocked, so the
    /// driver only begins these.
    Batch { jobs: Vec<Vec<Output>>, slow_saves: Vec<Vec<Output>> },
    /// Wait for more work.
    Sleep,
    /// Leave the work to the driver that has replaced it.
    End,
}

impl Driver {
    fn replication(&self) -> &Replication {
        self.registry.replication()
    }

    fn wake_at(&self) -> Instant {
        /// Longest sleep without work. A notification ends it.
        const IDLE: Duration = Duration::from_secs(3600);
        if !self.replication().is_active() {
            return Instant::now() + IDLE;
        }
        let clock = self.registry.clock();
        let wake = self.replication().lock().core.next_wake(clock.moment());
        let wake = wake.map_or(self.poll_members_at, |at| clock.instant(at));
        let wake = wake.min(self.poll_members_at);
        if is_resting(&self.registry) { wake } else { wake.min(self.send_updates_at) }
    }

    async fn wake(&mut self) {
        if !self.replication().is_active() {
            return;
        }
        let now = Instant::now();
        if self.send_updates_at <= now {
            self.send_updates_at = now + UPDATES_PERIOD;
            for topic in self.replication().take_topics_with_updates() {
                topic.send_updates();
            }
            self.registry.executor().review_homes();
            if self.is_in_cluster {
                let has_lost_nodes = members::check_lost(&self.registry);
                // While publishes are refused, a new member should count as soon as it is known.
                if has_lost_nodes || self.registry.why_no_replicas().is_some() {
                    members::poll(&self.registry);
                }
            }
        }

        // A replica may have come, or a drain may have begun, since a long period was chosen.
        if self.poll_members_at.min(self.polled_at + self.members_period()) <= now {
            self.polled_at = now;
            if self.is_in_cluster {
                members::poll(&self.registry);
            }
            self.poll_members_at = now + self.members_period();
            self.run_background_jobs(now).await;
            // Its first list of members may still bring a reason for streams.
            if self.is_in_cluster && !self.registry.is_draining() {
                self.replication().deactivate_if_dormant();
            }
        }
        self.replication().submit(self.registry.clock().moment(), Input::Wake);
    }

    /// The time until the next list of members.
    fn members_period(&self) -> Duration {
        if self.registry.is_draining() {
            return members::DRAIN_PERIOD;
        }
        let has_nothing = {
            let state = self.replication().lock();
            state.core.next_wake(self.registry.clock().moment()).is_none()
                && !state.streams.is_opening()
        };
        // No failover waits for a node without replicas, and a fleet has hundreds of those.
        if has_nothing && is_resting(&self.registry) {
            self.registry.cluster().handle().watch_period(MEMBERS_PERIOD)
        } else {
            MEMBERS_PERIOD
        }
    }

    /// Attaches and detaches the chapters that no output concerns. No output is carried out
    /// meanwhile.
    async fn run_background_jobs(&mut self, now: Instant) {
        let topics = if self.check_idle_topics_at <= now {
            self.check_idle_topics_at = now + ALIVE_PERIOD;
            self.replication().executor_state().topics()
        } else {
            self.registry.active_topics()
        };
        let mut jobs = self.registry.executor().background_jobs(&topics).into_iter().peekable();
        while jobs.peek().is_some() {
            let batch = Vec::from_iter(jobs.by_ref().take(IO_BATCH_JOBS_MAX));
            {
                let mut state = self.replication().lock();
                if !state.driver.step(self.number) {
                    return; // the next driver finds these jobs again
                }
                batch.iter().for_each(|job| state.driver.begin_job(Some(job.topic())));
            }
            let batch = batch.into_iter().map(|job| {
                jobs::detached(&self.registry, Some(job.topic().clone()), |it| {
                    it.run_background_job(job)
                })
            });
            run_in_parallel(batch.collect()).await;
        }
    }

    /// Carries out all outputs. Returns `false` if this driver was replaced.
    async fn carry_out_all(&self) -> bool {
        let mut has_woken_task = false;
        loop {
            match self.next_step(&mut has_woken_task) {
                Step::Yield => tokio::task::yield_now().await,
                Step::Answer(output) => self.registry.executor().carry_out(output),
                Step::InPlace(output) => {
                    let topic = output.topic().cloned();
                    jobs::run(&self.registry, topic, |it| it.carry_out(output));
                }
                Step::Batch { jobs, slow_saves } => {
                    if !slow_saves.is_empty() {
                        task::spawn(run_in_parallel(self.detach(slow_saves)));
                    }
                    self.carry_out_io_batch(jobs).await;
                }
                Step::Sleep => return true,
                Step::End => return false,
            }
        }
    }

    /// Sends the next frames, and begins the work that follows them.
    ///
    /// tokio keeps the task that was woken last for this thread, so that task would hang with the
    /// driver. `has_woken_task` tells whether there may be one, which then gets its turn first.
    fn next_step(&self, has_woken_task: &mut bool) -> Step {
        let state = &mut *self.replication().lock();
        if !state.driver.step(self.number) {
            return Step::End;
        }
        while let Some(output) = state.core.poll() {
            match output {
                // Sent under the lock, so that the frame goes to the current stream.
                Output::Send { to, frame } => state.streams.send(to, frame),
                Output::Close { node, reason } => {
                    warn!(%node, reason, "a node violates the replication protocol");
                    self.close(state, node);
                }
                Output::HangUp(node) => {
                    info!(%node, "replication stream closed; its node has left, or is not needed");
                    self.close(state, node);
                }
                Output::Acknowledge { .. } => {
                    *has_woken_task = true;
                    return Step::Answer(output);
                }
                output if std::mem::take(has_woken_task) => {
                    state.core.put_back(output);
                    return Step::Yield;
                }
                output if self.waits_for(&output) => {
                    let mut jobs = state.core.io_batch(output, IO_BATCH_JOBS_MAX);
                    jobs.iter().for_each(|job| state.driver.begin_job(topic_of(job)));
                    let now = self.registry.clock().moment();
                    let slow_saves = state.core.take_slow_saves(now, &mut jobs);
                    return Step::Batch { jobs, slow_saves };
                }
                output => {
                    *has_woken_task = !matches!(output, Output::Read { .. } | Output::Write { .. });
                    state.driver.begin_job(output.topic());
                    return Step::InPlace(output);
                }
            }
            *has_woken_task = true;
        }
        Step::Sleep
    }

    /// Whether an output waits for the device, and not only for the page cache.
    fn waits_for(&self, output: &Output) -> bool {
        match output {
            Output::Write { .. } => self.registry.is_fsync() || crate::stalls::is_slow(),
            // These may create a topic, or wait for one that is being created.
            Output::HomeChanged { .. }
            | Output::AddIds { .. }
            | Output::AddRetries { .. }
            | Output::ReadIds(_)
            | Output::SettingChanged(_) => true,
            other => other.is_file_work(),
        }
    }

    /// Carries out work on the files of several chapters side by side. A device does many syncs in
    /// little more than the time of one.
    async fn carry_out_io_batch(&self, jobs: Vec<Vec<Output>>) {
        let is_write = |job: &Vec<Output>| matches!(job[..], [Output::Write { .. }, ..]);
        if self.registry.is_fsync() && jobs.iter().filter(|job| is_write(job)).count() > 1 {
            let (of_writes, others) = jobs.into_iter().partition(is_write);
            let others = run_in_parallel(self.detach(others));
            tokio::join!(others, writes::run(&self.registry, of_writes));
            return;
        }
        let is_one_write = jobs.len() == 1 && is_write(&jobs[0]);
        let mut jobs = self.detach(jobs);
        if let Some(job) = jobs.pop_if(|_| is_one_write)
            && let Err(error) = self.registry.syncs().run(job).await
        {
            error!(%error, "disk operation on a replica failed");
        }
        run_in_parallel(jobs).await;
    }

    /// Prepares jobs for other threads.
    fn detach(&self, jobs: Vec<Vec<Output>>) -> Vec<impl FnOnce() + Send + use<>> {
        let detached = jobs.into_iter().map(|job| {
            jobs::detached(&self.registry, topic_of(&job).cloned(), |it| it.do_job(job))
        });
        detached.collect()
    }

    /// Ends the stream to a node. It may be a newer one than the core has given up, so the core is
    /// told.
    fn close(&self, state: &mut Locked, node: NodeId) {
        state.streams.close(node);
        state.core.handle(self.registry.clock().moment(), Input::StreamLost(node));
    }
}

fn topic_of(job: &[Output]) -> Option<&TopicName> {
    job.first().and_then(Output::topic)
}
