//! The topic log: the messages that a topic has published, and the saved state of its channels.
//!
//! A topic is one append-only sequence of records, kept in segment files. Channels are readers of
//! it. This package knows bytes, files and positions, but no consumers, timeouts or names on the
//! wire. It takes every time as an argument, and starts no thread.
//!
//! | file | holds |
//! |---|---|
//! | `record` | [`Cursor`], [`Record`], the 40-byte record header |
//! | `batch` | [`Batch`]: messages encoded before the topic's lock is taken |
//! | `segment` | segment files: header, name, and the walk over its records |
//! | `segment_files` | appending to the last segment, and what has to be synced |
//! | `resync` | finding the next good record after damage |
//! | `recovery` | what opening a log finds and repairs |
//! | `holes` | what is cut from a copy that has holes |
//! | `log` | [`Log`]: append, read, release; `log/sync`: syncs; `log/spans`: copies |
//! | `rewrite` | [`Rewrite`]: writing again what a failed sync may have lost |
//! | `run` | records in memory, and reading them |
//! | `ranges` | [`Ranges`]: sets of records that are finished |
//! | `tries` | [`Try`]: how often an unfinished message was delivered |
//! | `tail`, `blocks` | what is kept in memory: the recent tail, and read-ahead of older data |
//! | `budget` | [`CacheBudget`]: the node-wide bound on both |
//! | `checkpoint` | [`ChannelCheckpoint`], [`TopicState`] |
//! | `channel_file` | [`ChannelSave`], [`StoredChannel`]: a channel's files |
//! | `disk`, `files`, `memory_disk` | [`Disk`], and its two implementations |
//! | `dry_disk`, `mend` | [`DryDisk`]: reading without a change; [`mend`]: taking damage out |
//! | `open_files` | [`OpenFiles`]: the node-wide bound on open segment files |
//! | `chapter_dir` | [`ChapterDir`]: the files of a copy that other nodes have too |
//! | `chapter_files` | what these are beside those of a topic, on any disk |
//! | `data_path` | [`DataPath`]: the lock, and the files of the data path |
//! | `topic_files` | [`TopicFiles`]: the files of one topic, on any disk |
//! | `older_builds` | [`OlderBuilds`]: keeps them out while there are files that they do not know |
//! | `reserve` | [`Reserve`]: disk space for freeing a full disk |
//! | `staging` | [`Staging`]: importing topics, which then appear together |

mod batch;
mod blocks;
mod budget;
mod channel_file;
mod chapter_dir;
mod chapter_files;
mod checkpoint;
mod data_path;
mod disk;
mod dry_disk;
mod files;
mod holes;
mod log;
mod memory_disk;
mod mend;
mod older_builds;
mod open_files;
mod options;
mod ranges;
mod record;
mod recovery;
mod reserve;
mod resync;
mod rewrite;
mod run;
mod segment;
mod segment_files;
mod staging;
mod tail;
mod topic_files;
mod tries;
mod waiting;

pub use batch::{Batch, DeferredMessage};
pub use budget::CacheBudget;
pub use channel_file::{ChannelChanges, ChannelSave, StoredChannel};
pub use chapter_dir::ChapterDir;
pub use checkpoint::{ChannelCheckpoint, CheckpointEntry, CheckpointError, Jump, TopicState};
pub use data_path::{DataPath, DataPathError, TopicDir};
pub use disk::{Disk, SyncHandle};
pub use dry_disk::{DryDisk, NothingToSync};
pub use files::{DirDisk, DirHandle, create_dir, replace_file, sync_dir};
pub use holes::cut_at_hole;
pub use log::{Gap, Log, Synced, Syncing};
pub use memory_disk::{MemoryDisk, MemoryHandle};
pub use mend::mend;
pub use older_builds::OlderBuilds;
pub use open_files::{OpenFiles, lacks_handles};
pub use options::{LogOptions, Mode};
pub use ranges::Ranges;
pub use record::{Cursor, Record};
pub use recovery::{Damage, Recovery};
pub use reserve::{Reserve, lacks_room};
pub use rewrite::{Rewrite, Rewritten};
pub use run::Span;
pub use segment::SegmentInfo;
pub use staging::Staging;
pub use topic_files::TopicFiles;
pub use tries::{TRIES_MAX, Tries, Try};
pub use waiting::{Lock, Runner, Wait, set_runner};
