//! Limits of the machine that the tests run on.

use std::sync::Once;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;

/// Raises the soft limit of open files, which is 256 or 1,024 in most shells. Returns the limit.
pub(crate) fn raise_file_limit() -> u64 {
    /// Enough for all tests at once. macOS refuses more, even if its hard limit is unlimited.
    const WANTED: u64 = 10_240;
    static RAISED: Once = Once::new();
    RAISED.call_once(|| {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let wanted = maximum.map_or(WANTED, |maximum| maximum.min(WANTED));
        let current = current.map(|current| current.max(wanted));
        setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("the limit of open files");
    });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// A temporary folder for Unix sockets. Their paths have at most 104 or 108 bytes, depending on the
/// system, so a long `TMPDIR` will not do.
pub(crate) fn socket_folder() -> TempDir {
    let is_short = std::env::temp_dir().as_os_str().len() <= 64;
    let folder = if is_short { TempDir::new() } else { TempDir::new_in("/tmp") };
    folder.expect("temporary folder")
}
