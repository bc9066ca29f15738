//! Brokers in the simulation: the shipped core and topic log on simulated disks, with producers and
//! consumers.
//!
//! Two kinds of records follow the messages. The ledgers know what a broker may do under one policy
//! and one replication factor, and end the run at the first broken rule. The observer only counts
//! what clients saw, so it works for any mix of topics, policies and nodes, and gives an operator's
//! results. Runs with named topics have only the observer.
//!
//! | file | holds |
//! |---|---|
//! | `process` | one process and its topics |
//! | `store`, `disk_space` | its data path, what faults leave of it, and its size |
//! | `clients` | consumers, their connections, and the RDY of client libraries |
//! | `stalls` | what waits in their connections while a partition cuts them |
//! | `gateways` | with `gateway`: the sessions of consumers, and their legs to the nodes |
//! | `ledger` | what brokers owe, and the rules M1 to M7 |
//! | `policies` | policies of their queues, and the rules Q1 to Q4 |
//! | `jobs` | jobs that fail and channels with limits, for the rules J1 to J5 |
//! | `promises`, `crash_loops` | with `services`: what new channels must get, and the rule J6 |
//! | `order` | keys and ids of messages; the ledger checks the rules Q5 to Q8 |
//! | `place` | a topic at a node, and a subscription to one of its channels |
//! | `replication`, `streams` | with `replicas`: the rules R1 to R14, and the brokers' streams |
//! | `homes`, `forwarding` | with `homes`: the rules H1 to H9, and batches on their way to a home |
//! | `publishers` | with `replicas`: publishers that wait for their answers |
//! | `procedures` | with `procedures`: the operator's steps |
//! | `requests` | with `cluster_requests`: what operators have asked of all nodes |
//! | `replays` | with `retention`: the rules R19 to R21 |
//! | `absences` | with `forget_after`: who has seen which node when, for the rules F1 to F4 |
//! | `year` | with `week`: the rules Y1 to Y3 |
//! | `named` | topics by name with real policies, which the ledgers do not follow |
//! | `workers` | with `everything`: each job as clients see it, and the rules W1 to W12 |
//! | `observer`, `redundancy` | what clients see and how many replicas there are, for the results |
//!
//! [`World`](crate::World) moves messages between them in `world/broker.rs`.

pub(crate) mod absences;
pub(crate) mod clients;
mod counters;
mod crash_loops;
pub(crate) mod disk_space;
pub(crate) mod forwarding;
pub(crate) mod gateways;
pub(crate) mod homes;
pub(crate) mod jobs;
pub(crate) mod ledger;
pub(crate) mod lookup_consumers;
pub(crate) mod named;
pub(crate) mod names;
pub(crate) mod observer;
mod options;
pub(crate) mod order;
mod place;
pub(crate) mod policies;
pub(crate) mod procedures;
pub(crate) mod process;
pub(crate) mod promises;
pub(crate) mod publishers;
pub(crate) mod redundancy;
pub(crate) mod replays;
pub(crate) mod replication;
pub(crate) mod requests;
pub(crate) mod shared_log;
pub(crate) mod stalls;
pub(crate) mod store;
pub(crate) mod streams;
pub(crate) mod syncs;
pub(crate) mod workers;
pub(crate) mod year;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use grapevine_broker::Rules;
use grapevine_executor::{Drain, Stop};
use grapevine_gossip::NodeId;
use grapevine_replication::{Chapter, Leaving};

use crate::plan::{BrokerPlan, DiskFate, Durability, Fault, Plan};
use crate::rng::Domain;
use absences::Absences;
use clients::{Clients, Consumer};
use counters::Counters;
use crash_loops::CrashLoops;
use disk_space::DiskSpace;
use forwarding::Forwarding;
use gateways::Gateways;
use homes::HomeLedger;
use jobs::JobLedger;
use ledger::Ledger;
use lookup_consumers::LookupConsumers;
use named::NamedTopics;
use observer::Observer;
pub(crate) use place::{LocalTopic, Subscription};
use procedures::Operator;
use process::Process;
use promises::Promises;
use publishers::Publishers;
use redundancy::Redundancy;
use replays::ReplayLedger;
use replication::ReplicaLedger;
use requests::RequestLedger;
use store::Store;
use streams::Streams;
use year::Year;

