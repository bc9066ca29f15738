//! Shares the file handles of the process among connections, segment files and the rest.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_storage::OpenFiles;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{info, warn};

/// Divides the file handles of the process.
///
/// Connections may use nearly all handles, as in nsqd. Segment files get the others, but at least a
/// few, since a closed file reopens within microseconds. A share is for the rest of the node:
/// listeners, gossip, checkpoints, requests to other servers.
#[derive(Debug)]
pub(crate) struct Handles {
    share: Share,
    open_files: Arc<OpenFiles>,
    connections: Arc<Semaphore>,
    /// `connections` less a few that are reserved for HTTP, so that probes work while clients wait.
    clients: Arc<Semaphore>,
    is_full: AtomicBool,
}

/// Number of handles for each use.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Share {
    limit: usize,
    /// For connections and segment files together.
    common: usize,
    files_min: usize,
    clients_max: usize,
}

impl Share {
    fn of(limit: usize) -> Self {
        let own = OWN_MIN + (limit / 16).min(OWN_MAX);
        let common = limit.saturating_sub(own).max(COMMON_MIN);
        let files_min = (limit / 32).clamp(FILES_MIN, FILES_KEPT_MAX);
        let clients_max = common - files_min - (limit / 64).clamp(HTTP_MIN, HTTP_KEPT_MAX);
        Self { limit, common, files_min, clients_max }
    }

    const fn connections_max(&self) -> usize {
        self.common - self.files_min
    }

    fn files_max(&self, connections: usize) -> usize {
        (self.common - connections).clamp(self.files_min, FILES_MAX)
    }
}

/// Kind of a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Caller {
    /// A client or a producer, which stays connected.
    Client,
    /// An HTTP connection.
    Http,
}

/// Gives handles to the connections of one listener.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionQuota {
    handles: Arc<Handles>,
    caller: Caller,
    /// Maximum number of connections of this listener.
    pub(crate) connections_max: usize,
}

impl ConnectionQuota {
    /// Waits until there is a handle for one more connection.
    pub(crate) async fn acquire(&self) -> OpenHandle {
        self.handles.acquire(self.caller).await
    }
}

/// The handle of a connection. Drop it when the connection ends.
#[derive(Debug)]
pub(crate) struct OpenHandle {
    handles: Arc<Handles>,
    permits: Option<(OwnedSemaphorePermit, Option<OwnedSemaphorePermit>)>,
}

impl Handles {
    /// Divides the handles of this process, and limits `open_files` to its share.
    pub(crate) fn of_process(open_files: Arc<OpenFiles>) -> Arc<Self> {
        Self::new(process_limit(), open_files)
    }

    fn new(limit: usize, open_files: Arc<OpenFiles>) -> Arc<Self> {
        let share = Share::of(limit);
        open_files.set_max(share.files_max(0));
        Arc::new(Self {
            share,
            open_files,
            connections: Arc::new(Semaphore::new(share.connections_max())),
            clients: Arc::new(Semaphore::new(share.clients_max)),
            is_full: AtomicBool::new(false),
        })
    }

    /// The quota of one listener.
    pub(crate) fn quota(
        self: &Arc<Self>,
        caller: Caller,
        connections_max: usize,
    ) -> ConnectionQuota {
        ConnectionQuota { handles: Arc::clone(self), caller, connections_max }
    }

    /// Waits until there is a handle for one more connection. Logs once that connections wait.
    async fn acquire(self: &Arc<Self>, caller: Caller) -> OpenHandle {
        let first = match caller {
            Caller::Client => Some(self.permit(&self.clients).await),
            Caller::Http => None,
        };
        let permits = Some((self.permit(&self.connections).await, first));
        self.divide();
        OpenHandle { handles: Arc::clone(self), permits }
    }

    async fn permit(&self, of: &Arc<Semaphore>) -> OwnedSemaphorePermit {
        if let Ok(permit) = Arc::clone(of).try_acquire_owned() {
            return permit;
        }
        if !self.is_full.swap(true, Ordering::Relaxed) {
            let limit = self.share.limit;
            let connections = self.in_use();
            warn!(
                connections,
                limit,
                "no file descriptor is left for another client; new clients wait until others \
                 leave (ulimit -n)"
            );
        }
        Arc::clone(of).acquire_owned().await.expect("it is never closed")
    }

    fn in_use(&self) -> usize {
        self.share.connections_max() - self.connections.available_permits()
    }

    /// Gives segment files the handles that connections do not use.
    fn divide(&self) {
        let connections = self.in_use();
        self.open_files.set_max(self.share.files_max(connections));
        // Not at once: near the limit, the log would have a line for each client that leaves.
        let has_capacity = connections < self.share.clients_max / 10 * 9;
        if has_capacity && self.is_full.swap(false, Ordering::Relaxed) {
            info!(connections, "file descriptors are available for new clients again");
        }
    }
}

impl Drop for OpenHandle {
    fn drop(&mut self) {
        drop(self.permits.take());
        self.handles.divide();
    }
}

/// Maximum number of handles of the process (`ulimit -n`).
pub(crate) fn process_limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(LIMIT_MAX, |limit| usize::try_from(limit).unwrap_or(LIMIT_MAX).min(LIMIT_MAX))
}

/// The highest limit. Linux allows a process as many by default (`fs.nr_open`).
const LIMIT_MAX: usize = 1 << 20;
/// Minimum for the rest of the node. An idle node uses 16, and each checkpoint thread uses one.
const OWN_MIN: usize = 24;
/// Maximum added for the rest of the node: requests to other servers, and threads.
const OWN_MAX: usize = 1_024;
/// Minimum for connections and segment files, even if the limit is lower.
const COMMON_MIN: usize = 24;
/// Handles that segment files keep when many clients connect: minimum and maximum.
const FILES_MIN: usize = 8;
const FILES_KEPT_MAX: usize = 256;
/// Maximum number of open segment files. More busy topics reopen their files for each write.
const FILES_MAX: usize = 10_000;
/// Handles that only HTTP may use: minimum and maximum.
const HTTP_MIN: usize = 4;
const HTTP_KEPT_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn every_limit_leaves_handles_for_each_use() {
        for limit in [0, 30, 64, 100, 256, 1_024, 20_000, LIMIT_MAX] {
            let share = Share::of(limit);
            assert!(share.clients_max >= 8, "{share:?}");
            assert!(share.files_max(share.connections_max()) >= FILES_MIN, "{share:?}");
            assert!(share.files_max(0) <= FILES_MAX, "{share:?}");
            let used = share.connections_max() + share.files_min + OWN_MIN;
            assert!(limit < 64 || used <= limit, "{share:?}");
        }
        assert!(Share::of(1_024).clients_max > 850, "clients are what the limit is for");
    }

    #[tokio::test]
    async fn clients_drive_out_files_but_not_all_and_not_http() {
        let files = Arc::new(OpenFiles::default());
        let handles = Handles::new(100, Arc::clone(&files));
        let at_first = files.max();
        let mut open = Vec::new();
        for _ in 0..handles.share.clients_max {
            open.push(handles.acquire(Caller::Client).await);
        }
        assert_eq!(files.max(), handles.share.files_max(open.len()));
        assert!(files.max() < at_first);
        let one_more = handles.acquire(Caller::Client);
        assert!(timeout(Duration::from_millis(1), one_more).await.is_err(), "it waits");
        drop(handles.acquire(Caller::Http).await);
        open.pop();
        open.push(handles.acquire(Caller::Client).await);
        open.clear();
        assert_eq!(files.max(), at_first);
    }
}
