//! Requests of operators to the whole cluster, the exchange of settings between nodes, and the
//! rules R15 and R16. A real node exchanges settings in `src/node/cluster_settings/`.
//!
//! Only the first channel of a topic has consumers while requests are made, so the others keep
//! their messages. Some time after the healing the nodes are compared with the requests. Then
//! everything is resumed, and all consumers start.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_executor::{EXCHANGE_PERIOD, Executor, Request, UPDATES_PERIOD};
use grapevine_replication::{Compared, Comparison, Leaving, PolicyText, Queue, RemoteSettings};

use super::creations::MissingChannels;
use super::{BrokerEvent, Result};
use crate::broker::requests::{QUIET_TOPIC, SKEW_NS_MAX, UNANSWERED_NS};
use crate::broker::{Brokers, CLUSTER_REQUEST, LocalTopic, NameChange, names};
use crate::oracle::violation;
use crate::plan::TimedFault;
use crate::rng::Domain;
use crate::trace::What;
use crate::world::{World, nanos, pause};

/// When the first request is made. Without a fault, all nodes have joined by then.
pub(super) const FIRST_AT: Duration = Duration::from_secs(6);

/// Time after the healing by which all nodes must follow all requests.
const AGREED_AFTER: Duration = Duration::from_secs(25);

/// Each entry is equally likely: the request, and whether it is about a channel.
const REQUESTS: [(Request, bool); 11] = [
    (Request::Pause, true),
    (Request::Pause, false),
    (Request::Resume, true),
    (Request::Resume, false),
    (Request::Create, true),
    (Request::Create, true),
    (Request::Empty, true),
    (Request::Empty, true),
    (Request::Empty, false),
    (Request::Delete, true),
    (Request::Delete, false),
];

/// As in `src/node/cluster_settings/share.rs`.
const NOTIFIED_MAX: usize = 8;

/// Share of the requests that set a replication factor, and of those that set policies.
const OTHER_SHARE: f64 = 0.05;

/// Share of the creations that are a subscription at a gateway.
const SUBSCRIPTION_SHARE: f64 = 0.5;

/// Share of the deletions of channels that go to a node's own port.
const LOCAL_SHARE: f64 = 0.25;

pub(super) fn queue(topic: u32, channel: Option<u32>) -> Queue {
    Queue::new(names::topic(topic), channel.map(names::channel))
}

/// The nodes among `others` that a node calls at once.
fn notified(index: usize, mut others: Vec<usize>) -> Vec<usize> {
    if others.len() > NOTIFIED_MAX {
        // These are spread over the cluster, as the random choice of a real node is.
        others.sort_by_key(|other| Domain::new(index as u64, "notified").draw(&[*other as u64]).0);
        others.truncate(NOTIFIED_MAX);
    }
    others
}

impl Brokers {
    /// Whether a channel has its consumers now.
    pub(super) fn has_consumers(&self, topic: u32, channel: u32) -> bool {
        let is_late = self.plan.replays.late_channels > 0 && channel as usize >= self.plan.channels;
        if is_late {
            return self.replays.has_replay(topic, channel);
        }
        self.plan.cluster_requests == 0.0
            || self.requests.is_checked()
            || topic != QUIET_TOPIC && channel == 0
    }
}

