//! The driver of a simulated broker's replicas: its timers, and the order of its outputs. A real
//! node has that in `src/node/replication/driver.rs`. Both leave the work to the same executor.

use std::sync::Arc;

use grapevine_broker::Role;
use grapevine_executor::{
    DRAIN_PERIOD, EXPORT_PERIOD, Executor, Host as _, MEMBERS_PERIOD, PendingWrites, SCRUB_PERIOD,
    UPDATES_PERIOD,
};
use grapevine_replication::{IO_BATCH_JOBS_MAX, Input, Leaving, Output, Section};
use grapevine_storage::SmallFile;

use super::new_queues::channels_for;
use super::{BrokerEvent, Result};
use crate::broker::ledger::Survival;
use crate::broker::policies::numbers_in;
use crate::broker::process::{Machine, SimulatedTopic};
use crate::broker::replication::places_in;
use crate::broker::shared_log::SimulatedDisk;
use crate::broker::{Brokers, Host, LocalTopic, NameChange, names};
use crate::oracle::violation;
use crate::world::{World, nanos};

impl Host {
    /// Drops what was only in the memory of its last process.
    fn forget_last_process(&mut self) {
        self.leaving = Leaving::No;
        self.is_draining = false;
        self.stop = None;
        self.is_drained = false;
        self.stored_in_stop.clear();
        self.io_batch.clear();
        self.hanging_jobs.clear();
        self.passed_saves.clear();
        self.is_bookkeeping_due = false;
        self.removals.clear();
        self.answers.clear();
        self.answers_received.clear();
        self.publishers.clear();
        self.members_in_reach.clear();
    }
}

