//! The replication streams between brokers: they open, carry frames, stall and end.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_executor::{Executor, Host as _};
use grapevine_gossip::NodeId;
use grapevine_gossip::message::Liveness;
use grapevine_replication::{Input, Member, answered_chapters};

use super::{BrokerEvent, Result};
use crate::broker::process::Process;
use crate::broker::streams::SentFrame;
use crate::broker::{Brokers, Host};
use crate::network::RETRY_NS;
use crate::world::World;

/// Longest time that a stream may make no progress, in ns; see `src/node/replication/streams.rs`.
const STALL_NS_MAX: u64 = 10_000_000_000;

impl Brokers {
    /// The nodes with which a broker is in contact, on a stream or without one.
    pub(super) fn contacts_of(&self, index: usize) -> Vec<usize> {
        let host = &self.hosts[index];
        match host.has_few_partners() {
            true => host.members_in_reach.iter().map(|(other, _)| *other).collect(),
            false => self.streams.of(index),
        }
    }
}

impl Host {
    pub(super) fn has_few_partners(&self) -> bool {
        self.process.as_ref().and_then(Process::replicator).is_some_and(|it| it.has_few_partners())
    }

    /// Whether any outputs wait behind work on the disk.
    pub(super) fn waits_for_disk(&self) -> bool {
        !self.io_batch.is_empty() || !self.hanging_jobs.is_empty() || !self.passed_saves.is_empty()
    }

    /// Notes what the answers say that wait behind work on the disk, before a frame adds to it.
    fn note_waiting_answers(&mut self) {
        let process = self.process.as_ref().filter(|_| self.waits_for_disk());
        let Some(replicator) = process.and_then(Process::replicator) else { return };
        let mut last = None;
        while let Some(chapter) = replicator.chapter_after(last.as_ref()) {
            if let Some(finished) = replicator.finished(&chapter) {
                self.answers.entry(chapter.clone()).or_insert_with(|| finished.clone());
            }
            last = Some(chapter);
        }
    }
}