/// One node's broker.
#[derive(Debug, Default)]
pub(crate) struct Host {
    pub(crate) store: Store,
    /// Its process, if one runs.
    pub(crate) process: Option<Process>,
    /// The members that it reached at its last look, each with its epoch.
    pub(crate) members_in_reach: std::collections::BTreeSet<(usize, u64)>,
    /// Whether its disk has lied about fsync at some time.
    pub(crate) has_lied: bool,
    /// The topics that it has deleted, and not created again.
    pub(crate) deleted_topics: BTreeSet<u32>,
    /// Its wall clock jumps at some time.
    pub(crate) has_jumps: bool,
    /// Whether its disk has been full.
    pub(crate) was_full: bool,
    /// Whether its disk has been too short of space for all its retained messages.
    pub(crate) was_short: bool,
    /// The id of its last process.
    pub(crate) last_id: NodeId,
    /// The id under which it has last had a stream to another node.
    pub(crate) joined_id: Option<NodeId>,
    /// When its process began to gossip (ns of the run).
    pub(crate) up_since: u64,
    /// The channels, by topic, that its process has known since it heard from the cluster.
    pub(crate) known: BTreeSet<(u32, u32)>,
    /// Whether the node hands its chapters over before it leaves.
    pub(crate) leaving: Leaving,
    /// Whether gossip shows it as draining. That outlasts the drain of a stop, and a plain stop
    /// does not set it.
    pub(crate) is_draining: bool,
    /// The checks of its drain, and whether they have found that it may be removed.
    pub(crate) drain: Drain,
    pub(crate) is_drained: bool,
    /// Set while its process is about to end, and not only drains.
    pub(crate) stop: Option<Stop>,
    /// Whether its last process has ended by a stop, and has said that it left nothing behind.
    pub(crate) has_left_nothing: bool,
    /// When its last process ended (ns of the run).
    pub(crate) down_since: u64,
    /// The chapters that were too old for delivery at its start, and that no other node has
    /// known since.
    pub(crate) old_chapters: BTreeSet<Chapter>,
    /// Whether its gateway takes no more consumers, because of that stop.
    pub(crate) is_gateway_stopping: bool,
    pub(crate) member_watch: gateways::MemberWatch,
    /// When that stop began to move its homes (ns of the run).
    pub(crate) leaves_homes_since: u64,
    /// Number of the machine at this place. Each has another address for clients.
    pub(crate) machine: u32,
    /// The messages that it has stored since the handover of its stop began.
    pub(crate) stored_in_stop: Vec<u64>,
    /// Whether its disk has ever lost anything.
    pub(crate) has_lost_data: bool,
    /// Until then (ns of the run), messages of a chapter that has changed hands may block keys.
    pub(crate) keys_busy_until: u64,
    pub(crate) publishers: Publishers,
    /// Work on replicas that waits for the disk. All later outputs wait behind it.
    pub(crate) io_batch: Vec<Vec<grapevine_replication::Output>>,
    /// Such work that hangs. Only the outputs of its topic wait behind it.
    pub(crate) hanging_jobs: Vec<Vec<grapevine_replication::Output>>,
    /// Batches of saves that other topics pass, oldest first.
    pub(crate) passed_saves: VecDeque<Vec<Vec<grapevine_replication::Output>>>,
    /// Whether an event will do the bookkeeping that waits.
    pub(crate) is_bookkeeping_due: bool,
    /// Chapters whose removal is part of that bookkeeping. They are delivered until then.
    pub(crate) removals: Vec<Chapter>,
    pub(crate) syncs: syncs::SyncLedger,
    /// The finished messages in answers that wait behind other outputs.
    pub(crate) answers: BTreeMap<Chapter, streams::FinishedRanges>,
    /// Answers that have come while outputs waited. They reach the topics behind those outputs.
    pub(crate) answers_received: Vec<(Chapter, streams::FinishedRanges)>,
}

