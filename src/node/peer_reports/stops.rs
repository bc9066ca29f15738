//! The last clean stop of each node, as far as this node has heard of it (`stop_notice.rs`).
//!
//! A stop that leaves messages behind is a trouble until the node is back or forgotten, which may
//! take its whole `forget_after`. So the table outlives restarts. A recent stop also explains what
//! a rolling restart does to the others.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_admin::health::{RESTART_SECONDS_MAX, Stop, StopStage};
use grapevine_clock::unix_seconds;
use grapevine_gossip::NodeId;
use grapevine_gossip::agent::Member;
use grapevine_gossip::identity::Identity;
use grapevine_net::sockets::host_port;
use grapevine_protocol::documents::MemberState;
use grapevine_storage::{SharedText, SmallFile};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::PeerReports;
use super::stop_notice::{CONSUMED_MAX, StopNotice};

/// Most nodes in the table. Those without messages go first, then the oldest.
const NODES_MAX: usize = 256;

/// Most stops that a node passes on. They share a frame with its stop notice.
const PASSED_ON_MAX: usize = 32;

/// Seconds for which a stop without messages is kept, to correct nodes that know an older one.
const KEPT_SECONDS: u64 = 7 * 24 * 3_600;

/// Seconds that consumers may take to find their messages after a stop or a return. Stock clients
/// ask their lookups once a minute, with some jitter.
const RECONNECT_SECONDS_MAX: u64 = 80;

/// Seconds after which the rates of a channel no longer show that its workers were without jobs.
const CATCH_UP_SECONDS: u64 = 15;

/// Seconds that a node takes to join, and until it gets replicas.
pub(crate) const JOIN_SECONDS_MAX: u64 = 3;

/// The last stops, by the ids of their nodes.
#[derive(Debug, Default)]
pub(crate) struct Stops {
    table: Mutex<BTreeMap<u64, Entry>>,
    /// Whether the table has changed since it was last saved.
    has_changed: AtomicBool,
    /// Whether damage has destroyed the file, and no other node has sent its table since.
    is_lost: AtomicBool,
    /// The members with messages that are down, and the epochs with which they are in the table.
    down: Mutex<BTreeMap<NodeId, u64>>,
}

/// The last stop of one node.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Entry {
    #[serde(rename = "goodbye")]
    notice: StopNotice,
    /// When it came, or when the node returned. Unix seconds.
    at: u64,
}

impl Entry {
    const fn seconds(&self, now: u64) -> u64 {
        now.saturating_sub(self.at)
    }

    /// Whether the node has been away for its `forget_after`, or for the `usual` seconds if it has
    /// announced none.
    fn is_over(&self, now: u64, usual: u64) -> bool {
        // The time of a death is set back; see `note_deaths`.
        let set_back = if self.notice.has_died { RESTART_SECONDS_MAX } else { 0 };
        self.seconds(now) > self.notice.forget_after.unwrap_or(usual).saturating_add(set_back)
    }

    fn has_messages(&self) -> bool {
        self.notice.stage != StopStage::Settled && self.notice.only_here > 0
    }
}

/// The channels whose consumers may still be on their way to this node.
#[derive(Debug, Default)]
pub(crate) struct Reconnecting {
    names: BTreeSet<String>,
    /// A node had more channels than it could name.
    is_incomplete: bool,
}

impl Reconnecting {
    /// `name`: `topic/channel`.
    pub(crate) fn covers(&self, name: impl FnOnce() -> String) -> bool {
        self.is_incomplete || !self.names.is_empty() && self.names.contains(&name())
    }
}

impl Stops {
    /// Takes a stop notice, unless a later one is known.
    pub(super) fn note(&self, node: NodeId, notice: StopNotice, now: u64) {
        let mut table = self.table.lock();
        let order = |it: &StopNotice| (it.epoch, it.stage);
        if table.get(&node.0).is_some_and(|known| order(&known.notice) >= order(&notice)) {
            return;
        }
        table.insert(node.0, Entry { notice, at: now });
        if table.len() > NODES_MAX {
            let least = table.iter().min_by_key(|(_, it)| (it.has_messages(), it.at));
            if let Some(node) = least.map(|(node, _)| *node) {
                table.remove(&node);
            }
        }
        self.has_changed.store(true, Ordering::Relaxed);
    }

