//! Starts and ends of processes.

use std::time::Duration;

use grapevine_gossip::catalogue::StoredNames;
use grapevine_gossip::cluster::{Boot, Cluster};
use grapevine_gossip::config::{Profile, Timings};
use grapevine_gossip::identity::{ClusterId, next_epoch};
use grapevine_gossip::view::Rows;
use grapevine_gossip::{NodeId, ProducerId};

use super::lookups::keeps_view;
use super::queue::Task;
use super::{Action, Cause, End, World, kind, nanos};
use crate::disk::{self, Write};
use crate::outcome::Violation;
use crate::plan::{DiskFate, Knobs, Plan};
use crate::rng::Domain;
use crate::trace::{ProcessChange, What};

/// Name of the simulated cluster. `OTHER_CLUSTER` is the name that strangers use.
pub(super) const CLUSTER: &str = "simulated";
const OTHER_CLUSTER: &str = "another";

/// `--inactive-producer-timeout` and `--tombstone-lifetime`: nsqlookupd's defaults.
const INACTIVE_AFTER: Duration = Duration::from_secs(300);
const TOMBSTONE_LIFETIME: Duration = Duration::from_secs(45);

impl World<'_> {
    /// Starts a node's process, if none runs. It reads its disk and writes a greater epoch.
    pub(super) fn start(&mut self, index: usize, fault: u32) -> Result<(), Violation> {
        if fault != u32::MAX && self.is_operated(index) {
            self.end_now(fault as usize);
            return Ok(());
        }
        if self.nodes[index].is_leaving && self.nodes[index].cluster.is_some() {
            self.end_process(index, End::Left);
        }
        self.link(kind::START, index, u64::from(fault));
        self.end_now(fault as usize);
        let node = &self.nodes[index];
        if node.cluster.is_some() || node.is_booting {
            return Ok(());
        }
        self.apply_disk_fate(index);
        let draw = Domain::new(self.plan.seed, "node")
            .draw(&[index as u64, u64::from(self.nodes[index].starts)]);
        let node = &mut self.nodes[index];
        node.starts += 1;
        node.incarnation += 1;
        node.is_booting = true;
        node.is_leaving = false;
        node.has_left = false;
        node.is_powered_off = false;
        node.clock.begin(self.now);
        let mut latency = node.disk.latency();
        if node.disk.files().node.is_none() {
            node.disk.begin(Write::Node(NodeId(draw.bits(0).max(1))));
            latency *= 2;
        }
        let wall_ms = u64::try_from(node.clock.wall_ns(self.now) / 1_000_000).unwrap_or(0);
        node.id = node.disk.files().node.unwrap_or(NodeId(draw.bits(0).max(1)));
        self.oracle.node_states.found(index, node.id, node.disk.files().epoch);
        node.epoch = next_epoch(node.disk.files().epoch, wall_ms, draw.bits(1));
        node.disk.begin(Write::Epoch(node.epoch));
        self.later(latency, index, Task::Booted);
        Ok(())
    }

    /// Starts gossip, because the epoch is on disk. If the disk refuses writes, the start fails and
    /// a supervisor retries it.
    pub(super) fn booted(&mut self, index: usize) -> Result<(), Violation> {
        let now = self.now;
        let node = &mut self.nodes[index];
        if !node.is_booting {
            return Ok(());
        }
        let has_id =
            node.disk.files().node == Some(node.id) || node.disk.finish(now, &Write::Node(node.id));
        if !has_id || !node.disk.finish(now, &Write::Epoch(node.epoch)) {
            self.later(disk::RETRY, index, Task::Booted);
            return Ok(());
        }
        node.is_booting = false;
        let boot = self.boot(index);
        let seed_names = self.seed_names(index);
        let node = &mut self.nodes[index];
        let time = node.clock.read(now);
        let epoch = node.epoch;
        let mut cluster = Cluster::new(boot, time);
        node.rows = keeps_view(&self.plan).then(Rows::default);
        if node.rows.is_some() {
            cluster.keep_view();
        }
        if let Some(broker) = self.plan.broker.as_ref().filter(|it| it.forget_after.is_some()) {
            cluster.set_forget_after(broker.forget_after_at(index));
        }
        cluster.set_seed_names(&seed_names);
        cluster.restore_id(node.disk.files().cluster);
        if node.is_in_other_cluster {
            cluster.restore_id(ClusterId(node.id.0));
            self.oracle.views.note_other_cluster(node.id);
        }
        cluster.restore_members(time.at, &node.disk.files().peers);
        node.cluster = Some(cluster);
        self.read_keys(index);
        let node = &mut self.nodes[index];
        let id = node.id;
        if let Some(cluster) = node.cluster.as_mut() {
            self.oracle.started(index, cluster, super::Moment(now));
            cluster.restore_names(time, StoredNames::parse(&node.disk.files().names));
        }
        self.regroup();
        self.link(kind::BOOTED, index, id.0 ^ epoch);
        self.record_process(index, ProcessChange::Up);
        self.record(Some(index), What::Persist { epoch });
        self.make_initial(index);
        self.describe_node(index);
        if !self.nodes[index].is_in_other_cluster {
            self.start_broker(index)?;
        }
        self.take_outputs(index, Cause::Start)
    }

    fn boot(&self, index: usize) -> Boot {
        let node = &self.nodes[index];
        let rng = Domain::new(self.plan.seed, "core");
        let has_other_name = node.is_stranger && !node.is_in_other_cluster;
        let name = if has_other_name { OTHER_CLUSTER } else { CLUSTER };
        let is_wan = self.plan.wan_nodes.contains(&index);
        let profile = if is_wan { Profile::Wan } else { Profile::Lan };
        Boot {
            node: node.id,
            epoch: node.epoch,
            addr: node.addr(),
            seeds: self.plan.seeds.len(),
            peers: node.disk.files().peers.iter().map(|it| it.addr).collect(),
            cluster_name: name.to_owned(),
            timings: timings(&self.plan.knobs, profile),
            inactive_producer_timeout: INACTIVE_AFTER,
            tombstone_lifetime: TOMBSTONE_LIFETIME,
            seed: rng.draw(&[index as u64, u64::from(node.starts)]).bits(0),
        }
    }

    /// Writes the topics of the node's nsqd and of its foreign producers into its node state.
    fn describe_node(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let mut own = node.nsqd();
        own.remote_address = node.addr().to_string();
        // Ephemeral channels ended with the process that had them.
        node.inventory.items.retain(|name| !name.is_ephemeral());
        for foreign in node.foreign.iter_mut() {
            foreign.producer = None;
        }
        let all = node.inventory.items.clone();
        self.register(index, |registrar| {
            registrar.did(Action::Describes { producer: ProducerId::NSQD, what: &own });
            registrar.own.set_producer_info(own);
            for name in all {
                registrar.change(ProducerId::NSQD, name, true);
            }
        });
        self.connect_foreign(index);
    }

    /// Ends a process. All that was only in its memory is lost.
    pub(super) fn end_process(&mut self, index: usize, how: End) {
        if matches!(how, End::Left) {
            self.save_late_progress(index);
        }
        let now = self.moment();
        let node = &mut self.nodes[index];
        node.is_booting = false;
        node.incarnation += 1;
        node.armed_at = u64::MAX;
        node.busy_until = 0;
        node.resume_at = None;
        let is_powered_off = node.is_powered_off;
        let Some(cluster) = node.cluster.take() else { return };
        // A node stores its names as they change. Only what it has at its end matters here.
        let names = cluster.names_to_store(node.clock.read(self.now).at).text();
        if names != node.disk.files().names {
            let write = Write::Names(names);
            // It has also tried a failed write again by now.
            if !node.disk.finish(self.now, &write) {
                node.disk.finish(self.now, &write);
            }
        }
        let packets = std::mem::take(&mut node.inbox).datagrams;
        node.recorded.remote_states.clear();
        for (name, count) in cluster.counters() {
            *self.stats.counters.entry(name.to_owned()).or_default() += count;
        }
        for packet in packets {
            self.drop_packet(index, &packet, "dead");
        }
        self.end_broker(index);
        self.end_streams(index, is_powered_off, how);
        self.oracle.ended(index, now, how);
        self.regroup();
        let to = match how {
            End::Crashed => ProcessChange::Crashed,
            End::Left => ProcessChange::Left,
        };
        self.record_process(index, to);
    }

    /// Kills the process. With [`DiskFate::PowerLoss`] the whole machine goes down.
    pub(super) fn crash(&mut self, index: usize, fate: DiskFate, moves: bool) {
        if fate != DiskFate::Keep {
            self.observe_disk(index);
        }
        let rng = Domain::new(self.plan.seed, "disk");
        let node = &mut self.nodes[index];
        let draw = rng.draw(&[index as u64, u64::from(node.starts)]);
        node.is_powered_off = matches!(fate, DiskFate::PowerLoss | DiskFate::Destroyed);
        node.has_left |= fate == DiskFate::Destroyed;
        match fate {
            DiskFate::PowerLoss => node.disk.lose_power(self.now, draw),
            _ => node.disk.crash(self.now, draw),
        }
        node.fate = Some(fate);
        if fate == DiskFate::Keep {
            self.interrupt_export(index);
        }
        if let Some(workers) = self.brokers.as_mut().and_then(|it| it.workers.as_mut()) {
            workers.note_crash(self.now);
        }
        self.end_process(index, End::Crashed);
        if fate == DiskFate::PowerLoss {
            self.broker_loses_power(index);
        }
        if fate == DiskFate::Destroyed {
            self.apply_broker_disk_fate(index, fate);
        }
        self.nodes[index].moves = self.nodes[index].moves.wrapping_add(u8::from(moves));
    }

    /// Applies the planned fate to the disk of a node that starts.
    pub(super) fn apply_disk_fate(&mut self, index: usize) {
        let now = self.now;
        let Some(fate) = self.nodes[index].fate.take() else { return };
        self.apply_broker_disk_fate(index, fate);
        let (files, names) = match fate {
            DiskFate::CloneOf(of) => {
                let Some(other) = self.nodes.get(of) else { return };
                (Some(other.disk.files().clone()), other.inventory.items.clone())
            }
            DiskFate::Lose | DiskFate::Destroyed => (None, std::collections::BTreeSet::new()),
            DiskFate::Old(age) => {
                (None, self.nodes[index].inventory.at(now.saturating_sub(nanos(age))))
            }
            DiskFate::Keep | DiskFate::PowerLoss => return,
        };
        let node = &mut self.nodes[index];
        node.disk.apply_fate(now, fate, files);
        for changed in &node.inventory.items ^ &names {
            node.inventory.note(now, changed, names.contains(&changed));
        }
    }
}

