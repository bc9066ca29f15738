//! What a node keeps on its disk, and what happens when that is slow, damaged or restored.

mod backup;
mod formats;
mod import;
mod ordinary_day;
pub(crate) mod restart;
mod shared_log;
mod small_files;
mod stalls;
