//! The handle through which the rest of the node uses gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::documents::{DebugProducer, MemberState};

use super::watches::Watch;
use super::{Shared, now_since};
use crate::NodeId;
use crate::catalogue::{Catalogue, MissedChannel};
use crate::cluster::{Cluster, ClusterTime};
use crate::envelope::{KEY_BYTES, Keyring};
use crate::id_bits::Redraw;
use crate::identity::ClusterId;
use crate::membership::Absences;
use crate::message::{Liveness, LookupNote};
use crate::node_state::{Name, ProducerId};
use crate::producer::{Producer, ProducerRecord};
use crate::registrar::Registrar;
use crate::view::{LookupView, debug_producer};

/// How long [`Handle::leave`] waits at most.
const LEAVE_MAX: Duration = Duration::from_millis(1500);

/// The part of that time in which the last changes of names reach other nodes. These ignore the
/// changes of a node that has left.
const LAST_CHANGES_TAKE: Duration = Duration::from_millis(250);

/// Changes this node's part of the cluster's state, and reads the whole.
///
/// Each call takes a short lock. Its effect is in this node's own answers at once, and soon in
/// those of all nodes. Names must be valid NSQ names; others are ignored.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(super) shared: Arc<Shared>,
}

impl Handle {
    /// This nsqd has a topic.
    pub fn topic_created(&self, topic: &str) {
        self.write(|own| own.register(ProducerId::NSQD, topic, None));
    }

    /// This nsqd no longer has a topic, nor any channel of it.
    pub fn topic_deleted(&self, topic: &str) {
        self.write(|own| own.delete(topic, None));
    }

    /// This nsqd has got messages of a topic. That undoes a deletion at a lookup port, and takes
    /// the lock only after one.
    pub fn topic_got_messages(&self, topic: &str) {
        if self.shared.view.is_unlisted(topic) {
            self.write(|own| own.announce_again(topic));
        }
    }

    /// This nsqd has a channel (and its topic).
    pub fn channel_created(&self, topic: &str, channel: &str) {
        self.write(|own| own.register(ProducerId::NSQD, topic, Some(channel)));
    }

    /// This nsqd no longer has a channel.
    pub fn channel_deleted(&self, topic: &str, channel: &str) {
        self.write(|own| own.delete(topic, Some(channel)));
    }

    /// Waits until this node has [missed channels](Catalogue::missed_channels), and returns them.
    pub async fn missed_channels(&self) -> Vec<MissedChannel> {
        self.shared.channels_missed.notified().await;
        self.shared.cluster.lock().catalogue().missed_channels()
    }

    /// See [`Catalogue::topics_awaiting_channels`].
    pub fn topics_awaiting_channels(&self) -> Vec<Name> {
        self.shared.cluster.lock().catalogue().topics_awaiting_channels()
    }

    /// See [`Cluster::silence`].
    pub fn silence(&self) -> Option<Duration> {
        self.shared.cluster.lock().silence(now_since(self.shared.started).at)
    }

    /// See [`Cluster::node_for_unknown_topic`].
    pub fn node_for_unknown_topic(&self, topic: &str) -> Option<(NodeId, Arc<ProducerRecord>)> {
        self.shared.cluster.lock().node_for_unknown_topic(now_since(self.shared.started).at, topic)
    }

    /// See [`Cluster::send_lookup_notes`].
    pub fn send_lookup_notes(&self, to: NodeId, notes: &[LookupNote]) {
        self.change(|cluster, now| {
            cluster.send_lookup_notes(now.at, to, notes);
            self.shared.announce_lookup_notes(cluster);
        });
    }

    /// Waits until notes about lookups have come, and returns them.
    pub async fn lookup_notes(&self) -> Vec<LookupNote> {
        self.shared.lookups_noted.notified().await;
        self.shared.cluster.lock().take_lookup_notes()
    }