impl Host {
    fn new(plan: &Plan, broker: &BrokerPlan, index: usize, rng: Domain) -> Self {
        let goes_back = plan.faults.iter().any(|timed| {
            matches!(timed.fault, Fault::Crash { disk: DiskFate::Old(_), node, .. }
                if node == index)
        });
        let has_jumps = plan.faults.iter().any(|timed| {
            matches!(timed.fault, Fault::Clock { node, wall_jump_ms, .. }
                if node == index && wall_jump_ms != 0)
        });
        let mut store = Store::new(goes_back);
        if broker.replays.disk_size > 0 {
            let share = 0.5 + 0.5 * rng.draw(&[DISK_SIZE, index as u64]).unit(0);
            let size = broker.replays.disk_size as f64 * share;
            store.set_space(Some(DiskSpace::new(size as u64)));
        }
        Self { store, has_jumps, ..Self::default() }
    }

    /// Whether its port takes connections. That of a frozen process does.
    pub(crate) fn listens(&self) -> bool {
        self.process.as_ref().is_some_and(|it| !it.is_exiting) && self.leaving != Leaving::Stops
    }
}

/// What a broker tells its node's gossip about a topic or a channel.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NameChange {
    /// A subscription is about to create the channel.
    Subscribed,
    Created,
    Deleted,
    /// The node no longer keeps the name for the cluster.
    Forgotten,
    /// No node keeps it any more.
    DeletedInCluster,
}

/// All brokers of a run.
#[derive(Debug)]
pub(crate) struct Brokers {
    pub(crate) plan: BrokerPlan,
    /// The policy of all queues.
    pub(crate) rules: Rules,
    pub(crate) topics: u32,
    pub(crate) hosts: Vec<Host>,
    pub(crate) clients: Clients,
    pub(crate) gateways: Gateways,
    pub(crate) lookup_consumers: LookupConsumers,
    pub(crate) ledger: Ledger,
    pub(crate) jobs: JobLedger,
    pub(crate) promises: Promises,
    pub(crate) crash_loops: CrashLoops,
    /// Set in a run with `everything`.
    pub(crate) workers: Option<workers::WorkerLedger>,
    /// The retry or the cancellation that its operator waits for.
    pub(crate) job_command: Option<crate::world::broker::everything::JobCommand>,
    /// A rule that a worker has seen broken. The run ends after the present event.
    pub(crate) broken_rule: Option<crate::outcome::Violation>,
    /// The messages of runs with replicas. `ledger` has those of all other runs.
    pub(crate) replica_ledger: ReplicaLedger,
    /// With homes: the messages as their publishers see them.
    pub(crate) home_ledger: HomeLedger,
    pub(crate) absences: Absences,
    /// Set if one node of the run is sick.
    pub(crate) progress: Option<homes::Progress>,
    /// `None`: publishers send a random load.
    pub(crate) named: Option<NamedTopics>,
    pub(crate) operator: Operator,
    pub(crate) requests: RequestLedger,
    pub(crate) replays: ReplayLedger,
    /// Set in a run with `week`.
    pub(crate) year: Option<Year>,
    pub(crate) observer: Observer,
    pub(crate) redundancy: Redundancy,
    pub(crate) forwarding: Forwarding,
    pub(crate) streams: Streams,
    pub(crate) counters: Counters,
    pub(crate) rng: Domain,
    /// Changes of names that the nodes still have to gossip: node, topic, channel.
    pub(crate) name_changes: Vec<(usize, u32, Option<u32>, NameChange)>,
    /// The members that gossip still has to check: the node that asks for it, and the member.
    pub(crate) member_checks: Vec<(usize, NodeId)>,
    /// Whether nothing has happened so far but what operators have planned.
    pub(crate) is_planned: bool,
    /// Whether anything has happened so far after which a home may go on without a node.
    pub(crate) may_be_out_of_reach: bool,
    /// Whether procedures or bad links may disturb the nodes at any time of the run.
    pub(crate) is_never_calm: bool,
    /// The ids of nodes that have lost their disks.
    pub(crate) dead_ids: Vec<NodeId>,
    /// The ids of nodes that have gone back to a snapshot.
    pub(crate) reused_ids: Vec<NodeId>,
    seed: u64,
    /// All topics have begun at all nodes by this time (ns of the run).
    open_by: u64,
}

