//! Imports the data path of a stock nsqd 1.x: `nsqd.dat` and the files of go-diskqueue.
//!
//! The import runs once, at the start, before topics are loaded. It writes all data anew and reads
//! it back. Only then are nsqd's files moved aside; they are never removed.
//!
//! An import that is killed at any step loses and doubles nothing:
//! `a_crash_after_any_step_loses_nothing_and_doubles_nothing` and `tests/it/storage/import.rs`
//! check that.
//!
//! | file | holds |
//! |---|---|
//! | `steps` | [`import_data_path`]: the steps, and how a start after a crash continues |
//! | `files` | recognizes nsqd's files, and moves them aside |
//! | `plan` | the topics and channels to import, each with its queue |
//! | `disk_queue` | a queue: its positions, and the messages in its files |
//! | `queue_file` | the records of one file |
//! | `topic` | how nsqd's queues, one for each channel, become one log |
//! | `original_ids` | which messages keep their ids |
//! | `error` | why an import fails |

mod disk_queue;
mod error;
mod files;
#[cfg(test)]
#[path = "../../../tests/it/support/nsqd_files.rs"]
mod nsqd_files;
mod original_ids;
mod plan;
mod queue_file;
mod steps;
#[cfg(test)]
mod tests;
mod topic;

pub use error::ImportError;
pub use steps::{ImportLimits, import_data_path};