impl World<'_> {
    /// Runs `work` on the process of a node. `None`: there is none, or it has no replicas.
    pub(super) fn on_machine<R>(
        &self,
        b: &mut Brokers,
        index: usize,
        work: impl FnOnce(&Machine<'_>) -> R,
    ) -> Option<R> {
        let host = &mut b.hosts[index];
        let cluster = self.nodes[index].cluster.as_ref();
        let known = |topic| cluster.map(|cluster| channels_for(cluster, topic)).unwrap_or_default();
        let now = self.broker_now(index);
        Some(work(&Machine::new(host.process.as_mut()?, &mut host.store, now, &known)?))
    }

    /// The same for one of its topics.
    pub(super) fn on_topic<R>(
        &self,
        b: &mut Brokers,
        index: usize,
        topic: u32,
        work: impl FnOnce(&Machine<'_>, &Arc<SimulatedTopic>) -> R,
    ) -> Option<R> {
        self.on_machine(b, index, |machine| {
            Some(work(machine, &machine.topic(&names::topic(topic))?))
        })?
    }

    /// Passes an input to a broker's replicator.
    pub(super) fn tell_replicator(&self, b: &mut Brokers, index: usize, input: Input<'_>) {
        if let Some(mut replicator) = b.hosts[index].process.as_ref().and_then(|it| it.replicator())
        {
            replicator.handle(self.broker_now(index).mono, input);
        }
    }

    /// Loads the replicas of a broker that starts.
    pub(super) fn start_replication(&mut self, b: &mut Brokers, index: usize) -> Result {
        let host = &mut b.hosts[index];
        let node = &self.nodes[index];
        let last_id = std::mem::replace(&mut host.last_id, node.id);
        // A disk that has gone back to before its first start has lost its id too.
        if ![node.id, Default::default()].contains(&last_id) && !b.dead_ids.contains(&last_id) {
            b.dead_ids.push(last_id);
        }
        host.forget_last_process();
        for process in host.process.iter_mut() {
            process.start_replication(
                node.id,
                node.epoch,
                SimulatedDisk::direct(host.store.node()),
            );
        }
        let has_roles = b.plan.may_have_homes()
            || b.rules.retention.is_some()
            || b.plan.replays.has_retention();
        let has_few_partners = b.most_replicas().max(b.factor()) == 1 && !has_roles;
        let earlier = b.named.as_ref().and_then(|it| it.earlier_homes(index, node.id, self.now));
        let address = format!("n{index}-{}:4151", b.hosts[index].machine);
        let loaded = self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            if has_few_partners {
                machine.replicator().begin_with_few_partners();
            }
            if executor.load_settings(vec![address])? {
                machine.replicator().need_all_members();
            }
            if let Some(policies) = machine.small_files().read(SmallFile::Policies)? {
                for (subject, entry) in Section::Policies.decode(&policies).into_iter().flatten() {
                    executor.restore_setting(&subject, &entry);
                }
            }
            let policies = machine.restore_policies();
            for topic in machine.topics() {
                executor.adopt_topic(&topic);
            }
            executor.load_chapters()?;
            if let Some(homes) = earlier {
                machine.replicator().restore_homes(homes);
            }
            if has_roles {
                executor.set_home_policies(policies);
            }
            Ok::<(), std::io::Error>(())
        });
        match loaded {
            Some(Ok(())) => {
                self.broker_later(UPDATES_PERIOD, index, BrokerEvent::ReplicationTick { number: 0 })
            }
            Some(Err(error)) => {
                let what = format!("cannot-load-copies={:?}", error.kind());
                return Err(violation("R2", "kept", index, what));
            }
            None => {}
        }
        Ok(())
    }

    /// Does the regular work for the replicas of one node.
    pub(super) fn replication_tick(
        &mut self,
        b: &mut Brokers,
        index: usize,
        number: u32,
    ) -> Result {
        self.broker_later(
            UPDATES_PERIOD,
            index,
            BrokerEvent::ReplicationTick { number: number + 1 },
        );
        let is_due = |period: std::time::Duration| {
            u128::from(number).is_multiple_of(period.as_millis() / UPDATES_PERIOD.as_millis())
        };
        // As at a real node, no output is under way during background jobs.
        let has_io_batch = !b.hosts[index].io_batch.is_empty();
        let has_homes = b.plan.may_have_homes();

        self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            executor.renew_lease();
            if has_homes {
                executor.review_homes();
            }
            for topic in machine.topics() {
                executor.pass_on_updates(&topic, &mut topic.lock());
            }
            if is_due(EXPORT_PERIOD) {
                // One chapter a period, as if each were a large one. Other rules find messages that
                // a failed export has lost.
                for topic in executor.topics_to_export() {
                    drop(executor.export(&topic));
                }
            }
            if is_due(executor.alive_period()) {
                executor.free_postponed();
                executor.note_alive();
            }
            if is_due(SCRUB_PERIOD) {
                executor.scrub();
            }
        });
        if is_due(DRAIN_PERIOD) {
            self.check_drain(b, index);
        }
        self.watch_members(b, index, is_due(MEMBERS_PERIOD))?;
        if is_due(MEMBERS_PERIOD) {
            self.tidy_up(b, index);
            self.on_machine(b, index, |machine| {
                let executor = Executor::new(machine);
                machine.small_files().retry();
                executor.save_settings();
            });
            if let Some(process) = &mut b.hosts[index].process {
                process.are_jobs_due = true;
            }
        }
        if !has_io_batch {
            self.as_driver(b, index, |world, b| {
                world.run_background_jobs(b, index);
                Ok(())
            })?;
        }
        self.exchange_settings_if_due(b, index, number);
        self.tell_replicator(b, index, Input::Wake);
        self.run_replicator(b, index)
    }

    /// Passes on the members if that is due, or while a node may have crashed.
    fn watch_members(&mut self, b: &mut Brokers, index: usize, is_due: bool) -> Result {
        let lost = self.on_machine(b, index, |it| it.replicator().nodes_to_check(it.now().mono));
        let lost = lost.unwrap_or_default();
        let is_in_cluster = b.hosts[index].process.as_ref().is_some_and(|it| it.may_create());
        if is_in_cluster && (is_due || !lost.is_empty()) {
            b.member_checks.extend(lost.into_iter().map(|node| (index, node)));
            self.update_members(b, index)?;
        }
        Ok(())
    }

    /// Runs the background jobs that are due. As in a node, they wait for the outputs before them.
    fn run_background_jobs(&self, b: &mut Brokers, index: usize) {
        let Some(process) = &mut b.hosts[index].process else { return };
        let has_work = process.replicator().is_some_and(|it| it.has_work());
        if has_work || !std::mem::take(&mut process.are_jobs_due) {
            return;
        }
        self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            for job in executor.background_jobs(&machine.topics()) {
                executor.run_background_job(job);
            }
        });
    }

    /// Carries out all outputs of a broker's replicator, in order.
    pub(super) fn run_replicator(&mut self, b: &mut Brokers, index: usize) -> Result {
        while b.hosts[index].io_batch.is_empty() && !self.disk_hangs(index) {
            self.end_hanging_jobs(b, index)?;
            let Some(mut replicator) =
                b.hosts[index].process.as_ref().and_then(|it| it.replicator())
            else {
                break;
            };
            let Some(output) = replicator.poll() else {
                if !replicator.has_no_outputs() {
                    break;
                }
                let mut answers = b.hosts[index].answers_received.clone();
                answers.retain(|(chapter, _)| replicator.state(chapter).is_some());
                drop(replicator);
                b.hosts[index].answers.clear();
                b.hosts[index].answers_received.clear();
                // A node ignores what it hears of another history under the same name.
                answers.retain(|(chapter, _)| !b.reused_ids.contains(&chapter.writer));
                for (chapter, done) in answers {
                    b.replica_ledger.answered(index, chapter, done);
                }
                break;
            };
            let is_file_work = output.is_file_work();
            let mut jobs = if is_file_work {
                replicator.io_batch(output, IO_BATCH_JOBS_MAX)
            } else {
                vec![vec![output]]
            };
            drop(replicator);
            if is_file_work {
                self.let_jobs_hang(b, index, &mut jobs);
                self.let_topics_pass(b, index, &mut jobs);
            }
            if is_file_work && !jobs.is_empty() && !b.plan.disk_delay.is_zero() {
                b.hosts[index].io_batch = jobs;
                self.broker_later(b.plan.disk_delay, index, BrokerEvent::IoBatchEnded);
            } else {
                self.as_driver(b, index, |world, b| world.do_jobs(b, index, jobs))?;
            }
        }
        self.schedule_bookkeeping(b, index);
        self.note_removals(b, index);
        let changes =
            b.hosts[index].process.as_mut().map(|it| std::mem::take(&mut it.name_changes));
        for (topic, channel, change) in changes.into_iter().flatten() {
            self.name_changed(b, LocalTopic { node: index, topic }, channel, change);
        }
        self.observe_homes(b, index)?;
        self.answer_publishers(b, index)?;
        self.settle_broker(b, index);
        Ok(())
    }

    /// Tells the ledger of the chapters that are gone by now, with their messages in flight.
    fn note_removals(&self, b: &mut Brokers, index: usize) {
        if b.hosts[index].removals.is_empty() {
            return;
        }
        let waiting = self.on_machine(b, index, |it| Executor::new(it).chapters_with_bookkeeping());
        let waiting = waiting.unwrap_or_default();
        for chapter in b.hosts[index].removals.extract_if(.., |it| !waiting.contains(it)) {
            b.replica_ledger.primary_changed(index, &chapter, b.is_planned);
        }
    }

    /// Tells clients, ledgers and the cluster that the executor has created or deleted a queue.
    fn name_changed(
        &mut self,
        b: &mut Brokers,
        at: LocalTopic,
        channel: Option<u32>,
        change: NameChange,
    ) {
        let LocalTopic { node: index, topic } = at;
        match (change, channel) {
            (NameChange::Created, Some(channel)) => {
                return self.channel_created(b, index, topic, channel);
            }
            (NameChange::Created, None) => return self.topic_created(b, index, topic),
            (NameChange::Deleted, _) => {
                b.promises.deleted(topic, channel);
                self.disconnect(b, index, |conn| {
                    conn.topic == topic && channel.is_none_or(|it| it == conn.channel)
                });
                match channel {
                    Some(channel) => b.requests.channel_deleted(at, channel),
                    None => {
                        b.hosts[index].publishers.retain(|publish| publish.topic != topic);
                        let is_gone = b.hosts[index].store.dir(topic).is_none();
                        b.hosts[index].deleted_topics.extend(is_gone.then_some(topic));
                    }
                }
                b.ledger.crashed(index, Survival::Unknown);
            }
            (NameChange::Subscribed | NameChange::Forgotten | NameChange::DeletedInCluster, _) => {}
        }
        // The rules of gossip follow deleted names only in runs with requests to the cluster.
        if b.plan.has_cluster_settings() {
            b.name_changes.push((index, topic, channel, change));
        }
    }

    /// Carries out the work that has waited for the disk, and goes on.
    pub(super) fn io_batch_ended(&mut self, b: &mut Brokers, index: usize) -> Result {
        let jobs = std::mem::take(&mut b.hosts[index].io_batch);
        self.as_driver(b, index, |world, b| world.do_jobs(b, index, jobs))?;
        self.run_replicator(b, index)
    }

    /// The jobs of a batch run side by side, so any may end first. The last ones do here, because
    /// the order of their chapters would hide mistakes.
    pub(super) fn do_jobs(
        &mut self,
        b: &mut Brokers,
        index: usize,
        jobs: Vec<Vec<Output>>,
    ) -> Result {
        let mut unsynced = Vec::new();
        for job in jobs.into_iter().rev() {
            self.do_job(b, index, job, &mut unsynced)?;
        }
        for writes in unsynced {
            self.on_machine(b, index, |machine| Executor::new(machine).end_writes(writes));
        }
        Ok(())
    }

    /// With `fsync`, it only begins writes, and adds them to `unsynced`.
    fn do_job(
        &mut self,
        b: &mut Brokers,
        index: usize,
        mut job: Vec<Output>,
        unsynced: &mut Vec<PendingWrites>,
    ) -> Result {
        let Some(first) = job.first() else { return Ok(()) };
        for output in job.iter().map(Output::work) {
            self.note_output(b, index, output);
            self.follow_records(b, index, output)?;
            self.is_lost_everywhere(b, index, output)?;
        }
        match first {
            Output::Send { .. } => {
                if let Some(Output::Send { to, frame }) = job.pop() {
                    self.send_frame(b, index, to, frame);
                }
            }
            &(Output::Close { node, .. } | Output::HangUp(node)) => {
                self.tell_replicator(b, index, Input::StreamLost(node));
                if let Some(other) = self.index_of_id(node).filter(|&it| b.streams.close(index, it))
                {
                    self.tell_of_end(index, other);
                }
            }
            Output::Write { .. } if self.on_machine(b, index, |it| it.is_fsync()) == Some(true) => {
                unsynced
                    .extend(self.on_machine(b, index, |it| Executor::new(it).begin_writes(&job)));
            }
            _ => {
                let promotion =
                    matches!(first, Output::StartDelivery { .. }).then(|| first.clone());
                self.on_machine(b, index, |machine| Executor::new(machine).do_job(job));
                let host = &mut b.hosts[index];
                let salvaged =
                    host.process.as_mut().map(|process| std::mem::take(&mut process.salvaged));
                b.replica_ledger.moved(places_in(&host.store, salvaged.into_iter().flatten()));
                promotion
                    .map_or(Ok(()), |promotion| self.is_as_after_a_restart(b, index, &promotion))?;
            }
        }
        Ok(())
    }

    /// Tells the ledger of an output that is about to be carried out.
    fn note_output(&self, b: &mut Brokers, index: usize, output: &Output) {
        if let Output::StartDelivery { chapter, .. } = output {
            self.note_primary(b, index, chapter);
        }
        if let (Output::Write { chapter, bytes, .. }, Some(workers)) = (output, &mut b.workers)
            && b.redundancy.is_primary(chapter, index)
        {
            workers.reached_primary(numbers_in(bytes), self.now);
        }
        if b.named.is_some() {
            return;
        }
        let host = &mut b.hosts[index];
        if matches!(output, Output::Resume(_) | Output::StopDelivery(_) | Output::Updated { .. }) {
            // Messages in flight stay, and may be touched. Held ones try again after a second.
            let busy_for = b.plan.msg_timeout * 3 + std::time::Duration::from_secs(2);
            host.keys_busy_until = self.now + nanos(busy_for);
        }
        let Some((process, chapter)) = host.process.as_ref().zip(output.chapter()) else { return };
        let changes_primary = match output {
            Output::StartDelivery { .. } | Output::StopDelivery(_) | Output::Remove(_) => true,
            Output::Salvage(job) => job.is_diverged(),
            // Another node has brought a forgotten chapter back. Its folder begins anew.
            Output::Save { .. } => process.role_of(chapter) == Some(Role::LocalOnly),
            _ => false,
        };
        if changes_primary {
            b.replica_ledger.primary_changed(index, chapter, b.is_planned);
        }
        if matches!(output, Output::Remove(_)) && process.role_of(chapter).is_some() {
            host.removals.push(chapter.clone());
        }
        if matches!(output, Output::Forget(_) | Output::Remove(_)) {
            host.answers_received.retain(|(of, _)| of != chapter);
            b.replica_ledger.forgotten(index, chapter);
        }
        // These pass the topic's updates to the replicator. An answer on the queue lacks them.
        if !matches!(output, Output::Read { .. } | Output::Acknowledge { .. }) {
            for (chapter, _) in names::topic_number(&chapter.topic)
                .map(|it| process.primary_chapters(it))
                .unwrap_or_default()
            {
                if let Some(done) =
                    process.finished(&chapter).filter(|_| !host.answers.contains_key(&chapter))
                {
                    host.answers.insert(chapter, done);
                }
            }
        }
    }
}