impl Brokers {
    /// The brokers of a plan, if it has any.
    pub(crate) fn new(plan: &Plan) -> Option<Box<Self>> {
        let broker = plan.broker.clone()?;
        let rng = Domain::new(plan.seed, "broker");
        let deployment = broker.deployment.as_ref();
        let topics = deployment.map_or(plan.topics, |it| it.topics.len());
        let topics = u32::try_from(topics).unwrap_or(u32::MAX).max(1);
        let until = plan.heal_at.unwrap_or(plan.end).min(plan.end);
        let rules = policies::of_plan(&broker);
        let named = deployment.map(|it| NamedTopics::new(plan, it));
        let has_bad_links = plan.link.loss > 0.0 || !plan.link_rules.is_empty();
        let is_never_calm = broker.procedures || has_bad_links;
        Some(Box::new(Self {
            topics,
            hosts: (0..plan.nodes).map(|index| Host::new(plan, &broker, index, rng)).collect(),
            clients: clients(topics, plan.nodes, &broker, rng),
            gateways: Gateways::default(),
            lookup_consumers: LookupConsumers::default(),
            ledger: Ledger::new(rules.max_attempts),
            jobs: JobLedger::default(),
            promises: Promises::default(),
            crash_loops: CrashLoops::default(),
            replica_ledger: ReplicaLedger::default(),
            home_ledger: HomeLedger::default(),
            absences: Absences::default(),
            progress: homes::Progress::of(plan, &broker),
            workers: named
                .as_ref()
                .filter(|_| broker.everything.is_some())
                .map(NamedTopics::workers),
            job_command: None,
            broken_rule: None,
            named,
            operator: Operator::default(),
            requests: RequestLedger::default(),
            replays: ReplayLedger::default(),
            year: broker.has_weeks().then(|| Year::new(broker.week)),
            observer: Observer::default(),
            redundancy: Redundancy::default(),
            forwarding: Forwarding::default(),
            streams: Streams::default(),
            counters: Counters::default(),
            rng,
            name_changes: Vec::new(),
            member_checks: Vec::new(),
            is_planned: !broker.procedures,
            may_be_out_of_reach: is_never_calm,
            is_never_calm,
            dead_ids: Vec::new(),
            reused_ids: Vec::new(),
            seed: plan.seed,
            open_by: if broker.has_weeks() { 0 } else { crate::world::nanos(until) },
            rules,
            plan: broker,
        }))
    }

    /// Whether the nodes run replication.
    pub(crate) const fn is_replicated(&self) -> bool {
        self.plan.is_replicated()
    }

    /// Whether brokers take keys and ids from the bodies. Otherwise publishers name them.
    pub(crate) const fn has_json_bodies(&self) -> bool {
        self.is_replicated() && self.rules.once.is_some() || self.plan.homes.is_some()
    }

    /// The replication factor of the random load, which a procedure may have raised.
    pub(crate) fn factor(&self) -> usize {
        self.operator.factor().unwrap_or(self.plan.replicas)
    }

    /// The greatest replication factor of any topic.
    pub(crate) fn most_replicas(&self) -> usize {
        self.plan.most_replicas()
    }

    /// The durability at a node. Nodes differ only in runs with named topics.
    pub(crate) fn durability_at(&self, index: usize) -> Durability {
        let deployment = self.plan.deployment.as_ref();
        deployment.map_or(self.plan.durability, |it| it.nodes[index].durability)
    }

    /// Whether the messages of the random load are synced before they are acknowledged.
    pub(crate) fn is_fsync(&self) -> bool {
        self.plan.durability == Durability::Fsync
    }

    /// Whether they are handed to the operating system before they are acknowledged.
    pub(crate) fn is_written(&self) -> bool {
        self.plan.durability != Durability::Memory
    }

    /// When producers begin to publish a topic at a node (ns of the run). Topics begin all through
    /// the run, so that first messages meet all kinds of trouble.
    pub(crate) fn opens_at(&self, topic: u32, node: usize) -> u64 {
        let draw = Domain::new(self.seed, "broker topics").draw(&[u64::from(topic), node as u64]);
        let first = Domain::new(self.seed, "broker topics").draw(&[u64::from(topic)]);
        let is_first = first.pick(0, self.hosts.len()) == node;
        let share = if is_first { 0.0 } else { draw.unit(0) * LAST_OPENING };
        // Some services start before their topic.
        let least = if self.plan.has_services() { first.unit(1) * LAST_FIRST_OPENING } else { 0.0 };
        (self.open_by as f64 * share.max(least)) as u64
    }