impl World<'_> {
    /// Tells a broker which members are alive, and opens missing streams to them.
    pub(super) fn update_members(&mut self, b: &mut Brokers, index: usize) -> Result {
        let Some(cluster) = self.nodes[index].cluster.as_ref() else { return Ok(()) };
        let mut members = Vec::new();
        let mut reached = BTreeSet::new();
        let mut suspects = cluster.membership().states();
        suspects.retain(|it| it.liveness == Liveness::Suspect);

        for (&node, identity) in cluster.membership().active() {
            let Some(other) = self.index_of_id(node) else { continue };
            let accepts_replicas = !b.hosts[other].is_draining;
            members.push(Member {
                node,
                epoch: identity.epoch,
                accepts_replicas,
                is_suspect: suspects.iter().any(|it| it.identity == *identity),
                is_same_zone: self.plan.is_same_zone(index, other),
            });
            let is_up = self.nodes[other].is_up() && b.hosts[other].process.is_some();
            let connects = self.network.connects(index, other) && self.takes_connections(other);
            if is_up && connects {
                reached.insert((other, identity.epoch));
            }
        }
        let crashed = cluster.crashed_members();
        // A real node also passes in a member whose machine has been replaced, until it is down.
        let has_all = members.len() == cluster.membership().active().len();
        let has_found_cluster = cluster.sees_its_cluster() && has_all;
        self.tell_replicator(b, index, Input::Members(members));
        let announced = cluster.membership().absences().announced();
        self.on_machine(b, index, |it| it.replicator().note_forget_after(announced));
        if has_found_cluster && b.plan.has_safety {
            self.on_machine(b, index, |it| it.replicator().note_cluster_found());
        }
        for node in crashed {
            self.tell_replicator(b, index, Input::Crashed(node));
        }
        self.exchange_settings_with_arrivals(b, index, &reached);
        for (other, _) in reached {
            if b.streams.is_open(index, other) || !self.wants_stream(b, index, other) {
                continue;
            }
            b.streams.open(index, other);
            self.exchange_settings(b, index, other);
            for (at, to) in [(index, other), (other, index)] {
                b.hosts[at].joined_id = Some(self.nodes[at].id);
                let node = self.nodes[to].id;
                let epoch = self.nodes[to].epoch;
                let notice = self.on_machine(b, at, |it| it.replicator().hanging_notice());
                if let Some(notice) = notice.flatten() {
                    self.send_frame(b, at, node, notice);
                    continue;
                }
                self.tell_replicator(b, at, Input::StreamOpened { node, epoch });
                self.on_machine(b, at, |machine| Executor::new(machine).review_dropped());
                self.run_replicator(b, at)?;
            }
        }
        for other in b.streams.of(index) {
            let (node, has_opened) = (self.nodes[other].id, self.takes_connections(other));
            self.on_machine(b, index, |it| it.replicator().note_connection(node, has_opened));
        }
        Ok(())
    }

    /// Whether a broker needs a stream to another one, if that one is its member.
    pub(super) fn wants_stream(&self, b: &Brokers, index: usize, other: usize) -> bool {
        let replicator = b.hosts[index].process.as_ref().and_then(Process::replicator);
        replicator.is_some_and(|it| it.wants_stream(self.nodes[other].id))
    }

    /// The index of the node with this id. A node that lost its disk has a new id.
    pub(super) fn index_of_id(&self, id: NodeId) -> Option<usize> {
        self.oracle.views.node_of(id).filter(|&index| self.nodes[index].id == id)
    }

    pub(super) fn send_frame(&mut self, b: &mut Brokers, from: usize, to: NodeId, bytes: Vec<u8>) {
        let Some(to) = self.index_of_id(to) else { return };
        let known = answered_chapters(&bytes).into_iter().filter_map(|chapter| {
            let host = &b.hosts[from];
            let present = || host.process.as_ref()?.finished(&chapter);
            let done = host.answers.get(&chapter).cloned().or_else(present)?;
            Some((chapter, done))
        });
        if let Some(year) = &mut b.year {
            year.sent(bytes.len());
        }
        let frame = SentFrame { known: known.collect(), bytes };
        let delay = self.network.stream_delay(from, to);
        let Some((number, at)) = b.streams.send(from, to, frame, self.now, delay) else { return };
        let event = BrokerEvent::Frame { from: from as u32, number };
        self.broker_later(Duration::from_nanos(at - self.now), to, event);
    }

    /// Delivers the next frame of a stream, unless a partition delays it.
    pub(super) fn receive_frame(
        &mut self,
        b: &mut Brokers,
        index: usize,
        from: u32,
        number: u32,
    ) -> Result {
        let now = self.now;
        let other = from as usize;
        let is_partitioned = !self.network.connects(other, index);
        let Some(direction) = b.streams.direction(other, index, number) else { return Ok(()) };
        if is_partitioned {
            let since = *direction.stalled_since.get_or_insert(now);
            if now - since < STALL_NS_MAX {
                let event = BrokerEvent::Frame { from, number };
                self.broker_later(Duration::from_nanos(RETRY_NS), index, event);
                return Ok(());
            }
            b.streams.close(other, index);
            for (at, to) in [(index, other), (other, index)] {
                self.stream_lost(b, at, to)?;
            }
            return Ok(());
        }
        let Some(SentFrame { bytes, known }) = direction.take() else { return Ok(()) };
        b.hosts[index].answers_received.extend(known);
        b.hosts[index].note_waiting_answers();
        self.tell_replicator(b, index, Input::Frame { from: self.nodes[other].id, bytes: &bytes });
        self.run_replicator(b, index)
    }

    /// Tells the other end that a stream has ended, if the network connects them.
    pub(super) fn tell_of_end(&mut self, from: usize, to: usize) {
        if self.network.connects(from, to) {
            let delay = Duration::from_nanos(self.network.stream_delay(from, to));
            self.broker_later(delay, to, BrokerEvent::Lost { of: from as u32 });
        }
    }

    /// Lets TCP keepalive end the idle streams to a machine that is destroyed.
    pub(in crate::world) fn probe_destroyed_machine(&mut self, index: usize) {
        let vanished = BrokerEvent::Vanished { node: self.nodes[index].id };
        for other in (0..self.nodes.len()).filter(|other| *other != index) {
            self.broker_later(Duration::from_nanos(STALL_NS_MAX), other, vanished);
        }
    }

    pub(super) fn end_stream_to(&mut self, b: &mut Brokers, index: usize, node: NodeId) -> Result {
        if !b.is_replicated() {
            return Ok(());
        }
        self.tell_replicator(b, index, Input::StreamLost(node));
        self.run_replicator(b, index)
    }

    /// The same for a partition that begins. An idle stream matters only to the count of absences,
    /// and to the waits that a user measures. Other runs leave it open.
    pub(in crate::world) fn probe_partition(&mut self, fault: usize) {
        let broker = self.plan.broker.as_ref();
        if broker.is_some_and(|it| it.forget_after.is_some() || it.has_users_topics()) {
            let partitioned = BrokerEvent::Partitioned { fault: fault as u32 };
            self.broker_after(Duration::from_nanos(STALL_NS_MAX), partitioned);
        }
    }

    pub(super) fn end_cut_streams(&mut self, b: &mut Brokers, fault: usize) -> Result {
        if !self.active.contains(&fault) || !b.is_replicated() {
            return Ok(());
        }
        for index in 0..self.nodes.len() {
            for other in b.streams.of(index) {
                if !self.network.connects(index, other) && b.streams.close(index, other) {
                    self.stream_lost(b, index, other)?;
                    self.stream_lost(b, other, index)?;
                }
            }
        }
        Ok(())
    }

    /// Reports the end of the stream to `other`, unless a new one is open.
    pub(super) fn stream_lost(&mut self, b: &mut Brokers, index: usize, other: usize) -> Result {
        if b.streams.is_open(index, other) {
            return Ok(());
        }
        self.tell_replicator(b, index, Input::StreamLost(self.nodes[other].id));
        self.run_replicator(b, index)
    }

    /// Ends the streams of a process that ended. If the machine lost its power, the other ends are
    /// not told.
    pub(super) fn end_replication(&mut self, b: &mut Brokers, index: usize) {
        b.replica_ledger.ended(index);
        b.home_ledger.ended(index, self.now);
        self.end_publishers(b, index);
        for other in b.streams.of(index) {
            b.streams.close(index, other);
            if !self.nodes[index].is_powered_off {
                self.tell_of_end(index, other);
            }
        }
    }
}