    /// Those of `nodes` that are running members other than this node, each with its epoch.
    pub fn other_processes(&self, nodes: &[NodeId]) -> Vec<(NodeId, u64)> {
        let cluster = self.shared.cluster.lock();
        let members = nodes.iter().filter_map(|node| cluster.membership().active().get(node));
        members.map(|member| (member.node, member.epoch)).collect()
    }

    /// The gossip address of a running member.
    pub fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.shared.cluster.lock().membership().active().get(&node).map(|member| member.addr)
    }

    /// Whether this node encrypts all that it sends to other nodes.
    pub fn is_encrypted(&self) -> bool {
        self.shared.cluster.lock().keys().is_some_and(|keys| keys.used() != 0)
    }

    /// Replaces the description of this nsqd, as soon as its ports are known.
    pub fn set_producer_info(&self, mut producer: Producer) {
        if producer.remote_address.is_empty() {
            producer.remote_address = self.local_address().to_string();
        }
        self.write(|own| own.set_producer_info(producer));
    }

    /// Writes the present gossip address into the description of this nsqd.
    pub(super) fn update_remote_address(&self) {
        let remote_address = self.local_address().to_string();
        self.write(|own| {
            if let Some(record) = own.catalogue().own().record(ProducerId::NSQD) {
                let producer = Producer { remote_address, ..Producer::clone(&record.producer) };
                own.set_producer_info(producer);
            }
        });
    }

    /// See [`Catalogue::redraw_id_bits`].
    pub fn redraw_id_bits(&self, bits: u16, random: u32) -> Option<Redraw> {
        self.shared.cluster.lock().catalogue().redraw_id_bits(bits, random)
    }

    /// Tells the other nodes the bits of this node's message ids, unless its record has them.
    pub fn announce_id_bits(&self, bits: u16) {
        let announced = self.shared.cluster.lock().catalogue().announced_id_bits();
        if announced != Some(bits) {
            self.write(|own| own.announce_id_bits(bits));
        }
    }

    /// Encrypts gossip and open streams with other keys, if this node was started with keys.
    /// Without, it would lose sight of the others at once, so nothing changes.
    pub fn set_keys(&self, keys: Keyring) {
        self.change(|cluster, now| {
            if cluster.keys().is_some() {
                cluster.set_keys(now, keys, [0; KEY_BYTES]);
                self.shared.open_streams.review(cluster, now);
            }
        });
    }

    /// The id of the cluster, if it has one and this node knows it.
    pub fn cluster_id(&self) -> ClusterId {
        self.shared.cluster.lock().id()
    }

    /// The same, with the number of [merges](crate::cluster::Cluster::merges) that have led to it.
    pub fn cluster_id_and_merges(&self) -> (ClusterId, u64) {
        let cluster = self.shared.cluster.lock();
        (cluster.id(), cluster.merges())
    }

    /// See [`Cluster::take_replaced`](crate::cluster::Cluster::take_replaced).
    pub fn take_replaced(&self) -> Vec<NodeId> {
        self.shared.cluster.lock().take_replaced()
    }

    /// See [`Cluster::is_unknown`](crate::cluster::Cluster::is_unknown).
    pub fn is_unknown(&self) -> bool {
        self.shared.cluster.lock().is_unknown()
    }

    /// The cluster as this node sees it.
    pub fn view(&self) -> Arc<LookupView> {
        Arc::clone(&self.shared.view)
    }

    /// The registration table as `/debug` shows it: keys are `client::`, `topic:<topic>:` and
    /// `channel:<topic>:<channel>`; keys without producers are left out.
    pub fn debug_table(&self) -> BTreeMap<String, Vec<DebugProducer>> {
        let records = self.shared.view.records();
        let clients = records.iter().map(|record| debug_producer(record, None));
        let mut table = BTreeMap::from([("client::".to_owned(), clients.collect::<Vec<_>>())]);
        for topic in self.shared.view.topics() {
            // Gossip goes on between two topics.
            let row = self.shared.cluster.lock().catalogue().row(&topic);
            row.unwrap_or_default().add_to_debug(&topic, &mut table);
        }
        table.retain(|_, registrations| !registrations.is_empty());
        table
    }

    /// See [`Cluster::is_catching_up`].
    pub fn is_catching_up(&self, grace: Duration) -> bool {
        self.shared.cluster.lock().is_catching_up(now_since(self.shared.started).at, grace)
    }

    /// A waiter for changes of the view's answer for `topic`. `None` if there are
    /// [`WATCHES_MAX`](super::WATCHES_MAX) waiters already.
    pub fn watch(&self, topic: &str) -> Option<Watch> {
        self.shared.watches.watch(topic)
    }

    /// The gossip address at which other nodes reach this one, with the actual port.
    pub fn local_address(&self) -> SocketAddr {
        self.shared.addresses.lock().advertised
    }

    /// The port that gossip listens on. Behind NAT, other nodes may use another one.
    pub fn port(&self) -> u16 {
        self.shared.addresses.lock().bound.port()
    }

    /// Resolves when this node has the cluster's state from one of its seeds, or has no seeds.
    pub async fn first_sync(&self) {
        // An error means that the task has ended, so there is nothing left to wait for.
        let _ = self.shared.synced.subscribe().wait_for(|is_synced| *is_synced).await;
    }

    /// Tells the other nodes that this one leaves, and waits until they can know: at most 1.5 s.
    /// Waiters of [`watch`](Self::watch) wake at once.
    pub async fn leave(&self) {
        self.shared.watches.end();
        let deadline = tokio::time::Instant::now() + LEAVE_MAX;
        if let Some(rest) = self.time_for_last_changes() {
            tokio::time::sleep(rest).await;
        }
        self.shared.cluster.lock().leave(now_since(self.shared.started));
        self.shared.wake_task.notify_one();
        let mut left = self.shared.left.subscribe();
        let _ = tokio::time::timeout_at(deadline, left.wait_for(|is_left| *is_left)).await;
    }

    /// How long other nodes may still need to learn this node's names.
    fn time_for_last_changes(&self) -> Option<Duration> {
        let cluster = self.shared.cluster.lock();
        let age = now_since(self.shared.started).at.since(cluster.catalogue().names_written_at()?);
        LAST_CHANGES_TAKE.checked_sub(age).filter(|_| !cluster.membership().active().is_empty())
    }

    /// `/channel/delete` of the lookup API. Returns false if the channel does not exist. Returns
    /// true once if another node has just deleted it.
    pub fn delete_channel_registrations(&self, topic: &str, channel: &str) -> bool {
        let (is_known, was_known) = self.write(|own| {
            let is_known = self.shared.view.has_channel(topic, channel);
            if is_known {
                own.delete_registrations(topic, Some(channel));
            }
            (is_known, is_remembered(own.catalogue(), topic, channel))
        });
        let now = now_since(self.shared.started).at;
        let mut deletions = self.shared.deletions.lock();
        let was_there = is_known || was_known && !deletions.has(topic, channel, now);
        if was_there {
            deletions.note(topic, channel, now);
        }
        was_there
    }

    /// See [`crate::catalogue::Catalogue::names_of_absent_members`].
    pub fn names_of_absent_members(&self) -> Vec<(Arc<str>, Option<Arc<str>>)> {
        Vec::from_iter(self.shared.cluster.lock().catalogue().names_of_absent_members())
    }

    /// See [`Registrar::forget_name`].
    pub fn forget_name(&self, topic: &str, channel: Option<&str>) {
        self.write(|own| own.forget_name(topic, channel));
    }

    /// See [`Registrar::delete_name`]. Returns whether this node knew the name.
    pub fn delete_name(&self, topic: &str, channel: Option<&str>) -> bool {
        self.write(|own| {
            // The view shows the deletion only after this write.
            let view = &self.shared.view;
            if !view.has_topic(topic) {
                return false;
            }
            own.delete_name(topic, channel);
            channel.is_none_or(|channel| view.has_channel(topic, channel))
        })
    }

    /// See [`Cluster::sees_its_cluster`](crate::cluster::Cluster::sees_its_cluster).
    pub fn sees_its_cluster(&self) -> bool {
        self.shared.cluster.lock().sees_its_cluster()
    }

    /// See [`Cluster::has_found_cluster`](crate::cluster::Cluster::has_found_cluster).
    pub fn has_found_cluster(&self) -> bool {
        self.shared.cluster.lock().has_found_cluster()
    }

    /// Whether another member runs that stores messages. An nsqlookupd does not.
    pub fn has_other_nodes(&self) -> bool {
        let cluster = self.shared.cluster.lock();
        let shown = cluster.catalogue().remote_states().filter(|(_, remote)| remote.is_shown());
        let mut records =
            shown.filter_map(|(_, remote)| remote.node_state.record(ProducerId::NSQD));
        records.any(|record| record.producer.stores_messages())
    }

    /// Whether `producer` is the nsqd of a node of this cluster that is alive, this one included.
    pub fn is_member(&self, producer: &Producer) -> bool {
        let cluster = self.shared.cluster.lock();
        let catalogue = cluster.catalogue();
        let shown = catalogue.remote_states().filter(|(_, remote)| remote.is_shown());
        let node_states = std::iter::once(catalogue.own()).chain(shown.map(|(_, r)| &r.node_state));
        let mut records = node_states.filter_map(|node_state| node_state.record(ProducerId::NSQD));
        records.any(|record| record.producer.cmp_address(producer).is_eq())
    }

    /// Members that are alive, suspected or down, this node first. Members that have left or are
    /// forgotten are not included. One that is too old counts as down, even while others reach it.
    pub fn members(&self) -> Vec<Member> {
        let cluster = self.shared.cluster.lock();
        let membership = cluster.membership();
        let catalogue = cluster.catalogue();
        let active = membership.states().into_iter().filter(|it| it.liveness != Liveness::Down);
        let active = active.map(|it| (it.identity, it.liveness));
        let down = membership.down().into_iter().map(|identity| (identity, Liveness::Down));
        let members = active.chain(down).map(|(identity, liveness)| {
            let node_state = catalogue.node_state(identity.node);
            let record = node_state.and_then(|node_state| node_state.record(ProducerId::NSQD));
            let is_refused = node_state.is_some_and(|it| it.epoch == identity.epoch)
                && record.is_some_and(|record| cluster.refuses(record));
            let state = match liveness {
                Liveness::Alive | Liveness::Suspect if is_refused => MemberState::Down,
                Liveness::Alive => MemberState::Alive,
                Liveness::Suspect => MemberState::Suspect,
                Liveness::Down => MemberState::Down,
            };
            Member {
                node: identity.node,
                address: identity.addr,
                state,
                epoch: identity.epoch,
                version: node_state.map_or(0, |node_state| node_state.ver),
                record: record.cloned(),
            }
        });
        members.collect()
    }

    /// See [`Cluster::watch_period`].
    pub fn watch_period(&self, period: Duration) -> Duration {
        self.shared.cluster.lock().watch_period(period)
    }

    /// See [`Cluster::older_nodes`].
    pub fn older_nodes(&self) -> Vec<NodeId> {
        self.shared.cluster.lock().older_nodes().collect()
    }

    /// Reads for how long members have been down, and when they are forgotten.
    pub fn absences<T>(&self, read: impl FnOnce(&Absences) -> T) -> T {
        read(self.shared.cluster.lock().membership().absences())
    }

    /// See [`Cluster::take_forgotten`].
    pub fn take_forgotten(&self) -> Vec<crate::identity::Identity> {
        self.shared.cluster.lock().take_forgotten()
    }

    /// See [`Cluster::check_member`].
    pub fn check_member(&self, node: NodeId) {
        self.change(|cluster, now| cluster.check_member(now.at, node));
    }

    /// See [`Cluster::crashed_members`].
    pub fn crashed_members(&self) -> Vec<NodeId> {
        self.shared.cluster.lock().crashed_members()
    }

    /// Makes all nodes forget a member that is down. Returns `false` if `node` is not down.
    pub fn forget(&self, node: NodeId) -> bool {
        self.change(|cluster, now| cluster.forget(now.at, node))
    }

    /// Runs `write` on this node's own state. Updates the view before it returns.
    pub fn write<T>(&self, write: impl FnOnce(&mut Registrar<'_>) -> T) -> T {
        self.change(|cluster, now| cluster.local(now, write))
    }

    /// Changes the core, updates the view, and wakes the task.
    fn change<T>(&self, change: impl FnOnce(&mut Cluster, ClusterTime) -> T) -> T {
        let mut cluster = self.shared.cluster.lock();
        let result = change(&mut cluster, now_since(self.shared.started));
        cluster.publish(&self.shared.view);
        drop(cluster);
        self.shared.wake_task.notify_one();
        result
    }
}