    /// The rules that can be checked at a node. Rules about age are left out if the node's wall
    /// clock jumps: older messages may then look younger.
    pub(crate) fn rules_at(&self, index: usize) -> Rules {
        match self.hosts[index].has_jumps {
            true => Rules { message_ttl: None, retention: None, ..self.rules },
            false => self.rules,
        }
    }
}

/// The latest start of a topic, as a share of the time with faults.
const LAST_OPENING: f64 = 0.9;

/// With services, the same for the first node of a topic.
const LAST_FIRST_OPENING: f64 = 0.2;

/// Highest RDY of a consumer.
pub(crate) const RDY_MAX: usize = 8;

/// RDY of a consumer of a named topic at a gateway. Its jobs take time, and run side by side.
const NAMED_GATEWAY_RDY: u64 = 200;

pub(crate) fn clients(topics: u32, nodes: usize, plan: &BrokerPlan, rng: Domain) -> Clients {
    let mut clients = Clients::default();
    for topic in 0..topics {
        let deployment = plan.deployment.as_ref().filter(|_| plan.everything.is_none());
        let named = deployment.map(|it| &it.topics[topic as usize]);
        // All nodes begin with the other channels of `everything`.
        let new_service = usize::from(plan.everything.is_some() && plan.has_services());
        let channels = plan.channels + plan.replays.late_channels + new_service;
        let channels = named.map_or(channels, |it| it.channels.len());
        let consumers = match deployment.map(|it| it.places.consumers.len()) {
            Some(0) if plan.gateway => plan.consumers * nodes,
            places => plan.consumers * places.unwrap_or(0).max(1),
        };
        for channel in 0..u32::try_from(channels).unwrap_or(u32::MAX) {
            for number in 0..consumers {
                let draw = rng.draw(&[RDY, u64::from(topic), u64::from(channel), number as u64]);
                let rdy = match (named, plan.gateway) {
                    (Some(_), true) => NAMED_GATEWAY_RDY,
                    // With RDY 1, a consumer that is behind leaves the other messages queued.
                    (Some(_), false) => 1,
                    // Many workers with several credits would leave one at each node.
                    (None, true) if plan.jobs.burst > 0 && consumers > nodes => 1,
                    // One job at a time is the default of all libraries.
                    (None, true) if draw.chance(1, 0.5) => 1,
                    (None, _) => 1 + draw.pick(0, RDY_MAX) as u64,
                };
                let links = BTreeMap::new();
                let place = deployment.and_then(|it| it.places.of_consumer(number));
                clients.consumers.push(Consumer { topic, channel, rdy, place, links, stock: None });
            }
        }
    }
    clients
}

/// The kinds of random choices. Each is the first id of a key.
pub(crate) const RDY: u64 = 0;
pub(crate) const PUBLISH: u64 = 1;
pub(crate) const POLL: u64 = 2;
pub(crate) const ANSWER: u64 = 3;
pub(crate) const POWER: u64 = 4;
pub(crate) const FREE_SPACE: u64 = 5;
pub(crate) const PULL: u64 = 6;
pub(crate) const REPEAT: u64 = 7;
pub(crate) const ROT: u64 = 8;
pub(crate) const OPERATION: u64 = 9;
pub(crate) const PROCEDURE: u64 = 10;
pub(crate) const CLUSTER_REQUEST: u64 = 11;
pub(crate) const SESSION: u64 = 12;
pub(crate) const JOB: u64 = 13;
pub(crate) const WEEK: u64 = 14;
pub(crate) const SEEK: u64 = 15;
pub(crate) const LATE_CHANNEL: u64 = 16;
const DISK_SIZE: u64 = 17;
pub(crate) const STOCK: u64 = 18;
pub(crate) const SERVICE: u64 = 19;
pub(crate) const TAIL: u64 = 20;

/// Time in which all nodes must learn of a channel while nothing is wrong. The design's p99 is
/// below 1 s.
pub(crate) const KNOWN_AFTER: Duration = Duration::from_secs(5);
