//! Starts, checkpoints, stops and crashes of brokers, and the final check.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_broker::{Now, WorkerState};
use grapevine_executor::{Executor, ExportStep, Host as _};
use grapevine_protocol::Moment;

use super::{BrokerEvent, Result, unreadable};
use crate::broker::clients::Conn;
use crate::broker::gateways::Frame;
use crate::broker::gateways::SessionKey;
use crate::broker::ledger::{Left, Survival};
use crate::broker::observer::Place;
use crate::broker::process::{Answer, Nearness, NoLog, Process};
use crate::broker::replication::{places_in, readable};
use crate::broker::{Brokers, FREE_SPACE, LocalTopic, POWER, Subscription, names};
use crate::oracle::violation;
use crate::plan::{DiskFate, DiskTrouble, Durability};
use crate::rng::Domain;
use crate::world::{World, nanos};

/// Time between checkpoints; see `src/node/background/checkpointer.rs`.
const ROUND: Duration = Duration::from_secs(1);

/// `--sync-timeout`: nsqd's default.
pub(super) const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// `--init-grace`: the default.
const INIT_GRACE: Duration = Duration::from_secs(5);

/// A day, in ns. After it every deferred message is due.
const DAY_NS: u64 = 86_400_000_000_000;

impl World<'_> {
    /// Starts a node's broker, which loads its files and registers its topics.
    pub(in crate::world) fn start_broker(&mut self, index: usize) -> Result {
        let now = self.broker_now(index);
        let Some(b) = self.brokers.as_deref_mut() else { return Ok(()) };
        let options = b.options(index);
        let host = &mut b.hosts[index];
        host.up_since = self.now;
        host.known.clear();
        host.has_left_nothing = false;
        let process = Process::start(&host.store, options, now).map_err(|error| {
            violation("M1", "nothing-lost", index, format!("cannot-load={:?}", error.kind()))
        })?;
        let topics = process.topics();
        host.check_found_files(index, &topics)?;
        b.ledger.all_loaded(index, &topics)?;
        let mut found = Vec::new();
        for topic in topics {
            let channels = process.channels(topic);
            b.ledger.loaded(index, topic, &channels, now)?;
            if !host.store.was_troubled() {
                b.ledger.channels_synced(index, topic);
            }
            found.push((topic, channels));
        }
        host.process = Some(process);
        self.with_brokers(|world, b| {
            world.review_hold(b, index)?;
            world.start_replication(b, index)?;
            world.check_return(b, index)
        })?;
        self.register(index, |registrar| {
            for (topic, channels) in found {
                let channels = Vec::from_iter(channels.into_iter().map(names::channel));
                registrar.register_loaded_topic(&names::topic(topic), &channels);
            }
        });
        self.broker_later(ROUND, index, BrokerEvent::Round);
        self.broker_later(INIT_GRACE, index, BrokerEvent::Grace);
        if self.brokers.as_ref().is_some_and(|b| b.durability_at(index) != Durability::Fsync) {
            self.broker_later(SYNC_TIMEOUT, index, BrokerEvent::Sync);
        }
        self.with_brokers(|world, b| {
            world.settle_broker(b, index);
            Ok(())
        })
    }

    /// Tells a broker that its node heard from the cluster, or never will.
    pub(in crate::world) fn broker_hears(&mut self, index: usize) {
        if self.brokers.is_some() {
            self.broker_later(Duration::ZERO, index, BrokerEvent::Heard);
        }
    }

    /// Ends one compaction of a topic's chapters and begins the next, and tells the ledgers.
    fn compact_chapters(&self, b: &mut Brokers, at: LocalTopic) {
        let now = self.broker_now(at.node);
        let step = self.on_topic(b, at.node, at.topic, |machine, topic| {
            let was_compacting = topic.lock().is_compacting();
            let mut handle = Executor::new(machine).replication_handle(topic, now);
            topic.compact_chapters(&mut handle, &NoLog);
            let begun = handle.chapter().cloned();
            (was_compacting && (begun.is_some() || !topic.lock().is_compacting()), begun)
        });
        let Some((has_ended, begun)) = step else { return };
        b.streams.note_open(at.node, self.now);
        if has_ended {
            // A node waits `repair_after` for the replicas that it has had in reach.
            let since = self.now.saturating_sub(nanos(b.plan.repair_after));

            let is_awaited = |other| b.streams.was_open_since(at.node, other, since);
            b.home_ledger.compaction_ended(at, is_awaited);
        }
        let places = places_in(&b.hosts[at.node].store, begun.clone());
        if let Some(chapter) = begun {
            let numbers = Vec::from_iter(places.iter().map(|(_, number)| *number));
            if let Some(workers) = &mut b.workers {
                workers.copied(at.node, &numbers);
            }
            b.home_ledger.compaction_begun(at, chapter, numbers);
        }
        let topic = b.hosts[at.node].process.as_ref().and_then(|it| it.topic(at.topic));
        let is_compacting = topic.is_some_and(|it| it.lock().is_compacting());
        if let Some(workers) = b.workers.as_mut().filter(|_| is_compacting) {
            workers.note_compacting(at.node, self.now);
        }
        b.replica_ledger.compacted(at.node, places);
    }

    /// Writes checkpoints of all that changed, and checks the counts of channels.
    pub(super) fn broker_round(&mut self, b: &mut Brokers, index: usize) -> Result {
        self.broker_later(ROUND, index, BrokerEvent::Round);
        self.check_names(b, index)?;
        self.review_hold(b, index)?;
        self.measure_disk(b, index);
        self.settle_replays(b);
        let now = self.broker_now(index);
        let host = &mut b.hosts[index];
        let Some(process) = &mut host.process else { return Ok(()) };
        process.round_of_node(&host.store, now);
        for topic in process.topics() {
            let is_disk_full = self.frees_all_finished(b, LocalTopic { node: index, topic });
            let host = &mut b.hosts[index];
            let Some(process) = &mut host.process else { return Ok(()) };
            let has_saved = process.round(topic, is_disk_full, now);
            self.compact_chapters(b, LocalTopic { node: index, topic });
            self.check_dropped(b, index, topic)?;
            match has_saved {
                Some(true) => b.ledger.saved(index, topic, now),
                Some(false) => b.ledger.may_have_saved(index, topic),
                None => {}
            }
            let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
            if process.replication.is_none() {
                b.ledger.counted(index, topic, &process.counts(topic, now))?;
            }
            self.check_policies(b, index, topic)?;
            if b.workers.is_some() {
                // The first call finds the dead letters, and this one stores them.
                self.check_policies(b, index, topic)?;
            }
        }
        b.hosts[index].store.remember(self.now);
        self.review_gaps(b, index);
        self.check_first_contact(b, index)?;
        self.settle_broker(b, index);
        self.check_free_keys(b, index)
    }

    /// V10: a process goes on knowing each channel that it has known. Only requests to the cluster
    /// delete any.
    fn check_names(&self, b: &mut Brokers, index: usize) -> Result {
        if b.plan.has_cluster_settings() {
            return Ok(());
        }
        let has_lost_data = b.hosts.iter().any(|host| host.has_lost_data);
        let host = &mut b.hosts[index];
        let is_synced = host.process.as_ref().is_some_and(|process| process.is_synced);
        let Some(cluster) = self.nodes[index].cluster.as_ref().filter(|_| is_synced) else {
            return Ok(());
        };
        // A stored name goes if its owner is back without it, as after a deletion.
        if has_lost_data && cluster.catalogue().has_stored_names() {
            return Ok(());
        }
        let mut known = BTreeSet::new();
        for topic in 0..b.topics {
            let row = cluster.catalogue().row(&names::topic(topic)).unwrap_or_default();
            known.extend(row.channels().filter_map(names::channel_number).map(|it| (topic, it)));
        }
        if let Some((topic, channel)) = host.known.difference(&known).next() {
            let what = format!("topic=m{topic:03} channel=c{channel} known-and-forgotten");
            return Err(violation("V10", "lost-name", index, what));
        }
        host.known = known;
        Ok(())
    }

    /// Runs the background sync.
    pub(super) fn broker_sync(&mut self, b: &mut Brokers, index: usize) -> Result {
        self.broker_later(SYNC_TIMEOUT, index, BrokerEvent::Sync);
        self.sync_replicas(b, index);
        let host = &mut b.hosts[index];
        let Some(process) = &mut host.process else { return Ok(()) };
        for topic in process.topics() {
            if process.sync_now(topic) && !host.has_lied {
                b.ledger.synced(index, topic);
            }
        }
        self.has_few_syncs(b, index)
    }

    /// Stops a broker in order: disconnects its clients and writes everything.
    pub(in crate::world) fn stop_broker(&mut self, index: usize) {
        let now = self.broker_now(index);
        let Some(mut brokers) = self.brokers.take() else { return };
        let b = &mut *brokers;
        for (&(node, conn), &Conn { topic, channel, .. }) in
            b.clients.conns.range((index, 0)..=(index, u64::MAX))
        {
            let to = Subscription { node, topic, channel, conn };
            if let Some(process) = &mut b.hosts[node].process {
                process.set_worker_state(to, WorkerState::Dismissed);
            }
        }
        self.register(index, |registrar| registrar.own.end_service());
        self.disconnect(b, index, |_| true);
        self.finish_bookkeeping(b, index);
        let host = &mut b.hosts[index];
        if let Some(process) = &mut host.process {
            for (topic, is_saved) in process.stop(&host.store, now) {
                b.ledger.written(index, topic);
                if is_saved {
                    b.ledger.saved(index, topic, now);
                }
            }
        }
        self.brokers = Some(brokers);
    }

    /// Saves what a broker has got from other nodes while it was leaving. A real node ends its
    /// streams before its last saves.
    pub(in crate::world) fn save_late_progress(&mut self, index: usize) {
        let Some(mut brokers) = self.brokers.take() else { return };
        self.finish_bookkeeping(&mut brokers, index);
        self.brokers = Some(brokers);
    }

    /// Disconnects the clients of a node that `is_selected` selects. Their messages are ready
    /// again.
    pub(super) fn disconnect(
        &mut self,
        b: &mut Brokers,
        index: usize,
        is_selected: impl Fn(&Conn) -> bool,
    ) {
        for (conn, state) in b.clients.hang_up(index, is_selected) {
            if let Some(process) = &mut b.hosts[index].process {
                process.unsubscribe(state.topic, state.channel, conn, self.broker_now(index));
            }
            let Conn { topic, channel, .. } = state;
            let subscription = Subscription { node: index, topic, channel, conn };
            b.ledger.hung_up(subscription);
            b.jobs.hung_up(subscription, self.broker_now(index));
            b.replica_ledger.hung_up(index, conn, b.rules.max_attempts);
            b.home_ledger.flights.end_where(|to| (to.node, to.conn) == (index, conn));
            match state.leg {
                Some(leg) => self.send_to_gateway(b, leg, Frame::End),
                None => {
                    let key = SessionKey::new(state.consumer, index);
                    b.lookup_consumers.connections.remove(&key);
                    self.end_session(b, key);
                    b.note_lost_workers(|it| it == (index, conn));
                    self.connection_ended(b, state.consumer, index);
                }
            }
        }
    }

    /// Lets a process that is about to be killed begin an export, if it has a reason for one. It
    /// dies at the worst moment, when both the chapter and the topic have the messages.
    pub(in crate::world) fn interrupt_export(&mut self, index: usize) {
        let Some(mut b) = self.brokers.take() else { return };
        let host = &mut b.hosts[index];
        let can_write = !host.waits_for_disk();
        if let Some(process) = host.process.as_mut().filter(|_| can_write) {
            process.is_being_killed = true;
            self.on_machine(&mut b, index, |machine| {
                let export = |topic| Executor::new(machine).export(topic);
                machine.topics().iter().any(|it| matches!(export(it), Ok(ExportStep::Moved)))
            });
            b.hosts[index].store.go_back_to_kill();
        }
        self.brokers = Some(b);
    }

    /// Ends the broker of a process that ended.
    pub(in crate::world) fn end_broker(&mut self, index: usize) {
        let Some(mut brokers) = self.brokers.take() else { return };
        let b = &mut *brokers;
        if let Some(mut process) = b.hosts[index].process.take() {
            b.hosts[index].down_since = self.now;
            b.absences.process_ended(index);
            self.observe_end(b, index, &mut process);
            self.forget_leftovers(b, index, &process);
            for consumer in process.waiting_consumers() {
                self.give_up_on_node(b, consumer, index);
            }
            drop(process);
            self.end_gateway(b, index);
            self.disconnect(b, index, |_| true);
            self.end_replication(b, index);
            b.jobs.process_ended(index);
            b.crash_loops.process_ended(index);
            self.review_promises(b);
            if b.durability_at(index) == Durability::Memory || b.hosts[index].was_full {
                b.promises.may_lose_data(index);
            }
            b.ledger.crashed(index, Survival::Written);
            if b.hosts[index].was_full {
                b.ledger.may_forget_ids(index);
            }
            // A start finds no ids behind a gap in a log.
            if b.hosts[index].was_full || b.hosts[index].has_lost_data {
                b.replica_ledger.may_forget_ids(index, None);
            }
        }
        self.brokers = Some(brokers);
    }

    /// Handles lost power at a node's machine.
    pub(in crate::world) fn broker_loses_power(&mut self, index: usize) {
        let starts = u64::from(self.nodes[index].starts);
        let torn = self.nodes[index].disk.torn();
        self.lose_creation_times(index, DiskFate::PowerLoss);
        let Some(b) = self.brokers.as_deref_mut() else { return };
        let is_fsync = b.durability_at(index) == Durability::Fsync;
        let host = &mut b.hosts[index];
        let before = readable(&host.store);
        match b.named {
            // An operator asks what can be lost, so no luck may hide that.
            Some(_) if torn.is_none() => host.store.lose_unsynced(),
            _ => host.store.lose_power(b.rng.draw(&[POWER, index as u64, starts]), torn),
        }
        let after = readable(&host.store);
        let has_lied = host.has_lied;
        if !is_fsync || has_lied || after != before {
            b.disk_changed(index, &before, &after);
        }
        let survival = match (is_fsync, has_lied) {
            (_, true) => Survival::Unknown,
            (true, false) => Survival::Synced,
            (false, false) => Survival::Power,
        };
        b.ledger.crashed(index, survival);
    }

    /// Applies the planned fate to the disk of a node that starts.
    pub(in crate::world) fn apply_broker_disk_fate(&mut self, index: usize, fate: DiskFate) {
        let now = self.now;
        let id = self.nodes[index].id;
        let Some(b) = self.brokers.as_deref_mut() else { return };
        let before = readable(&b.hosts[index].store);
        match fate {
            DiskFate::Keep | DiskFate::PowerLoss => return,
            DiskFate::Lose | DiskFate::Destroyed => {
                b.hosts[index].store.lose();
                b.dead_ids.push(id);
                b.replays.disk_lost(index);
            }
            DiskFate::Old(age) => {
                b.hosts[index].store.go_back(now.saturating_sub(nanos(age)));
            }
            DiskFate::CloneOf(of) => {
                let Some(other) = b.hosts.get_mut(of).filter(|_| of != index) else { return };
                let other = std::mem::take(&mut other.store);
                b.hosts[index].store.become_like(&other);
                b.hosts[of].store = other;
            }
        }
        b.hosts[index].deleted_topics.clear();
        let after = readable(&b.hosts[index].store);
        b.disk_changed(index, &before, &after);
        b.ledger.crashed(index, Survival::Unknown);
        self.lose_creation_times(index, fate);
    }

    /// Sets the troubles of a node's disk.
    pub(in crate::world) fn trouble_broker(&mut self, index: usize, troubles: &[DiskTrouble]) {
        let Some(b) = self.brokers.as_deref_mut() else { return };
        let is_fsync = b.durability_at(index) == Durability::Fsync;
        let host = &mut b.hosts[index];
        host.has_lied |= troubles.contains(&DiskTrouble::FsyncLies);
        // The background writes fail too. Only a shared log on a truthful disk can survive that.
        if is_fsync && !host.has_lied && troubles.contains(&DiskTrouble::FsyncFails) {
            host.store.drop_unsynced_pages();
        }
        let draw =
            Domain::new(self.plan.seed, "broker room").draw(&[FREE_SPACE, index as u64, self.now]);
        host.store.set_troubles(troubles, draw);
        host.was_full |= troubles.contains(&DiskTrouble::Full);
    }

    /// Takes all remaining messages out at the end of the run, and compares them with the ledger.
    pub(in crate::world) fn finish_broker(&mut self) -> Result {
        let healed = self.plan.heal_at.filter(|_| self.plan.core.is_none());
        self.with_brokers(|world, b| {
            world.check_promises(b)?;
            if b.is_replicated() {
                world.finish_replication(b)?;
                return world.sum_up(b);
            }
            let is_over =
                healed.is_some_and(|heal| nanos(heal + b.plan.settle_time()) <= world.now);
            let has_consumers = b.plan.consumers > 0 && b.plan.requeue < 0.9;
            for index in 0..world.nodes.len() {
                let node = &world.nodes[index];
                let is_found = node.is_up() && !node.is_stranger && !node.is_leaving;
                let is_due = is_over && has_consumers && is_found && !b.hosts[index].has_jumps;
                let now = world.broker_now(index);
                world.disconnect(b, index, |_| true);
                let later = Now { mono: Moment(now.mono.as_nanos() + DAY_NS), ..now };
                world.end_policies(b, index, later)?;
                let Some(process) = &mut b.hosts[index].process else { continue };
                if process.is_exiting {
                    continue;
                }
                for topic in process.topics() {
                    for channel in b.ledger.channels(index, topic) {
                        let left = drain(process, topic, channel, later);
                        let left = left.map_err(|error| unreadable(index, topic, &error))?;
                        // Consumers that got many messages again may still be busy with them.
                        let is_busy =
                            b.ledger.is_busy(LocalTopic { node: index, topic }, channel, now);
                        // One key after the other, a few messages may take long too.
                        let is_long = left.is_long() || b.rules.in_order.is_some();
                        let is_due = is_due && !(is_busy && is_long);
                        b.ledger.all_delivered(index, topic, channel, &left, is_due)?;
                        b.observer.found(left.0.into_keys(), Place::Channel(channel));
                    }
                }
            }
            world.sum_up(b)
        })
    }
}

/// Takes all messages out of a channel.
fn drain(process: &mut Process, topic: u32, channel: u32, now: Now) -> std::io::Result<Left> {
    let mut left = Left::default();
    process.expire(now);
    let Some(conn) = process.subscribe(topic, channel, u64::MAX / 2, 0, Nearness::default()) else {
        return Ok(left);
    };
    loop {
        let (got, _) = process.pull(topic, channel, conn, now)?;
        if got.is_empty() && process.park(topic, channel, conn, now) {
            // Others may wait behind a message that is set aside.
            let set_aside = process.end_set_aside(topic, channel)?;
            if set_aside.is_empty() {
                return Ok(left);
            }
            for number in set_aside {
                *left.0.entry(number).or_default() += 1;
            }
        }
        for message in got {
            *left.0.entry(message.number).or_default() += 1;
            process.answer(topic, channel, conn, message.id, Answer::Finish, now).ok();
        }
    }
}
