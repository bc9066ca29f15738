//! Replicates messages to other nodes, without a quorum.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! A [`Chapter`] is a replicated log of a topic, which one process writes. Some nodes have a
//! replica of it, byte for byte. One of them, the primary, delivers its messages; at first that is
//! the writer. All else about a chapter is its [`ChapterState`], which only grows. Nodes join the
//! states that they receive. So a late or lost frame does no harm, and there is no vote.
//!
//! ```text
//!  publisher -> Input::Appended -> Output::Read -> Input::Read -> frames -> the in-sync replicas
//!  Output::Acknowledge <- "stored" <-------------------------------- Output::Write, Input::Written
//!  consumer's FIN -> Input::Finished -> "state" -> the other replicas, which free their disks
//!  a primary is gone -> a secondary begins a term, asks all members, then Output::StartDelivery
//! ```
//!
//! [`Replicator`] is a state machine without I/O, clock or randomness. Its caller passes in every
//! [`Input`] and carries out each [`Output`] in order. Start reading at [`Replicator`], then
//! `publish`, `receive` and `failover`.
//!
//! | file | holds |
//! |---|---|
//! | `capacity` | the space that a node has for retained messages |
//! | `chapter` | [`Chapter`], [`Term`], [`ChapterState`] and how states are joined |
//! | `cluster_settings` | [`ClusterSettings`]: what operators have requested of all nodes |
//! | `events` | the inputs, outputs and configuration of the replicator |
//! | `forward` | [`Forward`], the way of a publisher's batch to the home of its topic |
//! | `frame` | the frames between nodes, and the state file |
//! | `held_topics` | the topics whose homes must wait for a node that returns |
//! | `home_role` | what a node does for a topic that has a home |
//! | `known_nodes` | the nodes that have joined, and which of them are still expected |
//! | `absences` | for how long nodes have been away |
//! | `replicator` | [`Replicator`] |
//! | `salvage` | [`SalvageJob`], for the records behind a hole in a log |
//!
//! | file in `replicator/` | holds |
//! |---|---|
//! | `replica`, `replica_map` | this node's replicas, and what is known about the others |
//! | `liveness` | which other nodes run, and since when they are gone |
//! | `partners` | to which members a node without replicas has streams |
//! | `stream` | the state of the stream to one node |
//! | `publish` | beginning chapters, and acknowledging publishes |
//! | `ending` | when the state of other nodes ends a chapter |
//! | `saves` | when states are saved, and what is done in the background |
//! | `receive`, `send` | handling and sending frames |
//! | `replicate` | sending records to other nodes |
//! | `attempts` | sending and storing the attempts and delays of unfinished messages |
//! | `failover` | which node is the primary of a chapter |
//! | `primary` | which nodes have replicas of it, and when it is forgotten |
//! | `handover` | making another node the primary, once consumers have answered |
//! | `home` | the one node that stores and delivers a topic with `in_order` or `once` |
//! | `expected` | which absent nodes are expected back |
//! | `forget` | when an absent node is given up |
//! | `rebuilt` | which absent nodes have left no message without its replicas |
//! | `crashes` | which nodes have crashed, and which do so again and again |
//! | `contact` | what a node that was away does before it acts again |
//! | `hanging` | which nodes count as down because their disk hangs |
//! | `leave` | what a node that leaves must still hand over |
//! | `export` | the chapters that a draining node makes of its unreplicated messages |
//! | `retained` | where retained messages go |
//! | `capacities` | which nodes have space for them |
//! | `colocate` | keeping the chapters of an ordered topic on the same nodes |
//! | `repair` | a lost list of channels, and when a salvage job runs |
//! | `damage` | fetching damaged records from other replicas |
//! | `diverge` | noticing that the replicas of a chapter have diverged |
//! | `settings` | replication factors, and the frames that carry settings |
//! | `idle` | leaving idle replicas out of the regular rounds |
//! | `output_queue`, `blocked` | the order of outputs, and topics whose disk work hangs |
//! | `bundles` | sending the frames of many topics in one |
//! | `io_batch` | which outputs may be carried out in parallel |
//! | `report` | reports and metrics for operators |
//!
//! # What always holds
//!
//! Frames in the wrong order, or a replica that counts too early, lose messages only if events come
//! in a rare order. So random runs check the rules of `simulations/rules.md`: with four machines
//! (`replicator/model_tests.rs`), and with whole clusters of gossip, brokers and their files
//! (`simulations/engine/src/broker/replication.rs`).
//!
//! - A message with replicas is lost only if all its replicas are unreadable (R1 to R14):
//!   `no_rule_of_replication_is_broken_whatever_happens`, `tests/it/replication/replicas.rs`,
//!   `grapevine simulate swarm copies bad-disks`, files 31 to 35, 42 and 43 in
//!   `simulations/scenarios`, and `tests/chaos/damage`.
//! - After each procedure of the manual, any one machine may be lost (R12 and R13): `grapevine
//!   simulate swarm procedures`, `tests/chaos/run` and `tests/it/replication/removal.rs`.
//! - A handover keeps order, attempts and delays: `grapevine simulate swarm handovers` and
//!   `tests/chaos/run`.
//! - For a topic with a home, ordering and deduplication hold across the cluster, or a warning says
//!   what they do not cover (H1 to H7): `grapevine simulate swarm homes`,
//!   `tests/it/replication/homes.rs` and `tests/chaos/one-queue`.
//! - A publish does not pay for idle topics: `replicator/idle_tests.rs`.