    /// Some stops with messages, for the nodes that stay when this one stops.
    pub(super) fn to_pass_on(&self) -> Vec<(u64, Entry)> {
        let table = self.table.lock();
        let open = table.iter().filter(|(_, it)| it.has_messages()).take(PASSED_ON_MAX);
        let without_channels = |it: &StopNotice| StopNotice { consumed: Vec::new(), ..it.clone() };
        open.map(|(&node, it)| (node, Entry { notice: without_channels(&it.notice), at: it.at }))
            .collect()
    }

    /// Takes what another node has passed on.
    pub(super) fn take_over(&self, entries: Vec<(u64, Entry)>) {
        for (node, Entry { notice, at }) in entries {
            self.note(NodeId(node), notice, at);
        }
    }

    /// Whether the table waits for an [`answer`](Self::answer).
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    /// The answer to the report of another node, which may have lost its table.
    pub(super) fn answer(&self) -> Vec<u8> {
        serde_json::to_vec(&self.to_pass_on()).unwrap_or_default()
    }

    /// Takes another node's [`answer`](Self::answer). A node that has joined since a stop learns of
    /// it in this way.
    pub(super) fn take_answer(&self, answer: &[u8]) {
        let Ok(mut entries) = serde_json::from_slice::<Vec<(u64, Entry)>>(answer) else { return };
        if !self.is_lost.swap(false, Ordering::Relaxed) {
            // Gossip tells of deaths, and also that a node was only cut off. Release 0.5.0 writes
            // stops and deaths alike.
            entries.retain(|(_, it)| !it.notice.has_died && it.notice.forget_after.is_some());
        }
        self.take_over(entries);
    }

    /// The HTTP addresses of the nodes that have closed their ports, and have not ended yet.
    pub(crate) fn closing(&self) -> Vec<String> {
        let table = self.table.lock();
        let closing = table.values().filter(|it| it.notice.stage == StopStage::Closing);
        closing.map(|it| it.notice.name.clone()).collect()
    }

    /// Gives up the messages of a stopped node.
    pub(crate) fn forget(&self, node: NodeId) {
        if let Some(entry) = self.table.lock().get_mut(&node.0) {
            entry.notice.stage = StopStage::Settled;
            self.has_changed.store(true, Ordering::Relaxed);
        }
    }

    /// Notes that a process of `node` runs.
    fn note_running(&self, node: NodeId, epoch: u64, now: u64) {
        if let Some(entry) = self.table.lock().get_mut(&node.0)
            && entry.notice.epoch < epoch
            && entry.notice.stage != StopStage::Settled
        {
            entry.notice.stage = StopStage::Settled;
            entry.at = now;
            self.has_changed.store(true, Ordering::Relaxed);
        }
    }

    /// Enters members that are down with messages, because gossip forgets them when this node
    /// restarts. Each leaves the table when gossip no longer lists it as down.
    fn note_deaths(
        &self,
        members: &[Member],
        only_here: impl Fn(NodeId) -> u64,
        forget_after: impl Fn(NodeId) -> u64,
        now: u64,
    ) {
        let mut down = self.down.lock();
        down.retain(|node, epoch| {
            let member = members.iter().find(|it| it.node == *node);
            match member.map(|it| (it.state, it.epoch)) {
                Some((MemberState::Down, _)) => return true,
                Some((_, present)) if present > *epoch => {}
                Some(_) => self.remove(*node),
                None => self.forget_process(*node, *epoch),
            }
            false
        });
        // A member that was only cut off may have been forgotten meanwhile. Its settled entry would
        // hide the next stop or death of the same process.
        for member in members.iter().filter(|it| it.state != MemberState::Down) {
            if self.has_died(member) {
                self.remove(member.node);
            }
        }
        for member in members.iter().filter(|it| it.state == MemberState::Down) {
            let Some(record) = member.record.as_ref().filter(|_| only_here(member.node) > 0) else {
                continue;
            };
            // A node that has closed its ports may count as down until its leave is known.
            if self.has_closed(member) {
                continue;
            }
            let notice = StopNotice {
                name: host_port(
                    &record.producer.broadcast_address,
                    record.producer.http_port.into(),
                ),
                epoch: member.epoch,
                stage: StopStage::Ended,
                only_here: only_here(member.node),
                consumed: Vec::new(),
                forget_after: Some(forget_after(member.node)),
                has_died: true,
            };
            // A death is no restart, so its time of grace is over at once.
            self.note(member.node, notice, now.saturating_sub(RESTART_SECONDS_MAX));
            down.insert(member.node, member.epoch);
        }
    }

