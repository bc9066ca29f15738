//! What a process needs from the operating system: its log, its terminal, its limits, and systemd.

pub mod logging;
pub mod node_names;
pub mod systemd;
pub mod terminal;

/// Keeps transparent huge pages away on hosts that give them to every process. The allocator is
/// built not to ask for them.
pub fn refuse_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "cannot turn off transparent huge pages");
    }
}

/// Raises the limit of open files to its maximum, as Go programs do: each client needs one.
pub fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let mut raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if cfg!(target_vendor = "apple") && limit.maximum.is_none() {
        // macOS calls the maximum unlimited, but refuses that value or silently grants less. Its
        // setrlimit(2) says to ask for OPEN_MAX. A higher limit that the user has set stays.
        const OPEN_MAX: u64 = 10_240;
        raised.current = limit.current.map(|current| current.max(OPEN_MAX));
    }
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}