mod absences;
mod capacity;
mod chapter;
mod cluster_settings;
mod events;
mod forward;
mod frame;
mod held_topics;
mod home_role;
mod known_nodes;
mod replicator;
mod salvage;
mod shortage_wait;

pub use self::replicator::expected::AbsentNode;
pub use self::replicator::home::{
    DedupIds, HOME_MOVE_MAX, HomePolicy, HomePurpose, Homes, MOVE_REST_BYTES_MAX, MoveRefusal,
    SavedHomes,
};
pub use self::replicator::io_batch::IO_BATCH_JOBS_MAX;
pub use self::replicator::leave::TooFewNodes;
pub use self::replicator::publish::{NODES_WAIT_MAX, ReplicaTarget, TooFew};
pub use self::replicator::replica::Role;
pub use self::replicator::replicate::{BYTES_UNDER_WAY_MAX, SPAN_BYTES_MAX};
pub use self::replicator::report::{
    DamageSummary, Metrics, RemoteReplica, Report, Shortage, Summary,
};
pub use self::shortage_wait::{NODES_CHECK_PERIOD, ShortageWait};
pub use capacity::{Capacity, Space};
pub use chapter::{Chapter, ChapterState, Term};
pub use cluster_settings::{
    Aspect, COMPARISON_BYTES_MAX, ClusterSettings, Compared, Comparison, ComparisonError, Entry,
    PauseScope, PolicyText, Queue, REPLICAS_MAX, RemoteSettings, Replay, SECTION_BYTES_MAX,
    SETTINGS_MAX, Section, Subject, Value, decode_changes, encode_changes,
};
pub use events::{Config, Input, Leaving, Member, Output};
pub use forward::{Arrival, FORWARD_WAIT_MAX, Forward, ForwardAnswer, ForwardStep, Peers};
pub use frame::{FrameError, PIECE_BYTES_MAX, RANGES_MAX, REPLICA_NODES_MAX, answered_chapters};
pub use home_role::{HomeChange, HomeProgress, HomeReport, HomeRole, PendingAction, Route};
pub use replicator::Replicator;
pub use replicator::confirmation::{Confirmation, Confirmed};
pub use replicator::primaries::Primaries;
pub use salvage::{SalvageFiles, SalvageJob, SalvageRest, Salvaged};