    fn has_died(&self, member: &Member) -> bool {
        let is_its_death = |it: &Entry| it.notice.has_died && it.notice.epoch == member.epoch;
        self.table.lock().get(&member.node.0).is_some_and(is_its_death)
    }

    fn has_closed(&self, member: &Member) -> bool {
        let order = |it: &Entry| (it.notice.epoch, it.notice.stage);
        self.table.lock().get(&member.node.0).map(order) >= Some((member.epoch, StopStage::Closing))
    }

    fn remove(&self, node: NodeId) {
        self.table.lock().remove(&node.0);
        self.has_changed.store(true, Ordering::Relaxed);
    }

    fn forget_process(&self, node: NodeId, epoch: u64) {
        if self.table.lock().get(&node.0).is_some_and(|it| it.notice.epoch == epoch) {
            self.forget(node);
        }
    }

    /// Gives up the nodes that have been away for their `forget_after`, and those that gossip has
    /// `forgotten`. Returns the notices of those that had messages.
    fn expire(&self, now: u64, usual: u64, forgotten: &[Identity]) -> Vec<(NodeId, StopNotice)> {
        let down = self.down.lock();
        let mut expired = Vec::new();
        for (&node, entry) in self.table.lock().iter_mut() {
            let node = NodeId(node);
            // While gossip lists a member as down, its count decides.
            let is_over = forgotten.iter().any(|it| it.node == node)
                || !down.contains_key(&node) && entry.is_over(now, usual);
            if is_over && entry.notice.stage != StopStage::Settled {
                if entry.has_messages() {
                    expired.push((node, entry.notice.clone()));
                }
                entry.notice.stage = StopStage::Settled;
                self.has_changed.store(true, Ordering::Relaxed);
            }
        }
        expired
    }

    /// Drops what is of no use any more.
    fn sweep(&self, now: u64) {
        let mut table = self.table.lock();
        table.retain(|_, it| it.has_messages() || it.seconds(now) < KEPT_SECONDS);
        for entry in table.values_mut().filter(|it| it.seconds(now) >= RECONNECT_SECONDS_MAX) {
            entry.notice.consumed = Vec::new();
        }
    }

    /// Whether a node that is away may have messages that no other one has.
    pub(crate) fn has_messages_away(&self) -> bool {
        self.is_lost() || self.table.lock().values().any(Entry::has_messages)
    }

    /// Whether a node has just stopped or returned.
    pub(crate) fn has_restart(&self, now: u64) -> bool {
        self.table.lock().values().any(|it| it.seconds(now) < RESTART_SECONDS_MAX)
    }

    /// Whether a restart explains that the node `me` is alone. Its own one does only for a moment,
    /// since it may have come back with wrong seeds.
    pub(crate) fn explains_solitude(&self, me: NodeId, now: u64) -> bool {
        self.table.lock().iter().any(|(&node, it)| {
            it.seconds(now) < if node == me.0 { JOIN_SECONDS_MAX } else { RESTART_SECONDS_MAX }
        })
    }

    pub(crate) fn reconnecting(&self, now: u64) -> Reconnecting {
        self.channels_of(|it| it.seconds(now) < RECONNECT_SECONDS_MAX)
    }

    /// The channels whose workers may be without new jobs, because their gateway waits for their
    /// running ones. All nodes are expected to have the same `stop_wait`.
    pub(crate) fn held_by_stops(&self, stop_wait: Duration, now: u64) -> Reconnecting {
        self.channels_of(|it| match it.notice.stage {
            _ if stop_wait.is_zero() => false,
            StopStage::Draining => false,
            // A node that is killed stays in this stage.
            StopStage::Closing => it.seconds(now) < stop_wait.as_secs() + CATCH_UP_SECONDS,
            StopStage::Ended | StopStage::Settled => it.seconds(now) < CATCH_UP_SECONDS,
        })
    }

