//! The task that drives the core. It wakes the core on time, sends its frames, and has the executor
//! carry out its other outputs in order.

use std::sync::Arc;
use std::time::Duration;

use grapevine_executor::{ALIVE_PERIOD, Executor, MEMBERS_PERIOD, SCRUB_PERIOD, UPDATES_PERIOD};
use grapevine_gossip::NodeId;
use grapevine_net::task;
use grapevine_replication::{IO_BATCH_JOBS_MAX, Input, Output};

use tokio::time::Instant;
use tracing::{error, info, warn};

use super::members;
use crate::registry::Registry;
use crate::replicas::{Locked, Replication};

/// Drives the core for ever: passes in events, and carries out its outputs.
pub(crate) async fn run(registry: Arc<Registry>) {
    let cluster = registry.cluster().clone();
    let now = Instant::now();
    let grace = registry.init_grace();
    let poll_members_at = now;
    let send_updates_at = now;
    let note_alive_at = now;
    let mut driver = Driver {
        registry,
        poll_members_at,
        send_updates_at,
        note_alive_at,
        is_in_cluster: false,
        includes_idle_topics: true,
    };
    // The core starts no failover before the cluster has answered, or `grace` is over.
    let mut joined = Box::pin(async move { cluster.first_sync(grace).await });
    let mut timer = std::pin::pin!(tokio::time::sleep_until(now));
    let mut has_fired = true;
    loop {
        driver.carry_out_all().await;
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
}

/// Scrubs the replicas for ever. A slow disk holds up only this task.
pub(crate) async fn scrub(registry: Arc<Registry>) {
    loop {
        tokio::time::sleep(SCRUB_PERIOD).await;
        if registry.replication().is_active() {
            let registry = Arc::clone(&registry);
            if let Err(error) = task::blocking(move || registry.executor().scrub()).await {
                error!(%error, "cannot scrub the replicas");
            }
        }
    }
}

struct Driver {
    registry: Arc<Registry>,
    /// When to read the list of members, and when to report finished messages.
    poll_members_at: Instant,
    send_updates_at: Instant,
    /// When to note that this node runs.
    note_alive_at: Instant,
    is_in_cluster: bool,
    /// Whether the next search for background jobs includes idle topics.
    includes_idle_topics: bool,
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
        wake.min(self.poll_members_at).min(self.send_updates_at)
    }

    async fn wake(&mut self) {
        if !self.replication().is_active() {
            return;
        }
        let now = Instant::now();
        self.replication().executor_state().stalls(self.registry.clock().moment());
        if self.send_updates_at <= now {
            self.send_updates_at = now + UPDATES_PERIOD;
            for topic in self.replication().take_topics_with_updates() {
                topic.send_updates();
            }
            self.registry.executor().review_homes();
        }
        if self.note_alive_at <= now {
            // Time alone ends the retention of a chapter, so idle topics are checked now and then.
            self.includes_idle_topics = true;
            self.note_alive_at = now + ALIVE_PERIOD;
            self.registry.executor().note_alive();
        }
        if self.poll_members_at <= now {
            let is_draining = self.registry.is_draining();
            self.poll_members_at =
                now + if is_draining { members::DRAIN_PERIOD } else { MEMBERS_PERIOD };
            self.registry.executor().save_settings();
            if self.is_in_cluster {
                members::poll(&self.registry);
            }
            self.run_background_jobs().await;
        }
        self.replication().submit(self.registry.clock().moment(), Input::Wake);
    }

    /// Attaches and detaches the chapters that no output concerns. No output is carried out
    /// meanwhile.
    async fn run_background_jobs(&mut self) {
        let topics = match std::mem::take(&mut self.includes_idle_topics) {
            true => self.replication().executor_state().topics(),
            false => self.registry.active_topics(),
        };
        let mut jobs = self.registry.executor().background_jobs(&topics).into_iter().peekable();
        while jobs.peek().is_some() {
            self.run_in_parallel(jobs.by_ref().take(IO_BATCH_JOBS_MAX).collect(), |it, job| {
                it.run_background_job(job)
            })
            .await;
        }
    }

    async fn carry_out_all(&self) {
        loop {
            let output = {
                let mut state = self.replication().lock();
                match state.core.poll() {
                    // Sent under the lock, so that the frame goes to the current stream.
                    Some(Output::Send { to, frame }) => {
                        state.streams.send(to, frame);
                        continue;
                    }
                    Some(Output::Close { node, reason }) => {
                        warn!(%node, reason, "a node violates the replication protocol");
                        self.close(&mut state, node);
                        continue;
                    }
                    Some(Output::HangUp(node)) => {
                        info!(%node, "no answer from a node that left; replication stream closed");
                        self.close(&mut state, node);
                        continue;
                    }
                    output => output,
                }
            };
            match output {
                Some(output) if self.waits_for(&output) => self.carry_out_io_batch(output).await,
                Some(output) => self.registry.executor().carry_out(output),
                None => return,
            }
        }
    }

    /// Whether an output waits for the device, and not only for the page cache.
    fn waits_for(&self, output: &Output) -> bool {
        match output {
            Output::Write { .. } => self.registry.is_fsync() || crate::stalls::is_slow(),
            // These may create a topic, or wait for one that is being created.
            Output::HomeChanged { .. }
            | Output::AddIds { .. }
            | Output::ReadIds(_)
            | Output::SettingChanged(_) => true,
            other => other.is_file_work(),
        }
    }

    /// Carries out `first`, and beside it the work on other chapters' files. A device does many
    /// syncs in little more than the time of one.
    async fn carry_out_io_batch(&self, first: Output) {
        let is_write = matches!(first, Output::Write { .. });
        let mut jobs = self.replication().lock().core.io_batch(first, IO_BATCH_JOBS_MAX);
        if is_write
            && jobs.len() == 1
            && let Some(job) = jobs.pop()
        {
            let registry = Arc::clone(&self.registry);
            let written = self.registry.syncs().run(move || registry.executor().do_job(job));
            if let Err(error) = written.await {
                error!(%error, "disk operation on a replica failed");
            }
        }
        self.run_in_parallel(jobs, |it, job| it.do_job(job)).await;
    }

    async fn run_in_parallel<J: Send + 'static>(
        &self,
        jobs: Vec<J>,
        work: fn(Executor<'_, Registry>, J),
    ) {
        let running = Vec::from_iter(jobs.into_iter().map(|job| {
            let registry = Arc::clone(&self.registry);
            task::blocking(move || work(registry.executor(), job))
        }));
        for job in running {
            if let Err(error) = job.await {
                error!(%error, "disk operation on a replica failed");
            }
        }
    }

    /// Ends the stream to a node. It may be a newer one than the core has given up, so the core is
    /// told.
    fn close(&self, state: &mut Locked, node: NodeId) {
        state.streams.close(node);
        state.core.handle(self.registry.clock().moment(), Input::StreamLost(node));
    }
}