/// Whether any node state has the channel, or still records its deletion.
fn is_remembered(catalogue: &Catalogue, topic: &str, channel: &str) -> bool {
    let mut node_states = std::iter::once(catalogue.own())
        .chain(catalogue.remote_states().map(|(_, remote)| &remote.node_state));
    node_states.any(|node_state| node_state.remembers(topic, channel))
}

/// A member as this node sees it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Member {
    /// The member.
    pub node: NodeId,
    /// Its gossip address.
    pub address: SocketAddr,
    /// Whether it is alive, a suspect, or down.
    pub state: MemberState,
    /// Its epoch.
    pub epoch: u64,
    /// Version of its node state here.
    pub version: u64,
    /// Its nsqd, if that is known.
    pub record: Option<Arc<ProducerRecord>>,
}

impl Member {
    /// See [`Producer::stores_messages`](crate::Producer::stores_messages).
    pub fn stores_messages(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.producer.stores_messages())
    }

    /// Whether it is known to drain.
    pub fn is_draining(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.draining)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::{Config, start};

    #[tokio::test]
    async fn a_node_that_is_too_old_is_down_while_another_member_still_reaches_it() {
        let node = async |version: Option<u8>, seed: Option<&Handle>| {
            let seeds = Vec::from_iter(seed.map(|seed| seed.local_address().to_string()));
            let config = Config { bind: ([127, 0, 0, 1], 0).into(), seeds, ..Config::default() };
            let handle = start(config).await.unwrap();
            if let Some(version) = version {
                handle.change(|cluster, _| cluster.pretend_version(version));
            }
            handle.set_producer_info(Producer { tcp_port: 1, ..Producer::default() });
            handle
        };
        let old = node(Some(3), None).await;
        let previous = node(Some(4), Some(&old)).await;
        let new = node(None, Some(&previous)).await;
        let named = async {
            while new.older_nodes() != [old.identity().0] {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(120), named).await.unwrap();
        let is_down = |other: &Handle| {
            let member = new.members().into_iter().find(|it| it.node == other.identity().0);
            member.unwrap().state == MemberState::Down
        };
        assert!(is_down(&old) && !is_down(&previous));
    }

    /// Otherwise each stop would take all of [`LEAVE_MAX`].
    #[tokio::test]
    async fn the_task_reports_that_it_has_left() {
        let config = Config { bind: ([127, 0, 0, 1], 0).into(), ..Config::default() };
        let handle = start(config).await.unwrap();
        handle.leave().await;
        let mut left = handle.shared.left.subscribe();
        let reported = left.wait_for(|is_left| *is_left);
        assert!(tokio::time::timeout(Duration::from_secs(120), reported).await.is_ok());
    }
}