    fn channels_of(&self, is_selected: impl Fn(&Entry) -> bool) -> Reconnecting {
        let mut all = Reconnecting::default();
        for entry in self.table.lock().values().filter(|it| is_selected(it)) {
            all.is_incomplete |= entry.notice.consumed.len() >= CONSUMED_MAX;
            all.names.extend(entry.notice.consumed.iter().cloned());
        }
        all
    }

    pub(crate) fn reports(&self, now: u64) -> Vec<Stop> {
        let report = |(&node, entry): (&u64, &Entry)| Stop {
            node: NodeId(node).to_string(),
            name: entry.notice.name.clone(),
            epoch: entry.notice.epoch,
            stage: entry.notice.stage,
            seconds: entry.seconds(now),
            only_here: entry.notice.only_here,
        };
        self.table.lock().iter().map(report).collect()
    }
}

impl PeerReports {
    /// The nodes that replication waits for, and those that were stopped with messages.
    pub(crate) fn expected_back(&self) -> Vec<NodeId> {
        let absent = self.registry.replication().absent_nodes(self.registry.clock().moment());
        let table = self.stops.table.lock();
        let stopped = table.iter().filter(|(_, it)| it.has_messages()).map(|(id, _)| NodeId(*id));
        stopped.chain(absent.into_iter().map(|it| it.node)).collect()
    }

    /// Reads the table. The other nodes have it too, so a damaged file does not prevent the start.
    pub(crate) fn load_stops(&self) {
        match self.stored_stops() {
            Some(table) => *self.stops.table.lock() = table,
            None => {
                self.stops.is_lost.store(true, Ordering::Relaxed);
                self.stops.has_changed.store(true, Ordering::Relaxed);
            }
        }
        let (me, epoch) = self.registry.cluster().handle().identity();
        self.stops.note_running(me, epoch, unix_seconds());
    }

    /// `None` if the table must come from another node.
    fn stored_stops(&self) -> Option<BTreeMap<u64, Entry>> {
        let file = SmallFile::StoppedNodes;
        let table = match self.registry.data_path().small_files().read_shared(file) {
            Ok(SharedText::Lost) => return None,
            Ok(SharedText::Intact(text)) if text.is_empty() => Ok(BTreeMap::new()),
            Ok(SharedText::Intact(text)) => serde_json::from_str(&text).map_err(io::Error::from),
            Err(error) => Err(error),
        };
        if let Err(error) = &table {
            warn!(file = file.name(), %error, "cannot read which nodes are stopped");
        }
        table.ok()
    }

    /// The step of a round: notes the nodes that are back, and saves changes.
    pub(super) fn review_stops(&self) {
        let now = unix_seconds();
        self.stops.sweep(now);
        let gossip = self.registry.cluster().handle();
        let members = gossip.members();
        self.forget_expired(now);
        let only_here = |node| self.backlogs.backlog_of(node).map_or(0, |it| it.only_here);
        let forget_after = |node| gossip.absences(|it| it.forget_after(node).as_secs());
        self.stops.note_deaths(&members, only_here, forget_after, now);
        // A node describes itself when it has loaded its topics. If it is stopped before that, it
        // sends no stop notice, and its messages are still there.
        for member in members.iter().filter(|member| member.stores_messages()) {
            self.stops.note_running(member.node, member.epoch, now);
        }
        self.save_stops();
    }

    /// Stops waiting for the nodes whose time is over, and logs what only they may have had.
    fn forget_expired(&self, now: u64) {
        let dead = self.registry.cluster().handle().take_forgotten();
        let usual = self.registry.replication().forget_after().as_secs();
        let with_messages = self.stops.expire(now, usual, &dead);
        for (node, notice) in &with_messages {
            warn!(
                %node, name = notice.name, messages = notice.only_here,
                "a node is forgotten after its -forget-after; the messages that only it had are \
                 delivered if it returns"
            );
        }
        for member in dead.iter().filter(|it| with_messages.iter().all(|(id, _)| *id != it.node)) {
            warn!(
                node = %member.node, address = %member.addr,
                "a node is forgotten after its -forget-after; any messages without replicas that \
                 it had are delivered if it returns"
            );
        }
    }