impl World<'_> {
    /// Sends one request to a node, or after the healing compares the nodes with all requests.
    pub(super) fn request_of_cluster(&mut self, b: &mut Brokers, number: u32) -> Result {
        if self.is_healed {
            self.broker_after(AGREED_AFTER, BrokerEvent::CompareSettings);
            return Ok(());
        }
        let draw = b.rng.draw(&[CLUSTER_REQUEST, u64::from(number)]);
        // Clocks cannot tell which of two requests within their skew was the last.
        let wait = pause(draw.exponential(0, 1.0 / b.plan.cluster_requests));
        let next = BrokerEvent::ClusterRequest { number: number + 1 };
        self.broker_after(wait + Duration::from_nanos(SKEW_NS_MAX), next);
        let index = draw.pick(1, self.nodes.len());
        let topic = draw.pick(2, b.topics as usize) as u32;
        // A request would be lost with the only disk that has it.
        if !self.takes_requests(b, index) || self.will_be_replaced(index) {
            return Ok(());
        }
        if draw.chance(5, OTHER_SHARE) {
            let factor = [2, 3][draw.pick(6, 2)].min(self.nodes.len() as u8);
            self.on_machine(b, index, |it| {
                Executor::new(it).set_factor(&names::topic(topic), factor)
            });
            b.requests.factor_set(topic, factor);
        } else if draw.chance(7, OTHER_SHARE) {
            let text = format!("# request {number}\n");
            let policies = PolicyText::new(text.clone(), "operator");
            self.on_machine(b, index, |it| Executor::new(it).set_policies(policies));
            b.requests.policies_set(text);
        } else {
            let (request, is_channel) = REQUESTS[draw.pick(3, REQUESTS.len())];
            let channel = is_channel.then(|| draw.pick(4, b.plan.channels.max(1)) as u32);
            let at = LocalTopic { node: index, topic };
            match (request, channel) {
                (Request::Create, Some(channel)) if draw.chance(8, SUBSCRIPTION_SHARE) => {
                    self.subscribe_briefly(b, at, channel)?;
                }
                (Request::Delete, Some(channel)) if draw.chance(8, LOCAL_SHARE) => {
                    self.delete_channel(b, index, topic, channel);
                }
                // These are not meant for a node that has yet to join, so the operator waits.
                (Request::Delete | Request::Empty | Request::Resume, _)
                    if b.requests.members() < self.nodes.len() && self.nodes.len() > 1 => {}
                _ => self.make_request(b, at, channel, request)?,
            }
        }
        // A real node does not wait for its next round either.
        self.exchange_new_settings(b, index);
        self.settings_applied(b, index)
    }

    pub(super) fn takes_requests(&self, b: &Brokers, index: usize) -> bool {
        let process = b.hosts[index].process.as_ref();
        self.nodes[index].is_up()
            && b.hosts[index].leaving != Leaving::Stops
            && process.is_some_and(|it| it.may_create() && !it.is_exiting)
    }

    /// Does what the routes below `/cluster/` do.
    pub(super) fn make_request(
        &mut self,
        b: &mut Brokers,
        at: LocalTopic,
        channel: Option<u32>,
        request: Request,
    ) -> Result {
        let LocalTopic { node: index, topic } = at;
        if request == Request::Create && !self.has_or_creates_topic(b, at)? {
            return Ok(());
        }
        if request == Request::Delete {
            b.name_changes.push((index, topic, channel, NameChange::DeletedInCluster));
            b.promises.deleted(topic, channel);
        }
        if request == Request::Empty {
            b.promises.emptied(topic, channel, self.now + UNANSWERED_NS);
        }
        let line = format!("gets the request {request:?} for {}", queue(topic, channel));
        self.record(Some(index), What::Decision { line });
        b.requests.made(self.now, (at, channel), request, self.nodes.len());
        self.on_machine(b, index, |it| Executor::new(it).request(&queue(topic, channel), request));
        Ok(())
    }

    /// Tells the ledgers that a node may have taken messages back from their consumers.
    pub(super) fn settings_applied(&mut self, b: &mut Brokers, index: usize) -> Result {
        // The ledger of replays says more exactly which messages a replay takes back.
        if b.plan.has_cluster_settings() {
            b.replica_ledger.deleted(index, &[], |_| false);
        }
        self.run_replicator(b, index)
    }

    /// Begins the exchanges that are due in a round of a node: with some members after a change,
    /// and now and then with one.
    pub(super) fn exchange_settings_if_due(&mut self, b: &mut Brokers, index: usize, round: u32) {
        if !b.plan.exchanges_settings() {
            return;
        }
        let rounds = (EXCHANGE_PERIOD.as_millis() / UPDATES_PERIOD.as_millis()) as u32;
        if !self.exchange_new_settings(b, index) && round.is_multiple_of(rounds) {
            let cluster = self.nodes[index].cluster.as_ref();
            let kept = cluster.map(|it| it.catalogue().names_of_absent_members());
            let kept = kept.unwrap_or_default();
            self.on_machine(b, index, |machine| {
                for queue in
                    kept.iter().filter_map(|(topic, it)| Queue::parse(topic, it.as_deref()))
                {
                    Executor::new(machine).forget_if_deleted(&queue);
                }
            });
            let others = b.contacts_of(index);
            if let Some(&other) = others.get((round / rounds) as usize % others.len().max(1)) {
                self.exchange_settings(b, index, other);
            }
        }
    }

    /// Begins exchanges with some members if a node's settings have changed, and returns whether.
    fn exchange_new_settings(&mut self, b: &mut Brokers, index: usize) -> bool {
        let process = b.hosts[index].process.as_mut();
        let has_changed = process.is_some_and(|it| std::mem::take(&mut it.has_new_settings));
        if has_changed {
            for other in notified(index, b.contacts_of(index)) {
                self.exchange_settings(b, index, other);
            }
        }
        has_changed
    }

    /// Lets a node that opens no stream to new members exchange its settings with them.
    pub(super) fn exchange_settings_with_arrivals(
        &mut self,
        b: &mut Brokers,
        index: usize,
        in_reach: &BTreeSet<(usize, u64)>,
    ) {
        let host = &mut b.hosts[index];
        if !host.has_few_partners() {
            return;
        }
        let known = std::mem::replace(&mut host.members_in_reach, in_reach.clone());
        let arrivals = Vec::from_iter(in_reach.difference(&known).map(|(other, _)| *other));
        for other in notified(index, arrivals) {
            self.exchange_settings(b, index, other);
            for at in [index, other] {
                b.hosts[at].joined_id = Some(self.nodes[at].id);
            }
        }
    }

    /// Lets two nodes send each other their settings.
    pub(super) fn exchange_settings(&mut self, b: &Brokers, one: usize, other: usize) {
        if !b.plan.exchanges_settings() {
            return;
        }
        for (from, to) in [(one, other), (other, one)] {
            let delay = Duration::from_nanos(self.network.stream_delay(from, to)) * 3;
            self.broker_later(delay, to, BrokerEvent::Settings { from: from as u32 });
        }
    }

    /// Gives a node the settings of another one, unless a fault ends their exchange.
    pub(super) fn receive_settings(
        &mut self,
        b: &mut Brokers,
        index: usize,
        from: usize,
    ) -> Result {
        let is_connected = self.network.connects(from, index) && self.network.connects(index, from);
        if !is_connected || !self.nodes[from].is_up() {
            return Ok(());
        }
        if !self.greet(b, index, from) {
            return Ok(());
        }
        self.on_machine(b, index, |machine| Executor::new(machine).note_membership());
        b.requests.joined(index);
        let Some(theirs) = self.compare_tables(b, index, from) else { return Ok(()) };
        let missing = MissingChannels::of(b, index);
        let has_changed = self.on_machine(b, index, |it| Executor::new(it).merge_settings(theirs));
        missing.check_after_exchange(b, index)?;
        if matches!(has_changed, Some(Ok(_))) {
            b.replays.settings_sent(from, index, self.now);
        }
        if has_changed == Some(Ok(true)) { self.settings_applied(b, index) } else { Ok(()) }
    }

    /// Whether two nodes go on with an exchange after their first frames, which have their cluster
    /// ids.
    fn greet(&mut self, b: &mut Brokers, one: usize, other: usize) -> bool {
        let clusters = [one, other].map(|at| self.nodes[at].cluster.as_ref());
        let [Some(own), Some(theirs)] = clusters else { return false };
        if own.id().is_drawn() && theirs.id().is_drawn() && own.id() != theirs.id() {
            return false;
        }
        for (at, merges) in [(one, own.merges()), (other, theirs.merges())] {
            let has_merged = self.on_machine(b, at, |machine| {
                let executor = Executor::new(machine);
                let before = executor.merged_at();
                executor.note_merges(merges);
                executor.merged_at() != before
            });
            if has_merged == Some(true) {
                let line = "has merged with another group, and takes no earlier deletion from it";
                self.record(Some(at), What::Decision { line: line.to_owned() });
            }
        }
        true
    }

    /// Takes all steps of a comparison at once. Returns what `index` gets from `from`, unless their
    /// tables are equal.
    pub(super) fn compare_tables(
        &self,
        b: &mut Brokers,
        index: usize,
        from: usize,
    ) -> Option<RemoteSettings> {
        let mut comparison = Comparison::default();
        loop {
            // Both nodes find the same differences, so they are always at the same step.
            let mut message = |node| {
                self.on_machine(b, node, |it| Executor::new(it).settings_message(&comparison))
            };
            let own = message(index)?;
            let theirs = message(from)?;
            match comparison.receive(&own, &theirs).expect("a node wrote it") {
                Compared::Equal => return None,
                Compared::Next(next) => comparison = next,
                Compared::Differs(theirs) => return Some(theirs),
            }
        }
    }

    /// Checks R15, tells the ledger which messages are no longer owed, and resumes all queues.
    pub(super) fn compare_settings(&mut self, b: &mut Brokers) -> Result {
        let is_whole = (0..self.nodes.len()).all(|index| self.takes_requests(b, index));
        if is_whole && self.plan.core.is_none() {
            for index in 0..self.nodes.len() {
                self.follows_requests(b, index)?;
            }
        }
        b.requests.set_checked();
        let Some(index) = (0..self.nodes.len()).find(|it| self.takes_requests(b, *it)) else {
            return Ok(());
        };
        for topic in 0..b.topics {
            for channel in (0..b.plan.channels as u32).map(Some).chain([None]) {
                self.make_request(b, LocalTopic { node: index, topic }, channel, Request::Resume)?;
            }
        }
        self.settings_applied(b, index)
    }

    /// R15: a node agrees with the last request for each subject.
    fn follows_requests(&self, b: &Brokers, index: usize) -> Result {
        let broken = |what: String| Err(violation("R15", "agreed", index, what));
        let process = b.hosts[index].process.as_ref().expect("all nodes run");
        let replicator = process.replicator().expect("these runs have replication");
        let policies = replicator.settings().policies().map(|(_, it)| it.text());
        if policies != b.requests.policies() {
            return broken(format!("policies={policies:?}"));
        }
        let row = |topic| self.nodes[index].cluster.as_ref()?.catalogue().row(&names::topic(topic));
        for topic in 0..b.topics {
            let factor = replicator.settings().factor(&names::topic(topic));
            if !b.requests.allows_factor(topic, factor) {
                return broken(format!("topic={} factor={factor:?}", names::topic(topic)));
            }
            let must_be_gone = b.requests.must_be_gone(topic) && !self.is_at_later_node(b, topic);
            if must_be_gone && (process.has_topic(topic) || row(topic).is_some()) {
                let is_here = process.has_topic(topic);
                return broken(format!(
                    "topic={} was-deleted is-here={is_here}",
                    names::topic(topic)
                ));
            }
            let Some(core) = process.topic(topic).map(|it| it.lock()) else { continue };
            if core.is_paused() != b.requests.is_paused(topic, None) {
                return broken(format!("queue={} paused={}", queue(topic, None), core.is_paused()));
            }
            for channel in 0..b.plan.channels as u32 {
                let name = queue(topic, Some(channel));
                let is_paused = core.is_channel_paused(&names::channel(channel));
                if is_paused.is_some_and(|it| it != b.requests.is_paused(topic, Some(channel))) {
                    return broken(format!("queue={name} paused={is_paused:?}"));
                }
                let is_owed = b.requests.must_have(LocalTopic { node: index, topic }, channel);
                // It has consumers, or was kept for messages that were published after its
                // deletion.
                let is_in_use =
                    b.has_consumers(topic, channel) || !replicator.settings().is_deleted(&name);
                match (is_owed, is_paused.is_some()) {
                    (Some(true), false) => return broken(format!("queue={name} is-missing")),
                    (Some(false), true) if !is_in_use => {
                        return broken(format!("queue={name} was-deleted"));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Whether a node may have got messages although a request at this time has dropped them. A
    /// request is not meant for machines that come later, and a partition may keep it from the node
    /// that drains to such a machine.
    fn may_have_missed(&self, b: &Brokers, index: usize, requested_at: u64) -> bool {
        let is_later = b.hosts[index].machine > 0 && b.hosts[index].up_since > requested_at;
        is_later && self.has_partition_at(requested_at)
    }

    fn has_partition_at(&self, at: u64) -> bool {
        self.plan.faults.iter().any(|timed: &TimedFault| {
            let end = timed.lasts.map_or(u64::MAX, |lasts| nanos(timed.at + lasts));
            timed.fault.may_divide() && (nanos(timed.at)..end).contains(&at)
        })
    }

    /// Whether such a node has a topic that was deleted.
    fn is_at_later_node(&self, b: &Brokers, topic: u32) -> bool {
        b.hosts.iter().enumerate().any(|(index, host)| {
            self.may_have_missed(b, index, b.requests.deleted_at(topic))
                && host.process.as_ref().is_some_and(|it| it.has_topic(topic))
        })
    }

    /// R16: once all nodes are back, no consumer gets a message that a request has dropped.
    pub(super) fn is_not_dropped(
        &self,
        b: &Brokers,
        node: usize,
        channel: u32,
        number: u64,
    ) -> Result {
        let is_late = self.plan.heal_at.is_some_and(|heal| nanos(heal + AGREED_AFTER) <= self.now);

        let has_partition = self.plan.faults.iter().any(|it| it.fault.may_divide());
        let is_missed = |at_node: usize, at: u64| {
            self.nodes[at_node].has_left
                || self.may_have_missed(b, node, at)
                || b.requests.later_machine_since(number) > at && self.has_partition_at(at)
        };
        if is_late
            && self.plan.core.is_none()
            && b.requests.is_dropped(number, channel, has_partition, is_missed)
        {
            let what = format!("message={number} channel=c{channel}");
            return Err(violation("R16", "dropped-stays", node, what));
        }
        Ok(())
    }
}
