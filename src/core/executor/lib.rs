//! Carries out what the [`Replicator`] decides, on the topics and the disk of one node.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! A node and the simulator run this same code. Each is a [`Host`]: it has the sockets, the clock,
//! the folders and the timers, and calls an [`Executor`].
//!
//! ```text
//! publishes ----------+                    +--> frames: the host's streams
//! frames, members ----+--> Replicator -----+
//! updates of topics --+                    +--> Executor::carry_out: files, topics
//! ```
//!
//! | file | holds |
//! |---|---|
//! | `host` | [`Host`]: all that a node and the simulator do differently |
//! | `executor`, `state`, `places` | [`Executor`], and what it remembers |
//! | `load` | opening the chapters at a start |
//! | `outputs` | reading, writing, saving and removing replicas |
//! | `bookkeeping` | the saves and removals that are done in the background |
//! | `progress` | the file with the attempts of a chapter |
//! | `delivery`, `topics` | attaching chapters to their topics, and detaching them |
//! | `background` | regular work that no output asks for |
//! | `publish` | publishing into chapters |
//! | `durability`, `acknowledged`, `repeats` | when a publisher gets its answer |
//! | `repair`, `scrub`, `salvage` | damage: repairing it, finding it, and going on without it |
//! | `settings` | requests to the whole cluster: policies, pauses, replays, emptying and so on |
//! | `home`, `dedup_ids` | the roles for topics with homes, and their ids on other nodes |
//! | `late_repeats` | finishing late messages whose retries a home has stored |
//! | `leases` | keeping running jobs with their workers while their messages move |
//! | `job_request`, `job_rounds` | retrying and cancelling jobs, at one node and at all |
//! | `disk_watch` | stepping down while the disk hangs or is full |
//! | `drain`, `stop` | when a draining node is not needed any more, and the steps of a stop |
//! | `export`, `export_schedule` | making chapters of unreplicated messages, and when |
//!
//! [`Replicator`]: grapevine_replication::Replicator

mod acknowledged;
mod background;
mod bookkeeping;
mod dedup_ids;
mod delivery;
mod disk_watch;
mod drain;
mod durability;
mod executor;
mod export;
mod export_schedule;
mod home;
mod host;

mod job_request;
mod job_rounds;
mod late_repeats;
mod leases;
mod letters;
mod load;
mod outputs;
mod places;
mod postponed_frees;
mod progress;
mod publish;
mod repair;
mod repeats;
mod salvage;
mod scrub;
mod settings;
mod state;
mod stop;
mod topics;
mod writes;

pub use acknowledged::{Acknowledged, Waiters};
pub use background::{BackgroundJob, MEMBERS_PERIOD, UPDATES_PERIOD};
pub use disk_watch::DISK_WATCH_PERIOD;
pub use drain::{DRAIN_PERIOD, Drain, Need, Unfinished};
pub use durability::{
    Durability, DurabilityHost, DurabilityStep, NotDurable, PublishOutcome, Replicated,
};
pub use executor::Executor;
pub use export::{EXPORTS_AT_ONCE_MAX, ExportStep};
pub use export_schedule::EXPORT_PERIOD;
pub use grapevine_replication::HOME_MOVE_MAX;
pub use host::{Host, HostedTopic, TopicFlags};
pub use job_request::JobRequest;
pub use job_rounds::{
    DONE_CHAPTERS_MAX, JOB_ROUND_PAUSE, JobObstacle, JobOutcome, JobRounds, OWN_LOGS,
};
pub use load::ALIVE_PERIOD;
pub use publish::TopicReplication;
pub use repeats::Originals;
pub use scrub::{SCRUB_PERIOD, ScrubMetrics};
pub use settings::{DROP_WAIT, EXCHANGE_PERIOD, Refusal, Request};
pub use state::ExecutorState;
pub use stop::{Stop, StopStep};
pub use writes::PendingWrites;