    pub(super) fn save_stops(&self) {
        if !self.stops.has_changed.swap(false, Ordering::Relaxed) {
            return;
        }
        let table = self.stops.table.lock();
        let is_durable = table.values().any(Entry::has_messages);
        let bytes = serde_json::to_vec(&*table).unwrap_or_default();
        let files = self.registry.data_path().small_files();
        files.stage(SmallFile::StoppedNodes, bytes, is_durable);
        drop(table);
        files.flush(SmallFile::StoppedNodes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(7);

    fn notice(stage: StopStage, only_here: u64) -> StopNotice {
        let consumed = vec!["t/c".to_owned()];
        StopNotice {
            name: "n:4151".to_owned(),
            epoch: 5,
            stage,
            only_here,
            consumed,
            forget_after: None,
            has_died: false,
        }
    }

    #[test]
    fn a_stop_is_given_up_once_after_the_time_of_its_node_or_else_after_the_usual_one() {
        for (forget_after, seconds) in [(Some(10), 10), (Some(90), 90), (None, 50)] {
            let stops = Stops::default();
            stops.note(NODE, StopNotice { forget_after, ..notice(StopStage::Ended, 3) }, 100);
            let expired = |now| stops.expire(now, 50, &[]).len();
            assert_eq!([100, 101, 102].map(|now| expired(now + seconds)), [0, 1, 0]);
            assert!(!stops.has_messages_away());
        }
    }

    #[test]
    fn a_node_that_was_forgotten_in_a_partition_is_reported_at_its_next_stop() {
        let stops = Stops::default();
        stops.note(NODE, StopNotice { has_died: true, ..notice(StopStage::Ended, 3) }, 0);
        assert_eq!(stops.expire(100, 50, &[]).len(), 1);
        let address = ([127, 0, 0, 1], 1).into();
        let state = MemberState::Alive;
        let back = Member { node: NODE, address, state, epoch: 5, version: 1, record: None };
        stops.note_deaths(&[back], |_| 0, |_| 0, 101);
        stops.note(NODE, notice(StopStage::Ended, 3), 102);
        assert!(stops.has_messages_away());
    }

    #[test]
    fn messages_are_reported_until_a_later_process_runs() {
        let stops = Stops::default();
        stops.note(NODE, notice(StopStage::Ended, 3), 100);
        stops.note(NODE, notice(StopStage::Closing, 9), 101);
        stops.note_running(NODE, 5, 102);
        let later = 100 + 2 * KEPT_SECONDS;
        stops.sweep(later);
        let [stop] = &stops.reports(later)[..] else { panic!("one stop") };
        assert_eq!((stop.stage, stop.only_here), (StopStage::Ended, 3));
        stops.note_running(NODE, 6, later);
        assert!(stops.has_restart(later) && stops.reports(later)[0].stage == StopStage::Settled);
    }

    #[test]
    fn a_stop_excuses_only_its_own_channels_and_only_for_a_while() {
        let stops = Stops::default();
        stops.note(NODE, notice(StopStage::Ended, 0), 100);
        let covers = |now, name: &str| stops.reconnecting(now).covers(|| name.to_owned());
        assert!(covers(170, "t/c") && !covers(170, "t/other") && !covers(180, "t/c"));
        assert!(stops.has_restart(129) && !stops.has_restart(130));
        assert!(stops.explains_solitude(NodeId(1), 129) && !stops.explains_solitude(NODE, 103));
    }

    #[test]
    fn a_full_table_keeps_the_nodes_with_messages() {
        let stops = Stops::default();
        stops.note(NODE, notice(StopStage::Ended, 3), 0);
        for node in 100..1_000 {
            stops.note(NodeId(node), notice(StopStage::Ended, 0), node);
        }
        let reports = stops.reports(1_000);
        assert_eq!((reports.len(), reports[0].only_here), (NODES_MAX, 3));
    }
}
