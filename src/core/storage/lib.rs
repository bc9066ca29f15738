//! The topic log: the messages that a topic has published, and the saved state of its channels.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! A topic is one append-only sequence of records, kept in segment files. Channels are readers of
//! it. This package knows bytes, files and positions, but no consumers, timeouts or names on the
//! wire. It takes every time as an argument, and starts no thread.
//!
//! | file | holds |
//! |---|---|
//! | `record` | [`Position`], [`Record`], the 40-byte record header |
//! | `message` | [`StoredMessage`]: a message on its way from one log to another |
//! | `batch` | [`Batch`]: messages encoded before the topic's lock is taken |
//! | `segment` | segment files: header, name, and the walk over its records |
//! | `segment_files` | appending to the last segment, and what has to be synced |
//! | `resync` | finding the next good record after damage |
//! | `recovery` | what opening a log finds and repairs |
//! | `end_mark` | the note of a clean stop, which saves the next start most of that reading |
//! | `lost_header` | rebuilding the header of a segment file |
//! | `holes`, `salvage` | [`Salvage`]: good records behind a hole in the log of a replica |
//! | `log` | [`Log`]: append, read, release; `log/sync`: syncs; `log/spans`: replication |
//! | `log/repair`, `damaged_spans` | [`DamagedSpan`]: damage that another replica can repair |
//! | `log/scrub` | [`Scrub`]: reading a log only to find damage |
//! | `rewrite` | [`Rewrite`]: writing again what a failed sync may have lost |
//! | `run` | records in memory, and reading them |
//! | `ranges` | [`Ranges`]: sets of records that are finished |
//! | `reader` | [`Reader`]: the channels, replays and others that finish a chapter's records |
//! | `tail`, `blocks` | what is kept in memory: the recent tail, and read-ahead of older data |
//! | `budget` | [`CacheBudget`]: the node-wide limit on both |
//! | `log_id` | [`LogId`], [`ChapterName`]: the logs of one topic |
//! | `saved`, `codec` | [`Frame`], [`Found`]: the state of a topic and its channels |
//! | `journal` | [`Journal`]: the file with that state |
//! | `progress_file` | [`ProgressWrite`], [`FoundProgress`]: the attempts in a chapter |
//! | `format_1` | the files with that state in format 1 |
//! | `disk`, `files`, `memory_disk` | [`Disk`], and its two implementations |
//! | `shared_log` | [`SharedLog`]: the redo log through which all files share their syncs |
//! | `data_disk` | [`DataDisk`]: a folder of the data path, with its access to that log |
//! | `device` | [`sync_all`]: syncs of open files, also where macOS refuses its usual way |
//! | `folder_sync` | one sync of `topics` or `chapters` for all who have made a folder there |
//! | `dry_disk` | [`DryDisk`]: reading without a change |
//! | `cut_damage` | [`cut_damage()`]: taking damage out |
//! | `open_files` | [`OpenFiles`]: the node-wide limit on open segment files |
//! | `chapter_dir` | [`ChapterDir`]: the files of a replicated log |
//! | `data_path` | [`DataPath`]: the lock, and the files of the data path |
//! | `small_files` | [`SmallFiles`]: the files that describe the node and its cluster |
//! | `checked_files` | checksums of the small files whose content travels to other nodes |
//! | `topic_folders` | the names of topics' folders, also where capitals make no difference |
//! | `format` | the number of its format |
//! | `reserve` | [`Reserve`]: disk space for freeing a full disk |
//! | `backup`, `snapshot` | [`NewBackup`]: a copy of the data path, made while it changes |
//! | `staging` | [`Staging`]: importing topics, which then appear together |
//!
//! # What always holds
//!
//! - A truncation or a flipped byte anywhere in a journal loses no message: `journal/tests.rs`, and
//!   the broker's `a_flipped_byte_in_the_journal_loses_no_channel_and_no_message`.
//! - What a failed fsync may have lost is refused and written anew, never trusted:
//!   `a_sync_that_succeeds_tells_the_truth`.
//! - A damaged record costs that record only, and none if a replica has it:
//!   `one_wrong_bit_costs_one_record_at_most`, and the replicator's `disk_tests.rs`.
//! - No file is replaced by one that is not synced: `no_file_is_replaced_by_one_that_is_not_synced`
//!   in `tests/it/replication/damage.rs`.
//! - What earlier builds have stored opens whole: `tests/it/storage/formats.rs`.

