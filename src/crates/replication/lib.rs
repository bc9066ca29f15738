//! Copies of messages on other nodes, without a quorum.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! A [`Chapter`] is a part of a topic that one node writes between two starts. It has its own log
//! and a list of channels. Some nodes hold copies of it, byte for byte. All else about a chapter is
//! its [`ChapterState`], which only grows. Nodes join the states that they receive. So a late or
//! lost one does no harm, and there is no vote.
//!
//! ```text
//!  publisher -> Input::Appended -> Output::Read -> Input::Read -> frames -> the in-sync replicas
//!  Output::Acknowledge <- "stored" <-------------------------------- Output::Write, Input::Written
//!  consumer's FIN -> Input::Finished -> "state" -> the holders, which free their disks
//!  a server is gone -> a holder claims, asks all members, then Output::Serve
//! ```
//!
//! [`Replicator`] is a state machine without I/O, clock or randomness. Its caller passes in every
//! [`Input`] and carries out each [`Output`] in order. Start reading at [`Replicator`], then
//! `receive` and `reconcile`.
//!
//! | file | holds |
//! |---|---|
//! | `chapter` | [`Chapter`], [`Term`], [`ChapterState`] and how states are joined |
//! | `frame` | the frames between nodes, and the state file |
//! | `replica` | this node's copy of a chapter, and what is known about the others |
//! | `replicator` | [`Replicator`] |
//! | `events` | its inputs and outputs, and its settings |
//! | `publish` | begins chapters, and tells publishers how many copies there are |
//! | `receive`, `send_status` | handling and sending frames |
//! | `replicate` | sending records to other nodes |
//! | `reconcile` | which node serves a chapter |
//! | `reconcile_primary` | which nodes have copies of it, and when it is forgotten |
//! | `salvage`, `repair` | records behind a hole in a log: [`SalvageJob`], and when it runs |
//! | `damage` | fetching damaged records from other replicas |
//! | `diverge` | noticing two histories under one chapter's name |
//! | `colocate` | keeping the chapters of an ordered topic on the same replicas |
//! | `handover` | passing chapters to another node, once consumers have answered |
//! | `leave` | what a node that leaves must still hand over |
//! | `setting` | numbers of copies, pauses and deletions, which all nodes know |
//! | `report` | figures for operators |

mod chapter;
mod events;
mod frame;
mod replicator;
mod salvage;

pub use self::replicator::io_batch::IO_BATCH_JOBS_MAX;
pub use self::replicator::publish::{ReplicaTarget, TooFew};
pub use self::replicator::replica::Role;
pub use self::replicator::replicate::{BYTES_UNDER_WAY_MAX, SPAN_BYTES_MAX};
pub use self::replicator::report::{DamageSummary, Metrics, RemoteReplica, Report, Summary};
pub use self::replicator::settings::{FACTOR_SETTINGS_MAX, FactorSetting, REPLICAS_MAX};
pub use self::replicator::settings::{SETTINGS_MAX, Setting, Settings, Subject};
pub use chapter::{Chapter, ChapterState, Term};
pub use events::{Config, Input, Leaving, Member, Output};
pub use frame::{FrameError, PIECE_BYTES_MAX, RANGES_MAX, REPLICA_NODES_MAX, answered_chapter};
pub use replicator::Replicator;
pub use salvage::{SalvageFiles, SalvageJob, SalvageRest, Salvaged};