/// The timings of the nodes that are quickest to act in this plan.
pub(crate) fn quickest_timings(plan: &Plan) -> Timings {
    let are_all_wan = (0..plan.nodes).all(|node| plan.wan_nodes.contains(&node));
    timings(&plan.knobs, if are_all_wan { Profile::Wan } else { Profile::Lan })
}

/// The timings of the nodes that are slowest to act in this plan.
pub(crate) fn slowest_timings(plan: &Plan) -> Timings {
    timings(&plan.knobs, if plan.wan_nodes.is_empty() { Profile::Lan } else { Profile::Wan })
}

/// The protocol's periods and limits at a node with this profile, in a run with these knobs.
fn timings(knobs: &Knobs, profile: Profile) -> Timings {
    let usual = profile.timings();
    Timings {
        probe_period: knobs.probe_period.unwrap_or(usual.probe_period),
        probe_rtt: knobs.probe_rtt.unwrap_or(usual.probe_rtt),
        suspicion: knobs.suspicion.unwrap_or(usual.suspicion),
        broadcast_period: knobs.spread_period.unwrap_or(usual.broadcast_period),
        digest_period: knobs.digest_period.unwrap_or(usual.digest_period),
        reconnect_period: knobs.reconnect_period.unwrap_or(usual.reconnect_period),
        deletion_retention: knobs.deletions_kept.unwrap_or(usual.deletion_retention),
        detached_retention: knobs.detached_kept.unwrap_or(usual.detached_retention),
        id_draw_after: knobs.id_draw_after.unwrap_or(usual.id_draw_after),
        ..usual
    }
}