mod attempt;
mod backlog_mark;
mod backup;
mod backup_files;
mod batch;
mod blocks;
mod budget;
mod chapter_dir;
mod checked_files;
mod codec;
mod cut_damage;
mod damaged_spans;
mod data_disk;
mod data_path;
mod device;
mod disk;
mod dry_disk;
mod end_mark;
mod files;
mod folder_sync;
mod format;
pub mod format_1;
mod holes;
mod id_files;
mod journal;
mod lock;
mod log;
mod log_id;
mod lost_header;
mod memory_disk;
mod message;
mod open_files;
mod own_files;
mod preallocation;
mod progress_file;
mod ranges;
mod reader;
mod record;
mod recovery;
mod reserve;
mod restore;
mod resync;
mod retries;
mod rewrite;
mod run;
mod salvage;
mod saved;
mod segment;
mod segment_files;
mod shared_log;
mod small_files;
mod snapshot;
mod staging;
mod tail;
mod topic_folders;
mod waiting;

pub use self::log::{LogOptions, Mode};
pub use attempt::{Attempt, PriorAttempts};
pub use backlog_mark::{read_backlog_mark, write_backlog_mark};
pub use backup::{BackupError, ForEachFolder, MANIFEST_FILE, NewBackup};
pub use backup_files::BackupFiles;
pub use batch::{Batch, BatchedMessage};
pub use blocks::{BlockRead, ReadBlock};
pub use budget::CacheBudget;
pub use chapter_dir::{CHAPTER_STATE_FILE, ChapterDir, read_chapter_state};
pub use checked_files::{Fault, is_lost};
pub use codec::DecodeError;
pub use cut_damage::cut_damage;
pub use damaged_spans::DamagedSpan;
pub use data_disk::DataDisk;
pub use data_path::{DataPath, DataPathError, TopicDir};
pub use device::sync_all;
pub use disk::{Disk, SyncHandle};
pub use dry_disk::{DryDisk, NothingToSync};
pub use files::{DirDisk, DirHandle, create_dir, replace_file, sync_dir};
pub use format::FORMAT;
pub use holes::set_aside_behind_hole;
pub use id_files::{IdFiles, IdLine};
pub use journal::{JOURNAL_FILE, Journal, TopicFiles};
pub use lock::{Lock, LockGuard};
pub use log::{Gap, Log, Scrub, Scrubbed, Synced, Syncing};
pub use log_id::{ChapterName, LogId};
pub use memory_disk::{MemoryDisk, MemoryHandle};
pub use message::StoredMessage;
pub use open_files::{OpenFiles, lacks_handles};
pub use progress_file::{ChannelAttempts, FoundProgress, PROGRESS_FILE, ProgressWrite};
pub use ranges::Ranges;
pub use reader::{Finished, Reader, ReplayMark};
pub use record::HEADER_BYTES as RECORD_HEADER_BYTES;
pub use record::{Fingerprint, MessageKeys, ORIGIN_BYTES_MAX, Position, Record};
pub use recovery::{Damage, FoundLog, Recovery};
pub use reserve::{Reserve, is_disk_full};
pub use restore::Restore;
pub use retries::{Retries, Retry};
pub use rewrite::{Rewrite, Rewritten};
pub use run::Span;
pub use salvage::{Salvage, has_records, readable_records};
pub use saved::{
    ChannelEntry, Flaw, Found, FoundChannel, Frame, JUMPS_REPEATED_MAX, Jump, SavedChannel,
    SavedChapter, SavedCursor, SavedMessage, SavedPosition, SavedTopic,
};
pub use segment::SegmentInfo;
pub use shared_log::{
    Redo, SharedDisk, SharedFile, SharedHandle, SharedLog, SharedLogFault, SharedLogOptions,
};
pub use small_files::{SharedText, SmallFile, SmallFiles};
pub use staging::Staging;
pub use waiting::{Runner, Wait, set_runner};
